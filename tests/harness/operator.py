"""A cluster with a little of everything, on which tests try changes and interfere with them."""

import io
import json
import shlex
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, redirect_stderr, redirect_stdout

from duolog import (
    Acl,
    AclBinding,
    AclFilter,
    BlockingAdmin,
    BlockingProducer,
    BlockingZkClient,
    NewTopic,
    Perms,
    QuotaEntity,
    TopicPartition,
)
from duolog.values import OffsetSpec
from duolog_cluster.__main__ import main
from duolog_cluster.testing import BlockingCluster
from tests.harness.web_client import Http, console_of

RECORD_TIME = time.time_ns() // 1_000_000 - 3_600_000


def new_topic(name, *more):
    """Return the commands that replace a topic with one that looks the same."""
    return f"topic delete {name} -y", f"topic create {name} -p 1 -y", *more


NEW_TOPIC = ("topic delete a", "topic create a -p 1 -r 2", "produce a lines")
NEW_GROUP = ("group delete g", "group reset-offsets g a:0=2 --execute")
NEW_ZNODE = ("zk rm -r /app", "zk create /app", "zk create /app/child")
NEW_USER = ("user delete ann", "user set ann --new-password-file password")
NEW_SUBJECT = ("schema delete s", "schema delete s --permanent", "schema register s number.avsc")
NEW_TRANSACTION = ("begin",)


def plan(*partitions):
    rows = [{"topic": topic, "partition": 0, "replicas": ids} for topic, ids in partitions]
    return json.dumps({"partitions": rows})


FILES = {
    "lines": "1\n2\n3\n",
    "expired.jsonl": '{"value": "x", "timestamp": 1000000000000}',
    "password": "green-tea",
    "text.avsc": '"string"',
    "number.avsc": '"long"',
    "swap.json": plan(("a", [1002, 1001])),
    "one.json": plan(("a", [1001])),
    "typo.json": plan(("a", [1002, 1001]), ("b", [1001, 9])),
    "good.txt": "set /app mine\ndelete /app/child",
    "typo.txt": "set /app mine\ndelete /typo",
    "own.txt": "set /app mine\ndelete /config/topics/a",
}


