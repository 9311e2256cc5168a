"""The scripts whose results are published, and their files in bench/published."""

import json
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any, Final, NamedTuple

from tests.harness.processes import NoFigureError

from .session import Row

MAX_SPAN: Final = timedelta(days=1)
"""Maximum time between two results of one page."""


class Script(NamedTuple):
    """The arguments of a published measurement, and those that a trial adds."""

    arguments: str
    trial: str = ""
    names_its_setup: bool = False
    """Its table states its own date and processor, so it can be published separately."""
    needs_originals: bool = True
    """It may need Apache's servers, or the load generators in C."""


_FEW_RECORDS: Final = "--count 20000 --singles 50 --seconds 0"
SCRIPTS: Final = {
    "shapes": Script(
        "keyed single lockstep_none lockstep_lz4 keyed_synced single_synced --seconds 2 --pairs 5",
        "--seconds 0.1",
    ),
    "kafka_clients": Script("--count 300000 --singles 1000 --seconds 0.5 --pairs 5", _FEW_RECORDS),
    "replication": Script(
        "--only rates --count 100000 --singles 1000 --seconds 0.5 --pairs 5", _FEW_RECORDS
    ),
    "disks": Script("--disks 3 --pairs 3", "--seconds 0.1"),
    "python_clients": Script("--peers confluent-kafka aiokafka --pairs 5"),
    "zk_throughput": Script("--jvm-warmup 2 --until-steady --pairs 3", "--seconds 0.1"),
    "zk_scale": Script("--pairs 1", "--znodes 10000 --sessions 100"),
    "failover": Script("duolog librdkafka --times 3", "--times 1"),
    "fixture": Script("--pairs 3"),
    "syncs": Script("--pairs 3", "--sync 5 --times 1", names_its_setup=True),
    "planned": Script("--pairs 1", names_its_setup=True),
    "overload": Script("--seconds 60", "--seconds 1", names_its_setup=True),
    "small_traffic": Script(
        "--pairs 3", "--records 1000", names_its_setup=True, needs_originals=False
    ),
    "commands": Script("--pairs 3", "--scale 0.01", names_its_setup=True, needs_originals=False),
}


def _path(directory: Path, script: str) -> Path:
    return directory / "published" / f"{script}.json"


def store(directory: Path, script: str, saved: dict[str, Any]) -> None:
    """Replace the results of one script."""
    path = _path(directory, script)
    path.parent.mkdir(exist_ok=True)
    path.write_text(json.dumps(saved, indent=1) + "\n")


class Results:
    """The stored results of all scripts."""

    def __init__(self, directory: Path) -> None:
        """Read the files. Raises NoFigureError unless all are from one setup and one day."""
        paths = {name: _path(directory, name) for name in SCRIPTS}
        self.runs = {name: json.loads(p.read_text()) for name, p in paths.items() if p.exists()}
        joint = [name for name, script in SCRIPTS.items() if not script.names_its_setup]
        if absent := [name for name in joint if name not in self.runs]:
            raise _to_repeat("results are missing", absent)
        self.joint_runs = {name: self.runs[name] for name in joint}
        """The runs that `date` and `setup` describe."""

        times = {name: datetime.fromisoformat(run["at"]) for name, run in self.joint_runs.items()}
        newest = max(times, key=lambda name: times[name])
        self.date = times[newest].date()
        self.setup = _environment(self.runs[newest])
        outdated = [
            name
            for name, run in self.joint_runs.items()
            if _environment(run) != self.setup or times[newest] - times[name] > MAX_SPAN
        ]
        if outdated:
            raise _to_repeat(f"results are from another day or setup than {newest}", outdated)

    def row(self, script: str, what: str) -> Row:
        """Return the first row with this title. Raises NoFigureError."""
        for each in self.runs[script]["rows"]:
            if each["what"] == what:
                return Row(**each)
        raise _to_repeat(f"the row {what!r} is missing", [script])


def _environment(run: dict[str, Any]) -> dict[str, str]:
    """Return the setup without duolog's version, which the page gives for each script."""
    return {name: text for name, text in run["setup"].items() if name != "duolog"}


def _to_repeat(problem: str, scripts: list[str]) -> NoFigureError:
    return NoFigureError(f'{problem}: run make bench ARGS="publish {" ".join(scripts)}"')
