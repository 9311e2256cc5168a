"""Proxies with which a test uses a cluster that runs in a child process (`isolated=True`).

The proxies forward method calls and attribute reads to the child process, through the module
`channel`. A server or an injected fault in the child process also appears in the test as a proxy.
"""

import asyncio
import inspect
import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Any, ClassVar, Final, Self

from duolog_protocol.errors import ConfigError, Error
from duolog_runtime.system import unpatched_os

from .. import iam_environment, running
from ..member import Member
from .channel import CLUSTER, GET, Channel, Reference, Remote
from .child import child

NOT_RUNNING: Final = "the cluster is not running: use it inside its `with` block"


class _RemoteMember(Remote):
    """A `Member` of an isolated cluster."""

    def __init__(self, request: Callable[..., Any], name: str) -> None:
        super().__init__(request, ("member", name))
        self.name = name

    def __repr__(self) -> str:
        return self.name

    def __getattr__(self, name: str) -> Any:
        if name in ("server", "task", "thread", "stop"):
            raise AttributeError(f"`{name}` is in another process: use isolated=False")
        if name.startswith("_"):
            raise AttributeError(name)
        return self._get(name)


class _RemoteObject(Remote):
    """A `RequestFault` or the `Issuer` of an isolated cluster."""

    def __repr__(self) -> str:
        return str(self._call("__repr__"))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exc: object) -> None:
        self.remove()

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        if name in ("remove", "token"):
            return lambda *arguments: self._call(name, *arguments)
        return self._get(name)


class Isolated:
    """Servers in the child process."""

    def __init__(self, arguments: Mapping[str, Any], cluster_class: type[Any]) -> None:
        for name in arguments.keys() & {"files", "clock"}:
            if arguments[name] is not None:
                rule = "cannot be passed to another process: use isolated=False"
                raise ConfigError(name, arguments[name], rule)
        self._arguments = dict(arguments)
        if data := arguments.get("data"):
            self._arguments["data"] = os.path.join(unpatched_os.getcwd(), data)
        self._stopped = cluster_class(**arguments)
        """Checks the arguments, and answers for the cluster while that does not run."""
        members = [*self._stopped.brokers, *self._stopped.zk_servers]
        self._members: dict[str, Member] = {each.name: each for each in members}
        self._proxies: dict[Reference, Remote] = {}
        self._last: dict[Reference, dict[str, Any]] = {}
        self._description = ""
        self._host: Channel | None = None
        self._path = ""
        self._pid = 0
        self._exports = ExitStack()

    def start(self) -> None:
        """Start all servers."""
        self._host, self._pid = Channel(child.path(), self._resolve), unpatched_os.getpid()
        suite = None
        if self._stopped.access and self._stopped.access.has_iam:
            from ...security.iam_suite import current_suite

            suite = current_suite()
        self._path = self._host.call(CLUSTER, "start", [suite], self._arguments)
        self._stopped._has_started = True
        if suite is not None:
            self._exports.enter_context(iam_environment.exported(self.get("_iam_variables")))

    def stop(self) -> None:
        """Stop all servers, unless they belong to the parent of this process. Idempotent."""
        self._exports.close()
        if self._host is not None and self._path and self._pid == unpatched_os.getpid():
            path, self._path = self._path, ""
            self._last, self._description = self._host.call(CLUSTER, "stop", [path])
            for name, each in self._members.items():
                each.port = self._last["member", name]["port"]

    def get(self, name: str) -> Any:
        """Return an attribute of the cluster."""
        if name in ("brokers", "zk_servers"):
            return [self._resolve(("member", x.name)) for x in getattr(self._stopped, name)]
        return self._request(CLUSTER, name, GET)

    def call(self, name: str, /, *arguments: Any, **keywords: Any) -> Any:
        """Call a method of the cluster, and wait for its result."""
        if name == "client_settings":  # the context of TLS must be created in this process
            return self._client_settings(*arguments, **keywords)
        return self._request(CLUSTER, name, arguments, keywords)

    def _client_settings(self, user: str = "admin", listener: str | None = None) -> dict[str, Any]:
        settings = self.call("confluent_settings", user, listener)
        found = {"bootstrap_servers": settings.pop("bootstrap.servers")}
        if settings:
            from ...security.cluster_access import client_arguments

            found |= client_arguments(settings)
        return found

    def _request(
        self,
        target: Reference,
        name: str,
        arguments: Sequence[Any] | str,
        keywords: Mapping[str, Any] | None = None,
    ) -> Any:
        if self._path:
            return Channel(self._path, self._resolve).call(target, name, arguments, keywords)
        if target[0] == "fault" and name in (*self._last.get(target, ()), "remove"):
            return self._last[target].get(name)
        if arguments == GET and target[0] in ("member", "cluster"):
            return getattr(self._members.get(target[1], self._stopped), name)
        if name == "describe":
            return self._description
        raise Error(NOT_RUNNING)

    def _resolve(self, reference: Reference) -> Remote:
        if reference not in self._proxies:
            kind, name = reference
            self._proxies[reference] = (
                _RemoteMember(self._request, name)
                if kind == "member"
                else _RemoteObject(self._request, reference)
            )
        return self._proxies[reference]


class AwaitedCluster:
    """`Cluster(isolated=True)`: its coroutines wait for the child process on a thread."""

    cluster_class: ClassVar[type[Any]]
    """`Cluster`. Its module imports this one, and sets the attribute."""

    def __init__(self, arguments: dict[str, Any]) -> None:
        own = ("isolated", "threads")
        self._backend = Isolated(
            {k: v for k, v in arguments.items() if k not in own}, self.cluster_class
        )

    async def __aenter__(self) -> Self:
        await asyncio.to_thread(self._backend.start)
        running.register(self, self._backend.call, is_blocking=True, is_isolated=True)
        return self

    async def __aexit__(self, *_exc: object) -> None:
        await self.close()

    async def close(self) -> None:
        """See `Cluster.close`."""
        running.unregister(self)
        await asyncio.to_thread(self._backend.stop)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        method = getattr(self.cluster_class, name, None)
        if not callable(method):
            return self._backend.get(name)
        call = partial(self._backend.call, name)
        return partial(asyncio.to_thread, call) if inspect.iscoroutinefunction(method) else call
