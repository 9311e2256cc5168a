"""Client identities and ACL checks.

This module owns the authentication schemes (world, auth, digest, ip, x509, sasl, super): how a
credential becomes an identity, which ids an ACL may name, which identity matches an ACL entry, and
which schemes the server requires. It stores no passwords, only the digest of each super user and a
hash for each SASL user.

An identity is (scheme, id). A connection has a tuple of identities: it has those of the schemes
`ip` and `x509` from the start, and gets others through AUTH and SASL requests. The tuple has no
duplicates and has the order in which Apache ZooKeeper lists identities, so that a whoAmI request,
and the expansion of an ACL entry with the scheme `auth`, give the same result as in ZooKeeper.

The table shows, for each scheme, how an ACL entry writes the id, and which clients match that
entry. The scheme `auth` is only a placeholder: when a client writes an ACL, the server replaces
such an entry with the identities of that client.

    scheme  id in an ACL           clients with this identity
    world   anyone                 every client
    auth    ignored                stands for the writer's digest, x509 and sasl identities
    digest  user:base64(sha1)      clients that sent `user:password`
    ip      address[/bits]         clients that connect from this address
    x509    subject, RFC 2253      clients with this certificate
    sasl    user                   clients authenticated by SASL as this user or as `super`
    super   (in no ACL)            super users, who are exempt from ACL checks

Source: ZooKeeper `AuthenticationProvider`s, `PrepRequestProcessor.fixupACL`,
`ZooKeeperServer.checkACL`, `AuthenticationHelper`. The edge cases follow a real ZooKeeper 3.8.0;
`tests/unit/zkserver/access/test_auth.py` lists them. Two differences are intended: sizes have
limits (`MAX_ID_BYTES`, `MAX_IDENTITIES`, `MAX_ACL_ENTRIES`), and `ip` supports IPv6. ZooKeeper
3.8.0 accepts no IPv6 id, so no existing ACL changes its meaning.
"""

import base64
import hashlib
import hmac
import re
from collections.abc import Collection, Iterable
from enum import Enum
from functools import lru_cache
from ipaddress import AddressValueError, IPv6Address
from random import Random
from typing import Final

from duolog_protocol.distinguished_name import is_name
from duolog_protocol.tuples import NamedTuple
from duolog_protocol.types import Acl

from .sasl_digest import DigestExchange, SaslUsers

Identity = tuple[str, str]
"""(scheme, id)."""

MAX_ID_BYTES: Final = 1024
"""Maximum size of an id in UTF-8; an ACL entry in the log can hold no more."""
MAX_IDENTITIES: Final = 64
"""Maximum number of identities of one connection."""
MAX_ACL_ENTRIES: Final = 250
"""Maximum length of an ACL list after `auth` is expanded; a log record can count no more."""
DEFAULT_SCHEMES: Final = frozenset({"digest", "ip"})
"""Schemes that ACL entries may name by default, besides `world` and `auth`."""
EXPANDED_SCHEMES: Final = frozenset({"digest", "sasl", "x509"})
"""Schemes that an `auth` entry expands to, without `ip`: an address authenticates no client."""
SUPER: Final = "super"
"""Scheme of the identity that a super user has besides the others."""
_SASL_USER_OF_ALL_ENTRIES: Final = "super"
"""SASL user that matches every `sasl` entry, as in ZooKeeper. The name alone does not make it a
super user."""
_LONE_SURROGATE: Final = re.compile(rb"\xed[\xa0-\xbf][\x80-\xbf]")
"""A surrogate encoded in UTF-8. Java decodes it to one U+FFFD, Python to three."""
_REPLACEMENT: Final = "\N{REPLACEMENT CHARACTER}".encode()
_DECIMAL: Final = re.compile(r"[+-]?\d+")


class AuthFailed(Exception):
    """The credential is rejected: the client receives AUTH_FAILED and is disconnected."""


class InvalidAcl(Exception):
    """The ACL list is invalid and cannot be stored."""


# ---- identities ----------------------------------------------------------------------------------


def digest_id(credential: bytes) -> str:
    """Return `user:base64(sha1(user:password))` for a credential `user:password`.

    The user ends at the first colon; without a colon the whole credential is the user. Bytes that
    are not UTF-8 count as U+FFFD, as in Java, which makes such a password weaker.
    """
    text = _LONE_SURROGATE.sub(_REPLACEMENT, credential).decode("utf-8", "replace")
    digest = hashlib.sha1(text.encode(), usedforsecurity=False).digest()
    return f"{text.partition(':')[0]}:{base64.b64encode(digest).decode()}"


