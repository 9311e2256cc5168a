"""The made-up AWS account of a test cluster with IAM logins."""

from base64 import urlsafe_b64encode
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Final
from urllib.parse import urlencode

from duolog.brokers.settings import one_of
from duolog_runtime.clocks import RealClock
from kbroker.security.pure.iam import CONSTANT_FIELDS, IamAccount
from kbroker.security.settings import IAM, KafkaSecrets

from .files import MECHANISM
from .tokens import TOKEN_SECONDS, Issuer
from .trust import store_certificates, with_usual_authorities

IAM_VARIABLES: Final = (
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_REGION",
    "AWS_DEFAULT_REGION",
    "AWS_EC2_METADATA_DISABLED",
    "DUOLOG_CA_FILE",
    "DUOLOG_IAM_LOGIN_SECONDS",
    "SSL_CERT_FILE",
    "NODE_EXTRA_CA_CERTS",
)
"""The names that `login_variables` can return."""
DEFAULT_REGION: Final = "us-east-1"


class IamIssuer(Issuer):
    """Signs URLs as AWS's libraries do, for the cluster's own client settings."""

    def __init__(self, account: IamAccount) -> None:
        self._account = account
        secrets = KafkaSecrets(iam=account)
        # The brokers and the command `duolog` log in with passwords.
        self.broker_settings = {
            "sasl_enabled_mechanisms": f"{IAM},OAUTHBEARER,{MECHANISM}",
            "sasl_mechanism_inter_broker_protocol": MECHANISM,
            "kafka_secrets": secrets,
        }

    def token(self, user: str, seconds: int = TOKEN_SECONDS) -> str:
        """See `Issuer`. Raises ConfigError for a user without a key."""
        account = self._account
        one_of("user", user, tuple(account.secrets))
        valid_seconds = max(seconds, 1)
        signed_s = RealClock().wall_ms() // 1000 + seconds - valid_seconds
        date = datetime.fromtimestamp(signed_s, UTC).strftime("%Y%m%dT%H%M%SZ")
        host = f"kafka.{account.region}.amazonaws.com"
        query = CONSTANT_FIELDS | {
            "X-Amz-Credential": f"{user}/{account.scope(date)}",
            "X-Amz-Date": date,
            "X-Amz-Expires": str(valid_seconds),
        }
        query["X-Amz-Signature"] = account.signature(user, host, query)
        url = f"https://{host}/?{urlencode(query)}"
        return urlsafe_b64encode(url.encode()).decode().rstrip("=")


def login_variables(
    account: IamAccount, user: str, ca_file: str, trust: Mapping[str, str], directory: str | None
) -> dict[str, str]:
    """Return the variables with which a program logs in and trusts the brokers.

    The authorities that the variables in `trust` select stay trusted, so that the program's other
    TLS connections keep working. `directory` is passed to `store_certificates`.
    """
    trusted = store_certificates(with_usual_authorities(ca_file, trust), directory)
    found = {
        "AWS_ACCESS_KEY_ID": user,
        "AWS_SECRET_ACCESS_KEY": account.secrets[user],
        "AWS_REGION": account.region,
        "AWS_DEFAULT_REGION": account.region,
        "AWS_EC2_METADATA_DISABLED": "true",
        "DUOLOG_CA_FILE": store_certificates(Path(ca_file).read_text(), directory),
        "SSL_CERT_FILE": trusted,
        "NODE_EXTRA_CA_CERTS": trusted,
    }
    if account.login_seconds:
        found["DUOLOG_IAM_LOGIN_SECONDS"] = str(account.login_seconds)
    assert found.keys() <= {*IAM_VARIABLES}, found.keys()
    return found
