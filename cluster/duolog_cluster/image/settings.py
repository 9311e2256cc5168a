"""Configures duolog's container image from the same inputs as Kafka's usual container images.

These inputs are environment variables and configuration files. The module also reads the inputs of
ZooKeeper's images. To switch a Docker Compose file to duolog, a user thus changes only the name of
the image.

Source: the documentation of the images of apache, confluentinc, bitnami and wurstmeister.
"""

import os
import re
from collections.abc import Iterable, Mapping
from typing import Final

from duolog_protocol.errors import ConfigError
from duolog_runtime.daemon.config import is_injected, require
from duolog_runtime.net.own_name import canonical_name
from duolog_runtime.settings.given import HIDDEN, Given, GivenSettings
from duolog_runtime.settings.jaas import FILE_SETTING
from duolog_runtime.settings.jvm_options import VARIABLES, jvm_properties
from duolog_runtime.settings.problems import SettingUsageError
from duolog_runtime.settings.properties import read_java_properties, unescaped
from duolog_runtime.settings.text_files import read_secret

from .volumes import locate

DATA: Final = {"KBROKER_DATA": "/data/kbroker", "ZKSERVER_DATA": "/data/zkserver"}
"""Variables of the Dockerfile. The directories that the user has chosen have priority."""
SECRETS: Final = "/etc/kafka/secrets"
BITNAMI_CONFIG: Final = ("/bitnami/kafka/config", "/opt/bitnami/kafka/config")
_KAFKA_FILES: Final = (
    "/etc/kafka/server.properties",
    "/opt/kafka/config/server.properties",
    "/opt/kafka/config/kraft/server.properties",
    "/opt/bitnami/kafka/config/server.properties",
    "/bitnami/kafka/config/server.properties",
    "/mnt/shared/config/server.properties",
)
_ZOO_FILES: Final = ("/conf/zoo.cfg", "/opt/bitnami/zookeeper/conf/zoo.cfg")
_NOT_SETTINGS: Final = ("host", "data", "zookeeper", "log.level", "metrics.port")
"""Fields of kbroker whose variables with KAFKA_ are meant for other programs."""
_ZOO_SYNONYMS: Final = {"port": "clientport", "port_number": "clientport", "server_id": "myid"}
_BITNAMI_SOURCES: Final = {
    "ssl.truststore.location": "tls.truststore.file",
    "ssl.client.auth": "tls.client.auth",
    "ssl.key.password": "certificate.password",
    "ssl.keystore.password": "certificate.password",
    "ssl.truststore.password": "certificate.password",
}
"""Settings of Kafka -> the variables of Bitnami's image that give their values."""
_OF_BITNAMI: Final = "KAFKA_CFG_|ALLOW_PLAINTEXT_LISTENER$|KAFKA_ENABLE_KRAFT$|BITNAMI_"
_YES: Final = ("yes", "true", "1")


def is_zookeeper(environ: Mapping[str, str]) -> bool:
    """Return whether the container replaces ZooKeeper and not Kafka."""
    names = " ".join(_variables(environ, ""))
    if re.search(r"\b(kafka|kbroker)_\w*(listeners|zookeeper|roles|advertised|_id\b)", names):
        return False
    has_variables = re.search(r"\b(zoo_|zookeeper_|allow_anonymous_login)", names)
    return bool(has_variables) or any(map(os.path.exists, _ZOO_FILES))


def is_for_kafka(environ: Mapping[str, str]) -> bool:
    """Return whether a broker is configured with the variables or files of Kafka's images."""
    return bool(_variables(environ, "KAFKA_")) or any(map(os.path.exists, _KAFKA_FILES))


def has_no_settings(environ: Mapping[str, str]) -> bool:
    """Return whether the container may replace Kafka as well as ZooKeeper."""
    return not (_variables(environ, "(KAFKA|KBROKER|ZKSERVER)_") or _files(_KAFKA_FILES))