def ip_id(address: str) -> str:
    """Format an address as Java does: IPv4-mapped as IPv4, IPv6 as eight groups."""
    parsed = _parse_ipv6(address)
    if parsed is None:
        return address
    mapped = parsed.ipv4_mapped
    if mapped is not None:
        return str(mapped)
    number = int(parsed)
    return ":".join(f"{number >> shift & 0xFFFF:x}" for shift in range(112, -16, -16))


def connection_identities(address: str, certificate_subject: str | None) -> tuple[Identity, ...]:
    """Return the `ip` and `x509` identities of a client.

    `certificate_subject` is the subject of its verified certificate. The server calls
    `AuthProviders.at_connect`, which adds the identity of a super user.
    """
    identities = [("ip", ip_id(address))]
    if certificate_subject is not None:
        identities.append(("x509", certificate_subject))
    return ordered(identities)


def ordered(identities: Iterable[Identity]) -> tuple[Identity, ...]:
    """Remove duplicates and sort the identities as Apache ZooKeeper lists them.

    ZooKeeper keeps them in a Java hash set. Up to eleven identities the order is exact. Beyond
    that, where Java has rehashed the set, neighbours may be swapped.
    """
    unique = dict.fromkeys(identities)
    buckets = 16
    while len(unique) >= 3 * buckets // 4:
        buckets *= 2
    return tuple(sorted(unique, key=lambda identity: _java_hash(identity) & (buckets - 1)))


def without_secrets(identities: Iterable[Identity]) -> list[Identity]:
    """Return the identities as whoAmI shows them: a digest without its hash."""
    return [
        (scheme, name.partition(":")[0] if scheme == "digest" else name)
        for scheme, name in identities
    ]


@lru_cache(maxsize=1024)
def _java_hash(identity: Identity) -> int:
    """Return `Id.hashCode`, spread over the bits as in `ConcurrentHashMap`."""
    value = 17
    for text in identity:
        units = text.encode("utf-16-be", "surrogatepass")
        part = 0
        for high, low in zip(units[::2], units[1::2], strict=True):
            part = (31 * part + (high << 8 | low)) & 0xFFFFFFFF
        value = (37 * value + part) & 0xFFFFFFFF
    return (value ^ value >> 16) & 0x7FFFFFFF


# ---- ACL lists -----------------------------------------------------------------------------------


def acl_allows(acl: tuple[Acl, ...], perm: int, identities: Collection[Identity]) -> bool:
    """Return whether an ACL list grants any permission in `perm` to any of these identities.

    Most callers first check `Node.perms`, the permissions of `world:anyone`, which is faster. An
    empty list grants everything, as in ZooKeeper. Clients cannot store an empty list, but a tree
    imported from ZooKeeper may have some.
    """
    for scheme, _ in identities:
        if scheme == SUPER:
            return True
    for perms, scheme, name in acl:
        if perms & perm:
            if scheme == "world":
                if name == "anyone":
                    return True
            elif (scheme, name) in identities:
                # An invalid ip id equals no identity, so equality is a sufficient check here.
                return True
            elif scheme in ("ip", "sasl") and any(
                matches(scheme, name, identity) for identity in identities
            ):
                return True
    return not acl


def matches(scheme: str, name: str, identity: Identity) -> bool:
    """Return whether an ACL entry of the scheme `ip` or `sasl` matches this identity."""
    own_scheme, own_name = identity
    if scheme != own_scheme:
        return False
    if scheme == "sasl":
        return own_name in (name, _SASL_USER_OF_ALL_ENTRIES)
    network, address = _parse_network(name), _parse_network(own_name)
    if network is None or address is None or network[2] != address[2]:
        return False
    return (network[0] ^ address[0]) & network[1] == 0


def resolve_acl(
    acl: tuple[Acl, ...] | None,
    identities: Iterable[Identity],
    schemes: frozenset[str] = DEFAULT_SCHEMES,
) -> tuple[Acl, ...]:
    """Return the ACL list to store: without duplicates, and with `auth` entries expanded.

    Duplicates are removed before the expansion, as in ZooKeeper, so the expansion may add new
    ones. `schemes` are those of the configured `AuthProviders`. Raises InvalidAcl.
    """
    if not acl:
        raise InvalidAcl("the ACL list is empty")
    found: list[Acl] = []
    for entry in dict.fromkeys(acl):
        perms, scheme, name = entry
        if scheme == "auth":
            own = [each for each in identities if each[0] in EXPANDED_SCHEMES]
            if not own:
                raise InvalidAcl(
                    "the 'auth' ACL scheme can only be used by an authenticated client"
                )
            found += [Acl(perms, *each) for each in own]
        elif is_valid(scheme, name, schemes):
            found.append(entry)
        else:
            raise InvalidAcl(f"{scheme}:{name} is not a valid ACL entry")
    if len(found) > MAX_ACL_ENTRIES:
        raise InvalidAcl(
            f"the ACL has {len(found)} entries, which exceeds the limit of {MAX_ACL_ENTRIES}"
        )
    return tuple(found)


