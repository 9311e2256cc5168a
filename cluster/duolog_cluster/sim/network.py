"""The simulated network: connections that break, and datagrams that get lost.

This module keeps the messages in transit between addresses, and decides when each end of a broken
connection learns that it is broken. Each simulated process is attached to an address, and receives
messages through the interface `Endpoint`. Every random choice comes from the random generator that
the network is given, so the same seed gives the same events.

The network follows these rules:

- A connection has two ends, each an object of the class `Link`. In each direction, messages arrive
  in order; a message can only overtake those of other connections. TCP's segmentation and
  retransmission appear only as latency or as a broken connection.
- If a message is lost, the connection is broken permanently: no later message arrives in that
  direction. Each of the two ends learns this at its own random time, or never. If an end never
  learns it, the connection is half-open, and only a timeout in that end's process detects this.
  Messages in the other direction still arrive until one of the ends has learned of the break.
- The method `stall` delays the messages from one address to another. The method `cut` loses them,
  and thereby breaks their connections. The method `heal` ends a stall or a cut, but a broken
  connection stays broken.
- The method `limit_size` loses only large messages, as a wrong MTU does. Such a message breaks its
  connection, and small ones on other connections still arrive.
- The method `refuse` acts as a firewall that answers with resets. It hits the connections that one
  address opens to another, and each end of an open one learns of it when it next sends.
- Datagrams are independent: each may be lost, delayed, or overtaken.
"""

import random
from collections import deque
from dataclasses import dataclass
from typing import Any, Protocol

from .scheduler import Scheduler


class Endpoint(Protocol):
    """A process on the network. The network never calls it while it is calling the network."""

    def link_opened(self, link: Link, dialled: bool) -> None:
        """A connection was opened. `dialled` is true if this endpoint opened it."""

    def dial_failed(self, target: Any) -> None:
        """A connection attempt failed. `target` is the token passed to `dial`, if any."""

    def message_received(self, link: Link, message: Any) -> None:
        """A message arrived over a link, after all messages that were sent before it."""

    def link_lost(self, link: Link) -> None:
        """The link has ended without a `close` by this endpoint. No further message arrives."""

    def datagram_received(self, source: int, message: Any) -> None:
        """A datagram arrived."""


@dataclass(slots=True)
class NetworkFaults:
    """Random faults of the network; may be changed at any time. Rates are between 0 and 1."""

    base_latency_us: int = 200
    """Minimum latency of a message."""
    mean_jitter_us: int = 300
    """Mean of the exponentially distributed latency that is added to the minimum."""
    loss_rate: float = 0.0
    """Share of messages on a link that are lost, which also breaks the link."""
    datagram_loss_rate: float = 0.0
    """Share of datagrams that are lost."""
    late_datagram_rate: float = 0.0
    """Share of datagrams that are delayed by up to `late_ms`, so that later ones overtake them."""
    late_ms: int = 1_000
    dial_failure_rate: float = 0.0
    """Share of connection attempts that fail although the target is reachable."""
    slow_dial_rate: float = 0.0
    """Share of connection attempts that take up to `dial_limit_ms`."""
    dial_limit_ms: int = 1_000
    """Time after which an unanswered connection attempt fails."""
    silent_rate: float = 0.0
    """Share of ends that never learn that their link is broken."""
    mean_notice_ms: int = 300
    """Mean time until the other ends learn that their link is broken."""
    reset_rate: float = 0.3
    """Share of closes that act as a TCP reset, which can lose messages that were sent before."""


class Link:
    """One end of a connection. Links are compared by identity."""

    __slots__ = (
        "_network",
        "_other",
        "address",
        "endpoint",
        "incoming",
        "is_broken",
        "is_caller",
        "is_known",
        "is_open",
        "token",
    )

    def __init__(self, network: Network, address: int, endpoint: Endpoint) -> None:
        self._network = network
        self._other: Link = self
        self.address = address
        """Address of this end."""
        self.endpoint = endpoint
        """Process that owns this end."""
        self.is_open = True
        """False once this end was closed, or its owner learned that the link has ended."""
        self.is_broken = False
        """Whether messages sent at this end are lost."""
        self.is_caller = False
        """Whether this end has opened the connection."""
        self.is_known = False
        """Whether `link_opened` was called for this end."""
        self.token: Any = None
        """The token that was passed to the `dial` that opened this link."""
        self.incoming: deque[Any] = deque()
        """Messages in transit to this end."""

    @property
    def peer_address(self) -> int:
        """Address of the other end."""
        return self._other.address

    @property
    def other(self) -> Link:
        """The other end."""
        return self._other

    def send(self, message: Any) -> None:
        """Send a message after all earlier ones; do nothing if the link has ended."""
        if self.is_open:
            self._network.send(self, message)

    def close(self) -> None:
        """Close the connection. The other end learns it after the messages in transit."""
        if self.is_open:
            self._network.close(self)

    def __repr__(self) -> str:
        return f"link {self.address}-{self.peer_address}"


