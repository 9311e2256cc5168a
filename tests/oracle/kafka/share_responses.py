"""The values that programs learn from the responses of share groups, and their normal form."""

from typing import Any

from duolog_protocol.error_codes import KafkaErrorCode as Code

from .steps import Step

SESSION_APIS = ("ShareFetch", "ShareAcknowledge")


def learn(memory: dict, step: Step, request: Any, response: Any) -> None:
    """Remember the epochs of a member, and the first offset that it has acquired last."""
    code, actor = getattr(response, "error_code", 0), step.actor
    if step.api == "ShareGroupHeartbeat" and not code:
        epoch = max(response.member_epoch, 0)
        memory["share_member_epoch", (step.fields["group_id"], actor)] = epoch
    elif step.api in SESSION_APIS and not code:
        memory["share_session_epoch", actor] = request.share_session_epoch + 1
        for each in [each for topic in response.responses for each in topic.partitions]:
            for acquired in getattr(each, "acquired_records", ())[:1]:
                memory["share_acquired", actor] = acquired.first_offset
    elif code in (Code.SHARE_SESSION_NOT_FOUND, Code.INVALID_SHARE_SESSION_EPOCH):
        memory["share_session_epoch", actor] = 0


def normalize_fetch(result: dict) -> None:
    """Keep the acquired offsets with their delivery counts, and the batches that contain them.

    A client ignores the other batches, the borders between ranges, and partitions without news.
    """
    for name, topic in list(result["responses"].items()):
        for number, each in list(topic["partitions"].items()):
            counts = each["acquired_records"] = {
                offset: part["delivery_count"]
                for part in each["acquired_records"].values()
                for offset in range(part["first_offset"], part["last_offset"] + 1)
            }
            batches = each["records"] or {}
            starts = {max([at for at in batches if at <= x], default=None) for x in counts}
            each["records"] = {at: batches.get(at) for at in starts}
            if not (counts or each["error_code"] or each["acknowledge_error_code"]):
                del topic["partitions"][number]
        if not topic["partitions"]:
            del result["responses"][name]
