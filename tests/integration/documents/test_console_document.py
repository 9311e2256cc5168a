"""The examples in `console.md` work as printed."""

import re
from pathlib import Path

from duolog_cluster.operations.records.expressions import check, evaluate

DOCUMENT = Path(__file__).resolve().parents[3] / "docs/use/console.md"


def test_each_filter_finds_its_record():
    values = ['{"state": "PAID", "total": 101}', '{"items": [{"name": "chair"}]}', "traced", None]
    records = [
        (None, text and ("text", text), [("trace-id", ("text", str(n + 5)))], 0, n, 0)
        for n, text in enumerate(values)
    ]
    filters = re.findall(r"^\| ``(.*)`` \|", DOCUMENT.read_text(), re.MULTILINE)
    assert len(filters) == len(values)
    for n, condition in enumerate(filters):
        found, _ = evaluate(condition, check(condition, "offset"), records, 9)
        assert list(filter(None, found)) == [([str(n)], [0])], condition  # column 0 is a number
