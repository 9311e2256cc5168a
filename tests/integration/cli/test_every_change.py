"""One table tries every command and every route of the console that changes something.

Each is run with a refused last item, with a state that changed after its preview, twice in a row,
and on the cluster's own state. A new command or route fails the first test until it has a row.
"""

import io
import json
import re
import shlex
import time
from contextlib import redirect_stderr, redirect_stdout
from typing import NamedTuple

import pytest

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
from duolog_cluster.cli.common import _subcommands
from duolog_cluster.cli.main import VERBS
from duolog_cluster.testing import BlockingCluster
from duolog_console import faults, server, znodes
from tests.harness.advice import commands_in, parser_of
from tests.harness.web_client import Http, console_of

READING = {
    "acl list",
    "aside list",
    "aside read",
    "cluster describe",
    "cluster health",
    "completion",
    "group describe",
    "group export-offsets",
    "group list",
    "profile list",
    "quota list",
    "reassign generate",
    "reassign list",
    "schema check",
    "schema get",
    "schema list",
    "top",
    "topic count",
    "topic describe",
    "topic list",
    "topic refusals",
    "transaction describe",
    "transaction list",
    "user list",
    "zk count",
    "zk ephemerals",
    "zk get",
    "zk getacl",
    "zk ls",
    "zk quota list",
    "zk stat",
    "zk status",
    "zk sync",
    "zk tree",
    "zk watch",
    "zk whoami",
}
NEEDS_A_FAILURE = {
    "aside delete": "test_aside_command.py",
    "aside restore": "test_aside_command.py",
    "cluster rebuild": "test_pasted_advice.py",
    "zk reconfig": "test_zk_status.py",
}
"""These do nothing on a healthy cluster with one zkserver. The named files try them."""


class Stale(NamedTuple):
    """A command with a preview or a request from a page, and what happens before it is applied."""

    change: str
    meanwhile: tuple[str, ...]


class Row(NamedTuple):
    """The cases of one change. One is None if the change has no list, preview or own state."""

    twice: str
    refused_last: str | None = None
    stale: Stale | None = None
    own_state: str | None = None
    appends: bool = False
    """Whether the user asks for more each time."""


RECORD_TIME = time.time_ns() // 1_000_000 - 3_600_000
NEW_RECORD = ("produce a lines",)
NEW_TOPIC = ("topic delete a", "topic create a -p 1 -r 2", "produce a lines", "produce a lines")
NEW_ZNODE = ("zk rm -r /app", "zk create /app theirs")
NEW_OFFSET = ("group reset-offsets g a:0=2 --execute",)
ACL = '"operation": "READ", "resource_type": "TOPIC", "resource_name": "a", "host": "*"'
ACL += ', "pattern_type": "LITERAL", "permission": "ALLOW", "principal": '

