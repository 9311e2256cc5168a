"""The answers to `/commands/<name>`, with the names and JSON keys of ZooKeeper's AdminServer.

The setting `max_listed` limits the length of every list in an answer. An incomplete answer contains
`"truncated": true`. The expensive command `snapshot` must be enabled by a setting, and its caller
needs all permissions on the znode `/`. No command streams, restores or changes data.

Source: the answers were compared with those of Apache ZooKeeper 3.8.0. The command `snapshot`
follows ZooKeeper 3.9, but does not send the snapshot to the caller.
"""

from collections.abc import Callable, Mapping
from http import HTTPStatus
from itertools import islice
from typing import Any, Final

from duolog_protocol.tuples import NamedTuple
from duolog_runtime.daemon.http_server import HttpRequest
from duolog_runtime.net.connection import ServerLink

from ..metrics import monitor
from ..requests.connection import Connection
from ..requests.inspection import Listing
from .four_letter_words import OPERATIONS
from .stats import ConnectionStats
from .view import LISTEN_BACKLOG, ServerView, is_secure

Values = dict[str, Any]
Answer = Callable[[ServerView, Mapping[str, str]], Values]


class CommandRefused(Exception):
    """The command is known but was not executed."""

    def __init__(self, status: HTTPStatus, text: str) -> None:
        super().__init__(text)
        self.status = status


class Command(NamedTuple):
    """One command. `names`: its name, then the four-letter words with the same meaning."""

    names: tuple[str, ...]
    answer: Answer
    methods: tuple[str, ...] = ("GET",)
    measured: bool = False
    """Whether the answer contains file sizes, which must be updated before."""
    always: bool = False
    """Whether a server without a quorum also answers."""
    needs_root: bool = False
    """Whether the client needs all permissions on the root."""


def check_no_stream(request: HttpRequest) -> None:
    """Refuse a request that expects the snapshot in the response, as a backup script does."""
    default = "true" if request.method == "GET" else "false"
    if request.query.get("streaming", default).lower() == "true":
        text = (
            "this server does not send snapshots: add ?streaming=false to write one to the data "
            "directory, or use `zkserver export DIR --json --live`"
        )
        raise CommandRefused(HTTPStatus.BAD_REQUEST, text)


def configuration(view: ServerView, _query: Mapping[str, str]) -> Values:
    """The settings with ZooKeeper's names, then with their own names."""
    config, core = view.config, view.core_config
    return {
        "client_port": view.port,
        **({} if view.tls_port is None else {"secure_client_port": view.tls_port}),
        "data_dir": config.data_directory,
        "data_log_dir": config.data_directory,
        "tick_time": core.tick_ms,
        "max_client_cnxns": config.max_connections_per_address,
        "min_session_timeout": core.session_timeout_low_ms,
        "max_session_timeout": core.session_timeout_high_ms,
        "server_id": core.server_id,
        "client_port_listen_backlog": LISTEN_BACKLOG,
        "settings": view.settings(),
    }


def connections(view: ServerView, _query: Mapping[str, str]) -> Values:
    """All connections with their statistics."""
    return _connections(view, full=True)


def connection_stat_reset(view: ServerView, _query: Mapping[str, str]) -> Values:
    """Reset the statistics of all connections."""
    view.reset_connection_stats()
    return {}


def dirs(view: ServerView, _query: Mapping[str, str]) -> Values:
    """Total sizes of the snapshot files and of the log files."""
    return {"datadir_size": view.sizes.snapshots, "logdir_size": view.sizes.logs}


def dump(view: ServerView, _query: Mapping[str, str]) -> Values:
    """Sessions by expiry time (ms, monotonic), and their ephemeral nodes."""
    deadlines = view.inspection.session_deadlines(view.limit)
    ephemerals = view.inspection.ephemerals(view.limit)
    values: Values = {
        "expiry_time_to_session_ids": {str(key): ids for key, ids in deadlines.groups},
        "session_id_to_ephemeral_paths": {str(key): paths for key, paths in ephemerals.groups},
    }
    return values | _truncated(deadlines.complete and ephemerals.complete)


def environment(view: ServerView, _query: Mapping[str, str]) -> Values:
    """Information about the machine and the Python interpreter."""
    return {**view.environment()}


def get_trace_mask(view: ServerView, _query: Mapping[str, str]) -> Values:
    """The trace mask, which has no effect."""
    return {"tracemask": view.trace_mask}


def set_trace_mask(view: ServerView, query: Mapping[str, str]) -> Values:
    """Set the trace mask to the parameter `traceMask`."""
    try:
        mask = int(query["traceMask"])
    except KeyError, ValueError:
        mask = 1 << 64
    if not -(1 << 63) <= mask < 1 << 63:
        text = "setTraceMask requires long traceMask argument"
        raise CommandRefused(HTTPStatus.BAD_REQUEST, text)
    view.trace_mask = mask
    return {"tracemask": mask}


