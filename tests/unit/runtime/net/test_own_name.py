"""The canonical name replaces the host name only if it is of more use to other machines."""

import socket
import threading

import pytest

from duolog_runtime.net import own_name


@pytest.fixture(autouse=True)
def machine(monkeypatch):
    monkeypatch.setattr(own_name, "_canonical_names", {})
    monkeypatch.setattr(socket, "gethostname", lambda: "kafka-0")


@pytest.mark.parametrize(
    ("address", "first_name", "expected"),
    [
        ("10.9.0.2", "kafka-0.kafka.shop.svc", "kafka-0.kafka.shop.svc"),
        ("fd00::2", "kafka-0.kafka.shop.svc", "kafka-0.kafka.shop.svc"),
        ("10.9.0.2", "kafka-0", "kafka-0"),
        ("10.9.0.2", "3f2a9c", "kafka-0"),
        ("10.9.0.2", "localhost.localdomain", "kafka-0"),
        ("127.0.0.1", "localhost", "kafka-0"),
        ("127.0.1.1", "kafka-0.localdomain", "kafka-0"),
        (None, None, "kafka-0"),
    ],
)
def test_the_name_for_a_line_of_the_hosts_file(monkeypatch, address, first_name, expected):
    def getaddrinfo(*_, **__):
        if address is None:
            raise socket.gaierror(socket.EAI_NONAME, "unknown")
        return [(0, 0, 0, first_name, (address, 0))]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    assert own_name.canonical_name() == expected


def test_a_silent_resolver_is_asked_once_and_leaves_the_short_name(monkeypatch):
    asked, is_over = threading.Semaphore(0), threading.Event()

    def getaddrinfo(*_, **__):
        asked.release()
        is_over.wait(60)
        return [(0, 0, 0, "kafka-0.late", ("10.9.0.2", 0))]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(own_name, "LOOKUP_SECONDS", 0)
    assert own_name.canonical_name() == "kafka-0"
    assert asked.acquire(timeout=60)
    is_over.set()
    assert own_name.canonical_name() == "kafka-0"
    assert not asked.acquire(blocking=False)
