"""The plan of a change, which the command and the console apply in the same way.

A function `plan_*` resolves its arguments to exact things, checks all of them, and counts what the
change would destroy beyond what its verb says. It changes nothing. `ChangePlan.apply` then needs
the user's consent for those losses, and makes exactly the planned changes.

Source: Terraform's saved plans, and `git push --force-with-lease`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from duolog_protocol.errors import Error

_NAMED: Final = 20
"""Maximum number of things that a message lists."""


class ConsentError(Error):
    """A plan has losses that the user has not accepted. Nothing was changed."""

    def __init__(self, subject: str, losses: Sequence[str]) -> None:
        super().__init__(" ".join(losses))
        self.subject = subject


class StateChangedError(Error):
    """Something is no longer what the user was shown. Nothing was changed."""


class ChangeStep(NamedTuple):
    """One request, or a few that change one thing."""

    subject: str
    act: Callable[[], Awaitable[object]]
    report: str = ""
    """What to tell the user afterwards, such as "deleted orders"."""


@dataclass
class ChangePlan:
    """Checked steps, with what they destroy."""

    steps: list[ChangeStep] = field(default_factory=list)
    losses: list[str] = field(default_factory=list)
    """Whole sentences. A plan without any needs no consent."""
    conditions: list[Callable[[], Awaitable[None]]] = field(default_factory=list)
    """Each raises StateChangedError if a thing has changed while the user was deciding."""

    @property
    def subject(self) -> str:
        """The word that a user of the console types to consent."""
        return self.steps[0].subject if len(self.steps) == 1 else "yes"

    def add(self, subject: str, act: Callable[[], Awaitable[object]], report: str = "") -> None:
        """Add a step."""
        self.steps.append(ChangeStep(subject, act, report))

    def expect(self, what: str, planned: object, read: Callable[[], Awaitable[object]]) -> None:
        """Add the condition that `read` still returns the value on which the plan rests."""

        async def compare() -> None:
            require_unchanged(what, planned, await read())

        self.conditions.append(compare)

    async def apply(
        self, *, has_consent: bool = False, on_done: Callable[[str], None] | None = None
    ) -> None:
        """Run the steps in order, and pass their reports to `on_done`.

        Raises ConsentError, StateChangedError, or the error of the first step that fails. If there
        are other steps, a note on that error lists those that were done and those that were not.
        """
        if self.losses:
            if not has_consent:
                raise ConsentError(self.subject, self.losses)
            for condition in self.conditions:
                await condition()

        for at, step in enumerate(self.steps):
            try:
                await step.act()
            except Error as error:
                if len(self.steps) > 1:
                    error.add_note(self._progress(at))
                raise
            if on_done and step.report:
                on_done(step.report)

    def _progress(self, failed_at: int) -> str:
        subjects = [step.subject for step in self.steps]
        parts = [f"done: {listed(subjects[:failed_at]) or 'nothing'}"]
        parts.append(f"failed: {subjects[failed_at]}")
        if rest := subjects[failed_at + 1 :]:
            parts.append(f"not attempted: {listed(rest)}")
        return "; ".join(parts)


async def no_change() -> None:
    """Act for a step that only has a report."""


def require_unchanged(what: str, shown: object, current: object) -> None:
    """Raise StateChangedError unless a thing is as the user saw it. None means "not shown"."""
    if shown is not None and shown != current:
        raise StateChangedError(
            f"{what} has changed since it was shown, so nothing was done: look at it again"
        )


def listed(names: Sequence[str]) -> str:
    """Join names for a message. Of a long list, only the two ends are named."""
    if len(names) <= _NAMED:
        return ", ".join(names)
    return f"{len(names)} from {names[0]} to {names[-1]}"