def hash_(_view: ServerView, _query: Mapping[str, str]) -> Values:
    """Always empty, because this server keeps no digests of the tree."""
    return {"digests": []}


def initial_configuration(view: ServerView, _query: Mapping[str, str]) -> Values:
    """The settings as lines of text."""
    lines = [f"{name}={value}\n" for name, value in view.settings().items()]
    return {"initial_configuration": "".join(lines)}


def is_read_only(view: ServerView, _query: Mapping[str, str]) -> Values:
    """Whether the server only serves reads, because there is no leader."""
    return {"read_only": view.mode == "read-only"}


def last_snapshot(view: ServerView, _query: Mapping[str, str]) -> Values:
    """Zxid (hex) of the last snapshot, and its time (s) or -1 if it was before the start."""
    disk = view.disk_stats
    taken_s = disk.last_snapshot_wall_ms // 1000 if disk.last_snapshot_wall_ms else -1
    return {"zxid": f"{disk.last_snapshot_zxid:x}", "timestamp": taken_s}


def leader(view: ServerView, _query: Mapping[str, str]) -> Values:
    """The current leader. A standalone server reports itself."""
    member, own_id = view.member, view.core_config.server_id
    if member is None:
        return {"is_leader": True, "leader_id": own_id, "leader_ip": view.config.host}
    hosts = {each.server_id: each.host for each in view.members}
    return {
        "is_leader": member.leader_id == own_id,
        "leader_id": member.leader_id,
        "leader_ip": hosts.get(member.leader_id, ""),
    }


def monitor_(view: ServerView, _query: Mapping[str, str]) -> Values:
    """All metrics."""
    return {**monitor(view)}


def observers(view: ServerView, _query: Mapping[str, str]) -> Values:
    """Number of observers that follow this leader."""
    member = view.member
    return {"synced_observers": 0 if member is None else member.synced_observers, "observers": []}


def observer_connection_stat_reset(_view: ServerView, _query: Mapping[str, str]) -> Values:
    """Does nothing, because there are no statistics of observer connections."""
    return {}


def ruok(_view: ServerView, _query: Mapping[str, str]) -> Values:
    """Whether the server serves clients: an answer without an error means yes."""
    return {}


def server_stats(view: ServerView, _query: Mapping[str, str]) -> Values:
    """Version, statistics and state of the server."""
    status, stats, latency = view.status, view.stats, view.stats.latency
    buffers = {"last_buffer_size": -1, "min_buffer_size": -1, "max_buffer_size": -1}
    return {
        "version": view.version,
        "read_only": view.mode == "read-only",
        "server_stats": {
            "packets_sent": stats.packets_sent,
            "packets_received": stats.packets_received,
            "fsync_threshold_exceed_count": view.disk_stats.slow_fsyncs,
            "client_response_stats": buffers,
            "data_dir_size": view.sizes.snapshots,
            "log_dir_size": view.sizes.logs,
            "provider_null": False,
            "server_state": view.mode,
            "last_processed_zxid": status.zxid,
            "outstanding_requests": status.outstanding,
            "avg_latency": latency.average,
            "max_latency": latency.max,
            "min_latency": latency.min,
            "num_alive_client_connections": view.connection_count,
            "uptime": view.uptime_ms,
            "auth_failed_count": view.inspection.auth_failed_count,
        },
        "client_response": buffers,
        "node_count": status.node_count,
    }


def stats_(view: ServerView, query: Mapping[str, str]) -> Values:
    """Like `server_stats`, with the client connections."""
    return server_stats(view, query) | _connections(view, full=False)


def stat_reset(view: ServerView, _query: Mapping[str, str]) -> Values:
    """Reset the statistics of the server."""
    view.reset_server_stats()
    return {}


def snapshot(view: ServerView, _query: Mapping[str, str]) -> Values:
    """Take a snapshot in the data directory. `last_snapshot` shows when it is complete."""
    if not view.config.admin_snapshot:
        text = "on-demand snapshots are disabled: set admin_snapshot (admin.snapshot.enabled)"
        raise CommandRefused(HTTPStatus.FORBIDDEN, text)
    wait_ms = view.snapshot_wait_ms()
    if wait_ms > 0:
        text = f"snapshot requests are rate-limited: try again in {wait_ms} ms"
        raise CommandRefused(HTTPStatus.TOO_MANY_REQUESTS, text)
    zxid = view.begin_snapshot()
    if zxid is None:
        raise CommandRefused(HTTPStatus.CONFLICT, "a snapshot is already being taken")
    return {"last_zxid": f"{zxid:#x}"}


def system_properties(view: ServerView, _query: Mapping[str, str]) -> Values:
    """The machine, the interpreter and the settings (`zkserver.*`). Secrets are masked."""
    settings = {f"zkserver.{name}": str(value) for name, value in view.settings().items()}
    return {**view.environment(), **settings}


