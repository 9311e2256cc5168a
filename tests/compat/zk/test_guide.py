"""The guide names existing settings, and its examples are well-formed.

`make zookeeper-tools` runs the examples, because they need clients in other languages.
"""

import re

import pytest

from duolog_runtime.daemon.config import field_docs
from zkserver.config import ServerConfig
from zkserver.requests.config import CoreConfig

from .guide import GUIDE, PRINTED_ADDRESS, RUNNERS, ExampleError, all_examples, examples

FLAGS_OF_OTHER_NAMES = {"--data", "--config", "--help"}


def test_all_flags_in_the_guide_exist() -> None:
    names = {*field_docs(ServerConfig), *field_docs(CoreConfig)}
    flags = {f"--{name.replace('_', '-')}" for name in names} | FLAGS_OF_OTHER_NAMES
    named = set(re.findall(r"(?<![\w-])--[a-z][a-z0-9-]+", GUIDE.read_text()))
    assert named
    assert named <= flags, sorted(named - flags)


def test_the_guide_has_an_example_for_each_client() -> None:
    found = all_examples()
    assert {each.language for each in found} == {"console", *RUNNERS}
    for each in found:
        assert PRINTED_ADDRESS in each.program
        assert each.output or each.language == "console"


def test_an_example_without_output_is_an_error() -> None:
    with pytest.raises(ExampleError, match="no text block after the go example"):
        examples("```go\nx\n```\n\n```java\ny\n```\n")
