"""The command-line input and the report of chaos mode, for both `duolog run` and pytest.

The module parses the option that gives the random seeds, such as `7` or `1-5`, from which chaos
mode selects its faults. It also formats the list of the faults that were injected. It imports no
server code, so it loads quickly.
"""

import os
import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from .plan import Injected

_SHOWN_FAULTS: Final = 20
KINDS_HELP: Final = (
    "kinds of faults to inject: plain names replace the defaults, +NAME adds a kind and -NAME "
    "removes one, as in +tombstone,-stall (attach the value with = if it starts with -)"
)
ONLY_HELP: Final = "replay only these faults from a report, such as lost-response@produce.1.1"


def with_seed(words: Sequence[str], flag: str) -> list[str]:
    """Give a flag without `=SEED` the number after it, or else a random seed."""
    found: list[str] = []
    for at, word in enumerate(words):
        if at and words[at - 1] == flag and seeds_of(word):
            found[-1] = f"{flag}={word}"
        else:
            found.append(f"{flag}={int.from_bytes(os.urandom(2))}" if word == flag else word)
    return found


def seeds_of(text: str) -> range:
    """Return the seeds of `7` or `1-5`; none for any other text."""
    parts = re.fullmatch(r"(\d{1,18})(?:-(\d{1,18}))?", text, re.ASCII)
    return range(int(parts[1]), int(parts[2] or parts[1]) + 1) if parts else range(0)


def describe_faults(faults: Sequence[Injected | str], repeat: str) -> str:
    """Return the last faults of a failed run, and the option that repeats them."""
    lines = [f"  {each}" for each in faults[-_SHOWN_FAULTS:]]
    if len(faults) > _SHOWN_FAULTS:
        lines.insert(0, f"  {len(faults) - _SHOWN_FAULTS} earlier faults, and")
    head = f"chaos injected these faults; {repeat} repeats them:"
    return "\n".join([head, *lines]) if faults else f"chaos injected no fault with {repeat}"
