"""Chooses the leader and the ISR of a partition. No I/O.

The preferred candidates are the members of the ISR that still have the broker epoch with which they
joined it. A member with a newer broker epoch has registered again and may have restarted, so it may
lack records that it had confirmed to the previous leader. Among equal candidates, the controller
chooses the first one in the partition's list of replicas.

A member of the ISR is *unproven* if its process was killed since it joined the ISR. Its log may
then lack records: somebody may have replaced its data directory with an older copy, which was taken
while that process was still running. The controller elects an unproven member only after it has
compared the member's log end with those of all running members of the ISR. If a member is down, the
controller makes this comparison only when at least two running members have logs without a known
loss. A replica that is known to have lost records still reports its log end, and takes part in the
comparison.

A broker is *silent* if it is registered in ZooKeeper, but has not yet shown that it is alive by
rewriting its registration (see the function `metadata_image.with_silence`). A silent broker is
never elected. The controller also never shrinks an ISR so far that only silent members remain.

Source: Kafka `PartitionLeaderElectionAlgorithms`; KIP-903, KIP-966.
"""

from collections.abc import Collection, Mapping, Sequence

from duolog_protocol.broker.min_isr import effective_min_isr
from duolog_protocol.tuples import NamedTuple

from ...metadata.metadata_image import NO_LEADER, NO_LOG, BrokerInfo, LogEnd, PartitionImage


class Election(NamedTuple):
    """Outcome of an election: the next leader and the next ISR."""

    leader_id: int
    isr: tuple[int, ...]
    is_unclean: bool = False
    """The leader may lack acknowledged records."""


def first_leader(replicas: Sequence[int], live: Collection[int]) -> Election | None:
    """Elect the first leader of a new partition: its first live replica.

    All live replicas form the ISR. Returns None if no replica is live.
    """
    isr = tuple(replica for replica in replicas if replica in live)
    return Election(isr[0], isr) if isr else None


def fittest(isr: Sequence[int], brokers: Mapping[int, BrokerInfo]) -> int:
    """Return the first member of an ISR among those with the mildest handicaps."""
    return min(isr, key=lambda member: brokers[member].handicaps)


def isr_with_current_epoch(
    partition: PartitionImage, brokers: Mapping[int, BrokerInfo]
) -> tuple[int, ...]:
    """Return the members of the ISR that have not registered again since they joined it."""
    joined = dict(zip(partition.isr, partition.isr_epochs, strict=False))
    current = []
    for member in partition.isr:
        if member not in brokers:
            continue

        # A state without broker epochs vouches for the registrations that are older than itself.
        epoch = brokers[member].epoch
        is_current = epoch == joined[member] if member in joined else epoch <= partition.state_zxid
        if is_current:
            current.append(member)
    return tuple(current)


def awaits_answer(partition: PartitionImage, brokers: Mapping[int, BrokerInfo]) -> bool:
    """Return whether no election may happen, because all of `isr_with_current_epoch` are silent."""
    current_isr = isr_with_current_epoch(partition, brokers)
    return bool(current_isr) and all(brokers[member].is_silent for member in current_isr)


def is_proven(partition: PartitionImage, broker: BrokerInfo) -> bool:
    """Return whether a broker has neither been killed nor lost its log since it was in sync."""
    joined = _joined_epochs(partition).get(broker.broker_id)
    return joined is not None and joined >= max(broker.kill_epoch, broker.directory_epoch)


def _answering(brokers: Mapping[int, BrokerInfo]) -> dict[int, BrokerInfo]:
    return {broker_id: broker for broker_id, broker in brokers.items() if not broker.is_silent}


def next_election(
    partition: PartitionImage,
    brokers: Mapping[int, BrokerInfo],
    *,
    unclean: bool = False,
    loses_unsynced: bool = False,
    min_isr: int = 1,
) -> Election:
    """Return the leader and the ISR that an existing partition should have.

    Candidates are tried in the order of how certain it is that they hold every acknowledged record.
    Without a candidate the partition has no leader, and the ISR stays unchanged, because it shows
    which replicas to wait for.

    `brokers` has the registered brokers, and `unclean` permits an unclean election as a last
    resort. `loses_unsynced` means that the topic acknowledges records before the fsync, so a
    replica can lose some when its machine fails.
    """
    # The minimum is capped at the replication factor, not counting replicas still being added.
    min_isr = effective_min_isr(min_isr, partition.replicas_count)

    # ISR members that have kept their registration since they joined have lost nothing.
    # `_available` leaves out those that are stopping or cannot write, if it can spare them. The
    # leader stays if it is among the rest, unless another has a healthier disk or network.
    isr = _available(isr_with_current_epoch(partition, brokers), brokers, min_isr)
    if isr:
        return _with_leader(partition.replicas, isr, brokers, staying=partition.leader_id)

    # All members have restarted or are down, so the question is whose log can be trusted. Only
    # brokers that have shown that they are alive count. `joined` maps the ISR and the eligible
    # leader replicas (KIP-966) to the broker epochs in which they joined the ISR. A log is
    # "complete" if its broker reports no loss since then, or if there is no other copy to prefer.
    brokers = _answering(brokers)
    joined = _joined_epochs(partition)
    is_alone = len(partition.replicas) == 1
    complete = [
        member
        for member, epoch in joined.items()
        if member in brokers
        and (is_alone or brokers[member].has_log_since(epoch, loses_unsynced=loses_unsynced))
    ]

    # A complete log is "proven" if its broker has only had clean shutdowns since. After a kill
    # (`kill_epoch`), a broker cannot tell its own directory from a backup taken while it ran.
    proven = [member for member in complete if joined[member] >= brokers[member].kill_epoch]

    isr = _available([member for member in proven if member in partition.isr], brokers, min_isr)
    # One proven eligible replica is next, but only if no ISR member has a complete log: even an
    # unproven member can have more `acks=1` records.
    if not isr and set(complete).isdisjoint(partition.isr):
        isr = _available(proven, brokers, 1)[:1]
    if not isr:
        # Without proof, the log ends that the brokers report in their registrations decide.
        isr = _by_comparison(partition, complete, brokers)
    if isr:
        return _with_leader(partition.replicas, isr, brokers)

    # With two complete logs, a clean election follows as soon as their ends are reported.
    if unclean and len(complete) < 2:
        return unclean_election(partition, brokers)
    return Election(NO_LEADER, partition.isr)