def kafka_settings(
    environ: Mapping[str, str], given: Mapping[str, str], guesses: list[str] | None = None
) -> GivenSettings:
    """Return the broker's settings under Kafka's names; `given` has priority.

    Appends its assumptions to `guesses`.
    """
    guesses = [] if guesses is None else guesses
    is_bitnami = any(re.match(_OF_BITNAMI, each) for each in environ)
    found = _files(_KAFKA_FILES)
    variables = _variables(environ, "KAFKA_(?!CFG_)") | _variables(environ, "KAFKA_CFG_")
    variables.pop("create_topics", None)
    variables.pop("create_topics_separator", None)
    for each in variables.entries.values():
        name = re.sub("_{1,3}", lambda run: "._-"[len(run[0]) - 1], each.name)
        found.add(each._replace(name=f"kafka.{name}" if name in _NOT_SETTINGS else name))
    _add_confluent_stores(found)
    _add_bitnami_files(found)
    path = jvm_properties(environ).get(FILE_SETTING, "")
    if (
        "KAFKA_CLIENT_USERS" in environ
        and path.startswith(BITNAMI_CONFIG)
        and not os.path.exists(path)
    ):
        found.setdefault(FILE_SETTING, "")  # Bitnami's image would write the users into this file
    for name in ("HOSTNAME_COMMAND", "PORT_COMMAND", "BROKER_ID_COMMAND", "RACK_COMMAND"):
        require(
            not environ.get(name),
            name,
            HIDDEN,
            "is not supported, because values cannot come from a command: set the value directly",
            SettingUsageError,
        )
    protocol = found.pop("zookeeper.protocol", "PLAINTEXT")
    rule = (
        "this protocol is not supported: use zookeeper.ssl.client.enable or zookeeper.digest.file"
    )
    require(protocol.upper() == "PLAINTEXT", "KAFKA_ZOOKEEPER_PROTOCOL", protocol, rule)
    if environ.get("ALLOW_PLAINTEXT_LISTENER", "yes").lower() not in _YES:
        found["insecure"] = "false"
    _add_cluster_id(found, environ, guesses)
    found |= given
    if is_bitnami and _has_unnamed_controller(found):
        found["controller.listener.names"] = "CONTROLLER"
        guesses.append(
            "treating CONTROLLER as the controller listener, as the Bitnami image does; set "
            "KAFKA_CFG_CONTROLLER_LISTENER_NAMES to change this"
        )
    if not _variables(environ, "KBROKER_").keys() & {"host", "port", "listeners", "config"}:
        usual = f"PLAINTEXT://{found.get('host.name', '')}:{found.get('port', '9092')}"
        opened = re.sub(r"://[^,]*:", "://:", found.get("advertised.listeners", ""))
        if not found.keys() & {"listeners", "advertised.listeners", "advertised.host.name"}:
            host = canonical_name() if is_bitnami else "localhost"
            found["advertised.host.name"] = host
            guesses.append(
                f"advertising the broker as {host}, as the "
                f"{'Bitnami' if is_bitnami else 'Apache'} image does; set "
                "KAFKA_ADVERTISED_LISTENERS to change this"
            )
        found.setdefault("listeners", opened or usual)
    if "log.dir" not in found:
        found.add(Given("log.dir", locate("kbroker"), "KBROKER_DATA"))
    return found


def _has_unnamed_controller(found: GivenSettings) -> bool:
    """With ZooKeeper, an advertised listener CONTROLLER is one for clients."""
    is_opened, is_advertised = (
        re.search(r"(?i)(^|,)\s*CONTROLLER://", found.get(each, ""))
        for each in ("listeners", "advertised.listeners")
    )
    if is_advertised and found.get("zookeeper.connect") and not found.get("process.roles"):
        return False
    return bool(is_opened) and "controller.listener.names" not in found


