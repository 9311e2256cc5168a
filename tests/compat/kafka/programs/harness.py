"""Runs the scenarios of a client for Python and prints one line for each.

    python PROGRAM BOOTSTRAP_SERVERS [SCENARIO ...]

A line is `NAME ok`, `NAME failed ERROR`, or `NAME absent REASON` if the client has no such feature.
The line `restart` asks for a restart of the broker; the answer on stdin is any line. The first line
is `version VERSION`.

This module needs only the standard library of any Python that a client supports.
"""

import json
import os
import ssl
import sys
import threading
import time
import traceback
import uuid
from collections.abc import Callable, Iterable
from typing import Any

SECONDS = 30.0
"""Time limit of a scenario."""
RECORDS = 100
CONSUMER_PROTOCOL = [
    f"consumer-{x}" for x in ("rebalance", "migration", "static", "commit", "pattern")
]
SHARE_SCENARIOS = [
    f"share-{each}" for each in ("members", "outcomes", "delivery-limit", "renew", "read-committed")
]
_NEVER = threading.Event()


class Absent(Exception):
    """The client has no such feature."""


class Broker:
    """The broker under test."""

    def __init__(self, bootstrap_servers: str) -> None:
        self.bootstrap_servers = bootstrap_servers

    def restart(self) -> None:
        """Ask the runner to restart the broker, and return when it serves again."""
        print("restart", flush=True)
        sys.stdin.readline()


class Login(Broker):
    """The secured broker, with the topic and the credentials of one scenario."""

    def __init__(self, name: str) -> None:
        with open(f"{os.environ['KAFKA_LOGINS']}/{name}.json") as file:
            found = json.load(file)
        self.topic, self.token, self.settings = found["topic"], found["token"], found["settings"]
        super().__init__(self.settings["bootstrap.servers"])

    def arguments(self, token_provider: Any) -> dict[str, Any]:
        """Return the settings with the names of aiokafka and kafka-python."""
        context = ssl.create_default_context(cafile=self.settings["ssl.ca.location"])
        if own := self.settings.get("ssl.certificate.location"):
            context.load_cert_chain(own)
        return {
            "security_protocol": self.settings["security.protocol"],
            "ssl_context": context,
            "sasl_mechanism": self.settings.get("sasl.mechanism", "PLAIN"),
            "sasl_plain_username": self.settings.get("sasl.username"),
            "sasl_plain_password": self.settings.get("sasl.password"),
            "sasl_oauth_token_provider": token_provider,
        }


class Scenarios:
    """The scenarios that a program implements, by name."""

    def __init__(self) -> None:
        self._found: dict[str, Callable[[Broker], Any]] = {}
        self._absent: dict[str, str] = {}

    def __call__(self, function: Callable[[Broker], Any]) -> Callable[[Broker], Any]:
        """Add a function; its name is the scenario's, with underscores."""
        self._found[function.__name__.replace("_", "-")] = function
        return function

    def secured(self, function: Callable[[Login], Any]) -> None:
        """Add the function for all scenarios `security-*` of the command line."""
        for name in sys.argv[2:]:
            if name.startswith("security-"):
                self._found[name] = lambda _broker, name=name: function(Login(name))

    def absent(self, reason: str, *names: str) -> None:
        """Say why the client cannot run some scenarios."""
        self._absent.update(dict.fromkeys(names, reason))

    def main(self, version: str, run: Callable[[Any], Any] = lambda result: result) -> None:
        """Run the scenarios that the command line names, or all.

        `run` completes what a function returns: `asyncio.run` for coroutines.
        """
        bootstrap_servers, *names = sys.argv[1:]
        broker = Broker(bootstrap_servers)
        print(f"version {version}", flush=True)
        for name in names or [*self._found, *self._absent]:
            if name in self._absent:
                outcome = f"absent {self._absent[name]}"
            elif name not in self._found:
                outcome = "failed the program has no such scenario"
            else:
                outcome = _outcome(self._found[name], broker, run)
            print(f"{name} {outcome}", flush=True)
        sys.stdout.flush()
        os._exit(0)  # threads of scenarios that took too long must not keep the process


def _outcome(function: Callable[[Broker], Any], broker: Broker, run: Callable[[Any], Any]) -> str:
    """Run one scenario in a thread of its own, which a time limit can abandon."""
    outcomes: list[str] = []

    def work() -> None:
        try:
            run(function(broker))
        except Absent as error:
            outcomes.append(f"absent {error}")
        except BaseException as error:
            traceback.print_exc()
            text = " ".join(str(error).split())
            outcomes.append(f"failed {type(error).__name__}: {text}"[:300])
        else:
            outcomes.append("ok")

    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    thread.join(SECONDS)
    return outcomes[0] if outcomes else f"failed not done within {SECONDS:.0f} s"


def unique(kind: str) -> str:
    """Return a name that no other scenario uses."""
    return f"{kind}-{uuid.uuid4().hex[:12]}"


def until(condition: Callable[[], Any], what: str, seconds: float = 20.0) -> Any:
    """Wait until `condition` returns something true, and return that."""
    end = time.monotonic() + seconds
    while not (found := condition()):
        if time.monotonic() > end:
            raise AssertionError(f"{what}: not within {seconds:.0f} s")
        _NEVER.wait(0.01)  # lets the threads of members run
    return found


def same(found: Any, expected: Any, what: str = "result") -> None:
    """Fail unless both are equal."""
    if found != expected:
        raise AssertionError(f"{what} is {found!r}, not {expected!r}")


class Member:
    """A member of a group, which polls in its own thread."""

    def __init__(
        self,
        poll: Callable[[], Any],
        assignment: Callable[[], Iterable[int]],
        close: Callable[[], Any],
    ) -> None:
        self.partitions: frozenset[int] = frozenset()
        """The partitions that the member owned after its last poll."""
        self._error: BaseException | None = None
        self._leaving = threading.Event()

        def work() -> None:
            try:
                while not self._leaving.is_set():
                    poll()
                    self.partitions = frozenset(assignment())
                close()
            except BaseException as error:
                self._error = error

        self._thread = threading.Thread(target=work, daemon=True)
        self._thread.start()

    def leave(self) -> None:
        """Close the consumer."""
        self._leaving.set()
        self._thread.join(SECONDS)
        self.check()

    def check(self) -> None:
        """Raise the error that ended the member, if any."""
        if self._error is not None:
            raise self._error


def until_owned(*members: Member, each: int, of: int) -> None:
    """Wait until every member owns `each` partitions and together they own `of`."""

    def is_owned() -> bool:
        for member in members:
            member.check()
        owned = [member.partitions for member in members]
        return {len(one) for one in owned} == {each} and len(frozenset().union(*owned)) == of

    until(is_owned, f"{len(members)} members own {each} partitions each")
