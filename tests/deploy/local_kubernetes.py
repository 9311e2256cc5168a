"""Kubernetes on one machine, for `check_chart.py`.

etcd, the API server, the controllers and the scheduler are the real programs, on loopback. `Nodes`
replaces the kubelets: it runs each pod as a Docker container, probes it, and reports its state.
"""

import base64
import json
import os
import re
import secrets
import ssl
import subprocess
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Final
from urllib.error import HTTPError
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

from duolog_cluster.security.certificates import Authority
from tests.deploy.check_compose import CheckFailedError, docker, expect
from tests.harness.ports import free_ports
from tests.harness.waits import poll

NETWORK: Final = "duolog-chart-check"
SUBNET: Final = "10.231.77"
ZONES: Final = "aaaabc"
"""Zone of each node. Without a rule, most pods would be in the first zone."""
SECONDS: Final = 300
"""Maximum time for one wait."""
_CONTROLLERS: Final = "statefulset,disruption,serviceaccount,persistentvolume-binder,pvc-protection"


def wait_until(what: str, holds: Callable[[], object]) -> None:
    """Raise CheckFailedError unless the condition becomes true in time."""
    poll(holds, SECONDS, lambda: CheckFailedError(f"waited {SECONDS} s for {what}"), pause_s=0.5)


def http_status(url: str, timeout: float = 5) -> int:
    """Return the status of a GET request; 0 if there is no answer."""
    try:
        with build_opener(ProxyHandler({})).open(url, timeout=timeout) as response:
            return response.status
    except OSError as error:
        return getattr(error, "code", 0)


