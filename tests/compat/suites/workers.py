"""Runs tests in JVMs. Each JVM has its own network, processes and temporary directory."""

import json
import os
import select
import subprocess
import sys
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from itertools import groupby
from typing import NamedTuple

from tests.harness import ROOT

SILENCE_SECONDS = 700
"""Time without a result after which a JVM counts as hanging. Some tests allow themselves 600 s."""
_NAMESPACES = ("unshare", "--net", "--pid", "--fork", "--mount-proc", "--kill-child")


class Jvm(NamedTuple):
    """A program that reads lines `CLASS METHOD...`, and writes a line of JSON for each method.

    Then it writes `next` if it can run further tests, and else `spent`.
    """

    launcher: str
    """The module that runs the command, and forks the servers."""
    command: list
    methods_at_once: int


def run_tests(jvm, tests, out, *, jobs, on_result):
    """Call `on_result` for each of `tests`, from several threads. The logs go into `out`."""
    (out / "tmp").mkdir(parents=True, exist_ok=True)
    command = [*_NAMESPACES, sys.executable, "-m", jvm.launcher, *jvm.command]
    queue = deque()
    for _, members in groupby(tests, lambda each: each.rpartition(".")[0]):
        names = list(members)
        for start in range(0, len(names), jvm.methods_at_once):
            queue.append(names[start : start + jvm.methods_at_once])
    with ThreadPoolExecutor(jobs) as pool:
        try:
            list(pool.map(lambda _: _work(command, queue, out, on_result), range(jobs)))
        finally:
            queue.clear()


def _work(command, queue, out, on_result):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    environ = os.environ | {"PYTHONPATH": str(ROOT)}
    while queue:
        with (
            (out / "output.log").open("a") as log,
            subprocess.Popen(command, cwd=out, env=environ, stderr=log, **pipes) as jvm,
        ):
            try:
                while queue and _run_part(jvm, queue.popleft(), on_result):
                    pass
            finally:
                jvm.kill()


def _run_part(jvm, tests, on_result):
    """Run tests of one class. Returns whether the JVM can run further ones."""
    words = [tests[0].rpartition(".")[0], *(each.rpartition(".")[2] for each in tests)]
    os.write(jvm.stdin.fileno(), " ".join(words).encode() + b"\n")
    while select.select([jvm.stdout], [], [], SILENCE_SECONDS)[0] and (
        line := jvm.stdout.readline()
    ):
        if line in (b"next\n", b"spent\n"):
            return line == b"next\n"
        if line.startswith(b"{"):
            result = json.loads(line)
            tests.remove(result["test"])
            on_result(result)
    for each in tests:
        trace = "the JVM has ended or hangs: see output.log"
        on_result({"test": each, "status": "FAILED", "notes": [], "trace": trace})
    return False
