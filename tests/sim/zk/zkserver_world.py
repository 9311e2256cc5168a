"""zkserver on a simulated disk with power losses, torn writes, full disks, and failed syncs.

One seed determines one history: several starts of one server on the same disk. The real
`StandaloneDriver` runs the real core, log, and snapshots. Sockets are lists. The world runs the
disk thread step by step, so that a crash can happen between a sync and its completion event.

These invariants are checked at every start:

    NoAckedWriteLost    the log reaches at least the zxid of the last acknowledged write
    ExactState          the tree equals the earlier one at the same zxid, byte for byte
    RefusedNeverAppears writes that were answered with STORAGE_FULL do not exist
    OnlySentValues      a znode contains a value that its only writer has sent
    SessionsLive        acknowledged open sessions exist, with their ephemeral znodes
    SyncNeverRetried    a process does not use a file after its sync has failed
"""

import hashlib
import random
from typing import Any, Final

from duolog_cluster.sim.call_faults import draw_call_fault
from duolog_cluster.sim.disk import DiskFaults, PowerLoss, SimDisk
from duolog_protocol.codec import Piece
from duolog_protocol.error_codes import ZkErrorCode
from duolog_protocol.errors import StorageError
from duolog_protocol.frames import FrameDecoder
from duolog_protocol.native.decoding import cursor_of
from duolog_protocol.native.envelope import read_response
from duolog_protocol.types import OPEN_ACL_UNSAFE
from duolog_protocol.zk import zk_messages as zk
from duolog_runtime.clocks import ManualClock
from duolog_runtime.disk.executor import InlineDisk
from duolog_runtime.logs import RecordingLogger
from tests.sim.failed_syncs import remove_failed_sync_file
from tests.sim.violation import Violation
from zkserver.requests.config import CoreConfig
from zkserver.requests.connection import Connection
from zkserver.requests.core import ZkCore
from zkserver.requests.events import ConnectionLost, Drained, Received
from zkserver.server.core_driver import DriverOptions
from zkserver.server.standalone_driver import StandaloneDriver
from zkserver.storage.recovery import DataDirectory
from zkserver.storage.txnlog import LogOptions
from zkserver.wire.zk_codec import NativeCodec
from zkserver.wire.zk_decoder import NativeDecoder

DIRECTORY: Final = "/zk"
LIVES: Final = 4
STEPS: Final = 80
CLIENTS: Final = 3


