"""The SCRAM client with the example of RFC 7677, and with servers that deviate from it."""

import pytest

from duolog_protocol.errors import AuthenticationFailedError
from duolog_runtime.security.sasl_client import Scram

pytestmark = pytest.mark.one_loop

NONCE = "rOprNGfwEbeRWgbNEkqO"
ANSWERS = (
    f"r={NONCE}%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096",
    "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=",
)


async def log_in(monkeypatch, old="", new=""):
    monkeypatch.setattr("secrets.token_hex", lambda _count: NONCE)
    sent = []

    async def exchange(token):
        sent.append(token.decode())
        return ANSWERS[len(sent) - 1].replace(old, new).encode()

    await Scram("SCRAM-SHA-256", "user", "pencil").run(exchange)
    return sent


async def test_the_proof_is_that_of_the_rfc(monkeypatch):
    first, final = await log_in(monkeypatch)
    assert first == f"n,,n=user,r={NONCE}"
    assert final.endswith(",p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=")


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        ("r=rO", "r=xO", "challenge"),
        ("gQ==", "g", "challenge"),
        ("4096", "4095", "iterations"),
        ("4096", "2147483647", "iterations"),
        ("v=6", "v=7", "not proved"),
    ],
)
async def test_a_false_server_is_refused(monkeypatch, old, new, words):
    with pytest.raises(AuthenticationFailedError, match=words):
        await log_in(monkeypatch, old, new)
