"""The settings of Kafka, ZooKeeper and their images are converted, reported or refused."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from duolog_cluster.cli.servers import node_roles
from duolog_cluster.image import settings as image_settings
from duolog_protocol.errors import ConfigError
from duolog_runtime.net.own_name import canonical_name
from kbroker import __main__ as kbroker_command
from kbroker.controller.broker_settings import BrokerSettings
from kbroker.controller.registration.zk_access import ZkAccess
from kbroker.settings.broker_config import BrokerConfig, field_of, listener_security
from kbroker.settings.jaas_users import PLAIN_MODULE
from kbroker.settings.kafka_config import KafkaSettings, separate, unread_variables
from kbroker.settings.kafka_settings import row_of
from zkserver.zoo_config import ZooSettings

from .process_support import pairs
from .settings_support import THREE, node_of

ROOT = Path(__file__).resolve().parents[3]


def test_each_setting_of_kafka_is_a_field_or_in_the_documented_table():
    """The file has the names of `KafkaConfig.configDef()` in Kafka 3.9.1 and 4.4.0."""
    names = (ROOT / "tests/data/kafka-broker-settings.txt").read_text().lower().split()
    assert len(names) == 424
    assert [e for e in names if not hasattr(BrokerConfig, field_of(e)) and not row_of(e)] == []


@pytest.mark.parametrize("encoding", ["utf-8-sig", "latin-1"])
def test_a_file_is_converted_and_other_sources_override_it(tmp_path, encoding):
    file = tmp_path / "server.properties"
    file.write_text(
        "# é\r\nlog.dirs = /logs \r\nlog.retention.minutes:2\r\nlog.retention.hours=1\r\n"
        "listeners=PLAINTEXT://localhost:1,\\\r\n  C://:2\r\ncontroller.listener.names=C\r\n"
        "advertised.listeners=PLAINTEXT://:1\nnum.io.threads=8\ncolor=red\nnode.id=4\nbroker.rack=a",
        encoding,
    )
    environ = pairs(
        "KBROKER_LOG_ROLL_HOURS=1 KBROKER_PORT=tcp://127.0.0.1:1 KBROKER_SERVICE_PORT=1"
    )
    given, *rest = separate([str(file), "--override", "node.id=5", "--rack", "b"], environ)
    settings = KafkaSettings(given)
    config = settings.load(*rest)
    assert (config.data, config.broker_id, config.rack) == ("/logs", 5, "b")
    assert (config.log_retention_ms, config.log_roll_ms) == (120_000, 3_600_000)
    assert (config.listeners, config.insecure) == ("PLAINTEXT://localhost:1", False)
    assert config.advertised()["PLAINTEXT"].host == canonical_name()
    assert (settings.without_effect, settings.unknown) == (["num.io.threads"], ["color"])


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("listener.name.a.scram-sha-256.sasl.jaas.config=hunter2", "not valid JAAS"),
        ("sasl.jaas.config=hunter2", "listener.name.NAME.MECHANISM"),
        ("listener.name.a.ssl.key.password=hunter2", "does not match any listener"),
        ("listener.name.a.connections.max.reauth.ms=1", "does not match any listener"),
        ("listener.name.a.sasl.oauthbearer.expected.audience=x", "does not match any listener"),
        ("authorizer.clas.name=hunter2", "looks like a security setting"),
        ("listeners=SSL://localhost:1 ssl.enabled.protocols=TLSv1", "must contain TLSv1.2"),
        ("create.topic.policy.class.name=x", "Java classes"),
        ("listeners=SECURE://localhost:1", "no protocol is specified for the listener"),
        ("listeners=SASL_PLAINTEXT://localhost:1", "Kerberos"),
        ("log.flush.interval.messages=1 durability=replicated", "durability=fsync"),
        ("log.dirs=/a,/b", "single directory"),
        ("process.roles=broker", "zookeeper.connect"),
        ("controller.quorum.bootstrap.servers=localhost:1", "another node"),
        (f"{THREE} node.id=7", "must be an id"),
        (f"{THREE} authorizer.class.name=StandardAuthorizer", "PEER_TLS"),
        (f"{THREE} controller.listener.names=C listener.security.protocol.map=C:SSL", "PEER_TLS"),
    ],
)
def test_a_promise_that_is_not_kept_stops_the_start(tmp_path, text, cause):
    with pytest.raises(ConfigError, match=cause) as refused:
        node_of(text, tmp_path)
    assert "hunter2" not in str(refused.value)


@pytest.mark.parametrize(
    ("words", "variables", "cause"),
    [
        ("", "KBROKER_ADVERTISED_HOST_NAME=kafka", "add --insecure"),
        ("", "KBROKER_HOST_NAME=", "add --insecure"),
        ("--override listeners=PLAINTEXT://:1 --host 127.0.0.1", "", "use --listeners"),
        ("--override listeners=PLAINTEXT://:1", "KBROKER_HOST=localhost", "use --listeners"),
    ],
)
def test_no_listener_is_exposed_by_surprise(words, variables, cause):
    given, *rest = separate(words.split(), pairs(f"KBROKER_DATA=/d {variables}"))
    with pytest.raises(ConfigError, match=cause):
        KafkaSettings(given).load(*rest)


def test_a_file_with_acls_gets_the_warning_about_open_znodes():
    text = "log.dirs=/d listeners=PLAINTEXT://:1 authorizer.class.name=AclAuthorizer"
    log = Mock()
    ZkAccess(KafkaSettings(pairs(text)).load([], {}), Mock(), log)
    assert log.warning.call_args.args == ("znodes_left_open",)


def test_the_settings_of_one_listener_apply(tmp_path):
    text = (
        "listeners=A_B://localhost:1 listener.security.protocol.map=A_B:SSL "
        "ssl.keystore.location=k ssl.truststore.location=t "
        "listener.name.a.b.ssl.client.auth=required"
    )
    config = KafkaSettings(pairs(text)).load(["--data", str(tmp_path)], {})
    assert listener_security(config)["A_B"].authenticates


SASL = pairs(
    "listeners=A://localhost:1,B://localhost:2 sasl.enabled.mechanisms=PLAIN "
    "listener.security.protocol.map=A:SASL_PLAINTEXT,B:SASL_PLAINTEXT "
    "sasl.mechanism.inter.broker.protocol=PLAIN"
)
PLAIN = f'{PLAIN_MODULE} required username="k" password="1" user_k="1" user_a.b="hunter2//}}";'


def jaas_settings(tmp_path, more):
    file = tmp_path / "jaas.conf"
    file.write_text(f'Client {{ A required; }};\nKafkaServer {{\n// user_old="1"\n{PLAIN}\n}};')
    environ = {"KAFKA_OPTS": f"-Xmx1g -Djava.security.auth.login.config={file}"}
    return KafkaSettings(SASL | {"log.dirs": "/d"} | more).load([], environ)


def test_each_listener_has_its_own_users_of_jaas(tmp_path):
    inline = f'{PLAIN_MODULE} required /* user_old="1" */ user_c="2";'
    lines = {"listener.name.b.plain.sasl.jaas.config": inline, "sasl.jaas.config": "ignored"}
    config = jaas_settings(tmp_path, lines)
    assert config.kafka_secrets.passwords == {
        ("A", "PLAIN"): {"k": "1", "a.b": "hunter2//}"},
        ("B", "PLAIN"): {"c": "2"},
    }
    assert config.kafka_secrets.login == ("k", "1")
    settings = BrokerSettings(config)
    assert "hunter2" not in repr([config, *map(settings.value, settings.names)])


@pytest.mark.parametrize(
    ("listener", "value", "cause"),
    [
        ("b", PLAIN.replace("Plain", "Ldap"), "unsupported login module"),
        ("b", f"{PLAIN_MODULE} required;", "defines no users"),
        ("b", PLAIN * 2, "exactly one"),
        ("c", PLAIN, "no SASL listener named C"),
    ],
)
def test_jaas_that_cannot_be_honoured_stops_the_start(tmp_path, listener, value, cause):
    with pytest.raises(ConfigError, match=cause) as refused:
        jaas_settings(tmp_path, {f"listener.name.{listener}.plain.sasl.jaas.config": value})
    assert "hunter2" not in str(refused.value)


@pytest.mark.parametrize("text", ["keystore.key", "truststore.certificates"])
def test_a_pem_text_does_not_silently_replace_the_store_of_a_listener(text):
    given = pairs(
        f"log.dirs=/d listeners=SSL://localhost:1 ssl.client.auth=required ssl.{text}=hunter2 "
        "listener.name.ssl.ssl.keystore.location=k listener.name.ssl.ssl.truststore.location=t"
    )
    with pytest.raises(ConfigError, match=f"cannot be combined with ssl.{text}") as refused:
        KafkaSettings(given).load([], {})
    assert "hunter2" not in str(refused.value)


def test_a_security_protocol_that_no_listener_has_stops_the_start():
    given = pairs(
        "log.dirs=/d security.protocol=SSL listener.security.protocol.map=A:PLAINTEXT,B:SSL "
        "ssl.keystore.location=k"
    )
    KafkaSettings(given | {"listeners": "B://localhost:1"}).load([], {})
    with pytest.raises(ConfigError, match=r"security\.protocol"):
        KafkaSettings(given | {"listeners": "A://localhost:1"}).load([], {})


def test_empty_lines_for_tls_in_a_zoo_cfg_have_no_effect():
    zoo = ZooSettings(pairs("clientport=1 secureclientport= ssl.keystore.location="))
    assert zoo.without_effect == ["secureclientport", "ssl.keystore.location"]


def test_one_start_reports_all_problems_under_the_names_that_the_user_wrote():
    environ = pairs(
        "KAFKA_SSL_CIPHER_SUITES=a KAFKA_NUM_PARTITIONS=b KAFKA_SSL_KEY_CREDENTIALS=missing "
        "KAFKA_OPTS=-Djava.security.manager"
    )
    with pytest.raises(ConfigError, match="4 problems") as refused:
        KafkaSettings(image_settings.kafka_settings(environ, {})).load([], environ)
    assert [name for name in environ if name not in str(refused.value)] == []


def test_security_in_the_variables_of_an_image_is_not_ignored_outside_it():
    given = unread_variables(pairs("KAFKA_SSL_CLIENT_AUTH=required KAFKA_SASL_USERNAME=a"))
    with pytest.raises(ConfigError, match=r"^setting KAFKA_SSL_CLIENT_AUTH.*--image"):
        KafkaSettings(given).load(["--data", "/d"], {})


def test_the_users_of_bitnami():
    environ = pairs(
        "KAFKA_CFG_LISTENERS=SASL_PLAINTEXT://localhost:1 KAFKA_CLIENT_USERS=a,b@c "
        'KAFKA_CLIENT_PASSWORDS=1,2"'
    )
    config = KafkaSettings(image_settings.kafka_settings(environ, {})).load([], environ)
    assert list(config.kafka_secrets.passwords.values()) == [{"a": "1", "b@c": '2"'}] * 3


def test_zookeepers_jvm_flags_require_sasl(tmp_path):
    flags = "-Dzookeeper.sessionRequireClientSASLAuth=true"
    with pytest.raises(ConfigError, match="sessionRequireClientSASLAuth in SERVER_JVMFLAGS"):
        ZooSettings({}, environ={"SERVER_JVMFLAGS": flags})
    (tmp_path / "jaas").write_text('Server { Digest required user_a="1"; };')
    flags += f" -Djava.security.auth.login.config={tmp_path}/jaas"
    zoo = ZooSettings({}, environ={"SERVER_JVMFLAGS": flags})
    assert (zoo.users, zoo.fields["enforce_auth_schemes"]) == ({"a": "1"}, "sasl")


def test_a_zoo_cfg_with_only_a_secure_port_requires_certificates():
    text = "secureclientport=1 ssl.keystore.location=k ssl.keystore.password=p"
    zoo = ZooSettings(pairs(text))
    assert zoo.fields.items() >= pairs("port=1 tls_required=true tls_client_auth=need").items()
    assert zoo.secrets["store_passwords"] == ("p", "")
    with pytest.raises(ConfigError, match="secureClientPort"):
        ZooSettings(pairs("secureclientport=1"))


def test_a_file_can_have_comments_in_latin_1(tmp_path):
    (tmp_path / "file").write_bytes(b"# caf\xe9\nrack=\\u00e9\nb\\\n c=\xc3\xa9\n<stray>\n")
    assert separate([str(tmp_path / "file")], {})[0] == {"rack": "é", "bc": "é", "(line 5)": ""}


def test_lines_that_unset_a_setting_have_no_effect(tmp_path):
    text = (
        "broker.id=-1 node.id=3 sasl.mechanism.inter.broker.protocol= security.protocol=PLAINTEXT"
    )
    assert node_of(text, tmp_path).broker.broker_id == 3


@pytest.mark.parametrize("flags", [[], ["--zookeeper", "127.0.0.1:1"]])
def test_kbroker_names_the_command_for_a_kraft_file(monkeypatch, tmp_path, flags):
    logs = Mock()
    for name in ("run_daemon", "set_survivors_aside"):
        monkeypatch.setattr(kbroker_command, name, Mock())
    monkeypatch.setattr(kbroker_command, "DaemonLogs", lambda _: logs)
    roles = "process.roles=broker,controller"
    kbroker_command.main(["--override", roles, "--data", str(tmp_path), *flags])
    assert ("duolog server FILE" in str(logs.mock_calls)) == (not flags)


def test_voters_become_an_ensemble(tmp_path):
    server, core = node_of(THREE, tmp_path).zk
    assert server.servers == ("1=localhost:1", "2=localhost:2", "3=localhost:3")
    assert (server.host, core.server_id) == ("127.0.0.1", 1)


def test_tools_see_and_alter_settings_without_effect():
    settings = BrokerSettings(BrokerConfig(data="/", log_retention_ms=7_200_000))
    assert settings.set_dynamic({"num.io.threads": "9"}, {}) == []
    assert [settings.value(e) for e in ("num.io.threads", "log.retention.hours")] == ["9", "2"]
    assert settings.dynamic_topic_defaults() == {}


def test_the_variables_of_kafkas_images():
    environ = pairs(
        "KAFKA_ADVERTISED_LISTENERS=A://localhost:1,B://[::1]:2 KAFKA_CFG_NUM_PARTITIONS=3 "
        "KAFKA_NUM_PARTITIONS=2 KAFKA_PORT=tcp://127.0.0.1:1 KAFKA_A__B___C=1 KAFKA_BROKER_RACK="
    )
    assert not image_settings.is_zookeeper(environ | {"ZOOKEEPER_HOST": "localhost"})
    assert image_settings.kafka_settings(environ, {"log.dir": "/d"}) == pairs(
        "advertised.listeners=A://localhost:1,B://[::1]:2 listeners=A://:1,B://:2 "
        "num.partitions=3 a_b-c=1 log.dir=/d"
    )


@pytest.mark.parametrize(
    "environ",
    [
        {"ZOO_MY_ID": "2", "ZOO_SERVERS": "server.1=localhost:1:2 server.2=localhost:3:4"},
        {"ZOO_SERVER_ID": "2", "ZOO_SERVERS": "localhost:1:2::1,localhost:3:4::2"},
        {"ZOOKEEPER_SERVER_ID": "2", "ZOOKEEPER_SERVERS": "localhost:1:2;localhost:3:4"},
    ],
)
def test_the_variables_of_zookeepers_images(environ):
    assert image_settings.is_zookeeper(environ)
    fields = ZooSettings(image_settings.zookeeper_settings(environ)).fields
    assert (fields["server_id"], fields["servers"]) == ("2", "1=localhost:1:2,2=localhost:3:4")


def test_only_a_container_without_settings_serves_both_roles():
    assert image_settings.has_no_settings(pairs("TZ=UTC KAFKA_PORT=tcp://127.0.0.1:1"))
    for each in ("KAFKA_BROKER_ID=1", "KBROKER_CONFIG=f", "ZKSERVER_PORT=1"):
        assert not image_settings.has_no_settings(pairs(each))


def test_zoo_cfg_with_myid(tmp_path):
    (tmp_path / "myid").write_text("2\r\n")
    text = f"datadir={tmp_path} ticktime=300 synclimit=5 server.1=[::1]:1:2 server.2=[::1]:3:4;5"
    fields = ZooSettings(pairs(text)).fields
    assert fields.items() >= pairs("server_id=2 port=5 sync_limit_ms=1500 host=127.0.0.1").items()
    for line in ("sslquorum=true", "enable_auth=yes", "group.1=1:2"):
        with pytest.raises(ConfigError, match=line.partition("=")[0]):
            ZooSettings(pairs(line))
    for value in ('"/data"', "/data # old"):
        with pytest.raises(ConfigError, match="quotes or a comment"):
            ZooSettings({"datadir": value})
    (tmp_path / "version-2/log.1").mkdir(parents=True)
    with pytest.raises(ConfigError, match="zkserver import"):
        ZooSettings(pairs(text))


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("", 0),
        ("--override num.partitions=2", 0),
        ("FILE", 1),
        ("--override num.partitions=2 FILE", 1),
        ("FILE --override default.replication.factor=2", 2),
        ("FILE --default-replication-factor 2", 2),
    ],
)
def test_only_kafkas_file_selects_kafkas_replication_factor(tmp_path, words, expected):
    file = tmp_path / "server.properties"
    file.write_text("broker.id=1\n")
    arguments = [str(file) if word == "FILE" else word for word in words.split()]
    options = node_roles.options_of([*arguments, "--data", str(tmp_path)], {})
    settings = KafkaSettings(options.given, has_kafka_defaults=options.has_kafka_defaults)
    assert settings.load(options.flags, {}).default_replication_factor == expected