def is_valid(scheme: str, name: str, schemes: frozenset[str] = DEFAULT_SCHEMES) -> bool:
    """Return whether an ACL may store this id. `auth` is never stored, so it is not handled."""
    if scheme == "world":
        return name == "anyone"
    if scheme not in schemes:
        return False
    if scheme == "digest":
        # Java tests `id.split(":").length == 2`; `split` drops empty parts at the end.
        return len(name.rstrip(":").split(":")) == 2
    if scheme == "ip":
        return _parse_network(name) is not None
    if scheme == "x509":
        return is_name(name)
    # sasl: a Kerberos name is [primary][/instance]@realm. Any text without an @ is valid, too.
    return "@" not in name or re.fullmatch(r"[^/@]*(/[^/@]*)?@[^/@]*", name) is not None


def mask_digests(acl: tuple[Acl, ...]) -> tuple[Acl, ...]:
    """Mask digests as `user:x`, for readers without ADMIN permission (CVE-2019-0201)."""
    return tuple(
        Acl(perms, scheme, f"{name.partition(':')[0]}:x") if scheme == "digest" else entry
        for entry in acl
        for perms, scheme, name in (entry,)
    )


@lru_cache(maxsize=4096)
def _parse_network(text: str) -> tuple[int, int, int] | None:
    """Parse `address[/bits]` into (address, mask, address width in bits), or return None."""
    address, slash, bits_text = text.partition("/")
    number, width = _parse_ipv4(address), 32
    if number is None:
        parsed = _parse_ipv6(address)
        if parsed is None:
            return None
        number, width = int(parsed), 128
    bits = width
    if slash:
        if _DECIMAL.fullmatch(bits_text) is None or len(bits_text) > MAX_ID_BYTES:
            return None
        bits = int(bits_text)
        if not 0 <= bits <= width:
            return None
    mask = (1 << width) - (1 << width - bits)
    if width == 128 and bits >= 96 and number >> 32 == 0xFFFF:  # IPv4-mapped
        return number & 0xFFFFFFFF, mask & 0xFFFFFFFF, 32
    return number, mask, width


def _parse_ipv4(text: str) -> int | None:
    """Parse an IPv4 address as Java's `Integer.parseInt` does: signs and leading zeros count."""
    parts = text.split(".")
    if len(parts) != 4:
        return None
    number = 0
    for part in parts:
        if len(part) > MAX_ID_BYTES or _DECIMAL.fullmatch(part) is None:
            return None
        value = int(part)
        if not 0 <= value <= 255:
            return None
        number = number << 8 | value
    return number


def _parse_ipv6(text: str) -> IPv6Address | None:
    if ":" not in text:
        return None
    try:
        return IPv6Address(text.partition("%")[0])
    except AddressValueError:
        return None


# ---- configured schemes --------------------------------------------------------------------------


class SaslFailure(Enum):
    """How the server treats a connection whose SASL exchange failed."""

    CLOSE = 1
    """Answer AUTH_FAILED with a null token, and close."""
    CLOSE_REQUIRED = 2
    """Answer SESSION_CLOSED_REQUIRE_SASL_AUTH with a null token, and close."""
    KEEP = 3
    """Answer OK with a null token and keep the connection, without a SASL identity."""


class AuthSettings(NamedTuple):
    """Authentication settings of the administrator, with the names that ZooKeeper uses."""

    super_digests: tuple[str, ...] = ()
    """`user:base64(sha1)` of super users (`DigestAuthenticationProvider.superDigest`)."""
    super_x509: str = ""
    """Certificate subject of the super user (`X509AuthenticationProvider.superUser`), or empty."""
    super_sasl: str = ""
    """SASL user that is also a super user (`zookeeper.superUser`); empty: none."""
    x509: bool = False
    """Clients may present certificates, so ACL entries may use `x509`."""
    enforced_schemes: frozenset[str] = frozenset()
    """Schemes of which a connection needs an identity for any request except AUTH and SASL; empty:
    no requirement (`enforce.auth.enabled` with `enforce.auth.schemes`;
    `sessionRequireClientSASLAuth` adds `sasl`)."""
    allow_failed_sasl: bool = False
    """Keep a client whose SASL exchange failed, without identity (`allowSaslFailedClients`)."""
    skip_acl: bool = False
    """Whether every client is exempt from ACL checks."""


