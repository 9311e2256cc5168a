"""Compares verdicts on pairs of schemas with the tests in a checkout of Confluent's registry.

python -m tests.compat.registry.pairs DIRECTORY
"""

import json
import re
import sys
from collections import Counter
from pathlib import Path

from duolog_cluster.blocking import BlockingCluster
from tests.web_support import Http


def listed_pairs(root):
    for kind, pattern in ("JSON", "json-*/**/diff-*.json"), ("PROTOBUF", "proto*/**/diff-*es.json"):
        for path in sorted(root.glob(pattern)):
            text = re.sub(r",(\s*[}\]])", r"\1", path.read_text())  # some have trailing commas
            for case in json.loads(text, strict=False):
                old, new = (_side(kind, case, each) for each in ("original", "update"))
                yield kind, case["description"], "BACKWARD", [old], new, case["compatible"]


def _side(kind, case, side):
    schema = case[f"{side}_schema"]
    imports = {each["name"]: each["dependency"] for each in case.get(f"{side}_dependencies", ())}
    return (json.dumps(schema) if kind == "JSON" else schema), imports


def avro_pairs(root):
    """Read the assertions of a Java test."""
    source = next(root.glob("core/**/AvroCompatibilityTest.java")).read_text()
    schemas = {
        number: ("".join(map(json.loads, re.findall(r'"(?:[^"\\]|\\.)*"', text))), {})
        for number, text in re.findall(r"String schemaString(\d+) =(.*?);\n", source, re.S)
    }
    for test in source.split("@Test"):
        level = re.search(r"\.(\w+)_CHECKER", test)
        for verdict, name, call in re.findall(r'assert(True|False)\(\s*"(.*?)"(.*?);', test, re.S):
            new, *old = (schemas[each] for each in re.findall(r"schema(\d+)", call))
            yield "AVRO", name, level[1], old, new, verdict == "True"


def verdict_of(http, subject, kind, level, earlier, new):
    def send(path, text, imports):
        references = []
        for name, source in imports.items():
            found = send(f"/subjects/{subject}-{len(references)}/versions", source, {})
            references.append({**found, "name": name})
        return http.post(path, {"schemaType": kind, "schema": text, "references": references})

    for each in earlier:
        if "error_code" in (found := send(f"/subjects/{subject}/versions", *each)):
            return found["message"]
    http.put(f"/config/{subject}", {"compatibility": level})
    found = send(f"/compatibility/subjects/{subject}/versions", *new)
    return found.get("is_compatible", found.get("message"))


def main(root):
    agreed = Counter()
    with BlockingCluster() as cluster:
        http = Http(cluster.schema_registry_url)
        http.put("/config", {"compatibility": "NONE"})
        pairs = [*avro_pairs(root), *listed_pairs(root)]
        for at, (kind, name, *case, expected) in enumerate(pairs):
            found = verdict_of(http, f"pair-{at}", kind, *case)
            if found == expected:
                agreed[kind] += 1
            else:
                print(f"{kind} {name!r}: {found}, not {expected}")
    print(f"{agreed.total()} of {len(pairs)} verdicts agree (target: all): {dict(agreed)}")
    return agreed.total() < max(len(pairs), 200)


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
