"""Applies the plan of a change, after asking about its losses on a terminal."""

from __future__ import annotations

import argparse
import asyncio
import shlex
import sys
from collections.abc import Callable, Sequence
from typing import Final

from duolog_protocol.remedies import command_line, duolog

from ...operations.plans import ChangePlan, ConsentError
from ..output import print_line
from ..remedies import CONTEXT
from .notices import cancel_notices, warn

_SHOWN_LOSSES: Final = 10


def add_consent(*commands: argparse.ArgumentParser) -> None:
    """Add --yes."""
    for command in commands:
        command.add_argument(
            "-y",
            "--yes",
            action="store_true",
            help="don't ask before a change that loses data or touches the cluster's own state",
        )


async def carry_out(
    plan: ChangePlan, *, is_confirmed: bool = False, on_done: Callable[[str], None] = print_line
) -> None:
    """Apply a plan, and print its reports. `is_confirmed` is --yes. Raises Error."""
    losses = plan.losses[:_SHOWN_LOSSES]
    if more := len(plan.losses) - len(losses):
        losses.append(f"There are {more} more such losses.")

    must_ask = bool(losses) and not is_confirmed
    if must_ask and not (sys.stdin and sys.stdin.isatty()):
        raise ConsentError("", [*losses, "Nothing was changed: to accept this, add --yes"])
    for loss in losses:
        warn(loss)
    if must_ask and not await _is_accepted():
        raise ConsentError("", ["the answer was not yes, so nothing was changed"])
    await plan.apply(has_consent=True, on_done=on_done)


def print_next_step(purpose: str, verb: str, names: Sequence[str]) -> None:
    """End a preview with the command that applies exactly what it has shown."""
    dashes = ["--"] if any(name.startswith("-") for name in names) else []
    command = command_line(shlex.join(duolog(verb, *dashes, *names).words), CONTEXT.get())
    print_line(f"Nothing was changed. To {purpose}, run `{command}`")


async def _is_accepted() -> bool:
    cancel_notices()
    print("To continue, type yes: ", end="", file=sys.stderr, flush=True)

    # The event loop must go on, or a ZooKeeper session would expire during the wait.
    answer: str = await asyncio.to_thread(sys.stdin.readline)
    return answer.strip().lower() == "yes"
