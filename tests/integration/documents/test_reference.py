"""The generated pages of docs/reference are current, and nothing gets there undescribed."""

import argparse
import re
from dataclasses import dataclass

import pytest
from docs.tools import commands, metrics, reference, settings
from docs.tools.declarations import constructor
from docs.tools.markdown import UndocumentedError, inline, prose, table

import duolog
from duolog_cluster import sim, testing
from duolog_runtime.daemon.config import help_text
from kbroker.settings.broker_config import BrokerConfig
from zkserver.config import ServerConfig
from zkserver.requests.config import CoreConfig


@dataclass(frozen=True)
class Example:
    """Settings of an example."""

    SUBJECTS = {"Network": "port tls_*"}  # noqa: RUF012

    tls_file: str = ""
    """File with a certificate."""
    port: int = 1
    """Port to listen on."""
    colour: str = ""
    """A setting that no subject names."""


def test_the_pages_are_current() -> None:
    current, stored = reference.current_pages(), reference.stored_pages()
    stale = sorted(x for x in current.keys() | stored.keys() if current.get(x) != stored.get(x))
    assert not stale, "the source has changed: run `make reference`, and commit the pages"


def test_the_pages_have_every_flag_and_every_exported_name() -> None:
    pages = reference.stored_pages()
    for page, classes in (
        ("kbroker-settings.md", (BrokerConfig,)),
        ("zkserver-settings.md", (ServerConfig, CoreConfig)),
    ):
        flags = re.findall(r"^  (--\S+)", help_text(classes, "X_"), re.MULTILINE)
        assert len(flags) > 80
        assert sorted(re.findall(r"^\| `(--[^`]+)`", pages[page], re.MULTILINE)) == sorted(flags)
    api = "".join(text for name, text in pages.items() if name.startswith("python-api/"))
    names = [*duolog.__all__, *testing.__all__, *sim.__all__]
    assert [x for x in names if f"\n## {x}\n" not in api and f"\n| `{x}` |" not in api] == []


def test_the_names_of_zkservers_metrics_are_unique() -> None:
    part = reference.stored_pages()["metrics.md"].partition("\n## zkserver\n")[2]
    names = re.findall(r"^\| `(\w+)`", part, re.MULTILINE)
    assert len(names) == len(set(names)) > 40


def test_a_setting_needs_a_subject() -> None:
    with pytest.raises(UndocumentedError, match=r"colour has no subject: .* Example\.SUBJECTS"):
        settings.grouped(Example)


def test_help_has_the_order_of_the_subjects() -> None:
    found = re.findall(r"^(\w+:|  --\S+)", help_text((Example,), "X_"), re.MULTILINE)
    assert found == ["usage:", "  --colour", "Network:", "  --port", "  --tls-file"]


def test_a_metric_needs_a_meaning() -> None:
    with pytest.raises(UndocumentedError, match="the metric a_total has no help text"):
        metrics.Entry("a_total", "counter", (), "").cells()


def test_an_argument_needs_a_help_text() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("-n", "--count", metavar="N")
    with pytest.raises(UndocumentedError, match="duolog x: -n, --count N has no help text"):
        commands.Command("duolog x", "", parser).rows()


def test_texts_stay_literal() -> None:
    text = "'<default>' or * in\n_schemas, a_b, `<a>*`; see --all"
    assert inline(text) == r"'\<default>' or \* in \_schemas, a_b, `<a>*`; see `--all`"
    assert table(["A"], [["`x|y`"]]) == "| A |\n| --- |\n| `x\\|y` |"


def test_docstrings_keep_their_lists_and_examples() -> None:
    text = "Do it:\n\n    f(1)\n\nModes:\n- one,\n  long\n- two\n\nArgs:\n    a: first\n        too"
    assert prose(text, "python").split("\n\n") == [
        "Do it:",
        "```python\nf(1)\n```",
        "Modes:",
        "- one, long\n- two",
        "Arguments:",
        "- `a`: first too",
    ]


def test_a_constructor_is_found_beside_its_form_for_type_checkers():
    assert constructor(duolog.BlockingProducer) is duolog.BlockingProducer.__init__
