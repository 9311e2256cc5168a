"""Finds the login that a Java client would take from the JAAS file in the options of its JVM."""

from duolog_runtime.settings.jaas import FILE_SETTING, read_sections
from duolog_runtime.settings.jvm_options import jvm_properties


def jaas_login(jvm_options: str, section: str) -> tuple[str, str] | None:
    """Return the user and the password in a section of the file. Raises ConfigError."""
    properties = jvm_properties({"KAFKA_OPTS": jvm_options})
    if section == "Client" and properties.get("zookeeper.sasl.client", "").lower() == "false":
        return None
    path = properties.get(FILE_SETTING)
    for module in read_sections(FILE_SETTING, path).get(section, ()) if path else ():
        if "username" in module.options:
            return module.options["username"], module.options.get("password", "")
    return None
