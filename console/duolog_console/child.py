"""Starts the console's child process, and sends it jobs such as evaluating a filter on records.

The child process limits the CPU time of each job. The module `jobs` implements the jobs.
"""

from typing import Any

from aiohttp import web

from duolog_registry.child_process import ChildProcess


class Child:
    """The process for the jobs of one console."""

    def __init__(self) -> None:
        self._process = ChildProcess("duolog_console.jobs")

    async def aclose(self) -> None:
        """End the process. Idempotent."""
        await self._process.aclose()

    async def run(self, job: str, *arguments: Any, what: str, cpu_seconds: float = 5) -> Any:
        """Return the result of a job. Raises an HTTP error, in which `what` names the job."""
        result, problem = await self._process.ask((job, cpu_seconds, arguments), cpu_seconds)
        if problem is not None:
            raise web.HTTPBadRequest(text=f"{what} failed: {problem}")
        return result
