"""Each dialog is refused for a namesake of its target, and otherwise makes its change."""

import re
from typing import NamedTuple

import pytest
from playwright.sync_api import expect

from duolog import AclBinding
from duolog_console.server import CHANGES
from tests.browser.steps import DIALOG, open_dialog, press, shows
from tests.harness.operator import (
    NEW_GROUP,
    NEW_SUBJECT,
    NEW_TOPIC,
    NEW_TRANSACTION,
    NEW_USER,
    NEW_ZNODE,
    new_topic,
    prepared,
    running_operator,
)


class Dialog(NamedTuple):
    """A page, the buttons that the user presses there, and what others do before the last one."""

    route: str
    page: str
    buttons: str
    namesake: tuple[str, ...]
    fields: dict[str, str] | None = None


TOPIC, RECORD = "/topic?name=a", "/topic?name=a&record=0-0"
SUBJECT, ZNODE = "/schema?subject=s", "/znodes?path=/app"
REFUSAL = re.compile("has changed|already exists|does not exist|no such ACL")
UNUSED_ACL = AclBinding("User:zoe", "READ", "TOPIC", "z")._asdict()
PASSWORD = {"password": "black-tea"}
DIALOGS = [
    Dialog("topic/create", "/topics", "Create topic, Create", ("topic create c",), {"name": "c"}),
    Dialog(
        "topic/alter",
        f"{TOPIC}&tab=settings&filter=segment.ms",
        "Edit, Save",
        NEW_TOPIC,
        {"value": "1d"},
    ),
    Dialog(
        "topic/grow",
        f"{TOPIC}&tab=partitions",
        "Add partitions, Add",
        NEW_TOPIC,
        {"partitions": "2"},
    ),
    Dialog("topic/empty", TOPIC, "Empty topic, Delete records", NEW_TOPIC),
    Dialog("topic/delete", TOPIC, "Delete topic, Delete", NEW_TOPIC),
    Dialog(
        "topic/delete",
        "/topics",
        "Delete by pattern, Preview, Delete",
        NEW_TOPIC,
        {"pattern": "a*"},
    ),
    Dialog("topic/produce", TOPIC, "Produce record, Produce", NEW_TOPIC, {"value": "x"}),
    Dialog("topic/produce", RECORD, "Send again, Produce", NEW_TOPIC, {"to": "b"}),
    Dialog("topic/produce", RECORD, "Edit and send, Produce", NEW_TOPIC, {"to": "b", "value": "x"}),
    Dialog("topic/resend", TOPIC, "Resend, Send all, Send all", NEW_TOPIC, {"to": "b"}),
    Dialog("topic/resend", TOPIC, "Resend, Send all, Send all", new_topic("b"), {"to": "b"}),
    Dialog("group/reset", "/group?name=g", "Reset offsets, Preview, Apply", NEW_GROUP),
    Dialog("group/delete", "/group?name=g", "Delete group, Delete", NEW_GROUP),
    Dialog(
        "group/delete",
        "/groups",
        "Delete by pattern, Preview, Delete",
        NEW_GROUP,
        {"pattern": "g*"},
    ),
    Dialog("transaction/abort", "/transactions", "Abort, Abort", NEW_TRANSACTION),
    Dialog(
        "schema/register",
        SUBJECT,
        "New version, Register",
        NEW_SUBJECT,
        {"schema": '["string", "long"]'},
    ),
    Dialog(
        "schema/level",
        SUBJECT,
        "Set compatibility, Save",
        NEW_SUBJECT,
        {"compatibility": "FORWARD"},
    ),
    Dialog("schema/delete", SUBJECT, "Delete version, Delete", NEW_SUBJECT),
    Dialog("subject/delete", SUBJECT, "Delete subject, Delete", NEW_SUBJECT),
    Dialog(
        "user/create",
        "/security",
        "Create user, Save",
        ("user set eve --new-password-file password",),
        {"name": "eve"} | PASSWORD,
    ),
    Dialog("user/set", "/security?filter=ann", "Set password, Save", NEW_USER, PASSWORD),
    Dialog("user/set", "/security?filter=ann", "Set password, Save", NEW_USER[:1], PASSWORD),
    Dialog("user/delete", "/security?filter=ann", "Delete, Delete", NEW_USER),
    Dialog(
        "acl/create",
        "/security?tab=acls",
        "Create ACL, Create",
        (),
        {"principal": "User:eve", "resource_name": "a"},
    ),
    Dialog(
        "acl/delete", "/security?tab=acls&filter=ann", "Delete, Delete", ("acl remove ann --all",)
    ),
    Dialog("znode/create", ZNODE, "Create child, Create", NEW_ZNODE, {"name": "new"}),
    Dialog("znode/set", ZNODE, "Edit data, Save", NEW_ZNODE, {"data": "mine"}),
    Dialog("znode/acls", ZNODE, "Edit ACL, Save", NEW_ZNODE, {"acls": "world:anyone:cdra"}),
    Dialog("znode/delete", ZNODE, "Delete znode, Delete", NEW_ZNODE),
]


@pytest.fixture(scope="module")
def servers():
    with running_operator() as operator:
        yield operator


@pytest.fixture(scope="module")
def url(servers):
    return f"http://{servers.http.address}"


@pytest.fixture
def operator(servers, page, tmp_path, monkeypatch):
    page.add_init_script(f"localStorage.session = '{servers.http.headers['X-Session']}'")
    with prepared(servers, tmp_path, monkeypatch):
        yield servers


def fill_in(page, operator, dialog):
    """Take all steps but the last, and return the name of its button."""
    opener, *previews, verb = dialog.buttons.split(", ")
    operator.http.change("acl/create", UNUSED_ACL)  # the console then reads everything
    page.goto(dialog.page)
    open_dialog(page, opener)
    for name, value in (dialog.fields or {}).items():
        field = page.locator(f"{DIALOG} [name={name}]")
        (field.select_option if name == "compatibility" else field.fill)(value)
    for name in previews:
        press(page, name)
        shows(page, "This ", f"{DIALOG} .plan")
    return verb


def test_each_route_has_a_dialog():
    assert {dialog.route for dialog in DIALOGS} == CHANGES.keys()


def case_of(dialog):
    """CI tries one dialog for each source of a fingerprint: a page, and a plan."""
    marks = (
        ()
        if dialog.route in ("topic/grow", "schema/level")
        else (pytest.mark.long, pytest.mark.costly)
    )
    return pytest.param(dialog, id=f"{dialog.route} {dialog.buttons}", marks=marks)


@pytest.mark.parametrize("dialog", [case_of(dialog) for dialog in DIALOGS])
def test_a_dialog_changes_its_target_and_no_namesake(page, operator, dialog):
    if dialog.route == "transaction/abort":
        operator.begin_transaction()
    if dialog.namesake:
        verb = fill_in(page, operator, dialog)
        theirs = operator.interfere(dialog.namesake)
        press(page, verb)
        expect(page.locator("dialog:modal [role=alert]")).to_contain_text(REFUSAL)
        assert operator.state() == theirs
        if dialog.route != "transaction/abort":
            operator.prepare()

    verb = fill_in(page, operator, dialog)
    before = operator.state()
    with page.expect_response(lambda x: x.url.endswith(f"/api/{dialog.route}") and x.ok):
        press(page, verb)
    expect(page.locator("dialog:modal")).to_have_count(0)
    assert operator.state() != before