# A request of the console is its route and the fields of its JSON. It also gets the identities that
# the page has shown.
TABLE = {
    "topic create": Row(
        "topic create c", "topic create c b", None, "topic create __share_group_state"
    ),
    "topic alter": Row(
        "topic alter a -c retention.ms=1d -p 2",
        "topic alter a b typo -c retention.ms=1d",
        Stale("topic alter a -r 1", NEW_TOPIC),
        "topic alter _schemas -c cleanup.policy=delete",
    ),
    "topic copy": Row("topic copy a b", "topic copy a:0,9 b", None, "topic copy a _schemas", True),
    "topic delete": Row(
        "topic delete a",
        "topic delete a typo",
        Stale("topic delete --match a*", ("topic create a2",)),
        "topic delete a __consumer_offsets",
    ),
    "topic delete-records": Row(
        "topic delete-records a --all --execute",
        "topic delete-records a table --all --execute",
        Stale("topic delete-records a --all", NEW_RECORD),
        "topic delete-records _state --all --execute",
    ),
    "produce": Row("produce a lines", "produce a lines typo", None, "produce _schemas lines", True),
    "consume": Row("consume a -g g -e", "consume a typo -g g -e"),
    "group reset-offsets": Row(
        "group reset-offsets g --to-latest --execute",
        "group reset-offsets g a:0=0 typo:0=0 --execute",
        Stale("group reset-offsets g --to-latest", NEW_RECORD),
    ),
    "group delete": Row(
        "group delete g",
        "group delete g typo",
        Stale("group delete --match g*", ("group reset-offsets g2 --from-group g --execute",)),
    ),
    "group delete-offsets": Row("group delete-offsets g a", "group delete-offsets g a table"),
    "cluster settings": Row(
        "cluster settings -c log.retention.ms=30d",
        "cluster settings -c log.retention.ms=31d -c typo.ms=x -c num.io.threads=x",
        None,
        "cluster settings -c log.retention.ms=7",
    ),
    "cluster balance": Row("cluster balance --execute", "cluster balance --execute --drain 1001,9"),
    "cluster elect-leaders": Row("cluster elect-leaders a:0", "cluster elect-leaders a b:9"),
    "cluster unregister": Row("cluster unregister 1001"),
    "reassign execute": Row(
        "reassign execute swap.json --wait",
        "reassign execute typo.json",
        Stale("reassign execute one.json", NEW_TOPIC[:1]),
    ),
    "reassign verify": Row("reassign verify swap.json"),
    "reassign cancel": Row("reassign cancel swap.json"),
    "transaction abort": Row("transaction abort open"),
    "schema register": Row("schema register s text.avsc"),
    "schema compatibility": Row(
        "schema compatibility s --set FULL",
        own_state="schema compatibility '' --set NONE",
        appends=True,
    ),
    "schema delete": Row("schema delete s 1"),
    "user set": Row("user set bob --new-password-file password"),
    "user delete": Row("user delete ann", own_state="user delete kbroker"),
    "acl add": Row(
        "acl add bob --producer --topic a", "acl add bob --producer --topic a --topic b*"
    ),
    "acl remove": Row("acl remove ann --all"),
    "quota set": Row(
        "quota set --user ann producer_byte_rate=9", "quota set --user ann producer_byte_rate=9 x=1"
    ),
    "quota remove": Row("quota remove --user ann", "quota remove --user ann consumer_byte_rate x"),
    "profile set": Row("profile set p -b p:1", "profile set p -b p:2 --digest-file typo"),
    "profile use": Row("profile use"),
    "profile delete": Row("profile delete p"),
    "zk create": Row("zk create /app/new mine", own_state="zk create /admin/delete_topics/a"),
    "zk set": Row("zk set /app mine", own_state="zk set /config/topics/a {}"),
    "zk rm": Row("zk rm -r /app", "zk rm -r /locked", None, "zk rm -r /config"),
    "zk setacl": Row(
        "zk setacl -R /app world:anyone:cdra",
        "zk setacl -R /locked world:anyone:cdra",
        None,
        "zk setacl /config world:anyone:r",
    ),
    "zk multi": Row("zk multi good.txt", "zk multi typo.txt", None, "zk multi own.txt"),
    "zk cp": Row("zk cp /app /copy", "zk cp /app /locked", None, "zk cp /app /brokers --overwrite"),
    "zk lock": Row("zk lock /app -- true", own_state="zk lock /brokers/ids -- true"),
    "zk quota set": Row("zk quota set /app -N 9", own_state="zk quota set /brokers -N 1"),
    "zk quota del": Row("zk quota del /app"),
    "topic/create": Row(
        'topic/create "name": "c"', own_state='topic/create "name": "__share_group_state"'
    ),
    "topic/alter": Row(
        'topic/alter "name": "a", "setting": "segment.ms", "value": "1d"',
        None,
        Stale('topic/alter "name": "a", "setting": "segment.ms", "value": "1d"', NEW_TOPIC),
        'topic/alter "name": "_schemas", "setting": "cleanup.policy", "value": "delete"',
    ),
    "topic/grow": Row(
        'topic/grow "name": "a", "partitions": 2',
        None,
        Stale('topic/grow "name": "a", "partitions": 2', NEW_TOPIC),
        'topic/grow "name": "_schemas", "partitions": 2',
    ),
    "topic/empty": Row(
        'topic/empty "name": "a"',
        None,
        Stale('topic/empty "name": "a", "ends": [[0, 3]]', NEW_RECORD),
        'topic/empty "name": "_state"',
    ),
    "topic/delete": Row(
        'topic/delete "name": "a"',
        'topic/delete "shown": [["a", "TOPIC_ID"], ["b", "other"]]',
        Stale('topic/delete "name": "a"', NEW_TOPIC),
        'topic/delete "name": "__consumer_offsets"',
    ),
    "topic/produce": Row(
        'topic/produce "name": "a", "value": "x"',
        None,
        Stale('topic/produce "name": "a", "record": "0-0", "time": RECORD_TIME', NEW_TOPIC),
        'topic/produce "name": "_schemas", "value": "x"',
        appends=True,
    ),
    "topic/resend": Row(
        'topic/resend "name": "a", "to": "b", "unread": [[0, 0, 3, 0]]',
        own_state='topic/resend "name": "a", "to": "_schemas", "unread": [[0, 0, 3, 0]]',
    ),
    "group/reset": Row(
        'group/reset "name": "g", "offsets": [["a", 0, 0]]',
        'group/reset "name": "g", "offsets": [["a", 0, 0], ["a", 9, 0]]',
        Stale(
            'group/reset "name": "g", "offsets": [["a", 0, 0]], "current": [["a", 0, 1]]',
            NEW_OFFSET,
        ),
    ),
    "group/delete": Row(
        'group/delete "name": "g"', 'group/delete "shown": [["g", ""], ["typo", ""]]'
    ),
    "transaction/abort": Row(
        'transaction/abort "name": "open"',
        stale=Stale('transaction/abort "name": "open", "start_time_ms": 1', ()),
    ),
    "user/create": Row(
        'user/create "name": "eve", "password": "black-tea"',
        own_state='user/create "name": "admin", "password": "black-tea"',
    ),
    "user/set": Row(
        'user/set "name": "ann", "password": "black-tea"',
        own_state='user/set "name": "kbroker", "password": "black-tea"',
    ),
    "user/delete": Row('user/delete "name": "ann"', own_state='user/delete "name": "kbroker"'),
    "acl/create": Row(f'acl/create {ACL}"User:eve"', f'acl/create {ACL}"User:"'),
    "acl/delete": Row(f'acl/delete {ACL}"User:ann"'),
    "znode/create": Row(
        'znode/create "path": "/app/new"', own_state='znode/create "path": "/admin/delete_topics/a"'
    ),
    "znode/set": Row(
        'znode/set "path": "/app", "data": "mine"',
        stale=Stale('znode/set "path": "/app", "data": "mine"', NEW_ZNODE),
        own_state='znode/set "path": "/config/topics/a", "data": "{}"',
    ),
    "znode/acls": Row(
        'znode/acls "path": "/app", "acls": "world:anyone:cdra"',
        'znode/acls "path": "/app", "acls": "world:anyone:cdra\\ndigest:ann:tea:r"',
        Stale('znode/acls "path": "/app", "acls": "world:anyone:cdra"', NEW_ZNODE),
        'znode/acls "path": "/config", "acls": "world:anyone:r"',
    ),
    "znode/delete": Row(
        'znode/delete "path": "/app", "recursive": true',
        'znode/delete "path": "/locked", "recursive": true',
        Stale('znode/delete "path": "/app", "recursive": true', ("zk create /app/theirs",)),
        'znode/delete "path": "/config", "recursive": true',
    ),
}
MAY_FAIL_AT_ONCE = {"cluster unregister", "reassign verify", "zk quota del", "profile delete"}
"""These find nothing to do in the prepared cluster."""