class _Mark:
    """A control message that travels in order with the messages of a direction."""


_OPENED, _ENDED = _Mark(), _Mark()


class Network:
    """The network between the processes of a simulation."""

    def __init__(
        self, scheduler: Scheduler, rng: random.Random, faults: NetworkFaults | None = None
    ) -> None:
        """Create a network without processes.

        Args:
            scheduler: the virtual time.
            rng: source of every random choice.
            faults: random faults; by default there are none.
        """
        self._scheduler = scheduler
        self._rng = rng
        self.faults = NetworkFaults() if faults is None else faults
        self._endpoints: dict[int, Endpoint] = {}
        self._down: set[int] = set()
        """Addresses of machines that are switched off."""
        self._cuts: set[tuple[int, int]] = set()
        self._refused: set[tuple[int, int]] = set()
        self._stalls: dict[tuple[int, int], int] = {}
        """Direction -> time in µs until which nothing arrives."""
        self._max_sizes: dict[tuple[int, int], int] = {}
        """Direction -> size in bytes above which a message is lost."""
        self._last_arrival: dict[Link, int] = {}
        """Arrival time of the last message to each end; contains both ends of every open link."""

    # ---- processes ------------------------------------------------------------------------------

    def attach(self, address: int, endpoint: Endpoint) -> None:
        """Attach a process to an address."""
        assert address not in self._endpoints, f"two processes at {address}"
        self._endpoints[address] = endpoint
        self._down.discard(address)

    def detach(self, address: int, *, power_lost: bool = False) -> None:
        """Detach a process that has ended. The network does not call it any more.

        The kernel closes the links of an ended process, and their other ends learn it. After a
        power loss nothing closes them, and the other ends learn it later or never.
        """
        endpoint = self._endpoints.pop(address)
        if power_lost:
            self._down.add(address)
        for link in [each for each in self._last_arrival if each.endpoint is endpoint]:
            if power_lost:
                self._break(link)
                link.is_open = False
                self._forget(link)
            else:
                self.close(link)

    # ---- what processes do ----------------------------------------------------------------------

    def dial(self, source: int, target: int, token: Any = None) -> None:
        """Open a connection. Both ends then get `link_opened`, or the caller gets `dial_failed`.

        `token` distinguishes concurrent attempts to the same target, which may be answered in any
        order.
        """
        caller = self._endpoints[source]
        rng, faults = self._rng, self.faults
        delay = self._latency() + self._latency()
        if rng.random() < faults.slow_dial_rate:
            delay = max(delay, rng.randrange(faults.dial_limit_ms * 1_000))
        fails = rng.random() < faults.dial_failure_rate

        def answer() -> None:
            if self._endpoints.get(source) is not caller:
                return
            if self._is_cut(source, target) or target in self._down:
                self._scheduler.after(faults.dial_limit_ms * 1_000, fail)
            elif fails or target not in self._endpoints or (source, target) in self._refused:
                fail()
            else:
                self._connect(source, caller, target, token)

        def fail() -> None:
            if self._endpoints.get(source) is caller:
                caller.dial_failed(target if token is None else token)

        stalled = max(self._stalls.get(way, 0) for way in ((source, target), (target, source)))
        self._scheduler.at(max(self._scheduler.now_us + delay, stalled), answer)

    def send_datagram(self, source: int, target: int, message: Any) -> None:
        """Send a datagram, which may be lost."""
        rng, faults = self._rng, self.faults
        lost = rng.random() < faults.datagram_loss_rate
        delay = self._latency()
        if faults.late_datagram_rate and rng.random() < faults.late_datagram_rate:
            delay += rng.randrange(faults.late_ms * 1_000)
        if lost or (source, target) in self._cuts:
            return
        self._arrive_datagram(source, target, message, self._scheduler.now_us + delay)

    def send(self, link: Link, message: Any) -> None:
        """Send a message over a link; see `Link.send`."""
        if self._rng.random() < self.faults.loss_rate:
            self._break(link)
        address, peer_address = link.address, link.peer_address
        opened_as = (address, peer_address) if link.is_caller else (peer_address, address)
        if opened_as in self._refused:
            link.is_broken = True
            self._notice_after(link, self._latency())
        max_bytes = self._max_sizes.get((address, peer_address))
        if max_bytes is not None and isinstance(message, bytes) and len(message) > max_bytes:
            self._break(link)
        if link.other.is_open:
            if not link.is_broken:
                self._put(link.other, message)
        elif not self._is_cut(address, peer_address) and peer_address not in self._down:
            # The peer's kernel answers data for an unknown connection with a reset.
            self._notice_after(link, self._latency() + self._latency())

    def close(self, link: Link) -> None:
        """Close one end; see `Link.close`. Messages in transit to it are lost."""
        link.is_open = False
        other = link.other
        if other.is_open and not link.is_broken:
            if self._rng.random() < self.faults.reset_rate:
                self._drop_some(other)
            self._put(other, _ENDED)
        self._forget(link)

    # ---- what happens to the network ------------------------------------------------------------

    def cut(self, source: int, target: int) -> None:
        """Lose everything sent from one address to another, including messages in transit."""
        self._cuts.add((source, target))
        for link in list(self._last_arrival):
            if (link.address, link.peer_address) == (source, target):
                self._break(link)

    def stall(self, source: int, target: int, duration_ms: int) -> None:
        """Delay everything that is sent from one address to another until the duration is over."""
        until = self._scheduler.now_us + duration_ms * 1_000
        self._stalls[source, target] = max(until, self._stalls.get((source, target), 0))

    def limit_size(self, source: int, target: int, max_bytes: int) -> None:
        """Lose each write of more than `max_bytes` from one address to another."""
        self._max_sizes[source, target] = max_bytes

    def refuse(self, source: int, target: int) -> None:
        """Reset the connections that one address opens, or has opened, to another."""
        self._refused.add((source, target))

    def heal(self, source: int, target: int) -> None:
        """End the cut, the stall, the resets and the size limit of one direction."""
        self._refused.discard((source, target))
        self._max_sizes.pop((source, target), None)
        self._cuts.discard((source, target))
        self._stalls.pop((source, target), None)

    def heal_all(self) -> None:
        """End all cuts, stalls, resets and size limits. The random faults of `faults` remain."""
        self._refused.clear()
        self._max_sizes.clear()
        self._cuts.clear()
        self._stalls.clear()

    # ---- internals ------------------------------------------------------------------------------

    def _is_cut(self, one: int, other: int) -> bool:
        """Whether one of the two directions is cut: a connection attempt needs both."""
        return (one, other) in self._cuts or (other, one) in self._cuts

    def _latency(self) -> int:
        faults = self.faults
        return faults.base_latency_us + int(self._rng.expovariate(1) * faults.mean_jitter_us)

    def _connect(self, source: int, caller: Endpoint, target: int, token: Any) -> None:
        listener = self._endpoints[target]
        ours, theirs = Link(self, source, caller), Link(self, target, listener)
        ours.token, ours.is_caller = token, True
        ours._other, theirs._other = theirs, ours
        self._last_arrival[ours] = self._last_arrival[theirs] = self._scheduler.now_us
        self._put(theirs, _OPENED)  # the caller learns of the connection first
        ours.is_known = True
        caller.link_opened(ours, True)

    def _put(self, link: Link, message: Any) -> None:
        """Schedule the arrival of a message at an open end, after those already in transit."""
        link.incoming.append(message)
        arrival = max(self._scheduler.now_us + self._latency(), self._last_arrival[link])
        self._last_arrival[link] = arrival

        def deliver() -> None:
            until = self._stalls.get((link.peer_address, link.address), 0)
            if until > self._scheduler.now_us:
                self._scheduler.at(until, deliver)
            elif link.incoming:  # otherwise the message was lost in transit
                self._deliver(link, link.incoming.popleft())

        self._scheduler.at(arrival, deliver)

    def _deliver(self, link: Link, message: Any) -> None:
        if message is _ENDED:
            self._lose(link)
        elif message is _OPENED:
            link.is_known = True
            link.endpoint.link_opened(link, False)
        else:
            link.endpoint.message_received(link, message)

    def _arrive_datagram(self, source: int, target: int, message: Any, moment_us: int) -> None:
        def deliver() -> None:
            until = self._stalls.get((source, target), 0)
            if until > self._scheduler.now_us:
                self._scheduler.at(until, deliver)
            elif target in self._endpoints and (source, target) not in self._cuts:
                self._endpoints[target].datagram_received(source, message)

        self._scheduler.at(moment_us, deliver)

    def _break(self, link: Link) -> None:
        """Lose every later message that is sent at this end. Each end learns it later, or never."""
        if link.is_broken:
            return
        link.is_broken = True
        self._drop_some(link.other)
        for end in (link, link.other):
            if self._rng.random() >= self.faults.silent_rate:
                mean_us = self.faults.mean_notice_ms * 1_000
                self._notice_after(end, int(self._rng.expovariate(1) * mean_us))

    def _drop_some(self, link: Link) -> None:
        """Lose a random number of the last messages in transit to an end."""
        kept = self._rng.randrange(len(link.incoming) + 1)
        while len(link.incoming) > kept:
            link.incoming.pop()

    def _notice_after(self, link: Link, delay_us: int) -> None:
        def notice() -> None:
            if link.is_open:
                self._lose(link)

        self._scheduler.after(delay_us, notice)

    def _lose(self, link: Link) -> None:
        """Tell the owner of an end that the link has ended."""
        self.close(link)
        if link.is_known:
            link.endpoint.link_lost(link)

    def _forget(self, link: Link) -> None:
        link.incoming.clear()
        self._last_arrival.pop(link, None)
