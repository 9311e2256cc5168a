"""Runs a command in a hidden console of its own, in which a test can press keys.

As a program, this module is the shell in that console. It starts the command, types each line of
its own stdin, and ends with the command's status.
"""

import ctypes
import os
import signal
import subprocess
import sys
import threading

from tests.harness import ROOT
from tests.harness.waits import poll

SECONDS = 180
CTRL_C = "^C"


class Console:
    """A running command and its output."""

    def __init__(self, *words, cwd=None):
        self.output = ""
        self._shell = subprocess.Popen(
            [sys.executable, "-m", __name__, str(cwd or ROOT), *map(str, words)],
            cwd=ROOT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            creationflags=subprocess.CREATE_NO_WINDOW,
        )
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self):
        for line in self._shell.stdout:
            self.output += line

    def wait_for(self, condition):
        """Return the result of a function of the output, once it is true."""

        def check():
            has_ended = not self._reader.is_alive()
            result = condition(self.output)
            assert result or not has_ended, self.output
            return result

        return poll(check, SECONDS, lambda: AssertionError(self.output), pause_s=0.1)

    def press(self, key):
        assert self._shell.poll() is None, f"ended with {self._shell.poll()}: {self.output}"
        print(key, file=self._shell.stdin, flush=True)

    def wait(self):
        """Return the exit status."""
        status = self._shell.wait(SECONDS)
        self._reader.join(SECONDS)
        return status

    def __enter__(self):
        return self

    def __exit__(self, *_exc):
        self._shell.stdin.close()  # the shell then kills the command
        self._shell.wait(SECONDS)


def _shell(cwd, *command):
    import msvcrt

    from duolog_runtime.system.windows.kernel import ConsoleEvent
    from duolog_runtime.system.windows.processes import KEY_EVENT

    kernel = ctypes.WinDLL("kernel32")
    kernel.SetConsoleCtrlHandler(None, False)  # a parent may have turned Ctrl-C off
    signal.signal(signal.SIGINT, lambda *_: None)
    keyboard = os.open("CONIN$", os.O_RDWR)
    process = subprocess.Popen(command, cwd=cwd, stdin=keyboard)

    def type_lines():
        for line in sys.stdin:
            if line.strip() == CTRL_C:
                assert kernel.GenerateConsoleCtrlEvent(signal.CTRL_C_EVENT, 0)
                continue
            event = ConsoleEvent(kind=KEY_EVENT, is_down=1, repeat_count=1, character=line[0])
            handle, count = ctypes.c_void_p(msvcrt.get_osfhandle(keyboard)), ctypes.c_uint32()
            assert kernel.WriteConsoleInputW(handle, ctypes.byref(event), 1, ctypes.byref(count))
        process.kill()

    threading.Thread(target=type_lines, daemon=True).start()
    os._exit(process.wait())


if __name__ == "__main__":
    _shell(*sys.argv[1:])
