"""Identifies the current boot of the machine, so that a server can tell whether it has rebooted."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from functools import cache


@cache
def machine_boot_id() -> str:
    """Return a word that changes whenever the machine boots.

    On systems other than Linux and macOS, it changes with every process.
    """
    found = ""
    with suppress(OSError):
        if sys.platform == "darwin":
            import subprocess

            command = ["/usr/sbin/sysctl", "-n", "kern.bootsessionuuid"]
            found = subprocess.run(command, capture_output=True, text=True, check=False).stdout
        else:
            with open("/proc/sys/kernel/random/boot_id", encoding="ascii") as file:
                found = file.read()
    return found.strip() or os.urandom(16).hex()