def _add_cluster_id(found: GivenSettings, environ: Mapping[str, str], guesses: list[str]) -> None:
    from kbroker.settings.broker_config import CLUSTER_ID

    for name in ("cluster.id", "kraft.cluster.id"):
        found.pop(name, None)
    for variable in ("CLUSTER_ID", "KAFKA_CLUSTER_ID", "KAFKA_KRAFT_CLUSTER_ID"):
        text = environ.get(variable, "").strip("\"' ")  # Compose's lists keep quotes
        if not re.fullmatch(CLUSTER_ID, text):
            guesses.append(f"{variable} is not a valid id, so a new cluster gets a random one")
        elif text:
            found.add(Given("initial.cluster.id", text, variable))


def topics(environ: Mapping[str, str]) -> list[str]:
    """Return the elements of KAFKA_CREATE_TOPICS."""
    separator = environ.get("KAFKA_CREATE_TOPICS_SEPARATOR") or ","
    parts = environ.get("KAFKA_CREATE_TOPICS", "").split(separator.replace("$'\\n'", "\n"))
    unquoted = [each.strip().strip("\"' ") for each in parts]  # Compose's lists keep quotes
    return [each for each in unquoted if each]


def zookeeper_settings(
    environ: Mapping[str, str], guesses: list[str] | None = None
) -> GivenSettings:
    """Return the settings of zkserver under ZooKeeper's names. Raises ConfigError.

    It makes no assumptions, and leaves `guesses` as it is.
    """
    anonymous = environ.get("ALLOW_ANONYMOUS_LOGIN", "yes")
    rule = (
        "this variable cannot enable authentication: use ZKSERVER_SASL_USERS_FILE and "
        "ZKSERVER_ENFORCE_AUTH_SCHEMES"
    )
    require(anonymous.lower() in _YES, "ALLOW_ANONYMOUS_LOGIN", anonymous, rule)
    found = GivenSettings()
    found.add(Given("datadir", locate("zkserver"), "ZKSERVER_DATA"))
    found |= _files(_ZOO_FILES)
    is_bitnami = "ALLOW_ANONYMOUS_LOGIN" in environ  # that image also allows mntr
    found.setdefault("4lw.commands.whitelist", "ruok,srvr" + ",mntr" * is_bitnami)
    variables = _variables(environ, "ZOO(KEEPER)?_(CFG_)?")
    servers, lines = variables.pop("servers", ""), variables.pop("extra", "").split()
    if "=" in servers:
        lines += servers.split()
    elif servers:
        for number, each in enumerate(re.split(r"[,\s]+|;(?!\d+(?:[,\s]|$))", servers), 1):
            address, _, server_id = each.partition("::")
            lines.append(f"server.{server_id or number}={address}")
    for given in variables.entries.values():
        found.add(given._replace(name=_ZOO_SYNONYMS.get(given.name, given.name)))
    found |= {each.partition("=")[0].lower(): each.partition("=")[2] for each in lines}
    return found


def _variables(environ: Mapping[str, str], prefix: str) -> GivenSettings:
    """Return the variables with a prefix. Compose passes unset variables with an empty value."""
    found = GivenSettings()
    for name, value in environ.items():
        start = re.match(prefix, name)
        is_set = value.strip() or name.endswith("_IDENTIFICATION_ALGORITHM")
        if start and is_set and not is_injected(name, value) and not VARIABLES.fullmatch(name):
            found.add(Given(name[start.end() :].lower(), _as_property(value), name))
    return found


def _as_property(value: str) -> str:
    """The images write each variable into a properties file, so its escapes apply."""
    return unescaped(re.sub(r"\\\n\s*", "", value)).strip()


def _add_confluent_stores(found: GivenSettings) -> None:
    """Replace `*_FILENAME` and `*_CREDENTIALS`, which name files in the folder of secrets."""
    for name, value, variable, _ in list(found.entries.values()):
        if not (parts := re.fullmatch(r"(.*ssl\.(?:key|\w+store))\.(filename|credentials)", name)):
            continue
        del found[name]
        path, location = f"{SECRETS}/{value}", f"{parts[1]}.location"
        if parts[2] == "filename":
            if location not in found:
                found.add(Given(location, path, variable))
            continue
        try:
            found.add(Given(f"{parts[1]}.password", read_secret(name, path).strip(), variable))
        except ConfigError as error:
            found.add(Given(name, "", variable, f"names a file in {SECRETS} that {error.rule}"))


