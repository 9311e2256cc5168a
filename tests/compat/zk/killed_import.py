"""Import the files of an Apache ZooKeeper that was killed during writes, and compare every node.

    python -m tests.compat.zk.killed_import --rounds 3

The server has a separate `dataLogDir` and takes a snapshot every few hundred transactions. After
each kill, `zkserver import` reads its files, and Apache ZooKeeper starts on the same files. Both
servers must then return the same data, stat and ACL for each node.
"""

import argparse
import logging
import random
import subprocess
import sys
import tempfile
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from kazoo.client import KazooClient
from kazoo.security import OPEN_ACL_UNSAFE, make_digest_acl

from tests.harness.originals import ApacheZooKeeper, zookeeper_problem
from tests.harness.processes import zkserver

IN_FLIGHT: Final = 200
"""Number of writes that the client has not waited for when the server is killed."""
WRITES: Final = (2000, 4000)
TIMEOUT_SECONDS: Final = 40
PARENTS: Final = [f"/parent-{number}" for number in range(10)]


@contextmanager
def connected(port: int) -> Iterator[KazooClient]:
    client = KazooClient(f"127.0.0.1:{port}", timeout=TIMEOUT_SECONDS)
    client.start(TIMEOUT_SECONDS)
    try:
        yield client
    finally:
        client.stop()
        client.close()


def write(client: KazooClient, rng: random.Random) -> Any:
    """Start a random write, which may fail, and return its asynchronous result."""
    path, data = f"{rng.choice(PARENTS)}/ü{rng.randrange(30)}", rng.randbytes(rng.randrange(500))
    match rng.randrange(7):
        case 0:
            return client.delete_async(path)
        case 1:
            return client.set_async(path, data)
        case 2:
            acl = make_digest_acl(f"user{rng.randrange(20)}", "word", read=True)
            return client.set_acls_async(path, [*OPEN_ACL_UNSAFE, acl])
        case 3:
            multi = client.transaction()
            multi.create(f"{path}/item-", data, sequence=True)
            multi.set_data(path, data)
            return multi.commit_async()
        case 4:
            return client.create_async(f"{path}-", data, ephemeral=True, sequence=True)
    return client.create_async(path, data)


def kill_during_writes(server: ApacheZooKeeper, rng: random.Random) -> None:
    with connected(server.port) as client:
        for parent in PARENTS:
            client.ensure_path(parent)
        results = deque(write(client, rng) for _ in range(IN_FLIGHT))
        for _ in range(rng.randint(*WRITES)):
            results.popleft().wait(TIMEOUT_SECONDS)
            results.append(write(client, rng))
        server.kill()


def nodes_of(port: int) -> dict[str, Any]:
    """Return data, stat and ACL by path, without the server's own nodes in /zookeeper."""
    nodes, paths = {}, ["/"]
    with connected(port) as client:
        calls = (client.get_async, client.get_acls_async, client.get_children_async)
        while paths:
            level, paths = {path: [call(path) for call in calls] for path in paths}, []
            for path, results in level.items():
                (data, stat), (acl, _), children = (each.get(TIMEOUT_SECONDS) for each in results)
                nodes[path] = (stat, acl, data)
                paths += [f"{path.rstrip('/')}/{name}" for name in children if name != "zookeeper"]
    return nodes


def compare(directory: Path, rounds: int, rng: random.Random) -> bool:
    """Print the result of each round, and return whether all nodes were equal."""
    settings = {"dataLogDir": directory / "logs", "snapCount": 700}
    apache = ApacheZooKeeper(directory, settings=settings)

    for number in range(rounds):
        with apache.run() as server:
            kill_during_writes(server, rng)
        data = directory / f"imported-{number}"
        options = ["--from", str(directory / "zoo.cfg"), "--data", str(data)]
        subprocess.run([sys.executable, "-m", "zkserver", "import", *options], check=True)
        with apache.run() as server:
            theirs = nodes_of(server.port)
        with zkserver(data) as imported:
            ours = nodes_of(imported.port)
        different = [path for path in ours | theirs if ours.get(path) != theirs.get(path)]
        print(f"kill {number + 1}: {len(theirs)} nodes, {len(different)} different", flush=True)
        for path in different[:5]:
            print(f"{path}\n  Apache:   {theirs.get(path)}\n  zkserver: {ours.get(path)}")
        if different or len(theirs) <= len(PARENTS) + 1:
            return False
    return True


def main(arguments: list[str]) -> int:
    """Run the comparison. The exit status is 1 if a node differs, 2 without Apache ZooKeeper."""
    parser = argparse.ArgumentParser(prog="python -m tests.compat.zk.killed_import")
    parser.add_argument("--rounds", type=int, default=3, help="number of kills")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args(arguments)
    if problem := zookeeper_problem():
        print(problem)
        return 2
    logging.getLogger("kazoo").setLevel(logging.ERROR)  # lost connections are expected
    with tempfile.TemporaryDirectory(prefix="killed-import-") as directory:
        return 0 if compare(Path(directory), options.rounds, random.Random(options.seed)) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