class AuthProviders:
    """The configured authentication schemes. Stateless; all connections share one instance."""

    def __init__(
        self, settings: AuthSettings | None = None, sasl_users: SaslUsers | None = None
    ) -> None:
        """`sasl_users` None disables SASL."""
        self._settings = settings or AuthSettings()
        self._sasl_users = sasl_users
        self.enforces: Final = bool(self._settings.enforced_schemes)
        """Whether some scheme is required, that is, whether `accepts` can return false."""
        more = {"x509": self._settings.x509, "sasl": sasl_users is not None}
        self.schemes: Final = DEFAULT_SCHEMES | {scheme for scheme, on in more.items() if on}
        """Schemes that ACL entries may name; an argument of `resolve_acl` and `is_valid`."""

    def at_connect(self, address: str, certificate_subject: str | None) -> tuple[Identity, ...]:
        """Return the identities of a client that has sent nothing yet, including `super` if its
        certificate is that of the super user."""
        identities = connection_identities(address, certificate_subject)
        super_x509 = self._settings.super_x509
        if super_x509 and certificate_subject == super_x509:
            return ordered([*identities, (SUPER, super_x509)])
        return ordered([*identities, (SUPER, "")]) if self._settings.skip_acl else identities

    def authenticate(
        self, scheme: str, credential: bytes | None, held: tuple[Identity, ...]
    ) -> tuple[Identity, ...]:
        """Return the identities `held` plus those of an AUTH request. Raises AuthFailed."""
        if scheme == "digest" and credential is not None:
            name = digest_id(credential)
            supers = [(SUPER, "")] if self._is_super(name) else []
            return self._grown(held, [*supers, ("digest", name)])
        if scheme == "ip" or (scheme == "x509" and any(own == "x509" for own, _ in held)):
            return held  # known since the connection opened
        raise AuthFailed(f"the credentials are not valid for the authentication scheme {scheme!r}")

    def sasl_exchange(self, rng: Random) -> DigestExchange | None:
        """Start a SASL exchange for one connection. `rng` generates the nonce.

        Returns None if SASL is disabled. In that case the server must answer every SASL token with
        OK and a null token, as ZooKeeper does.
        """
        return None if self._sasl_users is None else DigestExchange(self._sasl_users, rng)

    def sasl_done(self, user: str, held: tuple[Identity, ...]) -> tuple[Identity, ...]:
        """Return the identities `held` plus those of a user whose SASL exchange has succeeded.
        Raises AuthFailed."""
        supers = [(SUPER, "")] if user and user == self._settings.super_sasl else []
        return self._grown(held, [("sasl", user), *supers])

    def sasl_failure(self) -> SaslFailure:
        """Return how to treat a connection whose SASL exchange failed."""
        if "sasl" in self._settings.enforced_schemes:
            return SaslFailure.CLOSE_REQUIRED
        return SaslFailure.KEEP if self._settings.allow_failed_sasl else SaslFailure.CLOSE

    def accepts(self, held: Iterable[Identity]) -> bool:
        """Return whether a connection with these identities has a required scheme.

        If this is false, the server rejects every request, even a ping or closeSession, with
        SESSION_CLOSED_REQUIRE_SASL_AUTH and closes the connection. Only these requests are exempt:
        AUTH, SASL, API_VERSIONS and CONNECT, so every client can open a session.
        """
        enforced = self._settings.enforced_schemes
        return not enforced or any(scheme in enforced for scheme, _ in held)

    def _is_super(self, name: str) -> bool:
        raw = name.encode()
        found = [hmac.compare_digest(raw, each.encode()) for each in self._settings.super_digests]
        return any(found)

    def _grown(self, held: tuple[Identity, ...], more: list[Identity]) -> tuple[Identity, ...]:
        if any(len(name.encode()) > MAX_ID_BYTES for _, name in more):
            raise AuthFailed(f"an identity exceeds the limit of {MAX_ID_BYTES} bytes")
        grown = ordered([*held, *more])
        if len(grown) > MAX_IDENTITIES:
            raise AuthFailed(
                f"a connection can have at most {MAX_IDENTITIES} authenticated identities"
            )
        return grown
