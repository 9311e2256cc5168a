"""Write the tables of bench/README.md, and ratios.svg, from the results in bench/published.

    python -m bench.page [DIRECTORY]

Each table follows its line `<!-- generated: NAME -->`. All other text stays as it is.
"""

import argparse
import re
import sys
from pathlib import Path

from tests.harness.processes import NoFigureError

from . import chart
from .common.results import SCRIPTS, Results
from .common.session import HERE
from .tables import TABLES, markdown


def write(directory: Path) -> None:
    """Update the page and the chart in a directory. Raises NoFigureError."""
    results, readme = Results(directory), directory / "README.md"
    text = readme.read_text("utf-8")
    for name, table in TABLES.items():
        if name in SCRIPTS and name not in results.runs:
            continue  # it is published separately, and has not been yet
        marker = f"<!-- generated: {name} -->"
        old = re.search(rf"{marker}\n(\n(\|.*\n)+)?", text)
        if old is None:
            raise NoFigureError(f"{readme} lacks the line {marker}: add it")
        text = text.replace(old[0], f"{marker}\n\n{markdown(table(results))}")
    chart.write(directory, results)
    readme.write_text(text, "utf-8")
    print(f"wrote {readme} and its chart")


def main() -> int:
    """Run the command and return the exit status."""
    options = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    options.add_argument("directory", nargs="?", type=Path, default=HERE, help="a copy of bench/")
    try:
        write(options.parse_args().directory)
    except NoFigureError as error:
        print(error, file=sys.stderr)
        return 2
    return 0


if __name__ == "__main__":
    sys.exit(main())
