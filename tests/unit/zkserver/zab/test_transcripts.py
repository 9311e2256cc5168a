"""An election and a write, message by message. The expected lines are those of the manual."""

import re
from pathlib import Path

from duolog_protocol.types import counter_of, epoch_of
from zkserver.zab import peer_events as events

from .peer_support import Ensemble, established

PAGE = Path(__file__).parents[4] / "docs/concepts/zab.md"


def zxid_text(zxid):
    return f"{epoch_of(zxid)}.{counter_of(zxid)}"


def message_text(message):
    words = [type(message).__name__]
    for name, value in message._asdict().items():
        if name.endswith("zxid"):
            words.append(f"{name}={zxid_text(value)}")
        elif name.endswith("epoch"):
            words.append(f"{name}={value}")
    return " ".join(words)


def line_of(server_id, step):
    """Describe an event or an effect of a server; None if it is only a detail."""
    match step:
        case events.NotificationReceived(sender_id=sender_id, notification=(state, vote, *_)):
            choice = f"{vote.server_id} (epoch={vote.epoch} zxid={zxid_text(vote.zxid)})"
            return f"{sender_id} -> {server_id}  {state.name}, votes for {choice}"
        case events.MessageReceived(link=link, message=message):
            return f"{link.other(server_id)} -> {server_id}  {message_text(message)}"
        case events.Dial():
            text = f"connects to {step.server_id}"
        case events.Propose():
            text = f"proposes {zxid_text(step.last_zxid)}"
        case events.EpochAccepted():
            text = f"has synced accepted_epoch={step.epoch}"
        case events.EpochAdopted():
            text = f"has synced current_epoch={step.epoch}"
        case events.Logged():
            text = f"has synced its log up to {zxid_text(step.zxid)}"
        case events.ApplyUpTo():
            text = f"applies up to {zxid_text(step.zxid)}"
        case events.Serve():
            text = f"serves clients, with leader {step.leader_id}"
        case _:
            return None
    return f"{server_id}       {text}"


def check_transcript(ensemble, heading):
    found = [line for each in ensemble.steps if (line := line_of(*each))]
    block = re.search(rf"## {heading}\n.*?```text\n(.*?)```", PAGE.read_text(), re.DOTALL)
    expected = [line for line in block[1].splitlines() if line and not line.startswith("#")]
    assert found == expected, "\n".join(found)


def test_messages_of_an_election_match_the_transcript_in_the_manual():
    ensemble = Ensemble(3)
    ensemble[1].holds(b"1.0 a", b"1.1 b", accepted=1, current=1)
    ensemble[2].holds(b"1.0 a", accepted=1, current=1)
    ensemble.start(1, 2)
    ensemble.settle()
    check_transcript(ensemble, "An election")


def test_messages_of_a_write_match_the_transcript_in_the_manual():
    ensemble = established(3)
    ensemble.leader.propose(b"a")
    ensemble.settle()
    ensemble.steps.clear()
    ensemble.leader.propose(b"b")
    ensemble.settle(without_disk_of=2)
    ensemble.settle()
    check_transcript(ensemble, "A write")