class Client:
    """One client: its connection to the current process, and what it learned from all of them."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.connection: Connection | None = None
        self.decoder = FrameDecoder(1 << 22)
        self.session: tuple[int, bytes] | None = None
        self.asked: dict[int, tuple[Any, Any]] = {}
        """Correlation id -> (api, message) of requests without a reply."""
        self.sent_values: set[bytes] = set()
        self.refused_values: set[bytes] = set()
        self.ephemerals: set[str] = set()
        """Acknowledged ephemeral znodes of the session."""
        self.leaves = False
        """Whether the client has asked the current process to close its session."""

    def forget_session(self) -> None:
        """Record that the client has no session."""
        self.session, self.ephemerals, self.leaves = None, set(), False

    @property
    def path(self) -> str:
        """Path of the znode that only this client writes."""
        return f"/client-{self.number}"


class ServerWorld:
    """One history. `run` raises Violation. This class also implements the driver's `Shell`."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.rng = random.Random(f"{seed} world")
        faults_rng = random.Random(f"{seed} faults")
        self.faults = DiskFaults()
        if faults_rng.random() < 0.2:
            self.faults.full_at_write = faults_rng.randrange(1, 120)
            self.faults.full_for_writes = faults_rng.choice([1, 1, 5, 40])
        if faults_rng.random() < 0.08:
            self.faults.fail_at_sync = faults_rng.randrange(1, 60)
        calls_rng = random.Random(f"{seed} calls")
        if calls_rng.random() < 0.3:
            self.faults.calls = draw_call_fault(calls_rng, within_calls=100)
        self.crash_rate = faults_rng.choice([0.0, 0.005, 0.02, 0.05])
        self.crash_rng = random.Random(f"{seed} crash points")
        self.disk = SimDisk(
            random.Random(f"{seed} disk"),
            self.faults,
            crash_points=self._crash_point,
            checks_open_files=True,
            latency=self._delay,
        )
        self.clock = ManualClock()
        self.snap_count = faults_rng.choice([4, 10, 30, 1_000])
        self.log_file_bytes = faults_rng.choice([2_048, 8_192, 65_536])
        self.clients = [Client(number) for number in range(CLIENTS)]
        self.sync_rng = random.Random(f"{seed} slow syncs")
        self.slow_sync_rate = faults_rng.choice([0.0, 0.05, 0.5, 1.0])
        self.digests: dict[int, str] = {}
        """Zxid -> digest of the state that an earlier process had there."""
        self.acknowledged_zxid = 0
        self.next_value = 0
        self.next_id = 0
        self.life = 0
        self.turn_asked = False
        self.halted = ""
        self.known_failed_syncs_count = 0
        self.used_at_halt = 0
        self.marks: dict[str, int] = {}

    # ---- the history ---------------------------------------------------------------------------

    async def run(self) -> None:
        """Start and end the server repeatedly, then start it once more on a healthy disk."""
        for _ in range(LIVES):
            self.data: DataDirectory | None = None
            power_was_cut = False
            try:
                self._boot()
                if not self.halted:
                    self._live()
            except PowerLoss:
                self._mark("crash point")
                power_was_cut = True
            self._die("power" if power_was_cut else "")
        if self.faults.calls is not None and self.faults.calls.failed:
            self._mark("failed call")
        self.calm_down()
        self._boot()
        if self.halted:
            raise Violation(f"the server did not start on a healthy disk: {self.halted}")

    def calm_down(self) -> None:
        """Inject no further fault."""
        self.faults.full_at_write = self.faults.fail_at_sync = self.faults.calls = None
        self.crash_rate = 0.0

    def _boot(self) -> None:
        self.life += 1
        self.halted = ""
        self.turn_asked = False
        self.undrained: list[Connection] = []
        self.work = InlineDisk(immediate=False)
        self.log = RecordingLogger()
        rng = random.Random(f"{self.seed} server {self.life}")
        try:
            self.data = DataDirectory(
                self.disk,
                DIRECTORY,
                1,
                rng,
                log_options=LogOptions(self.log_file_bytes, 1_024),
            )
            self.core = ZkCore(CoreConfig(), rng)
            self.driver = StandaloneDriver(
                self.core,
                self.data,
                disk=self.work,
                clock=self.clock,
                rng=rng,
                shell=self,
                log=self.log,
                options=DriverOptions(self.snap_count, 3),
            )
            self.driver.recover()
        except (StorageError, OSError) as error:
            self._mark("start failed")
            self.halt(str(error))
            return
        self._check_recovered()
        self.driver.start()
        self._settle()

    def _live(self) -> None:
        for client in self.clients:
            self._connect(client)
        actions = [self._write] * 8 + [self._step_disk] * 10 + [self._end_turn] * 6
        actions += [self._read, self._ephemeral, self._multi, self._tick, self._reconnect]
        actions += [self._write_alone] * 2 + [self._write_and_leave]
        for _ in range(self.rng.randrange(STEPS)):
            self.rng.choice(actions)()
            if self.halted:
                return

    def _die(self, how: str) -> None:
        """End the server with a clean stop ("order"), a kill ("process"), or a power loss."""
        if self.halted and self.disk.used_after_failed_sync_count != self.used_at_halt:
            raise Violation("SyncNeverRetried: a file was used after its sync had failed")
        drawn = self.rng.choice(["order", "process", "power", "power", "power"])
        how = how or drawn
        if self.sync_failed:
            how = "power"
        if how == "order" and not self.halted:
            try:
                self._settle()
                self.driver.close()
                self.work.run_pending()
                assert self.data is not None
                self.data.close()
                self._mark("clean stop")
            except PowerLoss:
                how = "power"
        self.work.abandon()
        if self.sync_failed:
            self._mark("failed sync")
            self.known_failed_syncs_count = self.disk.failed_sync_count
            how = "power"  # only a reboot makes the page cache reliable again
        if how == "power":
            self.disk.crash(lose_unsynced=self.rng.random() < 0.2)
        else:
            self.disk.kill()
        remove_failed_sync_file(self.disk, DIRECTORY)
        for client in self.clients:
            client.connection = None
            client.asked.clear()

    @property
    def sync_failed(self) -> bool:
        """Whether the disk has reported a failed sync since the last reboot."""
        return self.disk.failed_sync_count > self.known_failed_syncs_count

    def _delay(self, kind: str, _size_bytes: int) -> None:
        if kind == "sync" and self.sync_rng.random() < self.slow_sync_rate:
            self.clock.advance(3)

    def _crash_point(self, _when: str, _kind: str, _path: str) -> None:
        if self.crash_rng.random() < self.crash_rate:
            raise PowerLoss

    # ---- the driver's shell --------------------------------------------------------------------

    def send(
        self, connection: Connection, pieces: list[Piece], more: bool, zxid: int, now_ms: int
    ) -> None:
        """Deliver replies and events. From now on their contents must be durable."""
        client: Client = connection.link
        if client.connection is connection:
            for frame in client.decoder.feed(b"".join(pieces)):
                self._hear(client, frame)
        if not self.halted:
            self.digests[self.core.last_applied_zxid] = self._digest()

    def session_attached(self, connection: Connection) -> None:
        """Do nothing: frames have no size limit here."""

    def close(self, connection: Connection, reason: str) -> None:
        """Handle that the server closes a connection."""
        client: Client = connection.link
        if client.connection is connection:
            client.connection = None
        self.driver.step(ConnectionLost(connection))

    def pause_reading(self, connection: Connection) -> None:
        """Do nothing: these clients never send too much."""

    def resume_reading(self, connection: Connection) -> None:
        """Do nothing; see `pause_reading`."""

    def await_drain(self, connection: Connection) -> None:
        """Record that the connection is drained later."""
        self.undrained.append(connection)

    def call_soon(self) -> None:
        """Record the request; `_end_turn` is a separate action."""
        self.turn_asked = True

    def arm(self, deadline_ms: int | None) -> None:
        """Do nothing: only `_tick` advances the time."""

    def halt(self, reason: str) -> None:
        """Handle that the server stops serving after an error."""
        if not self.halted:
            self.halted = reason
            self._mark("halted")
            self.used_at_halt = self.disk.used_after_failed_sync_count

    # ---- actions -------------------------------------------------------------------------------

    def _ask(self, client: Client, api: Any, message: Any) -> None:
        if client.connection is None:
            return
        self.next_id += 1
        client.asked[self.next_id] = (api, message)
        request = (api.key, self.next_id, message)
        self.driver.step(Received(client.connection, [request], self.clock.wall_ms()))

    def _connect(self, client: Client) -> None:
        codec = NativeCodec(NativeDecoder(1 << 22))
        client.connection = Connection(codec, f"client-{client.number}", client)
        client.decoder = FrameDecoder(1 << 22)
        session_id, password = client.session or (0, bytes(16))
        self._ask(client, zk.CONNECT, zk.ConnectRequest(0, 20_000, session_id, password, False))

    def _value(self, client: Client) -> bytes:
        self.next_value += 1
        value = b"%d" % self.next_value + b"." * (self.next_value % 120)
        client.sent_values.add(value)
        return value

    def _write(self) -> None:
        client = self.rng.choice(self.clients)
        value = self._value(client)
        if self.rng.random() < 0.2:
            self._ask(
                client, zk.CREATE, zk.CreateRequest(client.path, value, OPEN_ACL_UNSAFE, 0, -1)
            )
        else:
            self._ask(client, zk.SET_DATA, zk.SetDataRequest(client.path, value, -1))

    def _write_alone(self) -> None:
        """Write while nothing else is pending, so that the driver can write in the event loop."""
        self._settle()
        if not self.halted:
            self._write()
            self._end_turn()

    def _write_and_leave(self) -> None:
        """Send a write and the end of the session together. The end is logged after the reply."""
        client = self.rng.choice(self.clients)
        self._settle()
        if self.halted or client.connection is None or client.asked:
            return
        requests = []
        for api, message in (
            (zk.SET_DATA, zk.SetDataRequest(client.path, self._value(client), -1)),
            (zk.CLOSE_SESSION, zk.Empty()),
        ):
            self.next_id += 1
            client.asked[self.next_id] = (api, message)
            requests.append((api.key, self.next_id, message))
        client.leaves = True
        self.driver.step(Received(client.connection, requests, self.clock.wall_ms()))
        self._settle()
        if not self.halted and client.asked:
            raise Violation(f"EveryRequestAnswered: no reply to {list(client.asked)}")

    def _ephemeral(self) -> None:
        client = self.rng.choice(self.clients)
        path = f"/e-{client.number}-{self.next_id}"
        self._ask(client, zk.CREATE, zk.CreateRequest(path, b"", OPEN_ACL_UNSAFE, 1, -1))

    def _multi(self) -> None:
        client = self.rng.choice(self.clients)
        value = self._value(client)
        ops = (
            zk.MultiOp(zk.MultiKind.CHECK, client.path, None, None, 0, -1, -1),
            zk.MultiOp(zk.MultiKind.SET_DATA, client.path, value, None, 0, -1, -1),
            zk.MultiOp(zk.MultiKind.CREATE, "/seq-", value, OPEN_ACL_UNSAFE, 2, -1, -1),
        )
        self._ask(client, zk.MULTI, zk.MultiRequest(ops))

    def _read(self) -> None:
        client = self.rng.choice(self.clients)
        self._ask(client, zk.GET_DATA, zk.GetDataRequest(client.path, True))

    def _reconnect(self) -> None:
        client = self.rng.choice(self.clients)
        if client.connection is not None:
            old, client.connection = client.connection, None
            client.asked.clear()
            self.driver.step(ConnectionLost(old))
        self._connect(client)

    def _tick(self) -> None:
        self.clock.advance(self.rng.randrange(500))
        deadline = self.driver.deadline_ms()
        if deadline is not None and deadline <= self.clock.now_ms():
            self.driver.fire_timer()

    def _step_disk(self) -> None:
        if self.rng.random() < 0.5:
            self.work.run_work()
        else:
            self.work.deliver()

    def _end_turn(self) -> None:
        undrained, self.undrained = self.undrained, []
        for connection in undrained:
            self.driver.step(Drained(connection))
        if self.turn_asked:
            self.turn_asked = False
            pending, before = self.work.pending, self._logged_zxid()
            self.driver.on_turn_end()
            if self._logged_zxid() > before:
                self._mark("written in the loop")
            elif self.work.pending > pending:
                self._mark("written by the disk thread")

    def _logged_zxid(self) -> int:
        return 0 if self.halted or self.data is None else self.data.log.last_zxid

    def _settle(self) -> None:
        """Run until no work is pending."""
        while not self.halted:
            self._end_turn()
            if not self.work.pending and not self.turn_asked:
                return
            self.work.run_pending()

    # ---- replies, and the state that must follow from them --------------------------------------

    def _hear(self, client: Client, frame: Any) -> None:
        header = read_response(frame)
        if header.correlation_id == 0:
            return
        api, message = client.asked.pop(header.correlation_id)
        code = header.error_code
        if code == ZkErrorCode.STORAGE_FULL:
            self._mark("refused")
            for value in _values_of(message):
                client.refused_values.add(value)
            return
        if api is zk.CONNECT and code == ZkErrorCode.SESSION_EXPIRED:
            self._mark("expired")
            client.forget_session()
            return
        self.acknowledged_zxid = max(self.acknowledged_zxid, header.context)
        if code:
            return
        if api is zk.CLOSE_SESSION:
            self._mark("left")
            client.forget_session()
            return
        reply = api.decode_response(header.values, 0, cursor_of(frame))
        if api is zk.CONNECT:
            client.session = reply.session_id, reply.password
        elif api is zk.CREATE and message.flags == 1:
            client.ephemerals.add(reply.path)

    def _check_recovered(self) -> None:
        core = self.core
        core.check_invariants()
        zxid = core.last_applied_zxid
        if zxid < self.acknowledged_zxid:
            raise Violation(
                f"NoAckedWriteLost: acknowledged up to {self.acknowledged_zxid:#x}, "
                f"recovered {zxid:#x}"
            )
        known = self.digests.get(zxid)
        if known is not None:
            self._mark("state compared")
            if known != self._digest():
                raise Violation(f"ExactState: the state at {zxid:#x} differs from the earlier one")
        for later in [each for each in self.digests if each > zxid]:
            del self.digests[later]
        nodes = core.state.tree.nodes
        for client in self.clients:
            node = nodes.get(client.path)
            if node is not None and node.data not in client.sent_values:
                raise Violation(f"OnlySentValues: {client.path} contains {node.data!r}")
            if client.leaves and client.session and client.session[0] not in core.state.sessions:
                client.forget_session()  # the session has ended, but the reply was lost
            client.leaves = False
            if client.session is not None and client.session[0] in core.state.sessions:
                missing = [path for path in client.ephemerals if path not in nodes]
                if missing:
                    raise Violation(f"SessionsLive: ephemeral znodes are missing: {missing}")
            elif client.session is not None and not self._may_have_expired():
                raise Violation(f"SessionsLive: session {client.session[0]:#x} is missing")
        stored = {node.data for node in nodes.values()}
        for client in self.clients:
            wrong = stored & client.refused_values
            if wrong:
                raise Violation(f"RefusedNeverAppears: {wrong}")

    def _may_have_expired(self) -> bool:
        """Whether sessions can have expired without a notice to their clients."""
        return self.clock.now_ms() > 20_000

    def _digest(self) -> str:
        state = self.core.state
        found = hashlib.sha256()
        for path in sorted(state.tree.nodes):
            node = state.tree.nodes[path]
            found.update(repr((path, node.data, node.stat(), node.acl)).encode())
        found.update(repr(list(state.sessions)).encode() + state.secret)
        return found.hexdigest()

    def _mark(self, name: str) -> None:
        self.marks[name] = self.marks.get(name, 0) + 1


def _values_of(message: Any) -> list[bytes]:
    if isinstance(message, zk.MultiRequest):
        return [op.data for op in message.ops if op.data]
    data = getattr(message, "data", None)
    return [data] if data else []
