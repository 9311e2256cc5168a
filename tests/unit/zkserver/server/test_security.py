"""Security settings: their consistency, and the file with SASL users."""

import random
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from duolog_protocol.errors import ConfigError
from duolog_runtime.clocks import ManualClock
from duolog_runtime.daemon.config import load_config
from duolog_runtime.logs import RecordingLogger
from duolog_runtime.security.users_file import MAX_USERS_FILE_BYTES
from tests.harness.tls_files import write_certificate
from zkserver.access.auth import DEFAULT_SCHEMES
from zkserver.config import ServerConfig
from zkserver.security import load_auth, load_peer_tls, load_tls, read_users

DIGEST = "super:D/InIHSb7yEEbrWz8b9l71RjZJU="
TLS = {"tls_certificate_file": "server.pem"}
ASKING = {**TLS, "tls_ca_file": "ca.pem"}


def config(**settings: Any) -> ServerConfig:
    return ServerConfig(data_directory="data", **settings)


@pytest.mark.parametrize(
    ("settings", "field"),
    [
        ({"tls_key_file": "k"}, "tls_key_file"),
        ({"tls_port": 0}, "tls_port"),
        ({"tls_required": True}, "tls_required"),
        ({"tls_client_auth": "want"}, "tls_client_auth"),
        ({**TLS, "tls_client_auth": "need"}, "tls_ca_file"),
        ({**TLS, "tls_port": 2181}, "tls_port"),
        ({**TLS, "tls_port": 65536}, "tls_port"),
        ({"peer_tls_key_file": "k"}, "peer_tls_key_file"),
        ({"peer_tls_ca_file": "ca.pem"}, "peer_tls_ca_file"),
        ({"peer_tls_certificate_file": "peer.pem"}, "peer_tls_ca_file"),
        ({"super_digests": ("super:test",)}, "super_digests"),
        ({"super_digests": (DIGEST[6:],)}, "super_digests"),
        ({"super_x509": "CN=root"}, "super_x509"),
        ({**ASKING, "tls_client_auth": "want", "super_x509": "root"}, "super_x509"),
        ({"super_sasl": "bob"}, "super_sasl"),
        ({"allow_failed_sasl": True}, "allow_failed_sasl"),
        ({"enforce_auth_schemes": ("sasl",)}, "enforce_auth_schemes"),
        ({"enforce_auth_schemes": ("x509",)}, "enforce_auth_schemes"),
        ({"enforce_auth_schemes": ("digest", "world")}, "enforce_auth_schemes"),
    ],
)
def test_inconsistent_settings_are_errors(settings: dict[str, Any], field: str) -> None:
    with pytest.raises(ConfigError) as caught:
        config(**settings)
    assert caught.value.field == field


@pytest.mark.parametrize(
    ("settings", "guarded"),
    [
        ({}, False),
        ({**ASKING, "tls_client_auth": "need"}, False),
        ({**TLS, "tls_required": True}, False),
        ({**ASKING, "tls_client_auth": "want", "tls_required": True}, False),
        ({"enforce_auth_schemes": ("digest",)}, False),
        ({"enforce_auth_schemes": ("sasl", "ip"), "sasl_users_file": "u"}, False),
        ({**ASKING, "tls_client_auth": "need", "tls_required": True}, True),
        ({"enforce_auth_schemes": ("sasl",), "sasl_users_file": "u"}, True),
        ({"insecure": True}, True),
    ],
)
def test_non_loopback_address_needs_authentication(settings: dict[str, Any], guarded: bool) -> None:
    if guarded:
        config(host="0.0.0.0", **settings)
        return
    with pytest.raises(ConfigError, match="not a loopback address"):
        config(host="0.0.0.0", **settings)


def test_flags_are_parsed_and_secrets_are_hidden() -> None:
    argv = [
        "--data",
        "d",
        "--super-digests",
        f"{DIGEST},other{DIGEST[5:]}",
        "--enforce-auth-schemes",
        "digest,ip",
        "--tls-port",
        "none",
    ]
    (loaded,) = load_config((ServerConfig,), argv, {}, "ZKSERVER_")
    assert loaded.super_digests == (DIGEST, f"other{DIGEST[5:]}")
    assert loaded.enforce_auth_schemes == ("digest", "ip")
    assert DIGEST[6:] not in repr(loaded) + repr(loaded.visible_settings())
    assert loaded.visible_settings()["tls_port"] is None


def test_defaults_read_no_file_and_use_no_random_numbers() -> None:
    rng = random.Random(1)
    state = rng.getstate()
    assert load_auth(config(), rng).schemes == DEFAULT_SCHEMES
    assert load_tls(config(), 1, ManualClock(), RecordingLogger()) is None
    assert rng.getstate() == state


