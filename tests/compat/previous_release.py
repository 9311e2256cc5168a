"""Run the previous release's examples and public tests on today's code. Arguments go to pytest.

A test file is public if it imports only public modules of duolog. A test in it is public unless it
names a private attribute or patches something. The tests of the examples are among them.
"""

import ast
import re
import shutil
import subprocess
import sys
import tempfile
from fnmatch import fnmatch
from functools import cache
from pathlib import Path
from xml.etree import ElementTree

from duolog_protocol.moved import MOVED
from tests.harness import ROOT
from tests.harness.releases import unpack

SOURCES = ("protocol", "runtime", "client", "zkserver", "kbroker", "registry", "cluster", "console")
FOLDERS = ("tests/integration", "tests/unit/client", "tests/unit/cluster")
PRIVATE = re.compile(r"(?<!self)\._[a-zA-Z]|\bsetattr\(|\bpatch\b")
_VERDICTS = "chaos has a baseline in place of verdicts, and its summary has other words"
EXPECTED = {
    "*::test_the_examples_fail_only_with_chaos_and_their_bugs": _VERDICTS,
    "*::test_a_failure_is_shrunk_and_fixtures_are_spared": _VERDICTS,
    "*::test_shrinking_follows_the_mark_and_blames_no_fault_for_other_causes": _VERDICTS,
    "*::test_each_failure_gets_a_verdict*": _VERDICTS,
    "*::test_the_end_of_a_thread_or_a_task_is_not_excused": _VERDICTS,
    "test_backup_document::*": "after a restore, `health` fails until retention is resumed",
    "*::test_servers_that_hang_or_refuse_*": "passes a Namespace to an inner function of a command",
}
"""Patterns of the tests that fail on purpose, each with the reason."""
LEFT_OUT = {
    "test_a_broker_refuses_the_directory_of_another_cluster_or_broker": (
        "would never end, because a broker at an empty zkserver now waits for a rebuild"
    ),
    "test_the_guides_for_contributors_name_only_existing_files": "checks the former source tree",
}


@cache
def public_modules():
    text = "".join(each.read_text() for each in ROOT.glob("tests/golden/public-surface*.txt"))
    listed = {*re.findall(r"(?m)^import (.*)", text), "kbroker.config", "kbroker.server.broker"}
    packages = {"duolog", "duolog_cluster", "duolog_cluster.testing", "duolog_protocol"}
    return packages | listed | {MOVED[each] for each in listed & MOVED.keys()}


def public_tests(release):
    """Yield the ids of the tests that use only public names."""
    for path in sorted(each for x in FOLDERS for each in (release / x).rglob("test_*.py")):
        tree = ast.parse(path.read_text())
        if all(map(_is_public, _modules(tree.body))):
            for node in tree.body:
                is_test = (
                    getattr(node, "name", "").startswith("test_") and node.name not in LEFT_OUT
                )
                is_private = PRIVATE.search(ast.unparse(node))
                if is_test and not is_private and all(map(_is_public, _modules(ast.walk(node)))):
                    yield f"{path.relative_to(release)}::{node.name}"


def _modules(nodes):
    for node in nodes:
        if isinstance(node, ast.Import):
            yield from (each.name for each in node.names)
        elif isinstance(node, ast.ImportFrom) and not node.level:
            yield node.module


def _is_public(module):
    is_ours = module.startswith(("duolog", "kbroker", "zkserver", "docs"))
    return not is_ours or module in public_modules()


def main(words):
    with tempfile.TemporaryDirectory() as scratch:
        unpack(release := Path(scratch))
        for each in SOURCES:
            shutil.rmtree(release / each)
            (release / each).symlink_to(ROOT / each)
        for each in release.glob("tests/harness/*.py"):  # it starts web servers by a private name
            each.write_text(each.read_text().replace("._parser().parse_args(", ".options_of("))
        options = ["-n3", "--dist=worksteal", "--tb=short", "--junitxml=report.xml"]
        options += ["-m", "not (long and sweep)", "-k", "not [asyncio and not -asyncio"]
        command = [sys.executable, "-m", "pytest", *options, *words, *public_tests(release)]
        if status := subprocess.call(command, cwd=release) & ~1:
            return status
        cases = list(ElementTree.parse(release / "report.xml").iter("testcase"))
    failed = {
        f"{each.get('classname').rpartition('.')[2]}::{each.get('name')}"
        for each in cases
        if {part.tag for part in each} & {"failure", "error"}
    }
    problems = [f"broken: {x}" for x in sorted(failed) if not any(fnmatch(x, p) for p in EXPECTED)]
    for name, reason in LEFT_OUT.items():
        print(f"left out: {name}: {reason}")
    for pattern, reason in EXPECTED.items():
        if any(fnmatch(each, pattern) for each in failed):
            print(f"expected: {pattern}: {reason}")
        elif not words:
            problems.append(f"passes, so remove it from EXPECTED: {pattern}")
    print(
        *problems, f"{len(cases)} tests, {len(failed)} differ, {len(problems)} problems", sep="\n"
    )
    return int(bool(problems))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
