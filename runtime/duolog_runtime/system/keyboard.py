"""Reads single keys from the terminal, without waiting for Enter."""

import asyncio
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from ..supervision import spawn

_POLL_SECONDS: Final = 0.05

if sys.platform == "win32":

    @contextmanager
    def reading_keys(on_keys: Callable[[bytes], None]) -> Iterator[None]:
        """Pass the keys of the console to `on_keys`, on the running event loop."""
        from .windows.processes import pressed_keys

        async def poll() -> None:
            while True:
                if keys := pressed_keys():
                    on_keys(keys)
                await asyncio.sleep(_POLL_SECONDS)

        polling = spawn(poll(), name="read keys")
        try:
            yield
        finally:
            polling.cancel()

else:

    @contextmanager
    def reading_keys(on_keys: Callable[[bytes], None]) -> Iterator[None]:
        """Pass keys to `on_keys`, on the running event loop; no key means a closed terminal.

        Does nothing if the process has no keyboard, or runs in the background.
        """
        import termios
        import tty

        try:
            has_keyboard = os.tcgetpgrp(0) == os.getpgrp()
        except OSError:
            has_keyboard = False
        if not has_keyboard:
            yield
            return
        loop, before = asyncio.get_running_loop(), termios.tcgetattr(0)
        tty.setcbreak(0, termios.TCSANOW)
        loop.add_reader(0, lambda: on_keys(os.read(0, 1024)))
        os.set_blocking(0, True)  # uvloop has changed this, also for stdout and for the shell
        try:
            yield
        finally:
            loop.remove_reader(0)
            termios.tcsetattr(0, termios.TCSANOW, before)
