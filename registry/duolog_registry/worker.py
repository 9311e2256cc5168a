"""Calls the Avro, JSON Schema and Protobuf code in a child process with limited CPU time."""

from typing import Any, Final

from .child_process import ChildProcess
from .errors import Code, RegistryError
from .schemas import Schema

CPU_SECONDS: Final = 5.0


class Worker:
    """The process for the schemas of one registry or command."""

    def __init__(self, cpu_seconds: float = CPU_SECONDS) -> None:
        self._cpu_seconds = cpu_seconds
        self._process = ChildProcess("duolog_registry.formats", str(cpu_seconds))

    async def call(self, name: str, schema: Schema, *arguments: Any) -> Any:
        """Run a call of `formats.__main__`. Raises RegistryError."""
        result, problem = await self._process.ask((name, schema, *arguments), self._cpu_seconds)
        if problem is not None:
            subject = (
                f"{schema.type} {'record' if name.startswith(('encode', 'decode')) else 'schema'}"
            )
            raise RegistryError(Code.INVALID_SCHEMA, f"Invalid {subject}: {problem}")
        return result

    async def aclose(self) -> None:
        """End the process. Idempotent."""
        await self._process.aclose()
