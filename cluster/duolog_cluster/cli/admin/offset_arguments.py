"""Arguments of the form `TOPIC:PARTITION=OFFSET,...`, with which a preview names its offsets."""

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from duolog import TopicPartition
from duolog_runtime.settings.problems import UsageError

from ...operations.resets import by_topic

if TYPE_CHECKING:
    from ...operations.samples import Offsets

FORM: Final = "TOPIC:PARTITION=OFFSET,..."
_PAIRS_PER_WORD: Final = 1000
"""Linux limits one argument to 128 KiB."""


def offset_words(offsets: Offsets) -> list[str]:
    """Return the arguments that name these offsets."""
    words = []
    for topic, part in by_topic(offsets).items():
        pairs = [f"{key.partition}={offset}" for key, offset in part.items()]
        for start in range(0, len(pairs), _PAIRS_PER_WORD):
            words.append(f"{topic}:{','.join(pairs[start : start + _PAIRS_PER_WORD])}")
    return words


def named_offsets(words: Sequence[str], choices: str, *, has_choice: bool) -> Offsets | None:
    """Parse the arguments, unless one of the options `choices` selects the offsets instead."""
    if has_choice == any("=" in word for word in words):
        raise UsageError("TOPIC", "", f"specify either {FORM} or one of {choices}")
    if has_choice:
        return None

    offsets: Offsets = {}
    for word in words:
        topic, _, pairs = word.partition(":")
        for pair in pairs.split(","):
            if not (match := re.fullmatch("([0-9]{1,9})=([0-9]{1,18})", pair)):
                raise UsageError("TOPIC", word, f"invalid argument {word!r}: expected {FORM}")
            key, offset = TopicPartition(topic, int(match[1])), int(match[2])
            if offsets.setdefault(key, offset) != offset:
                raise UsageError("TOPIC", word, f"{topic}-{key.partition} has two offsets")
    return offsets
