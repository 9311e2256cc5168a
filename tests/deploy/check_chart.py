"""Check the Helm chart: `make chart-check`.

The check needs Linux, root, a Docker engine, and the programs in `PROGRAMS`. It starts a Kubernetes
control plane of its own, and never uses your kubeconfig.
"""

import json
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Final

from tests.deploy.check_compose import CheckFailedError, docker, expect
from tests.deploy.local_kubernetes import NETWORK, ControlPlane, Nodes, http_status, wait_until
from tests.harness.waits import pause

PROGRAMS: Final = "docker helm kubectl etcd kube-apiserver kube-controller-manager kube-scheduler"
ROOT: Final = Path(__file__).resolve().parents[2]
IMAGE: Final = "duolog:local"
PODS: Final = "/api/v1/namespaces/kafka/pods"
BROKERS: Final = "-kbroker.kafka.svc.cluster.local:9092"
"""Address for clients, after the name of the release."""
THROTTLED: Final = "follower.replication.throttled.replicas"
UPDATE: Final = {
    "kbroker": {
        "settings": {
            "log.retention.ms": 86_400_000,
            "follower.replication.throttled.rate": 1000,
            "replica.fetch.response.max.bytes": 30_000,
        }
    },
    "zkserver": {"podAnnotations": {"example.com/round": "2"}},
}
"""Values that replace all pods. A restarted broker cannot catch up on a throttled topic."""