class Operator:
    """Runs commands and requests against a cluster with a little of everything."""

    def __init__(self, cluster, admin, zk, http):
        self.cluster, self.admin, self.zk, self.http = cluster, admin, zk, http

    def prepare(self):
        self.cluster.reset()
        for name in ("a", "b"):
            self.admin.create_topics(NewTopic(name, replica_assignments={0: [1001, 1002]}))
        self.admin.create_topics(NewTopic("table", 1, topic_configs={"cleanup.policy": "compact"}))
        self.admin.create_topics(NewTopic("_state", 1))
        for topic in ("a", "a", "a", "_state"):
            self.cluster.produce(topic, b"old", timestamp_ms=RECORD_TIME)
        self.admin.alter_consumer_group_offsets("g", {TopicPartition("a", 0): 1})
        for path in ("/app/child", "/locked/a", "/locked/m/child", "/locked/z"):
            self.zk.ensure_path(path)
        self.zk.set_acls("/locked/m", [Acl(Perms.READ, "world", "anyone")])
        if "eve" in self.admin.describe_users():
            self.admin.delete_user("eve")
        self.admin.set_password("ann", "green-tea")
        self.admin.create_acls([AclBinding("User:ann", "READ", "TOPIC", "a")])
        self.admin.alter_client_quotas(QuotaEntity("ann"), {"consumer_byte_rate": 9})
        self.http.change("subject/delete", {"subject": "s", "permanent": "on", "confirm": "s"})
        has_succeeded, said = self.run("schema register s text.avsc")
        assert has_succeeded, said

    def begin_transaction(self):
        if self.is_in_transaction:
            self.producer.commit_transaction()
        self.producer.begin_transaction()
        self.producer.send_and_wait("b", b"open")
        self.is_in_transaction = True

    def interfere(self, lines):
        """Act as a second operator, and return the state afterwards."""
        for line in lines:
            if line == "begin":
                self.begin_transaction()
            else:
                has_succeeded, said = self.run(line)
                assert has_succeeded, (line, said)
        return self.state()

    def run(self, line, meanwhile=lambda: None):
        """Return whether a command or a request has succeeded, and its output.

        A request is a route and the fields of its JSON. `meanwhile` runs after its plan.
        """
        route, _, fields = line.partition(" ")
        if "/" in route:
            values = json.loads(f"{{{fields}}}")
            answer = self.http.post(f"/api/plan/{route}", values)
            if self.http.response.status == 200:
                meanwhile()
                answer = self.http.apply(route, values, answer)
            assert self.http.response.status < 500, answer
            return self.http.response.status == 200, answer
        with (
            redirect_stdout(text_stream()) as out,
            redirect_stderr(text_stream()) as errors,
            ThreadPoolExecutor() as pool,  # Playwright occupies this thread's event loop
        ):
            status = pool.submit(main, shlex.split(line)).result()
        return status == 0, (out.buffer.getvalue() + errors.buffer.getvalue()).decode()

    def state(self):
        """Return all that a change could destroy."""
        admin, found = self.admin, {}
        names = sorted(self.zk.get_children("/brokers/topics"))  # a broker's list can lag
        settings = admin.describe_configs(names)
        for topic in admin.describe_topics(names, from_controller=True):
            found["topic", topic.name] = topic.topic_id, [x.replicas for x in topic.partitions]
            found["settings", topic.name] = settings[topic.name]
            if not topic.is_internal:
                first = TopicPartition(topic.name, 0)
                for edge in (OffsetSpec.EARLIEST, OffsetSpec.LATEST):
                    found[edge, topic.name] = admin.list_offsets({first: edge})[first].offset
        for group in admin.list_consumer_groups():
            found["group", group.group_id] = admin.list_consumer_group_offsets(group.group_id)
        waiting = ["/app", "/copy", "/locked", "/config", "/brokers"]
        for path in filter(self.zk.exists, waiting):
            found["znode", path] = self.zk.get(path)[0], self.zk.get_acls(path)[0]
            if path not in ("/config", "/brokers"):
                waiting += [f"{path}/{name}" for name in self.zk.get_children(path)]
        found["access"] = admin.describe_users(), admin.describe_acls(AclFilter())
        found["quotas"] = admin.describe_client_quotas()
        found["transactions"] = admin.list_transactions(states=["Ongoing"])
        for path in ("schemas?deleted=true", "config", "config/s?defaultToGlobal=true"):
            found["registry", path] = self.http.get(f"/api/registry/{path}")
        found["passwords"] = (
            self.zk.exists("/config/users/ann") and self.zk.get("/config/users/ann")[0]
        )
        return found


def text_stream():
    return io.TextIOWrapper(io.BytesIO(), write_through=True)


@contextmanager
def running_operator():
    with (
        BlockingCluster(brokers=2, security="SASL_PLAINTEXT", acls=[]) as cluster,
        BlockingAdmin(**cluster.client_settings("admin")) as admin,
        BlockingZkClient(cluster.zookeeper) as zk,
        console_of(cluster) as url,
    ):
        password = cluster.client_settings("admin")["sasl_plain_password"]
        token = Http(url).post("/api/login", {"user": "admin", "password": password})["token"]
        yield Operator(cluster, admin, zk, Http(url, **{"X-Session": token}))


@contextmanager
def prepared(operator, folder, monkeypatch):
    """Give commands their environment and files, and the cluster its initial state."""
    settings = operator.cluster.client_settings("admin")
    login = f"//admin:{settings['sasl_plain_password']}@"
    variables = {"SCHEMA_REGISTRY_URL": operator.cluster.schema_registry_url.replace("//", login)}
    for name, value in (operator.cluster.environment | variables).items():
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(folder))
    monkeypatch.setattr("sys.stdin", io.StringIO())
    monkeypatch.chdir(folder)
    for name, text in FILES.items():
        (folder / name).write_text(text)
    operator.prepare()
    with BlockingProducer(**settings, transactional_id="open") as operator.producer:
        operator.is_in_transaction = False
        yield operator
