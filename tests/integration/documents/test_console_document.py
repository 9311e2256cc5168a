"""The examples in `console.md` work as printed."""

import re
from pathlib import Path

from duolog_cluster.operations.records.expressions import check, evaluate

DOCUMENT = Path(__file__).resolve().parents[3] / "docs/use/console.md"


def test_each_filter_finds_its_record():
    values = ['{"state": "PAID", "total": 101}', '{"items": [{"name": "chair"}]}', "traced", None]
    fields = {
        "value": (["text"] * 4, values),
        "headers": [[("trace-id", "text", str(n + 5))] for n in range(4)],
        "offset": range(4),
    }
    filters = re.findall(r"^\| ``(.*)`` \|", DOCUMENT.read_text(), re.MULTILINE)
    assert len(filters) == len(values)
    for n, condition in enumerate(filters):
        found, _ = evaluate(condition, check(condition, "offset"), fields, 9)
        assert found == ([n], [([str(n)], [0])]), condition  # column 0 is a number
