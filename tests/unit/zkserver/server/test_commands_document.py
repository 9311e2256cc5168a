"""`zkserver-commands.md` lists exactly the existing four-letter words and HTTP commands."""

import re

from tests.harness import ROOT
from zkserver.config import FOUR_LETTER_WORDS, ServerConfig
from zkserver.server.commands import COMMANDS
from zkserver.server.four_letter_words import WORDS

TEXT = (ROOT / "docs/operate/zkserver-commands.md").read_text()
ROWS = [line.split("|")[2:4] for line in TEXT.splitlines() if line.startswith("| ")]


def names(text: str) -> set[str]:
    return set(re.findall(r"`(\w+)`", text))


def test_the_words_and_those_that_are_answered_by_default() -> None:
    assert names(" ".join(words for words, _ in ROWS)) == WORDS.keys() == set(FOUR_LETTER_WORDS)
    (defaults,) = re.findall(r"The default words are ([^.]*)", TEXT)
    assert names(defaults) == set(ServerConfig(data_directory="d").four_letter_words)


def test_all_names_of_a_command_are_in_one_row() -> None:
    rows = [names(" ".join(row)) for row in ROWS]
    assert set().union(*rows) - {"vrfy"} == {name for each in COMMANDS for name in each.names}
    for each in COMMANDS:
        assert any(set(each.names) <= row for row in rows), each.names


def test_the_commands_that_refuse_get() -> None:
    refusing = [each.names[0] for each in COMMANDS if "GET" not in each.methods]
    assert re.findall(r"`(\w+)` needs POST", TEXT) == refusing
