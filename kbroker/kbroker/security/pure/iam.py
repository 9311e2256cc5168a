"""Verifies the IAM logins of Amazon MSK in test clusters. It never contacts AWS, and does no I/O.

A client signs a request for the action `kafka-cluster:Connect` with its secret key. The mechanism
AWS_MSK_IAM sends that request as JSON, and OAUTHBEARER as a URL in Base64. The id of the access key
becomes the user. A session token is covered by the signature, but has no meaning of its own.

Source: AWS Signature Version 4 with query parameters; the README of aws-msk-iam-auth.
"""

import hashlib
import hmac
import json
import re
from base64 import urlsafe_b64decode
from calendar import timegm
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import parse_qsl, quote, urlsplit

from .sasl import LoggedIn, LoginError

CONSTANT_FIELDS: Final = {
    "Action": "kafka-cluster:Connect",
    "X-Amz-Algorithm": "AWS4-HMAC-SHA256",
    "X-Amz-SignedHeaders": "host",
}
_SIGNED: Final = (*CONSTANT_FIELDS, "X-Amz-Credential", "X-Amz-Date", "X-Amz-Expires")
_SESSION_TOKEN: Final = "X-Amz-Security-Token"
_SIGNATURE: Final = "X-Amz-Signature"
_VERSION: Final = "2020_10_22"
_DATE: Final = r"([1-9]\d{3})(0[1-9]|1[0-2])(\d\d)T(\d\d)(\d\d)(\d\d)Z"
_MAX_EXPIRES_SECONDS: Final = 7 * 86_400
_CLOCK_SKEW_SECONDS: Final = 300
_GRACE_SECONDS: Final = 2
"""Added to `login_seconds`. librdkafka checks only once per second whether to renew its token, and
the date of a signature is rounded down to a second."""
PLACEHOLDER_KEYS: Final = {
    "FOOBARKEY": "FOOBARSECRET",  # set by moto
    "foobar_key": "foobar_secret",  # set by older releases of moto
    "testing": "testing",  # recommended by moto's guide
    "test": "test",  # LocalStack
}


@dataclass(frozen=True)
class IamAccount:
    """The keys that a cluster accepts."""

    region: str
    secrets: Mapping[str, str] = field(repr=False)
    """By the id of the access key."""
    login_seconds: int | None = None
    """Maximum age of a signature and its connections. With None, connections never expire."""
    other_regions: tuple[str, ...] = ()
    """Further accepted regions. There are none if the user has required `region`."""
    placeholder_user: str | None = None
    """The user as which PLACEHOLDER_KEYS log in; None rejects them."""

    def user_of(self, key_id: str) -> str | None:
        """Return the user of an access key; None if the key is unknown."""
        if key_id in self.secrets:
            return key_id
        return self.placeholder_user if key_id in PLACEHOLDER_KEYS else None

    def scope(self, date: str, region: str | None = None) -> str:
        """Return the part of X-Amz-Credential that follows the key, for a given X-Amz-Date."""
        return f"{date[:8]}/{region or self.region}/kafka-cluster/aws4_request"

    def accepts_scope(self, key_id: str, date: str, scope: str) -> bool:
        """Return whether a known key may sign for this scope."""
        regions = [self.region, *self.other_regions]
        if self.other_regions and key_id not in self.secrets:
            # A fixture that has replaced the cluster's keys may have replaced its region too.
            regions += scope.split("/")[1:2]
        return any(scope == self.scope(date, region) for region in regions)

    def signature(self, key_id: str, host: str, query: Mapping[str, str]) -> str:
        """Return the signature of a request with these query parameters."""
        scope = query["X-Amz-Credential"].partition("/")[2]
        canonical = "&".join(f"{name}={quote(query[name], safe='')}" for name in sorted(query))
        request = f"GET\n/\n{canonical}\nhost:{host}\n\nhost\n{hashlib.sha256().hexdigest()}"
        date = query["X-Amz-Date"]
        digest = hashlib.sha256(request.encode()).hexdigest()
        text = f"AWS4-HMAC-SHA256\n{date}\n{scope}\n{digest}"

        secret = self.secrets[key_id] if key_id in self.secrets else PLACEHOLDER_KEYS[key_id]
        key = f"AWS4{secret}".encode()
        for part in scope.split("/"):
            key = hmac.digest(key, part.encode(), "sha256")
        return hmac.digest(key, text.encode(), "sha256").hex()


