"""The plan of a change, which the command and the console apply in the same way.

A function `plan_*` resolves its arguments to exact things, checks all of them, and counts what the
change would destroy beyond what its verb says. It changes nothing. `ChangePlan.apply` then needs
the user's consent for those losses, and makes exactly the planned changes.

Source: Terraform's saved plans, and `git push --force-with-lease`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import takewhile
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


class BatchAction(NamedTuple):
    """Changes several subjects with one request."""

    act: Callable[[list[str]], Awaitable[Mapping[str, Error]]]
    """Returns the error of each subject that has failed."""
    max_count: int


class ChangeStep(NamedTuple):
    """One request, or a few that change one thing."""

    subject: str
    act: Callable[[], Awaitable[object]] | BatchAction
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

    def add(
        self, subject: str, act: Callable[[], Awaitable[object]] | BatchAction, report: str = ""
    ) -> None:
        """Add a step. Consecutive steps with the same `BatchAction` share requests."""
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

        start = 0
        while start < len(self.steps):
            count, errors = await self._run_from(start)
            for step in self.steps[start : start + count]:
                if on_done and step.report and step.subject not in errors:
                    on_done(step.report)
            if errors:
                error = next(iter(errors.values()))
                if len(self.steps) > 1:
                    error.add_note(self._progress(start, start + count, errors))
                raise error
            start += count

    async def _run_from(self, start: int) -> tuple[int, Mapping[str, Error]]:
        """Run one step or one batch. Returns the number of steps, and their errors."""
        subject, action, _ = self.steps[start]
        if not isinstance(action, BatchAction):
            try:
                await action()
            except Error as error:
                return 1, {subject: error}
            return 1, {}

        # A batch has no more steps than have succeeded, so an early failure still stops the rest.
        candidates = self.steps[start : start + min(max(start, 1), action.max_count)]
        subjects = [step.subject for step in takewhile(lambda x: x.act is action, candidates)]
        return len(subjects), await action.act(subjects)

    def _progress(self, start: int, end: int, errors: Mapping[str, Error]) -> str:
        subjects = [step.subject for step in self.steps]
        done = subjects[:start] + [name for name in subjects[start:end] if name not in errors]
        parts = [f"done: {listed(done) or 'nothing'}", f"failed: {', '.join(errors)}"]
        if rest := subjects[end:]:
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
