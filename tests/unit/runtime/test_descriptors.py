import subprocess
import sys

PROGRAM = """
import os, resource, sys
from duolog_runtime.descriptors import hold_spares
from duolog_runtime.disk.files import RealFiles
from duolog_runtime.logs import DaemonLogs

resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))
hold_spares()
try:
    while True:
        os.open(os.devnull, os.O_RDONLY)
except OSError:
    pass
files, log = RealFiles(), DaemonLogs().logger()
for number in range(20):
    files.open(f"{sys.argv[1]}/{number}", create=True).close()
    files.sync_dir(sys.argv[1])
log.warning("files_written", count=len(files.list(sys.argv[1])))
"""


def test_files_and_the_first_log_line_get_descriptors_when_all_are_taken(tmp_path):
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, tmp_path], capture_output=True, text=True, check=False
    )
    assert '"count": 20' in done.stderr, done.stderr