class IamVerifier:
    """Verifies both forms of a login. The methods raise LoginError.

    No error quotes a value of the client, which may have put its secret into the wrong field.
    """

    def __init__(self, account: IamAccount, wall_ms: Callable[[], int]) -> None:
        self._account = account
        self._wall_ms = wall_ms

    def verify_json(self, message: bytes) -> LoggedIn:
        """Verify the message of the mechanism AWS_MSK_IAM."""
        try:
            given = json.loads(message)
        except ValueError, RecursionError:
            given = None
        if not isinstance(given, dict) or given.get("version") != _VERSION:
            raise LoginError(f"the message must be a JSON object with the version {_VERSION}")
        names = (*_SIGNED, _SESSION_TOKEN, _SIGNATURE)
        query = {name: str(given[name.lower()]) for name in names if given.get(name.lower())}
        login = self._verify(str(given.get("host", "")), query)
        response = {"version": _VERSION, "request-id": str(self._wall_ms())}
        return login._replace(token=json.dumps(response).encode())

    def verify_url(self, token: str) -> LoggedIn:
        """Verify a token of the mechanism OAUTHBEARER."""
        try:
            url = urlsplit(urlsafe_b64decode(token + "==").decode())
        except ValueError:
            raise LoginError("the token is not a signed URL: use AWS's signer for MSK") from None
        query = dict(parse_qsl(url.query, keep_blank_values=True))
        query.pop("User-Agent", None)  # the signers add it after the signature
        return self._verify(url.netloc, query)

    def _verify(self, host: str, query: dict[str, str]) -> LoggedIn:
        account = self._account
        if not "".join([host, *query.values()]).isprintable():
            raise LoginError("the signed request contains unprintable characters")
        for name in (*_SIGNED, _SIGNATURE):
            if not query.get(name):
                raise LoginError(f"the signed request is missing {name}")
        for name, value in CONSTANT_FIELDS.items():
            if query[name] != value:
                raise LoginError(f"{name} must be {value}")

        key_id, _, scope = query["X-Amz-Credential"].partition("/")
        user = account.user_of(key_id)
        if user is None:
            raise LoginError("unknown access key: use the AWS_ACCESS_KEY_ID of this test cluster")
        lifetime_ms = self._remaining_ms(user, query["X-Amz-Date"], query["X-Amz-Expires"])
        if not account.accepts_scope(key_id, query["X-Amz-Date"], scope):
            expected = account.scope(query["X-Amz-Date"])
            advice = "sign for this region, or set iam_region (--iam-region)"
            raise LoginError(f"the credential scope must be {expected}: {advice}", user)
        signature = query.pop(_SIGNATURE).encode()
        if not hmac.compare_digest(signature, account.signature(key_id, host, query).encode()):
            raise LoginError("the signature does not match: check AWS_SECRET_ACCESS_KEY", user)

        # On MSK, a signature only has to be valid at the login.
        return LoggedIn(user, lifetime_ms=lifetime_ms if account.login_seconds else 0)

    def _remaining_ms(self, user: str, date: str, expires: str) -> int:
        parts = re.fullmatch(_DATE, date, re.ASCII)
        if parts is None:
            raise LoginError("X-Amz-Date must have the form YYYYMMDDTHHMMSSZ", user)
        if not re.fullmatch("[1-9][0-9]{0,5}", expires) or int(expires) > _MAX_EXPIRES_SECONDS:
            raise LoginError(f"X-Amz-Expires must be from 1 to {_MAX_EXPIRES_SECONDS}", user)
        age_ms = self._wall_ms() - timegm(tuple(map(int, parts.groups()))) * 1000
        if age_ms < -_CLOCK_SKEW_SECONDS * 1000:
            raise LoginError("the signature is dated in the future: check the client's clock", user)
        seconds = min(int(expires), self._account.login_seconds or _MAX_EXPIRES_SECONDS)
        grace_seconds = _GRACE_SECONDS if seconds == self._account.login_seconds else 0
        remaining_ms = (seconds + grace_seconds) * 1000 - age_ms
        if remaining_ms <= 0:
            problem = f"it is {age_ms // 1000} s old, and was valid for {seconds} s"
            raise LoginError(f"the signature has expired: {problem}; sign a new token", user)
        return remaining_ms
