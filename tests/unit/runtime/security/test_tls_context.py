"""Certificate files: errors about them, and reloading them after a change."""

import os
import ssl
from pathlib import Path

import pytest

from duolog_cluster.security.certificates import Authority
from duolog_protocol.errors import ConfigError
from duolog_runtime.clocks import ManualClock
from duolog_runtime.logs import RecordingLogger
from duolog_runtime.security.tls_context import (
    LOOK_INTERVAL_MS,
    RETRY_INTERVAL_MS,
    ServerTls,
    TlsFiles,
    client_tls_context,
    server_tls_context,
)
from tests.harness.tls_files import authority_pem, copy_tls_files, write_certificate


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    return copy_tls_files(tmp_path / "tls")


def files(folder: Path, certificate: str = "server.pem", key: str = "server.key") -> TlsFiles:
    return TlsFiles(str(folder / certificate), str(folder / key))


def problem(wanted: TlsFiles) -> ConfigError:
    with pytest.raises(ConfigError) as caught:
        server_tls_context(wanted)
    return caught.value


def test_a_server_context_requires_tls_1_2(folder: Path) -> None:
    context = server_tls_context(files(folder))
    assert context.minimum_version == ssl.TLSVersion.TLSv1_2
    assert context.verify_mode == ssl.CERT_NONE
    assert context.options & ssl.OP_NO_RENEGOTIATION


def test_certificate_and_key_can_be_in_one_file(folder: Path) -> None:
    both = folder / "both.pem"
    both.write_bytes((folder / "server.pem").read_bytes() + (folder / "server.key").read_bytes())
    both.chmod(0o600)
    server_tls_context(TlsFiles(str(both)))
    both.chmod(0o644)
    assert "all users" in problem(TlsFiles(str(both))).rule


def test_a_key_can_be_encrypted(folder: Path) -> None:
    plain = files(folder, key="server-encrypted.key")
    server_tls_context(plain._replace(key_password_file=str(folder / "server-encrypted.password")))
    error = problem(plain)
    assert error.field == "tls_key_file" and "tls_key_password_file" in error.rule
    wrong = folder / "wrong.password"
    wrong.write_text("shut sesame\n")
    wrong.chmod(0o600)
    error = problem(plain._replace(key_password_file=str(wrong)))
    assert error.field == "tls_key_file" and "wrong.password" in error.rule
    assert "sesame" not in str(error)
    error = problem(plain._replace(key_password_file=str(folder / "missing")))
    assert error.field == "tls_key_password_file"


def test_the_error_for_an_invalid_file_names_its_setting(folder: Path) -> None:
    (folder / "no.key").touch(0o600)
    for certificate, key, field, rule in (
        ("missing.pem", "server.key", "tls_certificate_file", "cannot be read: No such file"),
        ("server.pem", "missing.key", "tls_key_file", "cannot be read: No such file"),
        ("server.pem", "server-renewed.key", "tls_key_file", "does not belong to the certificate"),
        ("server.key", "server.key", "tls_certificate_file", "no certificate in PEM"),
        ("server.pem", "no.key", "tls_key_file", "no private key in PEM"),
        ("", "server.key", "tls_certificate_file", "cannot be read"),
    ):
        error = problem(files(folder, certificate, key))
        assert error.field == field and rule in error.rule, str(error)
    damaged = folder / "server.pem"
    damaged.write_text(damaged.read_text().replace("MII", "MIJ", 1)[:-200] + "\n")
    assert problem(files(folder)).field == "tls_certificate_file"


