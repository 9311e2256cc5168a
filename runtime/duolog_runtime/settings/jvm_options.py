"""Reads the system properties that Kafka's and ZooKeeper's scripts would pass to the JVM."""

import re
from collections.abc import Mapping
from typing import Final

from .given import Given, GivenSettings

VARIABLES: Final = re.compile(
    r"(KAFKA|ZOO|ZOOKEEPER)_\w*OPTS|EXTRA_ARGS|(SERVER_)?JVMFLAGS|(JAVA|JVM)_OPTS"
    r"|JAVA_TOOL_OPTIONS|JDK_JAVA_OPTIONS|_JAVA_OPTIONS"
)
_HARMLESS: Final = re.compile(
    r"com\.sun\.management\..*|java\.security\.(egd|krb5\..*)|.*\.debug|log4j.*|otel\..*"
    r"|https?\.proxy.*|.*\.disallowed\.login\.modules"
)
"""Properties of monitoring, logging and Java's own classes, whose names look like protection."""
_WORD: Final = r"""(?:"[^"]*"|'[^']*'|\S)+"""


def jvm_properties(environ: Mapping[str, str]) -> GivenSettings:
    """Return the options -DNAME=VALUE with names in lower case. The last occurrence counts."""
    found = GivenSettings()
    # The JVM reads its own variables before the arguments, except for _JAVA_OPTIONS.
    order = {"JAVA_TOOL_OPTIONS": -2, "JDK_JAVA_OPTIONS": -1, "KAFKA_OPTS": 1, "_JAVA_OPTIONS": 2}
    for variable in sorted(filter(VARIABLES.fullmatch, environ), key=lambda e: order.get(e, 0)):
        text = re.sub(r"""^\s*(["'])(-[^"']*)\1\s*$""", r"\2", environ[variable])
        for quoted in re.findall(_WORD, text):
            word = re.sub("[\"']", "", quoted)
            name, _, value = word[2:].partition("=")
            if word.startswith(("@", "-XX:VMOptionsFile=")):
                rule = "refers to an options file, which is not supported: list the options inline"
                found.add(Given(variable, "", variable, rule))
            elif word.startswith("-D") and not _is_harmless(name.lower(), value):
                found.add(Given(name.lower(), value, f"-D{name} in {variable}"))
    return found


def _is_harmless(name: str, value: str) -> bool:
    is_manager_off = name == "java.security.manager" and value in ("allow", "disallow")
    return is_manager_off or _HARMLESS.fullmatch(name) is not None