def plan(*partitions):
    rows = [{"topic": topic, "partition": 0, "replicas": ids} for topic, ids in partitions]
    return json.dumps({"partitions": rows})


FILES = {
    "lines": "1\n2\n3\n",
    "password": "green-tea",
    "text.avsc": '"string"',
    "swap.json": plan(("a", [1002, 1001])),
    "one.json": plan(("a", [1001])),
    "typo.json": plan(("a", [1002, 1001]), ("b", [1001, 9])),
    "good.txt": "set /app mine\ndelete /app/child",
    "typo.txt": "set /app mine\ndelete /typo",
    "own.txt": "set /app mine\ndelete /config/topics/a",
}


def commands(parser, name):
    inner = _subcommands(parser)
    return [x for word in inner for x in commands(inner[word], f"{name} {word}")] or [name]


def test_each_command_and_route_that_changes_something_has_a_row():
    clients = [verb for verb, (module, _) in VERBS.items() if ".servers." not in module]
    found = {name for verb in clients for name in commands(parser_of(verb), verb)}
    found |= server._CHANGES - faults.WRITES.keys()
    assert found >= {*server.WRITES, *znodes.WRITES}
    assert found - READING - NEEDS_A_FAILURE.keys() == TABLE.keys()


class Answering(io.StringIO):
    """A terminal whose user says yes, but only after somebody else has acted."""

    def __init__(self, meanwhile):
        super().__init__()
        self.meanwhile = meanwhile

    def isatty(self):
        return True

    def readline(self):
        self.meanwhile()
        return "yes\n"