@pytest.mark.parametrize(
    ("dropped", "is_refused"),
    [("localhost", True), ("own.test", True), ("tls.test", True), ("other.test", False)],
)
def test_a_renewal_must_keep_the_hosts_of_this_server(tmp_path, dropped, is_refused):
    path, clock = tmp_path / "own.pem", ManualClock()
    names = {"localhost", "own.test", "tls.test", "other.test"}
    write_certificate(path, clock.wall_ms(), names=names)
    servers = ("1=127.0.0.1:2888;own.test:2181", "2=127.0.0.1:2889;other.test:2181")
    secure = {"tls_host": "tls.test", "tls_port": 0, "tls_certificate_file": str(path)}
    settings = config(host="localhost", servers=servers, insecure=True, **secure)
    tls = load_tls(settings, 1, clock, RecordingLogger())
    write_certificate(path, clock.wall_ms(), names=names - {dropped})
    clock.advance(1000)
    assert bool(tls.defect_warning(clock.wall_ms())) == is_refused


@pytest.mark.parametrize(
    ("check", "dropped", "is_refused"),
    [("outgoing", "own.test", True), ("both", "other.test", False), ("none", "own.test", False)],
)
def test_a_renewal_must_keep_the_host_that_members_check(tmp_path, check, dropped, is_refused):
    path, clock = tmp_path / "own.pem", ManualClock()
    names = {"own.test", "other.test"}
    write_certificate(path, clock.wall_ms(), names=names)
    settings = config(
        servers=("1=own.test:2888", "2=other.test:2888"),
        peer_tls_certificate_file=str(path),
        peer_tls_ca_file=str(path),
        peer_tls_host_check=check,
    )
    tls = load_peer_tls(settings, clock, RecordingLogger(), server_id=1)
    write_certificate(path, clock.wall_ms(), names=names - {dropped})
    clock.advance(1000)
    assert bool(tls.defect_warning(clock.wall_ms())) == is_refused


# ---- users ---------------------------------------------------------------------------------------


def users_file(tmp_path: Path, content: bytes, mode: int = 0o600) -> str:
    path = tmp_path / "users"
    path.unlink(missing_ok=True)  # only root can overwrite a read-only file
    path.write_bytes(content)
    path.chmod(mode)
    return str(path)


def test_users_are_read_line_by_line(tmp_path: Path) -> None:
    content = "# comment\n\n bob = a=b \r\n\tjürgen=pässword\n#x=y\nlast=one".encode()
    found = read_users(users_file(tmp_path, content))
    assert found == {"bob": " a=b ", "jürgen": "pässword", "last": "one"}


@pytest.mark.parametrize(
    ("content", "rule"),
    [
        (b"bob\n", "line 1 is not user=password"),
        (b"#\n=secret\n", "line 2 is not user=password"),
        (b"bob=\n", "line 1 has no password"),
        (b"bob=x\nal=y\nbob=z\n", "line 3 repeats a user"),
        (b"", "contains no users"),
        (b"# nobody\n", "contains no users"),
        (b"bob=\xff\n", "is not UTF-8"),
        (b"#" * (MAX_USERS_FILE_BYTES + 1), "is larger than"),
    ],
)
def test_error_names_the_invalid_line_but_not_its_content(
    tmp_path: Path, content: bytes, rule: str
) -> None:
    path = users_file(tmp_path, content)
    with pytest.raises(ConfigError) as caught:
        read_users(path)
    assert rule in caught.value.rule and "secret" not in str(caught.value)


def test_users_file_of_root_may_be_shared_with_a_group(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = users_file(tmp_path, b"bob=x\n")
    found = Mock(st_uid=0, st_mode=0o440)
    monkeypatch.setattr("duolog_runtime.security.users_file.os", Mock(fstat=lambda _: found))
    monkeypatch.setattr("duolog_runtime.system.os", Mock(geteuid=lambda: 7))
    assert read_users(path) == {"bob": "x"}
    for found.st_uid, found.st_mode in ((0, 0o444), (0, 0o460), (7, 0o440)):
        with pytest.raises(ConfigError, match="chmod 600"):
            read_users(path)


def test_users_file_must_not_be_accessible_to_others(tmp_path: Path) -> None:
    read_users(users_file(tmp_path, b"bob=x\n", 0o400))
    for mode in (0o640, 0o604, 0o620, 0o601):
        with pytest.raises(ConfigError, match="chmod 600"):
            read_users(users_file(tmp_path, b"bob=x\n", mode))
    with pytest.raises(ConfigError, match="cannot be read: No such file"):
        read_users(str(tmp_path / "missing"))
