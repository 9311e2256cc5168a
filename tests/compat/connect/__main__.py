"""Run MirrorMaker 2 and Kafka Connect as the documents describe. Needs Java and Maven."""

import argparse
import shutil
import sys
import tempfile
import time
from pathlib import Path

from tests.harness.downloads import NotRunError
from tests.sim.violation import Violation

from .mirroring import standby, to_kafka_and_back
from .workers import distributed

PARTS = {"move": to_kafka_and_back, "standby": standby, "connect": distributed}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=PARTS, action="append", help="default: all parts")
    status = 0
    for name in parser.parse_args().only or PARTS:
        directory, started = Path(tempfile.mkdtemp(prefix=f"duolog-{name}-")), time.monotonic()
        try:
            PARTS[name](directory)
        except (Violation, NotRunError) as error:
            print(f"{name}: FAILED: {error}; the logs are in {directory}", flush=True)
            status = 1
        else:
            print(f"{name}: ok after {time.monotonic() - started:.0f} s", flush=True)
            shutil.rmtree(directory)
    return status


if __name__ == "__main__":
    sys.exit(main())
