"""The page about Kafka's clients never claims more than was run."""

from .clients import Client
from .runs import Outcome, Run
from .scenarios import NAMES
from .table import render


def client(name: str) -> Client:
    return Client(name, name, list)


def test_a_client_that_was_not_run_has_no_successes() -> None:
    works = Run("1.0", dict.fromkeys(NAMES, Outcome("ok")))
    page = render({client("one"): works, client("two"): "`npm` failed"}, {"tools": "no Java"}, {})
    assert f"| one | 1.0 | {len(NAMES)} | 0 |" in page
    assert "| two | not run: `npm` failed | 0 | 0 |" in page
    assert "Not run: no Java" in page


def test_a_failure_is_listed_with_its_known_reason_or_with_the_error() -> None:
    outcomes = {"seek": Outcome("failed", "no record"), "headers": Outcome("failed", "no header")}
    run = Run("1.0", outcomes)
    page = render({client("one"): run}, {}, {("one", "seek"): "the client cannot seek"})
    assert "| Seek to an offset, to the beginning and to the end | the client cannot seek |" in page
    assert "| one | Record headers, also empty and repeated ones | no header |" in page
    assert "| one | 1.0 | 0 | 2 |" in page