def _add_bitnami_files(found: GivenSettings) -> None:
    """Convert Bitnami's mounted files and its variables for TLS and users."""

    def mounted(name: str) -> str:
        return next(filter(os.path.exists, [f"{each}/{name}" for each in BITNAMI_CONFIG]), "")

    variables = GivenSettings(found)
    ending, password = found.pop("tls.type", "jks").lower(), found.pop("certificate.password", "")
    # Bitnami's default for client certificates is "required".
    is_tls_implied = "ssl.keystore.location" not in found and mounted(
        f"certs/kafka.keystore.{ending}"
    )
    trust_store = found.pop("tls.truststore.file", "")
    implied = {
        "ssl.keystore.location": mounted(f"certs/kafka.keystore.{ending}"),
        "ssl.key.location": mounted("certs/kafka.keystore.key") if ending == "pem" else "",
        "ssl.truststore.location": trust_store or mounted(f"certs/kafka.truststore.{ending}"),
        "ssl.client.auth": found.pop("tls.client.auth", "required" if is_tls_implied else ""),
        "ssl.key.password": password,
        "ssl.keystore.password": password,
        "ssl.truststore.password": password,
        FILE_SETTING: mounted("kafka_jaas.conf"),
    }
    for name, value in implied.items():
        if value and name not in found:
            source = _BITNAMI_SOURCES.get(name, "")
            origin = variables.origin_of(source) if source in variables else name
            found.add(Given(name, value, origin))
    if not found.keys() & {"client.users", "client.passwords"}:
        return
    users = re.split(r"[,;\s]+", found.pop("client.users", "user"))
    passwords = re.split(r"[,;\s]+", found.pop("client.passwords", ""))
    if len(users) != len(passwords) or not all(passwords):
        rule = "must have one password for each user in KAFKA_CLIENT_USERS"
        found.add(Given("client.passwords", "", "KAFKA_CLIENT_PASSWORDS", rule))
        return
    _add_bitnami_users(found, dict(zip(users, passwords, strict=True)))


def _add_bitnami_users(found: GivenSettings, users: dict[str, str]) -> None:
    from kbroker.settings.jaas_users import PLAIN_MODULE
    from kbroker.settings.kafka_listeners import KafkaListeners, protocol_of

    def quoted(text: str) -> str:
        return '"' + re.sub(r'(["\\])', r"\\\1", text) + '"'

    for name in ("client.listener.name", "client.sasl.mechanism", "client.sasl.mechanisms"):
        found.pop(name, None)  # they configure the image's own clients
    found.pop("controller.user", None)
    found.pop("controller.password", None)
    user, password = found.pop("inter.broker.user", "user"), found.pop("inter.broker.password", "")
    found.setdefault("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512")
    found.users |= users
    listeners = KafkaListeners(found)
    for name in [each.name for each in listeners.opened]:
        if not protocol_of(name, listeners.protocols).startswith("SASL") or FILE_SETTING in found:
            continue
        options = {f"user_{each}": text for each, text in users.items()}
        if password and name == found.get("inter.broker.listener.name", "INTERNAL").upper():
            options |= {"username": user, "password": password, f"user_{user}": password}
        pairs = " ".join(f"{quoted(key)}={quoted(text)}" for key, text in options.items())
        for mechanism in ("plain", "scram-sha-256", "scram-sha-512"):
            setting = f"listener.name.{name.lower()}.{mechanism}.sasl.jaas.config"
            found.setdefault(setting, f"{PLAIN_MODULE} required {pairs};")


def _files(paths: Iterable[str]) -> GivenSettings:
    found = GivenSettings()
    for path in filter(os.path.exists, paths):
        found |= read_java_properties("file", path, checks_paths=True)
    return found
