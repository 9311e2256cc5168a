"""Applies the plan of a change, after asking about its losses on a terminal."""

import argparse
import asyncio
import shlex
import sys
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from duolog_protocol.errors import Error
from duolog_protocol.remedies import command_line, duolog

from ...operations.plans import ChangePlan, StateChangedError
from ..output import print_line
from ..remedies import CONTEXT
from .notices import cancel_notices, warn

_SHOWN_SENTENCES: Final = 10


def add_consent(*commands: argparse.ArgumentParser) -> None:
    """Add --yes."""
    for command in commands:
        command.add_argument(
            "-y",
            "--yes",
            action="store_true",
            help="don't ask before a change that loses data or touches the cluster's own state",
        )


def add_fingerprint(*commands: argparse.ArgumentParser) -> None:
    """Add --fingerprint."""
    for command in commands:
        command.add_argument(
            "--fingerprint",
            metavar="DIGEST",
            help="change nothing unless the targets are as in the preview that printed DIGEST",
        )


async def carry_out(
    make_plan: Callable[[], Awaitable[ChangePlan]],
    *,
    is_confirmed: bool = False,
    previewed: str | None = None,
    has_begun: bool = False,
    on_done: Callable[[str], None] = print_line,
) -> None:
    """Plan a change, apply it, and print its reports. Raises Error.

    `is_confirmed` is --yes, and `previewed` is --fingerprint. After each answer of the user,
    `make_plan` is called again, and must read the targets again. `has_begun` means that the
    command has already applied another plan.
    """
    plan = await make_plan()
    if previewed not in (None, plan.short_fingerprint):
        now = "".join(f" {text}" for text in _shortened(plan.effects))
        raise StateChangedError(
            f"a target has changed since the preview, so nothing was done.{now} Preview the change "
            "again, or omit --fingerprint to apply it to whatever is there now"
        )

    review = plan.review()
    fingerprint = review.fingerprint
    must_ask = bool(plan.losses) and not is_confirmed
    if not must_ask:
        for loss in _shortened(plan.losses):
            warn(loss)

    nothing = "Nothing more" if has_begun else "Nothing"
    while must_ask and not review.is_covered:
        texts = _shortened([*review.losses.values(), *review.effects.values()])
        if not (sys.stdin and sys.stdin.isatty()):
            raise Error(" ".join([*texts, f"{nothing} was changed: to accept this, add --yes"]))
        for text in texts:
            warn(text)
        if not await _is_accepted():
            raise Error(f"the answer was not yes, so {nothing.lower()} was changed")

        fingerprint = review.fingerprint
        plan = await make_plan()
        review = plan.review(fingerprint)
        if not review.is_covered:
            warn(f"{nothing.lower()} was done yet, because this has changed since the question")
    await plan.apply(fingerprint, on_done)


def _shortened(texts: Sequence[str]) -> list[str]:
    more = len(texts) - _SHOWN_SENTENCES
    return [*texts[:_SHOWN_SENTENCES], f"There are {more} more."] if more > 0 else list(texts)


def print_next_step(
    purpose: str, verb: str, names: Sequence[str], plan: ChangePlan | None = None
) -> None:
    """End a preview with the command that applies exactly what it has shown."""
    flags = ["--fingerprint", plan.short_fingerprint] if plan else []
    flags += ["--"] if any(name.startswith("-") for name in names) else []
    command = command_line(shlex.join(duolog(verb, *flags, *names).words), CONTEXT.get())
    print_line(f"Nothing was changed. To {purpose}, run `{command}`")


async def _is_accepted() -> bool:
    cancel_notices()
    print("To continue, type yes: ", end="", file=sys.stderr, flush=True)

    # The event loop must go on, or a ZooKeeper session would expire during the wait.
    answer: str = await asyncio.to_thread(sys.stdin.readline)
    return answer.strip().lower() == "yes"
