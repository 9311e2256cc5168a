"""The README, the tutorial and the guides' tests. docs/platforms.md names the steps that differ."""

import re
import shlex
import shutil
from contextlib import closing

import pytest

from tests.first_use.pages import PROCESS_ID, Command, File, ServerOutput, has_lines, steps_of
from tests.harness import ROOT
from tests.harness.documents import blocks
from tests.harness.waits import poll

from .console import CTRL_C, Console
from .support import kill, program, run

LEFT_OUT = re.compile(r"docker |make |python3 -m venv|\. ~/|pip install|mkdir ~/|\w+ --data ")
"""The environment of these tests is the result of the installation. The README offers the separate
daemons as an alternative to `duolog up`, which keeps running here."""
ON_WINDOWS = {
    r"/tmp/duolog-\S+": "...",
    "killed by SIGKILL": "killed",
    r"kill -USR1 \d+": "pressing r in this window",
}
"""How the outputs differ from those that the pages show."""


def text_of(page):
    return (ROOT / page).read_text(encoding="utf-8")


class Reader:
    def __init__(self, directory):
        self._directory = directory
        self._server = None
        self._process_ids = {}
        """The real process id for each one in the page."""

    def do(self, step):
        match step:
            case File(name, text):
                (self._directory / name).write_text(text, encoding="utf-8")
            case ServerOutput(shown):
                self._server.wait_for(lambda output: has_lines(output, _for_windows(shown)))
            case Command(line, shown) if not LEFT_OUT.match(line):
                self._type(shlex.split(line, comments=True), _for_windows(shown))

    def _type(self, words, shown):
        match words:
            case ["duolog", "up", *options]:
                self._start(options, shown)
            case ["kill", "-9", process_id]:
                kill(self._process_ids[process_id])
            case ["kill", "-USR1", _]:
                self._server.press("r")
            case ["duolog", _, "describe", *_]:  # a script types faster than a person
                poll(lambda: has_lines(run(*words), shown), 60)
            case _:
                printed = self._run(words, may_fail=bool(shown))
                assert has_lines(printed, shown), f"{words}: shown:\n{shown}\nprinted:\n{printed}"

    def _run(self, words, *, may_fail):
        match words:
            case ["printf", text, "|", *command]:
                return run(*command, stdin=text.replace("\\n", "\n"))
            case ["echo", text, "|", *command]:
                return run(*command, stdin=f"{text}\n")
            case [*command, "|", "sort"]:
                return "\n".join(sorted(run(*command).splitlines()))
        return run(*words, cwd=self._directory, status=None if may_fail else 0)

    def _start(self, options, shown):
        self.close()
        self._server = Console(program("duolog"), "up", *options)
        self._server.wait_for(lambda output: "Ctrl-C stops" in output)
        assert has_lines(self._server.output, shown), self._server.output
        ids = (PROCESS_ID.findall(text) for text in (shown, self._server.output))
        self._process_ids = dict(zip(*ids, strict=False))

    def close(self):
        server, self._server = self._server, None
        if server is not None:
            with server:
                server.press(CTRL_C)
                assert server.wait() == 0, server.output


def _for_windows(shown):
    for pattern, replacement in ON_WINDOWS.items():
        shown = re.sub(pattern, replacement, shown)
    return shown


@pytest.mark.parametrize("page", ["README.md", "docs/tutorial.md"])
def test_a_page_works_as_it_shows(page, tmp_path):
    shutil.copytree(ROOT / "examples", tmp_path / "examples")
    with closing(Reader(tmp_path)) as reader:
        for step in steps_of(text_of(page)):
            reader.do(step)


@pytest.mark.parametrize("guide", ["test-your-program.md", "faults.md", "chaos.md"])
def test_the_tests_of_a_guide_pass(guide, tmp_path):
    text = text_of(f"docs/test/{guide}")
    for number, example in enumerate(blocks(text, "python")):
        (tmp_path / f"test_example_{number}.py").write_text(example, encoding="utf-8")
    assert f"{text.count('def test_')} passed" in run("pytest", cwd=tmp_path)
