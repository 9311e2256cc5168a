"""Kill the programs and brokers of a transactional pipeline, and check its output.

    python -m tests.faults.pipeline --minutes 10 --brokers 3
    python -m tests.faults.pipeline --minutes 0.1 --clients confluent native   # needs no Java

The exit status is 0 if the output has each input exactly once. After a failure, the data and the
logs are kept.
"""

import argparse
import asyncio
import logging
import random
import shutil
import sys
import tempfile
from pathlib import Path

from tests.harness.downloads import NotRunError
from tests.sim.violation import Violation

from .programs import CLIENTS
from .story import Story


def main() -> int:
    """Run the pipeline and return the exit status."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.faults.pipeline",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--minutes", type=float, default=10, help="duration of the faults")
    parser.add_argument("--brokers", type=int, default=1, choices=range(1, 6))
    parser.add_argument("--clients", nargs="+", default=CLIENTS, choices=CLIENTS)
    parser.add_argument("--seed", type=int, default=1, help="seed of the choice of faults")
    options = parser.parse_args()
    logging.getLogger("duolog").setLevel(logging.ERROR)  # lost connections are expected
    data = Path(tempfile.mkdtemp(prefix="pipeline-"))
    try:
        story = Story(data, sorted(set(options.clients)), random.Random(options.seed))
        print(asyncio.run(story.run(options.brokers, options.minutes * 60)))
    except* (Violation, NotRunError) as errors:
        print(*errors.exceptions, f"data and logs remain in {data}", sep="\n", file=sys.stderr)
    else:
        shutil.rmtree(data)
        return 0
    return 1


if __name__ == "__main__":
    sys.exit(main())
