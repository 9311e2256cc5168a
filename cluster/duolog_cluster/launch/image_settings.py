"""Reads the variables and mounted files of the usual Kafka and ZooKeeper images.

Source: the documentation of the images of apache, confluentinc, bitnami and wurstmeister.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Mapping
from typing import Final

from duolog_runtime.config import is_injected, require
from duolog_runtime.properties import HIDDEN, may_protect, read_java_properties

DATA: Final = {"KBROKER_DATA": "/data/kbroker", "ZKSERVER_DATA": "/data/zkserver"}
"""Variables of the Dockerfile. The directories that the user has chosen have priority."""
_KAFKA_FILES: Final = (
    "/etc/kafka/server.properties",
    "/opt/kafka/config/server.properties",
    "/opt/kafka/config/kraft/server.properties",
    "/opt/bitnami/kafka/config/server.properties",
    "/bitnami/kafka/config/server.properties",
    "/mnt/shared/config/server.properties",
)
_ZOO_FILES: Final = ("/conf/zoo.cfg", "/opt/bitnami/zookeeper/conf/zoo.cfg")
_KAFKA_VOLUMES: Final = (
    *("/var/lib/kafka/data", "/var/lib/kafka", "/bitnami/kafka/data", "/bitnami/kafka"),
    *("/bitnami", "/kafka"),
)
_ZOO_VOLUMES: Final = (
    *("/var/lib/zookeeper/data", "/var/lib/zookeeper", "/bitnami/zookeeper", "/bitnami"),
)
_NOT_SETTINGS: Final = ("host", "data", "zookeeper", "log.level", "metrics.port")
"""Fields of kbroker whose variables with KAFKA_ are meant for other programs."""
_ZOO_SYNONYMS: Final = {"port": "clientport", "port_number": "clientport", "server_id": "myid"}
_YES: Final = ("yes", "true", "1")


def is_zookeeper(environ: Mapping[str, str]) -> bool:
    """Return whether the container replaces ZooKeeper and not Kafka."""
    names = " ".join(_variables(environ, ""))
    if re.search(r"\b(kafka|kbroker)_\w*(listeners|zookeeper|roles|advertised|_id\b)", names):
        return False
    has_variables = re.search(r"\b(zoo_|zookeeper_|allow_anonymous_login)", names)
    return bool(has_variables) or any(map(os.path.exists, _ZOO_FILES))


def has_no_settings(environ: Mapping[str, str]) -> bool:
    """Return whether the container may replace Kafka as well as ZooKeeper."""
    return not (_variables(environ, "(KAFKA|KBROKER|ZKSERVER)_") or _files(_KAFKA_FILES))


def kafka_settings(environ: Mapping[str, str], given: Mapping[str, str]) -> dict[str, str]:
    """Return the broker's settings under Kafka's names; `given` has priority."""
    found = _files(_KAFKA_FILES)
    variables = _variables(environ, "KAFKA_(?!CFG_)") | _variables(environ, "KAFKA_CFG_")
    variables.pop("create_topics", None)
    variables.pop("create_topics_separator", None)
    for key, value in variables.items():
        name = re.sub("_{1,3}", lambda run: "._-"[len(run[0]) - 1], key)
        found[f"kafka.{name}" if name in _NOT_SETTINGS else name] = value
    for name, value in _java_properties(environ).items():
        if name == "java.security.auth.login.config":
            found[name] = value
            continue
        rule = "is an option of the JVM that may protect the broker: use kbroker's settings"
        require(not may_protect(name), name, HIDDEN, rule)
    for name in ("HOSTNAME_COMMAND", "PORT_COMMAND", "BROKER_ID_COMMAND", "RACK_COMMAND"):
        require(not environ.get(name), name, HIDDEN, "is not run: set the value itself")
    protocol = found.pop("zookeeper.protocol", "PLAINTEXT")
    rule = "is not supported: use zookeeper.ssl.client.enable or zookeeper.digest.file"
    require(protocol.upper() == "PLAINTEXT", "KAFKA_ZOOKEEPER_PROTOCOL", protocol, rule)
    if environ.get("ALLOW_PLAINTEXT_LISTENER", "yes").lower() not in _YES:
        found["insecure"] = "false"
    found |= given
    if not _variables(environ, "KBROKER_").keys() & {"host", "port", "listeners", "config"}:
        usual = f"PLAINTEXT://{found.get('host.name', '')}:{found.get('port', '9092')}"
        opened = re.sub(r"://[^,]*:", "://:", found.get("advertised.listeners", ""))
        if not found.keys() & {"listeners", "advertised.listeners", "advertised.host.name"}:
            found["advertised.host.name"] = "localhost"
        found.setdefault("listeners", opened or usual)
    found.setdefault("log.dir", _directory(_KAFKA_VOLUMES, "kbroker"))
    return found


def topics(environ: Mapping[str, str]) -> list[str]:
    """Return the elements of KAFKA_CREATE_TOPICS."""
    separator = environ.get("KAFKA_CREATE_TOPICS_SEPARATOR") or ","
    parts = environ.get("KAFKA_CREATE_TOPICS", "").split(separator.replace("$'\\n'", "\n"))
    return [each.strip() for each in parts if each.strip()]


def zookeeper_settings(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the settings of zkserver under ZooKeeper's names. Raises ConfigError."""
    anonymous = environ.get("ALLOW_ANONYMOUS_LOGIN", "yes")
    rule = "is not supported: use ZKSERVER_SASL_USERS_FILE and ZKSERVER_ENFORCE_AUTH_SCHEMES"
    require(anonymous.lower() in _YES, "ALLOW_ANONYMOUS_LOGIN", anonymous, rule)
    found = {"datadir": _directory(_ZOO_VOLUMES, "zkserver"), **_files(_ZOO_FILES)}
    found.setdefault("4lw.commands.whitelist", "ruok,srvr")  # for health checks
    variables = _variables(environ, "ZOO(KEEPER)?_(CFG_)?")
    servers, lines = variables.pop("servers", ""), variables.pop("extra", "").split()
    if "=" in servers:
        lines += servers.split()
    elif servers:
        for number, each in enumerate(re.split(r"[,\s]+|;(?!\d+(?:[,\s]|$))", servers), 1):
            address, _, server_id = each.partition("::")
            lines.append(f"server.{server_id or number}={address}")
    found |= {_ZOO_SYNONYMS.get(name, name): value for name, value in variables.items()}
    found |= {each.partition("=")[0].lower(): each.partition("=")[2] for each in lines}
    return found | _java_properties(environ)


def _variables(environ: Mapping[str, str], prefix: str) -> dict[str, str]:
    """Return the variables with a prefix. Compose passes unset variables with an empty value."""
    return {
        name[found.end() :].lower(): value.strip()
        for name, value in environ.items()
        if (found := re.match(prefix, name))
        and not is_injected(name, value)
        and (value.strip() or name.endswith("_IDENTIFICATION_ALGORITHM"))
    }


def _java_properties(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the options -DNAME=VALUE for the JVM, except those of JMX."""
    ends = ("_OPTS", "JVMFLAGS", "EXTRA_ARGS", "JAVA_TOOL_OPTIONS")
    text = " ".join(value for name, value in environ.items() if name.endswith(ends))
    pairs = re.findall(r"-D(?!com\.sun\.management|java\.security\.egd)([\w.-]+)=([^\s\"']*)", text)
    return {name.lower(): value for name, value in pairs}


def _files(paths: Iterable[str]) -> dict[str, str]:
    found: dict[str, str] = {}
    for path in filter(os.path.exists, paths):
        found |= read_java_properties("file", path)
    return found


def _directory(volumes: Iterable[str], name: str) -> str:
    return f"{next(filter(os.path.ismount, volumes), '/data')}/{name}"
