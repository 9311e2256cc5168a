"""The Kafka APIs that kbroker lists in its ApiVersions response, but always refuses.

Kafka also lists an API whose feature is switched off, and tools guess the version of a broker from
that list. kbroker therefore lists these APIs too. It checks only that such a request is
well-formed, and sends a constant response.

Source: Kafka `ApiKeys.clientApis`, `DelegationTokenManager`.
"""

from typing import Final

from ..tuples import NamedTuple

_UNSUPPORTED_VERSION: Final = 35
_NO_TOKENS: Final = 61
"""DELEGATION_TOKEN_AUTH_DISABLED"""
_NO_KRAFT: Final = b"the metadata is in zkserver, not in KRaft: see `duolog zk status`"


class SwitchedOff(NamedTuple):
    """An API that is always refused."""

    name: str
    flexible_from: int
    error_code: int
    request: str
    """The layout; see `notation`."""
    responses: tuple[str, ...]
    """The fields in each version: e error code, m its message, i the number 0, l the time -1, and
    empty ones: s string, y bytes or list."""


class Unread(NamedTuple):
    """A request whose fields are all skipped."""


_PERIOD: Final = "hmac y, period_ms l"
SWITCHED_OFF: Final = {
    38: SwitchedOff(
        "CreateDelegationToken",
        2,
        _NO_TOKENS,
        "owner_type s?@3+, owner s?@3+, renewers [kind s, name s], lifetime_ms l",
        (*["esslllsyi"] * 3, "esssslllsyi"),
    ),
    39: SwitchedOff("RenewDelegationToken", 2, _NO_TOKENS, _PERIOD, ("eli",) * 3),
    40: SwitchedOff("ExpireDelegationToken", 2, _NO_TOKENS, _PERIOD, ("eli",) * 3),
    41: SwitchedOff(
        "DescribeDelegationToken", 2, _NO_TOKENS, "owners [kind s, name s]?", ("eyi",) * 4
    ),
    80: SwitchedOff(
        "AddRaftVoter",
        0,
        _UNSUPPORTED_VERSION,
        "cluster_id s?, timeout_ms i, voter_id i, directory_id u, "
        "listeners [name s, host s, port h], waits z@1+",
        ("iem", "iem"),
    ),
    81: SwitchedOff(
        "RemoveRaftVoter",
        0,
        _UNSUPPORTED_VERSION,
        "cluster_id s?, voter_id i, directory_id u",
        ("iem",),
    ),
}
"""By API key."""


def refusal_frame(api: SwitchedOff, version: int, correlation_id: int) -> bytes:
    """Return the frame of the response."""
    is_flexible = version >= api.flexible_from
    fields = {
        "e": api.error_code.to_bytes(2, "big"),
        "m": bytes([len(_NO_KRAFT) + 1]) + _NO_KRAFT,
        "i": bytes(4),
        "l": b"\xff" * 8,
        "s": b"\1" if is_flexible else bytes(2),
        "y": b"\1" if is_flexible else bytes(4),
    }
    tags = b"\0" * is_flexible
    body = b"".join([fields[each] for each in api.responses[version]])
    frame = correlation_id.to_bytes(4, "big", signed=True) + tags + body + tags
    return len(frame).to_bytes(4, "big") + frame