def voting_view(view: ServerView, _query: Mapping[str, str]) -> Values:
    """The participants of the ensemble; empty for a standalone server."""
    voters: Values = {}
    for each in view.members:
        if each.is_voter:
            peer, election, client = each.shown_addresses()
            voters[str(each.server_id)] = {
                "server_addresses": [peer],
                "election_addresses": [election],
                "client_address": client,
                "learner_type": "participant",
            }
    return {"current_config": voters}


def watches(view: ServerView, _query: Mapping[str, str]) -> Values:
    """Watched paths, by session."""
    listing = view.inspection.watches_by_session(view.limit)
    return {"session_id_to_watched_paths": _object(listing)} | _truncated(listing.complete)


def watches_by_path(view: ServerView, _query: Mapping[str, str]) -> Values:
    """Watching sessions, by path."""
    listing = view.inspection.watches_by_path(view.limit)
    return {"path_to_session_ids": _object(listing)} | _truncated(listing.complete)


def watch_summary(view: ServerView, _query: Mapping[str, str]) -> Values:
    """Number of watches, watched paths and watching connections."""
    summary = view.inspection.watch_summary()
    return {
        "num_connections": summary.connections,
        "num_paths": summary.paths,
        "num_total_watches": summary.watches,
    }


def zabstate(view: ServerView, _query: Mapping[str, str]) -> Values:
    """Whether the server votes, and its phase: election, broadcast or none (standalone)."""
    member = view.member
    if member is None:
        return {"voting": False, "zabstate": ""}
    phase = "election" if member.role in ("looking", "read-only") else "broadcast"
    return {"voting": member.role in ("leader", "follower"), "zabstate": phase}


COMMANDS: Final = (
    Command(("configuration", "conf", "config"), configuration),
    Command(("connection_stat_reset", "crst"), connection_stat_reset, ("GET", "POST")),
    Command(("connections", "cons"), connections),
    Command(("dirs",), dirs, measured=True),
    Command(("dump",), dump),
    Command(("environment", "env", "envi"), environment, always=True),
    Command(("get_trace_mask", "gtmk"), get_trace_mask, always=True),
    Command(("hash",), hash_),
    Command(("initial_configuration", "icfg"), initial_configuration),
    Command(("is_read_only", "isro"), is_read_only),
    Command(("last_snapshot", "lsnp"), last_snapshot),
    Command(("leader", "lead"), leader),
    Command(("monitor", "mntr"), monitor_, always=True),
    Command(
        ("observer_connection_stat_reset", "orst"), observer_connection_stat_reset, ("GET", "POST")
    ),
    Command(("observers", "obsr"), observers),
    Command(("ruok",), ruok),
    Command(("server_stats", "srvr"), server_stats, measured=True),
    Command(("set_trace_mask", "stmk"), set_trace_mask, ("GET", "POST"), always=True),
    Command(("snapshot", "snap"), snapshot, ("GET", "POST"), needs_root=True),
    Command(("stat_reset", "srst"), stat_reset, ("GET", "POST")),
    Command(("stats", "stat"), stats_, measured=True),
    Command(("system_properties", "sysp"), system_properties, always=True),
    Command(("voting_view",), voting_view),
    Command(("watch_summary", "wchs"), watch_summary),
    Command(("watches", "wchc"), watches),
    Command(("watches_by_path", "wchp"), watches_by_path),
    Command(("zabstate",), zabstate, always=True),
)
BY_NAME: Final = {name: command for command in COMMANDS for name in command.names}


def _connections(view: ServerView, *, full: bool) -> Values:
    plain: list[Values] = []
    secure: list[Values] = []
    for link, connection in islice(view.connections(), view.limit):
        shown = secure if is_secure(link) else plain
        shown.append(_connection(link, connection, full=full))
    values: Values = {"connections": plain, "secure_connections": secure}
    return values | _truncated(view.connection_count <= view.limit)


def _connection(link: ServerLink, connection: Connection, *, full: bool) -> Values:
    stats: ConnectionStats = connection.stats
    values: Values = {
        "remote_socket_address": link.peer,
        "interest_ops": int(link.is_reading),
        "outstanding_requests": connection.outstanding_count(),
        "packets_received": stats.packets_received,
        "packets_sent": stats.packets_sent,
    }
    session = connection.session
    if full and session is not None:
        values |= {
            "session_id": session.session_id,
            "last_operation": OPERATIONS.get(stats.last_operation, "NA"),
            "established": stats.established_wall_ms,
            "session_timeout": session.timeout_ms,
            "last_cxid": stats.last_cxid,
            "last_zxid": stats.last_zxid,
            "last_response_time": stats.last_response_ms,
            "last_latency": stats.last_latency,
            "min_latency": stats.latency.min,
            "avg_latency": int(stats.latency.average),
            "max_latency": stats.latency.max,
        }
    return values


def _object(listing: Listing[Any, Any]) -> Values:
    return {str(key): found for key, found in listing.groups}


def _truncated(complete: bool) -> Values:
    return {} if complete else {"truncated": True}