class ControlPlane:
    """Starts the programs, which end with `stack`."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self._directory, self._stack = directory, stack
        self.kubeconfig = directory / "kubeconfig"
        self._token = secrets.token_hex(16)
        authority, keys, users = Authority.create("check"), directory / "keys", directory / "users"
        keys.write_text(authority.issue("apiserver", ["127.0.0.1"]))
        users.write_text(f"{self._token},admin,admin,system:masters\n")
        tls = ssl.create_default_context(cadata=authority.certificate)
        self._opener = build_opener(ProxyHandler({}), HTTPSHandler(context=tls))
        port, etcd = free_ports(1)[0], f"http://127.0.0.1:{free_ports(1)[0]}"
        self._url = f"https://127.0.0.1:{port}"
        trusted = base64.b64encode(authority.certificate.encode()).decode()
        cluster = {"server": self._url, "certificate-authority-data": trusted}
        config = {
            "clusters": [{"name": "check", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": self._token}}],
            "contexts": [{"name": "check", "context": {"cluster": "check", "user": "admin"}}],
            "current-context": "check",
        }
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(json.dumps(config))
        self._start(
            f"etcd --listen-client-urls={etcd} --advertise-client-urls={etcd} --unsafe-no-fsync "
            f"--listen-peer-urls=http://127.0.0.1:{free_ports(1)[0]}"
        )
        self._start(
            f"kube-apiserver --etcd-servers={etcd} --bind-address=127.0.0.1 --secure-port={port} "
            "--advertise-address=127.0.0.1 --endpoint-reconciler-type=none --token-auth-file=users "
            "--tls-cert-file=keys --tls-private-key-file=keys --authorization-mode=RBAC "
            "--service-account-key-file=keys --service-account-signing-key-file=keys "
            "--service-account-issuer=check --disable-admission-plugins=TaintNodesByCondition "
            "--feature-gates=PodTopologyLabelsAdmission=true"
        )
        wait_until("the API server", self._is_ready)
        flags = "--kubeconfig=kubeconfig --secure-port=0 --leader-elect=false"
        self._start(f"kube-controller-manager {flags} --controllers={_CONTROLLERS}")
        self._start(f"kube-scheduler {flags}")

    def _start(self, command: str) -> None:
        words = command.split()
        with (self._directory / f"{words[0]}.log").open("w") as log:
            process = subprocess.Popen(words, cwd=self._directory, stdout=log, stderr=log)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)

    def _is_ready(self) -> bool:
        with suppress(OSError):
            return self.call("/api/v1/namespaces/default")["status"]["phase"] == "Active"
        return False

    def call(self, path: str, body: object = None, method: str | None = None) -> Any:
        """Send a request: GET without a body, else POST. Raises HTTPError."""
        kind = "merge-patch+json" if method == "PATCH" else "json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": f"application/{kind}"}
        data = None if body is None else json.dumps(body).encode()
        request = Request(self._url + path, data, headers, method=method)
        with self._opener.open(request, timeout=60) as response:
            return json.load(response)

    def refusal(self, path: str, body: object) -> str:
        """Return the reason for which the server would refuse a POST; empty if there is none."""
        try:
            self.call(f"{path}?dryRun=All", body)
        except HTTPError as error:
            return json.load(error)["message"]
        return ""


class Nodes:
    """Runs the pods of one namespace until `stack` ends. A container never restarts."""

    def __init__(self, api: ControlPlane, namespace: str, files: Path, stack: ExitStack) -> None:
        self._api, self._files = api, files
        self._path = f"/api/v1/namespaces/{namespace}"
        self._ended = threading.Event()
        self._pods: dict[str, Future[None]] = {}
        self.events: list[tuple[str, str]] = []
        """Name of a pod, and `ready` (for the first time) or `stopping`, oldest first."""
        capacity = {"cpu": "8", "memory": "16Gi", "pods": "10"}
        for number, zone in enumerate(ZONES):
            name = f"node-{number}"
            labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone}
            node = {"metadata": {"name": name, "labels": labels}, "status": {"capacity": capacity}}
            api.call("/api/v1/nodes", node)
        for number in range(10):
            name = f"volume-{number}"
            spec = {"capacity": {"storage": "20Gi"}, "accessModes": ["ReadWriteOnce"]}
            spec["hostPath"] = {"path": str(files / name)}
            api.call("/api/v1/persistentvolumes", {"metadata": {"name": name}, "spec": spec})
        docker("network", "create", "--internal", f"--subnet={SUBNET}.0/24", NETWORK)
        stack.callback(self._remove_containers)
        self._threads = stack.enter_context(ThreadPoolExecutor(32))
        stack.callback(self._ended.set)
        self._watch = self._threads.submit(self._start_pods)

    def raise_failures(self) -> None:
        """Raise the error of a pod that has failed."""
        for each in (self._watch, *self._pods.copy().values()):
            if each.done():
                each.result()

    def _remove_containers(self) -> None:
        if found := docker("ps", "--all", "--quiet", f"--filter=label={NETWORK}").split():
            docker("rm", "--force", "--volumes", *found)
        docker("network", "rm", NETWORK)

    def _start_pods(self) -> None:
        while not self._ended.wait(0.5):
            present = {
                e["metadata"]["name"] for e in self._api.call(f"{self._path}/secrets")["items"]
            }
            for pod in self._api.call(f"{self._path}/pods")["items"]:
                spec, uid = pod["spec"], pod["metadata"]["uid"]
                needed = {e["secret"]["secretName"] for e in spec["volumes"] if "secret" in e}
                if "nodeName" in spec and needed <= present and uid not in self._pods:
                    address = f"{SUBNET}.{100 + len(self._pods)}"  # each pod has a new one
                    self._pods[uid] = self._threads.submit(self._run, pod, address)

    def _run(self, pod: Any, address: str) -> None:
        name, (container,) = pod["metadata"]["name"], pod["spec"]["containers"]
        path = f"{self._path}/pods/{name}"
        started = docker("run", "--detach", f"--ip={address}", *self._arguments(pod))
        ports = {each["name"]: each["containerPort"] for each in container["ports"]}

        def passes(kind: str) -> bool:
            probe = container[f"{kind}Probe"]
            url = f"http://{address}:{ports[probe['httpGet']['port']]}{probe['httpGet']['path']}"
            return http_status(url, probe["timeoutSeconds"]) == 200

        try:
            wait_until(f"the start of {name}", lambda: self._ended.is_set() or passes("startup"))
            was_ready, is_new = None, True
            while "deletionTimestamp" not in self._api.call(path)["metadata"]:
                if self._ended.wait(container["readinessProbe"]["periodSeconds"]):
                    return
                expect(f"liveness of {name}", passes("liveness"), True)
                if (is_ready := passes("readiness")) != was_ready:
                    if is_ready and is_new:
                        self.events.append((name, "ready"))
                        is_new = False
                    self._report(path, address, is_ready)
                    was_ready = is_ready
            self.events.append((name, "stopping"))
            docker("stop", "-t", str(pod["spec"]["terminationGracePeriodSeconds"]), started)
            expect(f"exit status of {name}", docker("wait", started), "0")
        finally:
            with (self._files / f"{name}.log").open("a") as log:
                subprocess.run(["docker", "logs", started], stdout=log, stderr=log, check=False)
        docker("rm", "--volumes", started)
        self._api.call(path, {"gracePeriodSeconds": 0}, "DELETE")

    def _report(self, path: str, address: str, is_ready: bool) -> None:
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
        status = {"phase": "Running", "podIP": address, "conditions": [condition]}
        self._api.call(f"{path}/status", {"status": status}, "PATCH")

    def _arguments(self, pod: Any) -> list[str]:
        """Translate a pod to the arguments of `docker run`."""
        metadata, spec = pod["metadata"], pod["spec"]
        (container,), user = spec["containers"], spec["securityContext"]
        service = f"{spec['subdomain']}.{metadata['namespace']}.svc.cluster.local"
        words = [
            f"--network={NETWORK}",
            f"--label={NETWORK}",
            f"--hostname={spec['hostname']}",
            f"--network-alias={service}",
            f"--network-alias={spec['hostname']}.{service}",
            f"--user={user['runAsUser']}:{user['runAsGroup']}",
            f"--group-add={user['fsGroup']}",
            f"--workdir={container['workingDir']}",
            f"--read-only={container['securityContext']['readOnlyRootFilesystem']}",
            "--cap-drop=ALL",
            "--security-opt=no-new-privileges",  # the restricted level
        ]
        fields = {f"metadata.labels['{key}']": text for key, text in metadata["labels"].items()}
        fields["metadata.name"] = metadata["name"]
        values: dict[str, str] = {}
        for each in container["env"]:
            if "valueFrom" in each:
                text = fields.get(each["valueFrom"]["fieldRef"]["fieldPath"], "")
            else:
                text = re.sub(r"\$\((\w+)\)", lambda found: values[found[1]], each["value"])
            values[each["name"]] = text
        words += [f"--env={name}={text}" for name, text in values.items()]
        volumes = {each["name"]: each for each in spec["volumes"]}
        for each in container["volumeMounts"]:
            source = self._volume(volumes[each["name"]], metadata["uid"], user["fsGroup"])
            words.append(f"--volume={source}:{each['mountPath']}{':ro' * ('readOnly' in each)}")
        return [*words, container["image"], *container["command"]]

    def _volume(self, volume: Any, uid: str, group: int) -> Path:
        """Create the directory of a volume, with the owners and modes that a kubelet gives it."""
        directory = self._files / f"{uid}-{volume['name']}"
        if claim := volume.get("persistentVolumeClaim"):
            found = self._api.call(f"{self._path}/persistentvolumeclaims/{claim['claimName']}")
            directory = self._files / found["spec"]["volumeName"]
        directory.mkdir(exist_ok=True)
        os.chown(directory, 0, group)
        directory.chmod(0o2775)
        if secret := volume.get("secret"):
            found = self._api.call(f"{self._path}/secrets/{secret['secretName']}")
            for name, text in found["data"].items():
                (directory / name).write_bytes(base64.b64decode(text))
                (directory / name).chmod(secret["defaultMode"] | 0o440)
        return directory