def unclean_election(partition: PartitionImage, brokers: Mapping[int, BrokerInfo]) -> Election:
    """Elect the live replica with the longest log, which may lack acknowledged records.

    Brokers report their log ends in their registrations. While a report is missing, only a proven
    replica is elected: one that has neither been killed nor lost its log since it was in sync.
    """
    # The candidates have shown that they are alive, and don't report a log that they cannot open
    # (NO_LOG). Stopping brokers count only if all candidates are stopping.
    brokers = _answering(brokers)
    answering = [replica for replica in partition.replicas if replica in brokers]
    with_log = [replica for replica in answering if brokers[replica].log_end != NO_LOG]
    live = _available(with_log, brokers, None)
    ends = _log_ends(live, brokers)

    # This order breaks ties between equal logs. The broker that has had its data the longest comes
    # first, and then ISR members and eligible leader replicas (KIP-966). Duplicates do no harm.
    order = [replica for replica in _joined_epochs(partition) if replica in live]
    order = sorted([*order, *live], key=lambda replica: brokers[replica].directory_epoch)

    # A report that is still awaited could reveal a longer log. If none is awaited, a replica
    # without one has not promised to send it, and wins anyway if it is proven.
    if any(_is_awaited(brokers[replica]) for replica in live):
        order = [replica for replica in order if is_proven(partition, brokers[replica])]
    elif ends:
        best = _best_logs(_without_stale_empty_logs(partition, ends), brokers)
        unreported = [replica for replica in order if replica not in ends]
        proven = [replica for replica in unreported if is_proven(partition, brokers[replica])]
        order = proven or [replica for replica in order if replica in best]

    if not order:
        return Election(NO_LEADER, partition.isr)
    return Election(order[0], (order[0],), is_unclean=True)


def _without_stale_empty_logs(
    partition: PartitionImage, ends: dict[int, LogEnd]
) -> dict[int, LogEnd]:
    """Omit the emptied logs that may have missed an unclean election, if any other log remains.

    Such an election reuses offsets, so their ends don't show that anybody deleted the others'
    records. An empty log has no leader epoch that could tell.
    """
    if partition.unclean_epoch < 0:
        return ends
    joined = _joined_epochs(partition)
    kept = {
        replica: end for replica, end in ends.items() if end.last_epoch >= 0 or replica in joined
    }
    return kept or ends


def _available(
    members: Sequence[int], brokers: Mapping[int, BrokerInfo], min_isr: int | None
) -> Sequence[int]:
    """Omit stopping brokers unless all stop, and those that cannot store if `min_isr` remain.

    In a smaller ISR, the groups could not use the reserves of the full disks for their commits.
    """
    running = [member for member in members if not brokers[member].is_stopping] or members
    storing = [member for member in running if brokers[member].can_store]
    return storing if min_isr is not None and len(storing) >= min_isr else running


def _with_leader(
    order: Sequence[int],
    isr: Sequence[int],
    brokers: Mapping[int, BrokerInfo],
    staying: int = NO_LEADER,
) -> Election:
    """Choose the leader of an ISR. `staying` is the present one, which may be silent."""
    answering = [member for member in isr if member == staying or not brokers[member].is_silent]
    candidates = answering or isr
    by_preference = [replica for replica in (staying, *order, *isr) if replica in candidates]
    leader_id = fittest(by_preference, brokers)
    return Election(leader_id, tuple(isr))


