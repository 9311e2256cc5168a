"""The processes of the pipeline's programs."""

import asyncio
import contextlib
import os
import signal
import sys
from pathlib import Path
from typing import Final

from tests.compat.kafka.clients import JAVA_4, java_program
from tests.harness import ROOT
from tests.sim.violation import Violation

from . import FENCED_STATUS, STUCK_STATUS

CLIENTS: Final = ("confluent", "java", "native")


class Program:
    """The program of one client. Its creation raises NotRunError if it cannot be built."""

    def __init__(self, client: str, data: Path) -> None:
        self.client = client
        self.id_number = 0
        """End of the transactional id of the next process."""
        self.fenced_count = 0
        self.stuck_count = 0
        self._command = [sys.executable, "-m", f"{__package__}.{client}"]
        if client == "java":
            source = Path(__file__).with_name("Transform.java")
            self._command = java_program("pipeline", "kafka-clients", JAVA_4, source)
        self._log = data / f"{client}.log"
        self._process: asyncio.subprocess.Process | None = None

    async def run(self, servers: str) -> None:
        """Run the program until cancelled; start it again when it is killed, fenced or stuck.

        Raises Violation if it ends for another reason.
        """
        while True:
            with self._log.open("a") as log:
                self._process = await asyncio.create_subprocess_exec(
                    *self._command, servers, f"{self.client}-{self.id_number}", cwd=ROOT, stderr=log
                )
            try:
                status = await self._process.wait()
            finally:
                self.send_signal(signal.SIGKILL)
                await self._process.wait()
            if status == FENCED_STATUS:
                self.fenced_count += 1
            elif status == STUCK_STATUS:
                self.stuck_count += 1
            elif status != -signal.SIGKILL:
                errors = self._log.read_text()[-3000:]
                raise Violation(f"crash: {self.client} ended with status {status}:\n{errors}")

    def send_signal(self, number: int) -> None:
        """Send a signal to the current process, if it is running."""
        if self._process is not None and self._process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self._process.pid, number)
