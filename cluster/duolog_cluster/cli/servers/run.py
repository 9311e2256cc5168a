"""`duolog run`: run a command, such as a test suite, with a temporary cluster.

`duolog run` also starts a shell process that cleans up after it. That shell waits until the process
of `duolog run` has ended. It then ends the process group of the user's command, and deletes the
cluster's temporary data. The cleanup thus happens even if `duolog run` is killed with SIGKILL.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import IO, Final

from duolog_runtime.tasks import loop_factory, raise_file_limit

from ...testing.chaos.report import seeds_of
from ..common import parser
from .launch_options import add_launch_options, has_faults, parse_launch_options, until_owner_ends
from .launcher import Launcher, guarded_directory

_SIGNALS: Final = (
    *(signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT),
    *(signal.SIGUSR1, signal.SIGUSR2, signal.SIGWINCH),
)
_STOP_SECONDS: Final = 2.0
"""Time from SIGTERM to SIGKILL for a command whose owner has ended."""


def _parser() -> argparse.ArgumentParser:
    found = parser(
        "run",
        "Start a temporary cluster, run a command, and remove the cluster:\n\n"
        "  duolog run --topic orders:3 -- npm test\n\n"
        "The command finds the addresses in KAFKA_BOOTSTRAP_SERVERS and ZOOKEEPER_CONNECT.",
    )
    found.usage = "%(prog)s [OPTION ...] -- COMMAND ..."
    add_launch_options(found, port=0)
    return found


def run(words: Sequence[str]) -> int:
    """Return the exit status of the command, as a shell reports it."""
    found = _parser()
    own, command = _split(found, words)
    options = parse_launch_options(found, own)
    if not command:
        found.error("name the command after --")
    launcher = Launcher(options, has_usual_ports=False)
    raise_file_limit()
    for seed in [None] if options.chaos is None else seeds_of(options.chaos):
        with (
            guarded_directory() as (data, guard),
            asyncio.Runner(loop_factory=loop_factory("auto")) as runner,
        ):
            if status := runner.run(_with_cluster(launcher, options, seed, command, data, guard)):
                return status
    return 0


def _split(found: argparse.ArgumentParser, words: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return the options and the command, which follows `--` or is the first other word."""
    at = 0
    while at < len(words) and words[at].startswith("-") and words[at] != "--":
        action, following = found._option_string_actions.get(words[at]), words[at + 1 : at + 2]
        if words[at] == "--chaos":
            has_value = any(map(seeds_of, following))
        else:
            is_flag = "=" in words[at] or (action is not None and action.nargs == 0)
            has_value = not is_flag and not any(each.startswith("--") for each in following)
        at += 1 + has_value
    return list(words[:at]), list(words[at + (words[at : at + 1] in (["--"], ("--",))) :])


async def _with_cluster(
    launcher: Launcher,
    options: argparse.Namespace,
    seed: int | None,
    command: Sequence[str],
    data: str,
    guard: IO[bytes],
) -> int:
    if options.data or options.secure or (options.verbose and not has_faults(options)):
        if options.data:
            os.makedirs(data := os.path.abspath(options.data), exist_ok=True)
        async with launcher.processes(data):
            return await _run_command(launcher, options, command, guard)
    async with launcher.test_cluster(data, seed) as cluster:
        status = await _run_command(launcher, options, command, guard)
        await launcher.report(cluster, seed, status)
        return status


async def _run_command(
    launcher: Launcher, options: argparse.Namespace, command: Sequence[str], guard: IO[bytes]
) -> int:
    async def end_with_owner() -> None:
        await until_owner_ends(options)
        forward(signal.SIGTERM)
        await asyncio.sleep(_STOP_SECONDS)
        forward(signal.SIGKILL)

    def forward(number: int) -> None:
        with suppress(ProcessLookupError, PermissionError):
            if process is not None:
                os.killpg(process.pid, number)

    if options.json:
        print(json.dumps(launcher.summary()), flush=True)
    process = None
    for number in _SIGNALS:
        if signal.getsignal(number) is not signal.SIG_IGN:
            asyncio.get_running_loop().add_signal_handler(number, forward, number)
    try:
        # No await precedes the assignment, so that no signal is lost.
        process = subprocess.Popen(  # noqa: ASYNC220
            command,
            env=launcher.environment(),
            start_new_session=True,
            # The child reports its group itself, because this process can be killed at any time.
            preexec_fn=lambda: os.write(guard.fileno(), b"%d\n" % os.getpid()),  # noqa: PLW1509
        )
    except OSError as error:
        print(f"duolog: cannot run {command[0]}: {error.strerror}", file=sys.stderr)
        return 127 if isinstance(error, FileNotFoundError) else 126
    watching = asyncio.create_task(end_with_owner())
    code = await asyncio.to_thread(process.wait)
    watching.cancel()
    return code if code >= 0 else 128 - code
