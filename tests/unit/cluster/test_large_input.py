"""Long input to the command: it is split in linear time, or refused at its limit."""

import random
import shlex

import pytest

from duolog import Error
from duolog_cluster.cli.common.text_input import read_whole
from duolog_cluster.cli.zk.verbs import _split

pytestmark = pytest.mark.one_loop


def outcome(split, line):
    try:
        return split(line)
    except ValueError:
        return None


def test_a_line_of_a_multi_is_split_as_by_shlex():
    rng = random.Random(0)
    for _ in range(3000):
        line = "".join(rng.choices("ab  \t\\\\''\"\"$#é", k=rng.randrange(10)))
        assert outcome(_split, line) == outcome(shlex.split, line), line


def test_long_and_deep_words_are_split():
    long, deep = "x" * 1_000_000, "[" * 100_000
    assert _split(f'set "{long}" {deep} {{"a":"b"}}') == ["set", long, deep, '{"a":"b"}']


async def test_a_file_is_read_up_to_its_limit(tmp_path):
    (tmp_path / "file").write_bytes(bytes(100_000))
    assert len(await read_whole(str(tmp_path / "file"), 100_000, "a plan")) == 100_000
    with pytest.raises(Error, match="has more than 99,999 bytes, the maximum for a plan"):
        await read_whole(str(tmp_path / "file"), 99_999, "a plan")
