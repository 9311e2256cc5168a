"""Accepts `--topic NAME`, as Kafka's scripts spell it, where a command has the argument TOPIC."""

from collections.abc import Sequence


def with_topic_as_argument(words: Sequence[str], *, is_first: bool) -> list[str]:
    """Turn each `--topic NAME` or `-t NAME` into an argument, before or after all others."""
    topics, others, rest = [], [], iter(words)
    for word in rest:
        if word == "--":
            others += [word, *rest]
        elif word.startswith("--topic="):
            topics.append(word.partition("=")[2])
        elif word in ("--topic", "-t") and (name := next(rest, None)) is not None:
            topics.append(name)
        else:
            others.append(word)
    return [*topics, *others] if is_first else [*others, *topics]