class Operator:
    """Runs commands and requests against a cluster with a little of everything."""

    def __init__(self, cluster, admin, zk, http):
        self.cluster, self.admin, self.zk, self.http = cluster, admin, zk, http
        self.identities = {}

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
        self.admin.set_password("ann", "green-tea")
        self.admin.create_acls([AclBinding("User:ann", "READ", "TOPIC", "a")])
        self.admin.alter_client_quotas(QuotaEntity("ann"), {"consumer_byte_rate": 9})
        has_succeeded, said = self.run("schema register s text.avsc")
        assert has_succeeded, said
        (topic,) = self.admin.describe_topics("a")
        stat = self.http.post("/api/znode", {"path": "/app"})["stat"]
        self.identities = {"a": {"topic_id": topic.topic_id}, "/app": stat}

    def run(self, line):
        """Return whether a command or a request has succeeded, and its output."""
        route, _, fields = line.partition(" ")
        if "/" in route:
            fields = fields.replace("TOPIC_ID", self.identities["a"]["topic_id"])
            values = json.loads(f"{{{fields.replace('RECORD_TIME', str(RECORD_TIME))}}}")
            shown = self.identities.get(values.get("name") or values.get("path"), {"version": -1})
            answer = self.http.post(f"/api/{route}", shown | values)
            assert self.http.response.status < 500, answer
            return self.http.response.status == 200, answer
        with redirect_stdout(text_stream()) as out, redirect_stderr(text_stream()) as errors:
            status = main(shlex.split(line))
        return status == 0, (out.buffer.getvalue() + errors.buffer.getvalue()).decode()

    def state(self):
        """Return all that a change could destroy."""
        admin, found = self.admin, {}
        names = admin.list_topics()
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
        return found


def text_stream():
    return io.TextIOWrapper(io.BytesIO(), write_through=True)


@pytest.fixture(scope="module")
def servers():
    with (
        BlockingCluster(brokers=2, security="SASL_PLAINTEXT", acls=[]) as cluster,
        BlockingAdmin(**cluster.client_settings("admin")) as admin,
        BlockingZkClient(cluster.zookeeper) as zk,
        console_of(cluster) as url,
    ):
        login = {
            "user": "admin",
            "password": cluster.client_settings("admin")["sasl_plain_password"],
        }
        token = Http(url).post("/api/login", login)["token"]
        yield Operator(cluster, admin, zk, Http(url, **{"X-Session": token}))


@pytest.fixture
def operator(servers, tmp_path, monkeypatch):
    password = servers.cluster.client_settings("admin")["sasl_plain_password"]
    url = servers.cluster.schema_registry_url.replace("//", f"//admin:{password}@")
    variables = {"SCHEMA_REGISTRY_URL": url}
    for name, value in (servers.cluster.environment | variables).items():
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr("sys.stdin", io.StringIO())
    monkeypatch.chdir(tmp_path)
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    servers.prepare()
    return servers


@pytest.mark.slow
@pytest.mark.parametrize("name", TABLE)
def test_no_case_loses_data(operator, monkeypatch, name):
    row = TABLE[name]
    with BlockingProducer(
        **operator.cluster.client_settings("admin"), transactional_id="open"
    ) as producer:
        if "transaction" in name:
            producer.begin_transaction()
            producer.send_and_wait("b", b"open")

        for line in filter(None, (row.refused_last, row.own_state)):
            before = operator.state()
            has_succeeded, said = operator.run(line)
            assert not has_succeeded and operator.state() == before, (line, said)
            assert not re.search("Traceback|nothing is listening", str(said))

        if row.stale:
            try_stale(operator, monkeypatch, row.stale)
            if row.stale.meanwhile:
                operator.prepare()

        has_succeeded, said = operator.run(row.twice)
        assert has_succeeded or name in MAY_FAIL_AT_ONCE, said
        once = operator.state()
        operator.run(row.twice)
        again = operator.state()
        if row.appends:
            once, again = (
                {k: v for k, v in x.items() if k[0] != OffsetSpec.LATEST} for x in (once, again)
            )
        assert again == once


def try_stale(operator, monkeypatch, stale):
    """The change is refused, or it leaves alone what the others have added."""
    shown, changed = operator.state(), {}

    def act_meanwhile():
        for line in stale.meanwhile:
            assert operator.run(line)[0], line
        changed.update(operator.state())

    if "/" in stale.change.partition(" ")[0]:
        act_meanwhile()
        has_succeeded, said = operator.run(stale.change)
    else:
        with monkeypatch.context() as patch:
            patch.setattr("sys.stdin", Answering(act_meanwhile))
            has_succeeded, said = operator.run(stale.change)
        if not changed:  # no question, but a preview
            act_meanwhile()
            has_succeeded, said = operator.run(shlex.join(commands_in(said)[-1]))
            assert has_succeeded, said

    after = operator.state()
    if not has_succeeded:
        assert after == changed, said
        return
    assert after != changed
    added = {key: value for key, value in changed.items() if shown.get(key) != value}
    assert added and added.items() <= after.items()
    assert after.get((OffsetSpec.EARLIEST, "a"), 0) <= 3
    assert all(each.offset <= 3 for each in after.get(("group", "g"), {}).values())
