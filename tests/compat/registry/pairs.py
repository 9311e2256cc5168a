"""Compares verdicts on pairs of schemas with the tests of Confluent's registry or of Karapace.

python -m tests.compat.registry.pairs CHECKOUT...
"""

import ast
import json
import re
import sys
from collections import Counter
from pathlib import Path

from duolog_cluster.testing.blocking import BlockingCluster
from tests.harness.web_client import Http

KARAPACE_DIFFERS = {
    *(f"{each} reads FALSE" for each in ("A_INT_OBJECT", "A_INT_B_INT_REQUIRED_OBJECT")),
    *(f"{each} reads FALSE" for each in ("NOT_OF_TRUE", "NOT_OF_EMPTY")),
    *(f"TRUE reads {each}" for each in ("NOT_OF_TRUE", "NOT_OF_EMPTY")),
    *(f"A_OBJECT reads {each}" for each in ("OBJECT", "PROPERTY_NAMES_ASTAR_OBJECT")),
    "PATTERN_PROPERTY_ASTAR_OBJECT reads B_INT_OBJECT",
    "TUPLE_OF_INT_OPEN reads ARRAY_OF_INT",
    "FALSE reads TRUE",
}
"""Readers and writers on which the guide documents another verdict."""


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


def karapace_pairs(root):
    """Read the assertions of a Python test without running it."""
    schemas = {
        each.targets[0].id: (each.value.args[0].value, {})
        for each in ast.parse((root / "tests/schemas/json_schemas.py").read_text()).body
        if isinstance(each, ast.Assign) and isinstance(each.value, ast.Call)
    }
    source = next(root.glob("tests/**/test_jsonschema_compatibility.py")).read_text()
    for each in ast.walk(ast.parse(source)):
        match each:
            case ast.Call(ast.Name(check)) if check.endswith("schemas_are_compatible"):
                given = {word.arg: ast.unparse(word.value) for word in each.keywords}
                reader, writer = given["reader"], given["writer"]
                if reader in schemas and writer in schemas:  # the others are variables of loops
                    name = f"{reader} reads {writer}".replace("_SCHEMA", "")
                    is_compatible = not check.startswith("not")
                    yield (
                        "JSON",
                        name,
                        "BACKWARD",
                        [schemas[writer]],
                        schemas[reader],
                        is_compatible,
                    )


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


def compare(root):
    """Print the verdicts that differ, and return whether all of them are documented."""
    if (root / "src/karapace").is_dir():
        pairs = list(karapace_pairs(root))
    elif (root / "json-schema-provider").is_dir():
        pairs = [*avro_pairs(root), *listed_pairs(root)]
    else:
        sys.exit(f"{root} is no checkout of confluentinc/schema-registry or Aiven-Open/karapace")
    agreed, documented = Counter(), 0
    with BlockingCluster() as cluster:
        http = Http(cluster.schema_registry_url)
        http.put("/config", {"compatibility": "NONE"})
        for at, (kind, name, *case, expected) in enumerate(pairs):
            found = verdict_of(http, f"pair-{at}", kind, *case)
            if found == expected:
                agreed[kind] += 1
            elif name in KARAPACE_DIFFERS and isinstance(found, bool):
                documented += 1
            else:
                print(f"{kind} {name!r}: {found}, not {expected}")
    print(
        f"{root}: {agreed.total()} of {len(pairs)} verdicts agree {dict(agreed)}, "
        f"{documented} differ as documented (target: no others)"
    )
    return agreed.total() + documented >= max(len(pairs), 200)


if __name__ == "__main__":
    results = [compare(Path(each)) for each in sys.argv[1:]]
    sys.exit(not all(results) if results else __doc__)
