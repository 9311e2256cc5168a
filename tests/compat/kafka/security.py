"""A secured broker, the logins of the scenarios `security-*`, and Kafka's tools for its access."""

import asyncio
import json
import re
from pathlib import Path
from typing import Final

from duolog import AclBinding, Admin
from duolog_cluster.launch.processes import ProcessCluster
from duolog_cluster.ports import free_ports
from duolog_cluster.security.tokens import TokenIssuer

from .runs import Outcome
from .tools import Step, Tool, class_path, outcome_of

DENIED: Final = "security-denied"
PASSWORD: Final = "s3cret,with=signs"
_MODULES: Final = {"PLAIN": "plain.Plain", "OAUTHBEARER": "oauthbearer.OAuthBearer"}
_ADMIN: Final = "--bootstrap-server SERVER --command-config ADMIN"
_ACL: Final = "--allow-principal User:bob --producer --topic b- --resource-pattern-type prefixed"
_BOB: Final = f"{_ADMIN} --entity-type users --entity-name bob"
_TOOLS: Final = (
    Tool(
        "kafka-acls",
        "org.apache.kafka.tools.AclCommand",
        (
            Step(f"{_ADMIN} --add {_ACL}", "Adding ACLs"),
            Step(
                f"{_ADMIN} --list --topic b-1 --resource-pattern-type match",
                r"User:bob, host=\*, operation=WRITE, permissionType=ALLOW",
            ),
            Step(f"{_ADMIN} --remove --force {_ACL}", ""),
            Step(f"{_ADMIN} --list", r"(?s)\A(?!.*User:bob).*User:alice"),
        ),
    ),
    Tool(
        "kafka-configs --entity-type users",
        "org.apache.kafka.tools.ConfigCommand",
        (
            Step(f"{_BOB} --alter --add-config SCRAM-SHA-512=[password=new]", "Completed"),
            Step(f"{_BOB} --alter --add-config producer_byte_rate=1024", "Completed"),
            Step(f"{_BOB} --describe", r"(?s)producer_byte_rate=1024.*SCRAM-SHA-512=iterations"),
            Step(f"{_BOB} --alter --delete-config SCRAM-SHA-512", "Completed"),
        ),
    ),
)


class SecuredBroker:
    """The broker of `duolog up --secure`, with tokens and two more listeners."""

    def __init__(self, directory: Path) -> None:
        self.logins = directory / "logins"
        self.logins.mkdir(parents=True)
        self._issuer = TokenIssuer(directory)
        names, ports = ("SASL_SSL", "SSL", "OPEN"), free_ports(3)
        self._servers = {name: f"127.0.0.1:{at}" for name, at in zip(names, ports, strict=True)}
        settings = self._issuer.broker_settings | {
            "listeners": ",".join(f"{name}://{each}" for name, each in self._servers.items()),
            "listener_security_protocol_map": "OPEN:SSL",
            "listener_overrides": "OPEN.ssl.client.auth=none",
        }
        flags = [f"--{name.replace('_', '-')}={value}" for name, value in settings.items()]
        self.pair = ProcessCluster(
            str(directory), port=ports[0], kbroker_arguments=flags, secure=True
        )

    async def prepare(self, client: str) -> None:
        """Create a topic for each scenario that only its user may use, and write the logins."""
        files = self.pair.security
        keystore = files.certificate("carol")
        tls = {"security.protocol": "SSL"}
        own = {"ssl.certificate.location": keystore, "ssl.key.location": keystore}
        alice = {"sasl.username": "alice", "sasl.password": PASSWORD}
        logins = {
            "security-tls": ("ANONYMOUS", "OPEN", tls),
            "security-certificate": ("carol", "SSL", tls | own),
            "security-oauthbearer": ("dave", "SASL_SSL", {"sasl.mechanism": "OAUTHBEARER"}),
            DENIED: ("nobody", "SASL_SSL", alice | {"sasl.mechanism": "PLAIN"}),
        } | {
            f"security-{each.lower()}": ("alice", "SASL_SSL", alice | {"sasl.mechanism": each})
            for each in ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512")
        }
        async with Admin(**self.pair.client_settings()) as admin:
            await admin.set_password("alice", PASSWORD)
            for name, (user, listener, more) in logins.items():
                topic = f"{client}-{name}"
                await admin.create_topics(topic)
                rights = [("WRITE", "TOPIC"), ("READ", "TOPIC"), ("READ", "GROUP")]
                await admin.create_acls([AclBinding(user, *each, topic) for each in rights])
                settings = {
                    "bootstrap.servers": self._servers[listener],
                    "security.protocol": "SASL_SSL",
                    "ssl.ca.location": files.ca_file,
                    **more,
                }
                login = {"topic": topic, "token": self._issuer.token(user), "settings": settings}
                (self.logins / f"{name}.json").write_text(json.dumps(login))
                (self.logins / f"{name}.properties").write_text(_for_java(**login))

    async def run_tools(self) -> dict[str, Outcome]:
        """Run the tools with the generated file for Java. Raises NotRunError."""
        path = await asyncio.to_thread(class_path)
        await self.prepare("tools")
        values = {"SERVER": self.pair.bootstrap_servers, "ADMIN": self.pair.security.java_config}
        return {tool.name: await outcome_of(tool, path, values) for tool in _TOOLS}


def expecting_denial(outcome: Outcome) -> Outcome:
    """Return the outcome of DENIED, whose program must fail with an authorization error."""
    if outcome.status == "ok":
        return Outcome("failed", "the client has used the topic")
    is_denial = re.search(
        r"(?i)topic.?authorization|not authorized to access (this )?topic", outcome.reason
    )
    return Outcome("ok") if is_denial else outcome


def _for_java(topic: str, token: str, settings: dict[str, str]) -> str:
    found = settings | {"topic": topic, "token": token}
    for store, name in (("truststore", "ca"), ("keystore", "certificate")):
        if path := settings.get(f"ssl.{name}.location"):
            found |= {f"ssl.{store}.type": "PEM", f"ssl.{store}.location": path}
    if mechanism := settings.get("sasl.mechanism"):
        module = f"org.apache.kafka.common.security.{_MODULES.get(mechanism, 'scram.Scram')}"
        options = f'username="alice" password="{PASSWORD}"'
        if mechanism == "OAUTHBEARER":
            options, found["sasl.login.callback.handler.class"] = "", "Security"
        found["sasl.jaas.config"] = f"{module}LoginModule required {options};"
    return "".join(f"{name}={value}\n" for name, value in found.items())
