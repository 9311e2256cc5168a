"""The exception classes: one for each error code, with consistent flags."""

import pytest

from duolog_protocol import errors
from duolog_protocol.error_codes import KafkaErrorCode, ZkErrorCode
from duolog_protocol.errors import (
    BrokerError,
    Error,
    TransportError,
    ZkError,
    broker_error,
    broker_error_about,
    zk_error,
)


def all_classes(base: type[Error]) -> list[type[Error]]:
    return [base, *[each for child in base.__subclasses__() for each in all_classes(child)]]


@pytest.mark.parametrize(
    ("base", "make", "codes"),
    [(ZkError, zk_error, ZkErrorCode), (BrokerError, broker_error, KafkaErrorCode)],
)
def test_every_class_has_its_own_code_and_is_created_from_it(base, make, codes) -> None:  # type: ignore[no-untyped-def]
    classes = [each for each in base.__subclasses__() if each.__module__ == errors.__name__]
    by_code = {int(each.code): each for each in classes}
    assert len(by_code) == len(classes), "two classes for one code"
    for code, each in by_code.items():
        made = make(code, "some text")
        advice = ": no ACL allows this operation" if "Authorization" in each.__name__ else ""
        assert type(made) is each and str(made) == f"some text{advice}"
        assert int(made.code) == code == codes(code)
        assert str(make(code)), "an error without a message has a default text"


def test_an_unknown_code_becomes_the_base_class_with_that_code() -> None:
    for made, base in ((zk_error(-9999), ZkError), (broker_error(9999), BrokerError)):
        assert type(made) is base
        assert str(made.code) in str(made)
    unknown = broker_error(KafkaErrorCode.UNKNOWN_SERVER_ERROR, "oops")
    assert (type(unknown), unknown.code) == (BrokerError, KafkaErrorCode.UNKNOWN_SERVER_ERROR)


def test_the_flags_are_consistent() -> None:
    for each in all_classes(Error):
        if each.refresh_metadata:
            assert each.retriable, (
                f"{each.__name__}: refreshing metadata is useful only for a retry"
            )
        if issubclass(each, TransportError):
            assert each.retriable and not each.definite, each.__name__
    for each in (errors.NodeExistsError, errors.BadVersionError, errors.MessageTooLargeError):
        assert each.definite and not each.retriable
    for each in (errors.BrokerRequestTimedOutError, errors.NotLeaderOrFollowerError):
        assert each.retriable and not each.definite
    assert errors.StorageFullError.retriable and errors.StorageFullError.definite


def test_an_error_about_a_subject_explains_its_code():
    known = broker_error_about(KafkaErrorCode.GROUP_ID_NOT_FOUND, "group 'g'")
    assert (known.code, str(known)) == (69, "group 'g': The group does not exist.")
    assert str(broker_error_about(9999, "t-0")) == "t-0: error 9999"
