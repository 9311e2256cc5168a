"""Run Flink, Kafka Streams and Patroni on three brokers and three zkservers, and kill leaders.

python -m tests.compat.applications [flink] [streams] [patroni] [kafka-ui] [kafka-ui-acls]

The last two make the calls of Kafka UI, without a kill.
"""

import asyncio
import shutil
import signal
import sys
import tempfile
from pathlib import Path
from typing import Final

from tests.harness.clusters import SIZE, BrokerCluster

from .kafka_ui import ACL_FLAGS, kafka_ui
from .patroni import patroni
from .word_counts import flink, streams

PARTS: Final = {
    "flink": flink,
    "streams": streams,
    "patroni": patroni,
    "kafka-ui": kafka_ui,
    "kafka-ui-acls": kafka_ui,
}
FLAGS: Final = ("--min-insync-replicas=2", f"--default-replication-factor={SIZE}")


def main(names: list[str]) -> int:
    """Run the given parts, or all. The directory of a failed part stays."""
    if unknown := set(names) - PARTS.keys():
        print(f"unknown part: {', '.join(sorted(unknown))}; choose from {', '.join(PARTS)}")
        return 2
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))
    for name in names or PARTS:
        directory = Path(tempfile.mkdtemp(prefix=f"{name}-"))
        print(f"== {name}; data and logs: {directory}", flush=True)
        flags = FLAGS + ACL_FLAGS * name.endswith("-acls")
        with BrokerCluster(directory, flags=lambda _place, flags=flags: flags) as cluster:
            print(asyncio.run(PARTS[name](cluster, directory)), flush=True)
        shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
