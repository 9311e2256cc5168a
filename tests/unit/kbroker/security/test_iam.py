"""Both forms of an IAM login. AWS's signer for Python computed the signature."""

import json
from base64 import urlsafe_b64encode
from urllib.parse import urlencode

import pytest

from kbroker.security.pure.iam import IamAccount, IamVerifier
from kbroker.security.pure.sasl import LoginError

HOST = "kafka.eu-west-1.amazonaws.com"
SIGNED_MS = 1_767_225_600_000
QUERY = {
    "Action": "kafka-cluster:Connect",
    "X-Amz-Algorithm": "AWS4-HMAC-SHA256",
    "X-Amz-Credential": "shop/20260101/eu-west-1/kafka-cluster/aws4_request",
    "X-Amz-Date": "20260101T000000Z",
    "X-Amz-Expires": "900",
    "X-Amz-SignedHeaders": "host",
    "X-Amz-Security-Token": "a/b+c=",
    "X-Amz-Signature": "8d7237cf8cd789a1f153077629399b62b0d4b605da05fbe960d13df4802aad5d",
    "User-Agent": "test",
}


@pytest.fixture(params=["json", "url"])
def log_in(request):
    def verify(age_ms=0, region="eu-west-1", secret="hunter2", seconds=None, **changes):
        account = IamAccount(region, {"shop": secret}, seconds)
        verifier, query = IamVerifier(account, lambda: SIGNED_MS + age_ms), QUERY | changes
        if request.param == "url":
            url = f"https://{HOST}/?{urlencode(query)}"
            return verifier.verify_url(urlsafe_b64encode(url.encode()).decode().rstrip("="))
        fields = {name.lower(): value for name, value in query.items()}
        fields |= {"host": HOST, "version": "2020_10_22"}
        return verifier.verify_json(json.dumps(fields).encode())

    return verify


def test_a_connection_expires_only_with_login_seconds(log_in):
    assert log_in().user == "shop"
    assert log_in(age_ms=899_999).lifetime_ms == 0
    assert log_in(age_ms=1000, seconds=5).lifetime_ms == 6000
    assert log_in(age_ms=6999, seconds=5).lifetime_ms == 1
    assert log_in(age_ms=899_999, seconds=3600).lifetime_ms == 1


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ({"secret": "other"}, "does not match"),
        ({"X-Amz-Expires": "901"}, "does not match"),
        ({"X-Amz-Signature": "é"}, "does not match"),
        ({"age_ms": 900_000}, "has expired"),
        ({"age_ms": 7000, "seconds": 5}, "was valid for 5 s"),
        ({"age_ms": -300_001}, "in the future"),
        ({"region": "us-east-1"}, "must be 20260101/us-east-1/kafka-cluster"),
        ({"Action": "s3:GetObject"}, "must be kafka-cluster:Connect"),
        ({"X-Amz-Credential": "hunter2/x"}, "unknown access key"),
        ({"X-Amz-Date": "20261301T000000Z"}, "must have the form"),
        ({"X-Amz-Expires": "604801"}, "from 1 to 604800"),
        ({"X-Amz-Signature": ""}, "is missing X-Amz-Signature"),
        ({"X-Amz-Security-Token": "\n"}, "unprintable"),
    ],
)
def test_an_error_names_the_problem_and_no_secret(log_in, changes, text):
    with pytest.raises(LoginError, match=text) as caught:
        log_in(**changes)
    assert "hunter2" not in str(vars(caught.value))


@pytest.mark.parametrize("log_in", ["url"], indirect=True)
def test_the_signature_covers_empty_parameters(log_in):
    with pytest.raises(LoginError, match="does not match"):
        log_in(Added="")


@pytest.mark.parametrize("text", ["", "a", "[]", "{}", "[" * 5000, "____"], ids=len)
def test_malformed_messages_are_rejected(text):
    verifier = IamVerifier(IamAccount("eu-west-1", {}), lambda: 0)
    with pytest.raises(LoginError):
        verifier.verify_json(text.encode())
    with pytest.raises(LoginError):
        verifier.verify_url(text)
