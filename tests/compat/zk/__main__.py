"""Compare zkserver with Apache ZooKeeper through clients written by others.

    python -m tests.compat.zk              # all parts
    python -m tests.compat.zk guide words  # some of them

kazoo's test suite has its own command, `python -m tests.compat.zk.kazoo`.
"""

import sys
from collections.abc import Callable
from typing import Final

from . import guide, killed_import, transcripts, words

PARTS: Final[dict[str, Callable[[list[str]], int]]] = {
    "transcripts": transcripts.main,
    "guide": guide.main,
    "words": words.main,
    "import": killed_import.main,
}


def main(names: list[str]) -> int:
    """Run the given parts, or all. The exit status is 0 if all of them succeed."""
    unknown = set(names) - PARTS.keys()
    if unknown:
        print(f"unknown part: {', '.join(sorted(unknown))}; choose from {', '.join(PARTS)}")
        return 2
    results = []
    for name, run in PARTS.items():
        if not names or name in names:
            print(f"== {name}", flush=True)
            results.append(run([]))
    return 1 if any(results) else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
