"""The check of a peer and the check of a renewal match host names in the same way."""

import pytest

from duolog_runtime.security.certificate_rules import CertificateTerms
from duolog_runtime.security.host_matching import covers


def terms(names, addresses=()):
    return CertificateTerms(0, 0, forbidden_usages=(), names=names, addresses=addresses)


@pytest.mark.parametrize(
    ("name", "host", "is_covered"),
    [
        ("a.zk.test", "A.ZK.test.", True),
        ("*.zk.test", "a.zk.test", True),
        ("*.zk.test", "zk.test", False),
        ("*.zk.test", "a.b.zk.test", False),
        ("a*.zk.test", "ab.zk.test", False),
        ("*", "localhost", False),
        ("*.0.0.1", "10.0.0.1", False),
        ("", "", False),
    ],
)
def test_a_name_covers_a_host(name, host, is_covered):
    assert covers([name], host) == terms((name,)).covers(host) == is_covered


def test_a_renewal_needs_an_address_as_an_address():
    assert terms((), addresses=(bytes([10, 0, 0, 1]),)).covers("10.0.0.1")
    assert not terms(("10.0.0.1",)).covers("10.0.0.1")
