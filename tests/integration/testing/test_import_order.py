"""The plugin never mixes compiled modules with their sources, which would crash the process."""

import subprocess
import sys

import pytest

from duolog_protocol.compiled import is_compiled

SUITE = """
import pytest

def test_the_codec_is_compiled():
    pytest.register_assert_rewrite("duolog_protocol.native")  # as for an installed wheel
    import duolog_protocol.native.decoding as codec
    assert not codec.__file__.endswith(".py")
"""
STARTS = {
    "an earlier plugin": "run('-p', 'duolog.errors')",
    "a script": "import duolog; run()",
    "a second run": "run('--collect-only'); import duolog; run()",
}
SCRIPT = """
import pytest

def run(*words):
    assert pytest.main(["-p", "no:asyncio", *words]) == 0
"""


@pytest.mark.slow
@pytest.mark.skipif(not is_compiled(), reason="this process is not compiled")
@pytest.mark.parametrize("importer", STARTS)
def test_duolog_may_be_imported_before_the_plugin(tmp_path, importer):
    (tmp_path / "test_suite.py").write_text(SUITE)
    command = [sys.executable, "-c", SCRIPT + STARTS[importer]]
    ended = subprocess.run(
        command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert "1 passed" in ended.stdout