@pytest.mark.parametrize(
    ("name", "field"), [("server.pem", "tls_certificate_file"), ("server.key", "tls_key_file")]
)
def test_the_error_for_a_half_written_file_names_that_file(folder, name, field):
    content = (folder / name).read_bytes()
    (folder / name).write_bytes(content[: len(content) // 2])
    error = problem(files(folder))
    assert (error.field, error.value) == (field, str(folder / name))


def test_a_private_file_must_not_be_accessible_for_all_users(folder: Path) -> None:
    for name, field in (
        ("server.key", "tls_key_file"),
        ("server-encrypted.password", "tls_key_password_file"),
    ):
        wanted = files(folder)
        if field == "tls_key_password_file":
            wanted = files(folder, key="server-encrypted.key")._replace(
                key_password_file=str(folder / name)
            )
        (folder / name).chmod(0o640)
        server_tls_context(wanted)
        (folder / name).chmod(0o604)
        error = problem(wanted)
        assert error.field == field and "all users" in error.rule


def test_client_certificates_require_authorities(folder: Path) -> None:
    asking = files(folder)._replace(client_auth="need")
    assert problem(asking).field == "tls_ca_file"
    context = server_tls_context(asking._replace(ca_file=str(folder / "ca.pem")))
    assert context.verify_mode == ssl.CERT_REQUIRED
    want = asking._replace(ca_file=str(folder / "ca.pem"), client_auth="want")
    assert server_tls_context(want).verify_mode == ssl.CERT_OPTIONAL
    for name in ("missing.pem", "server.key"):
        assert problem(asking._replace(ca_file=str(folder / name))).field == "tls_ca_file"


def test_a_file_of_authorities_can_have_comments_in_utf_8(folder: Path) -> None:
    authorities = folder / "ca.pem"
    authorities.write_bytes(
        "# Zertifizierungsstelle für Prüfer\n".encode() + authorities.read_bytes()
    )
    asking = files(folder)._replace(client_auth="need", ca_file=str(authorities))
    assert server_tls_context(asking).cert_store_stats()["x509_ca"] == 1
    assert client_tls_context(str(authorities)).cert_store_stats()["x509_ca"] == 1


def test_a_client_context_verifies_the_server(folder: Path) -> None:
    context = client_tls_context(str(folder / "ca.pem"))
    assert context.verify_mode == ssl.CERT_REQUIRED and context.check_hostname
    assert client_tls_context().verify_mode == ssl.CERT_REQUIRED
    with pytest.raises(ConfigError, match="ca_file"):
        client_tls_context(str(folder / "missing.pem"))
    with pytest.raises(ConfigError, match="certificate_file"):
        client_tls_context(str(folder / "ca.pem"), str(folder / "missing.pem"))


class Renewal:
    """A `ServerTls` with its clock and its log."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.clock = ManualClock()
        self.log = RecordingLogger()
        self.tls = ServerTls(files(folder), self.clock, self.log)
        self.moment_ns = 1_700_000_000_000_000_000

    def put(self, source: str, target: str) -> None:
        """Replace a file as certificate tools do: by a new file with the same name."""
        fresh = self.folder / "fresh"
        fresh.write_bytes((self.folder / source).read_bytes())
        fresh.chmod(0o600)
        self.moment_ns += 1
        os.utime(fresh, ns=(self.moment_ns, self.moment_ns))
        fresh.replace(self.folder / target)


def test_a_changed_certificate_is_loaded_within_a_second(folder: Path) -> None:
    renewal = Renewal(folder)
    first = renewal.tls.current()
    renewal.put("server-renewed.pem", "server.pem")
    renewal.put("server-renewed.key", "server.key")
    renewal.clock.advance(LOOK_INTERVAL_MS - 1)
    assert renewal.tls.current() is first
    renewal.clock.advance(1)
    second = renewal.tls.current()
    assert second is not first and renewal.log.events == ["tls_renewed"]
    renewal.clock.advance(10 * LOOK_INTERVAL_MS)
    assert renewal.tls.current() is second


def test_a_certificate_without_its_new_key_is_not_used(folder: Path) -> None:
    renewal = Renewal(folder)
    first = renewal.tls.current()
    renewal.put("server-renewed.pem", "server.pem")
    renewal.clock.advance(LOOK_INTERVAL_MS)
    assert renewal.tls.current() is first
    renewal.clock.advance(LOOK_INTERVAL_MS)
    assert renewal.tls.current() is first
    assert renewal.log.events == ["tls_renewal_failed"], "the error is logged once"
    renewal.put("server-renewed.key", "server.key")
    renewal.clock.advance(LOOK_INTERVAL_MS)
    assert renewal.tls.current() is not first
    assert renewal.log.events == ["tls_renewal_failed", "tls_renewed"]


def test_a_file_that_is_missing_for_a_moment_changes_nothing(folder: Path) -> None:
    renewal = Renewal(folder)
    first = renewal.tls.current()
    (folder / "server.pem").rename(folder / "away.pem")
    renewal.clock.advance(LOOK_INTERVAL_MS)
    assert renewal.tls.current() is first
    (folder / "away.pem").rename(folder / "server.pem")
    renewal.clock.advance(LOOK_INTERVAL_MS)
    renewal.tls.current()
    assert renewal.log.events == ["tls_renewal_failed", "tls_renewed"]


class Mutual:
    """A server that also presents its certificate as a client."""

    def __init__(self, folder, hosts=(), **terms):
        self.path, self.clock = folder / "own.pem", ManualClock()
        write_certificate(self.path, self.clock.wall_ms(), **terms)
        usages = ("serverAuth", "clientAuth")
        self.log = RecordingLogger()
        self.tls = ServerTls(TlsFiles(str(self.path)), self.clock, self.log, usages, hosts)
        self.first = self.tls.current()

    def renew(self, **terms):
        write_certificate(self.path, self.clock.wall_ms(), **terms)

    def is_renewed(self, after_ms=LOOK_INTERVAL_MS):
        self.clock.advance(after_ms)
        return self.tls.current() is not self.first

    def warning(self):
        return self.tls.defect_warning(self.clock.wall_ms())


@pytest.mark.parametrize(
    ("terms", "reason"),
    [
        ({"hours": (-9, -1)}, "expired at"),
        ({"hours": (1, 9)}, "is not valid before"),
        ({"usages": ["SERVER_AUTH"]}, "lacks the extended key usage clientAuth"),
        ({"usages": ["CLIENT_AUTH"]}, "lacks the extended key usage serverAuth"),
    ],
)
def test_a_certificate_that_peers_refuse_replaces_no_good_one(tmp_path, terms, reason):
    server = Mutual(tmp_path)
    server.renew(**terms)
    assert not server.is_renewed() and reason in server.warning()
    server.renew(usages=[])
    assert server.is_renewed() and server.warning() is None


@pytest.mark.parametrize(
    ("host", "old", "new", "is_renewed"),
    [
        ("a.test", {"names": ["a.test"]}, {"names": ["b.test"]}, False),
        ("A.test.", {"names": ["a.TEST"]}, {}, False),
        ("a.b.test", {"names": ["*.b.test"]}, {"names": ["*.test", "b.test"]}, False),
        ("127.0.0.1", {"addresses": ["127.0.0.1"]}, {"names": ["127.0.0.1"]}, False),
        ("0:0::1", {"addresses": ["::1"]}, {"addresses": ["127.0.0.1"]}, False),
        ("server", {}, {"names": ["a.test"]}, False),  # the common name
        ("server", {}, {"names": ["server"]}, True),
        ("a.b.test", {"names": ["a.b.test"]}, {"names": ["*.b.test"]}, True),
        ("a.test", {"names": ["a.test", "b.test"]}, {"names": ["a.test"]}, True),
        ("a.test", {"names": ["b.test"]}, {"names": ["c.test"]}, True),
    ],
)
def test_a_renewal_must_keep_the_host_of_the_server(tmp_path, host, old, new, is_renewed):
    server = Mutual(tmp_path, [host], **old)
    server.renew(**new)
    assert server.is_renewed() == is_renewed
    if not is_renewed:
        assert f"host {host}: install another certificate, or restart" in server.warning()


@pytest.mark.parametrize(("end_hours", "count_at_start"), [(-1, 1), (1, 0)])
def test_an_expired_certificate_is_logged_once(tmp_path, end_hours, count_at_start):
    server = Mutual(tmp_path, hours=(-9, end_hours))
    assert len(server.log.records) == count_at_start
    assert not server.is_renewed(2 * 3_600_000) and not server.is_renewed()
    ((_, event, values),) = server.log.records
    assert event == "tls_certificate_expired" and "expired at" in values["reason"]


def test_a_refused_certificate_is_used_once_it_is_valid(tmp_path):
    server = Mutual(tmp_path)
    server.renew(hours=(0.002, 9))
    assert not server.is_renewed()
    assert server.is_renewed(RETRY_INTERVAL_MS)


def test_an_unfit_certificate_is_not_loaded_again_and_again(tmp_path, monkeypatch):
    server = Mutual(tmp_path)
    server.renew(usages=["SERVER_AUTH"])
    assert not server.is_renewed()
    monkeypatch.delattr("duolog_runtime.security.tls_context._load_own")
    assert not server.is_renewed(RETRY_INTERVAL_MS) and "clientAuth" in server.warning()


@pytest.mark.linux("file modes")
def test_a_key_is_used_after_the_advised_chmod(tmp_path):
    server = Mutual(tmp_path)
    server.renew()
    server.path.chmod(0o644)
    assert not server.is_renewed() and "chmod" in server.warning()
    server.path.chmod(0o600)
    assert server.is_renewed()


@pytest.mark.parametrize("old", [{"usages": ["SERVER_AUTH"]}, {"hours": (-9, -1)}])
def test_an_unfit_certificate_starts_and_does_not_block_its_successor(tmp_path, old):
    server = Mutual(tmp_path, **old)
    server.renew(usages=["SERVER_AUTH"])
    assert server.is_renewed() and "peers may reject it" in server.warning()


@pytest.mark.parametrize(
    ("hours", "is_warned"),
    [((0, 24), False), ((-19, 5), True), ((-9000, 15 * 24), False), ((-9000, 13 * 24), True)],
)
def test_the_warning_about_the_end_fits_the_lifetime(tmp_path, hours, is_warned):
    server = Mutual(tmp_path, hours=hours)
    assert bool(server.tls.expiry_warning(server.clock.wall_ms())) == is_warned


@pytest.mark.parametrize(
    ("new_name", "has_key_id", "events"),
    [
        ("shop", False, ["tls_renewal_failed"]),
        ("shop", True, ["tls_renewed", "tls_authorities_ambiguous"]),
        ("shop 2", False, ["tls_renewed"]),
    ],
)
def test_a_second_authority_of_one_name_locks_nobody_out_in_silence(
    tmp_path: Path, new_name: str, has_key_id: bool, events: list[str]
) -> None:
    old, own, trusted = authority_pem("shop"), tmp_path / "own.pem", tmp_path / "trusted.pem"
    own.write_text(
        Authority(old).issue("own", ["own"]) if has_key_id else authority_pem("own", old)
    )
    trusted.write_text(old)
    settings = TlsFiles(str(own), ca_file=str(trusted), client_auth="need", checks_mode=False)
    clock, log = ManualClock(), RecordingLogger()
    tls = ServerTls(settings, clock, log)
    first = tls.current()
    trusted.write_text(authority_pem(new_name) + old)
    for _ in range(2):
        clock.advance(RETRY_INTERVAL_MS)
        assert (tls.current() is first) == ("tls_renewal_failed" in events)
    assert log.events == events
    ServerTls(settings, clock, at_start := RecordingLogger())
    assert ("tls_authorities_ambiguous" in at_start.events) == (new_name == "shop")
