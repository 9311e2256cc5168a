"""Changes of settings: set, delete, append, subtract, replace."""

import pytest

from duolog_protocol.broker.admin_messages import ConfigChange, ConfigOperation, ConfigType
from duolog_protocol.errors import InvalidConfigError, InvalidRequestError
from kbroker.controller.pure.config_changes import changed_settings

SET, DELETE, APPEND, SUBTRACT = ConfigOperation
CURRENT = {"policy": "delete", "size": "5"}


def changed(*changes: ConfigChange, is_replacing: bool = False) -> dict[str, str]:
    return changed_settings(
        CURRENT,
        changes,
        is_replacing=is_replacing,
        type_of=lambda name: ConfigType.INT if name == "size" else ConfigType.LIST,
        defaults={"names": "a,b", "policy": "x"},
    )


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (ConfigChange("size", SET, "6"), {"policy": "delete", "size": "6"}),
        (ConfigChange("size", DELETE, None), {"policy": "delete"}),
        (ConfigChange("absent", DELETE, None), CURRENT),
        (ConfigChange("policy", APPEND, "compact,delete"), {**CURRENT, "policy": "delete,compact"}),
        (ConfigChange("policy", SUBTRACT, "delete,other"), {**CURRENT, "policy": ""}),
        (ConfigChange("names", APPEND, "c"), {**CURRENT, "names": "a,b,c"}),
        (ConfigChange("names", SUBTRACT, "a"), {**CURRENT, "names": "b"}),
    ],
)
def test_a_change_concerns_its_setting_only(change: ConfigChange, expected: dict[str, str]) -> None:
    assert changed(change) == expected


def test_a_replacing_request_drops_what_it_does_not_name() -> None:
    assert changed(ConfigChange("size", SET, "6"), is_replacing=True) == {"size": "6"}
    assert changed(is_replacing=True) == {}


def test_changes_that_make_no_sense_are_refused() -> None:
    with pytest.raises(InvalidConfigError, match="append is not allowed for config key: size"):
        changed(ConfigChange("size", APPEND, "6"))
    with pytest.raises(InvalidRequestError, match="duplicate config keys"):
        changed(ConfigChange("size", SET, "6"), ConfigChange("size", DELETE, None))
    with pytest.raises(InvalidRequestError, match="Null value not supported for : size"):
        changed(ConfigChange("size", SET, None))
    with pytest.raises(InvalidRequestError, match="Unknown operations type 9"):
        changed(ConfigChange("size", 9, "1"))