class Check:
    """A control plane with nodes, and the commands of an operator."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.directory = directory
        self.api = ControlPlane(directory, stack)
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.api.call("/api/v1/namespaces", {"metadata": {"name": "kafka", "labels": labels}})
        self.nodes = Nodes(self.api, "kafka", directory, stack)

    def shell(self, command: str) -> str:
        """Run a command on this machine, and return its output."""
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        own = {"HOME": str(self.directory), "KUBECONFIG": str(self.api.kubeconfig), "PATH": path}
        done = subprocess.run(
            command, shell=True, cwd=self.directory, env=own, capture_output=True, check=False
        )
        expect(f"status of `{command}`\n{done.stderr.decode()}", done.returncode, 0)
        return done.stdout.decode()

    def helm(self, verb: str, release: str, values: dict[str, Any]) -> str:
        """Install or upgrade a release."""
        (self.directory / "values.json").write_text(json.dumps(values | {"image": IMAGE}))
        chart = shlex.quote(str(ROOT / "deploy/chart"))
        return self.shell(f"helm {verb} {release} {chart} --namespace kafka --values values.json")

    def client(self, words: str, *, as_admin: bool = True) -> list[str]:
        """Return the arguments of Docker that run `duolog` in the network of the pods."""
        login = ["--env=DUOLOG_COMMAND_CONFIG=credentials/client.properties"] * as_admin
        return [
            "run",
            "--rm",
            "-i",
            "--user=0",
            f"--network={NETWORK}",
            f"--label={NETWORK}",
            f"--volume={self.directory}:/work:ro",
            "--workdir=/work",
            *login,
            IMAGE,
            "duolog",
            *words.split(),
        ]

    def duolog(self, words: str) -> str:
        """Run a command as the administrator."""
        return docker(*self.client(words))

    def verify(self, count: int) -> str:
        """Check that the topic has each number of `Load` once."""
        numbers = sorted(map(int, self.duolog("consume orders --exit").split()))
        expect("records", len(numbers), count)
        expect("each record is there once", numbers == list(range(count)), True)
        return f"{count} records, none lost or doubled"

    def is_rolled_out(self, prefix: str = "") -> bool:
        """Return whether the pods of the StatefulSets with a prefix are ready and updated."""
        self.nodes.raise_failures()
        return all(
            (status := each["status"]).get("observedGeneration") == each["metadata"]["generation"]
            and status.get("readyReplicas") == status.get("updatedReplicas") == status["replicas"]
            and status["replicas"] == each["spec"]["replicas"]
            for each in self.api.call("/apis/apps/v1/namespaces/kafka/statefulsets")["items"]
            if each["metadata"]["name"].startswith(prefix)
        )

    def broker_status(self, number: int, route: str) -> int:
        """Return the status of an HTTP route of a broker; 0 if it does not run."""
        self.nodes.raise_failures()
        for each in self.api.call(PODS)["items"]:
            if each["metadata"]["name"] == f"log-kbroker-{number}" and "podIP" in each["status"]:
                return http_status(f"http://{each['status']['podIP']}:7071{route}")
        return 0

    def eviction_refusal(self, pod: str) -> str:
        """Return the reason for which `kubectl drain` must wait; empty if there is none."""
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        return self.api.refusal(f"{PODS}/{pod}/eviction", eviction)

    def stopped_brokers(self) -> list[int]:
        """Return the ids of the brokers that were stopped, in that order."""
        stopped = [name for name, event in self.nodes.events if event == "stopping"]
        return [int(name[-1]) for name in stopped if "kbroker" in name]


class Load:
    """Sends consecutive numbers with `duolog produce`, which fails unless all are acknowledged."""

    def __init__(self, arguments: list[str]) -> None:
        self.count = 0
        self._process = subprocess.Popen(["docker", *arguments], stdin=subprocess.PIPE, bufsize=0)
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._send, daemon=True)
        self._thread.start()

    def _send(self) -> None:
        with self._process.stdin as lines, suppress(BrokenPipeError):  # `finish` reports it
            while not self._ended.wait(0.005):
                lines.write(b"%0500d\n" % self.count)
                self.count += 1

    def finish(self) -> None:
        """Stop, and wait for the acknowledgements."""
        self._ended.set()
        self._thread.join()
        expect("exit status of the producer", self._process.wait(), 0)


def installation(check: Check) -> Iterator[str]:
    """Install the chart with its defaults, and run the commands that it prints."""
    for line in check.helm("install", "log", {}).splitlines():
        if line.startswith("    "):
            check.shell(line)
    wait_until("the pods", check.is_rolled_out)
    pod = {"metadata": {"name": "a"}, "spec": {"containers": [{"name": "a", "image": IMAGE}]}}
    expect("an ordinary pod is refused", "restricted" in check.api.refusal(PODS, pod), True)
    yield "six pods are ready under the restricted pod security level"
    brokers = json.loads(check.duolog("cluster describe --json"))["brokers"]
    expect("racks", sorted(each["rack"] for each in brokers), ["a", "b", "c"])
    expect("status of /metrics", check.broker_status(1, "/metrics"), 200)
    zkserver = "log-zkserver-1.log-zkserver.kafka.svc.cluster.local:2181"
    expect("brokers in zkserver", check.duolog(f"zk ls /brokers/ids -z {zkserver}"), "1\n2\n3")
    for words in (f"topic list -b log{BROKERS}", f"zk ls / -z {zkserver}"):
        docker(*check.client(words, as_admin=False), status=1)
    yield "each broker has its zone as rack; clients without credentials are refused"


def rolling_update(check: Check) -> Iterator[str]:
    """Replace all pods under load. Then replace a volume and add a broker."""
    check.duolog(f"topic create orders -p 6 -c {THROTTLED}=*")
    load = Load(check.client("produce orders"))
    wait_until("the budget", lambda: not check.eviction_refusal("log-kbroker-1"))
    check.helm("upgrade", "log", UPDATE)
    wait_until("the stop of a broker", check.stopped_brokers)
    wait_until(
        "a broker that serves and is behind",
        lambda: [check.broker_status(3, e) for e in ("/ready", "/in-sync")] == [200, 503],
    )
    wait_until("the update of the zkservers", lambda: check.is_rolled_out("log-zkserver"))
    pause(10)  # the update must not stop another broker meanwhile
    expect("stopped brokers", check.stopped_brokers(), [3])
    expect("the budget refuses", "budget" in check.eviction_refusal("log-kbroker-1"), True)
    yield "the update and an eviction wait while the restarted broker is behind"
    check.duolog(f"topic alter orders -d {THROTTLED}")
    wait_until("the update", check.is_rolled_out)
    load.finish()
    for server in ("log-kbroker", "log-zkserver"):
        events = [each for each in check.nodes.events if each[0].startswith(server)]
        updates = events[3:]
        order = [(f"{server}-{at}", each) for at in (3, 2, 1) for each in ("stopping", "ready")]
        expect("order of the update", updates, order)
    yield f"all pods were replaced, one at a time; {check.duolog('cluster health --wait 60')}"
    yield check.verify(load.count)

    old_count = len(check.nodes.events)
    check.shell("kubectl --namespace kafka delete --wait=false pvc/data-log-kbroker-2")
    check.shell("kubectl --namespace kafka delete pod/log-kbroker-2")
    wait_until("the new pod", lambda: ("log-kbroker-2", "ready") in check.nodes.events[old_count:])
    check.helm("upgrade", "log", UPDATE | {"kbroker": UPDATE["kbroker"] | {"replicas": 4}})
    wait_until("the fourth broker", check.is_rolled_out)
    check.duolog("cluster balance --execute")
    check.duolog("cluster elect-leaders")
    health = check.duolog("cluster health --brokers 4 --wait 60")
    yield f"replaced a volume, added a broker and balanced; {health}"
    yield check.verify(load.count)


def smallest_release(check: Check) -> Iterator[str]:
    """Install one broker and one zkserver without security."""
    one = {"replicas": 1}
    check.helm("install", "small", {"secure": False, "kbroker": one, "zkserver": one})
    wait_until("the pods", check.is_rolled_out)
    docker(*check.client(f"topic create orders -b small{BROKERS}", as_admin=False))
    yield "a release with single servers and without security serves"


def main() -> int:
    """Run the check and return the exit status."""
    lacking = [each for each in PROGRAMS.split() if not shutil.which(each)]
    if lacking := lacking + ["root"] * bool(os.geteuid()):
        print(f"the check needs {', '.join(lacking)}", file=sys.stderr)
        return 2
    start, directory = time.monotonic(), Path(tempfile.mkdtemp(prefix="duolog-chart-"))
    try:
        base = [f"--build-arg=BASE={each}" for each in os.environ.get("DUOLOG_BASE", "").split()]
        docker("build", "--tag", IMAGE, *base, str(ROOT))
        with ExitStack() as stack:
            check = Check(directory, stack)
            for part in (installation, rolling_update, smallest_release):
                for line in part(check):
                    print(f"{time.monotonic() - start:5.1f} s  {line}", flush=True)
    except CheckFailedError as error:
        print(f"failed: {error}\nthe logs are in {directory}", file=sys.stderr)
        return 1
    shutil.rmtree(directory)
    print("passed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