def _by_comparison(
    partition: PartitionImage, unproven: Sequence[int], brokers: Mapping[int, BrokerInfo]
) -> Sequence[int]:
    """Choose a new ISR by comparing log ends, after all its members have restarted or gone down.

    Returns no replicas if the election must wait. Brokers report their log ends in their
    registrations. The members (`joined`) are the ISR and the eligible leader replicas (KIP-966),
    each with the broker epoch in which it joined the ISR.

    `unproven` has the running members whose logs seem complete. That needs checking, because a
    broker that was killed cannot tell whether its directory was replaced with an older backup.
    """
    joined = _joined_epochs(partition)
    ends = _log_ends([replica for replica in partition.replicas if replica in brokers], brokers)
    if not unproven:
        # No running member has a complete log. Once all replicas have reported, a member with the
        # best log may lead if it lacks only older records: an operator could choose no better.
        best = _best_logs(ends, brokers) if len(ends) == len(partition.replicas) else []
        members = [replica for replica in best if replica in joined]
        return [member for member in members if _has_all_newest(brokers[member])][:1]

    # If zkserver was restored from a backup, replicas outside its ISR can have newer records. A
    # broker that accepts such a restore sets `is_ahead` and renews its `directory_epoch`, so the
    # comparison of epochs shows that no member has joined the ISR since then.
    newest_epoch = max(joined.values())
    ahead = [
        replica
        for replica in ends
        if brokers[replica].is_ahead and brokers[replica].directory_epoch > newest_epoch
    ]

    # A sole member has nobody to be compared with.
    if len(joined) == 1 and not ahead:
        return unproven

    # One log alone could be an old backup. Wait for the reports that running members still owe, and
    # for two logs that seem complete. A single one is enough only if every member is back.
    present = joined.keys() & brokers.keys()
    reported = {replica: ends[replica] for replica in unproven if replica in ends}
    if any(_is_awaited(brokers[replica]) for replica in present):
        return ()
    has_enough_reports = len(reported) >= min(len(unproven), 2)
    awaits_second_log = len(unproven) == 1 and len(present) < len(joined)
    if not has_enough_reports or awaits_second_log:
        return ()

    # A "rival" is any other replica with a longer log. Unless it is `ahead`, it must be a member
    # with an undamaged log that ends in the same leader epoch. A log that has left the ISR, or an
    # older copy, can end with records that were replaced since.
    longest = max(reported.values())
    rivals = {}
    for replica, end in ends.items():
        has_same_history = replica in joined and end.last_epoch == longest.last_epoch
        is_sound = has_same_history and not brokers[replica].defect_report
        if end > longest and (is_sound or replica in ahead):
            rivals[replica] = end

    # Equal complete logs form the ISR together. A rival may have gaps, so it starts alone.
    best = _best_logs(reported | rivals, brokers)
    return best[:1] if best[0] in rivals else best


def _is_awaited(broker: BrokerInfo) -> bool:
    """Return whether a broker has yet to report its log, and has promised to answer."""
    return broker.log_end is None and broker.written_zxid >= 0


def _has_all_newest(broker: BrokerInfo) -> bool:
    return broker.defect_report is not None and broker.defect_report.has_all_newest


def _best_logs(ends: Mapping[int, LogEnd], brokers: Mapping[int, BrokerInfo]) -> list[int]:
    """Return the replicas with the longest log; among equal ends, those with the fewest defects."""
    # A log without an epoch has no records. Unless it is defective, a user has deleted them.
    emptied = [
        end
        for replica, end in ends.items()
        if end.last_epoch < 0 and not brokers[replica].defect_report
    ]
    deleted_below = max([end.end_offset for end in emptied], default=NO_LOG.end_offset)

    def rank(replica: int) -> tuple[LogEnd, int, bool]:
        defect_report = brokers[replica].defect_report
        later_start = defect_report.later_start if defect_report else 0
        return ends[replica], -later_start, defect_report is None

    current = [replica for replica, end in ends.items() if end.end_offset >= deleted_below]
    best = max(map(rank, current), default=None)
    return [replica for replica in current if rank(replica) == best]


def _log_ends(members: Sequence[int], brokers: Mapping[int, BrokerInfo]) -> dict[int, LogEnd]:
    return {member: end for member in members if (end := brokers[member].log_end) is not None}


def awaited_replicas(partition: PartitionImage, live: Collection[int]) -> list[int]:
    """Return the brokers that are down and have all acknowledged records of a partition."""
    return [member for member in _joined_epochs(partition) if member not in live]


def eligible_after(
    partition: PartitionImage, isr: tuple[int, ...], min_isr: int
) -> tuple[tuple[int, int], ...]:
    """Return the eligible leader replicas of a partition after its ISR has become `isr`."""
    if len(isr) >= effective_min_isr(min_isr, partition.replicas_count):
        return ()
    return tuple(
        [
            (member, epoch)
            for member, epoch in _joined_epochs(partition).items()
            if member not in isr and member in partition.replicas
        ]
    )


def _joined_epochs(partition: PartitionImage) -> dict[int, int]:
    """Return the broker epochs of the ISR and then of the eligible leader replicas, by id."""
    epochs = partition.isr_epochs or [partition.state_zxid] * len(partition.isr)
    return dict(zip(partition.isr, epochs, strict=True)) | dict(partition.eligible)
