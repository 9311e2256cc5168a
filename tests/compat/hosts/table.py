"""The hosts that docs/reference/hosts.md names, and how each one runs the program `shop`."""

from typing import NamedTuple

PYTEST = "python -m pytest -rP -W error::pytest.PytestWarning"


class Host(NamedTuple):
    name: str
    """Its first word occurs in the manual."""
    command: str = PYTEST
    """A line of the shell."""
    first: str = ""
    """The first statements of `conftest.py` and `main.py`."""
    around: str = "nullcontext()"
    """A context manager around the fixture and the test."""
    options: str = ""
    """Further arguments of the cluster."""
    form: str = "compiled"
    is_short: bool = False
    """Whether the short form of the check has this host."""


_ISOLATED = "isolated=True"
_OAUTH = "sasl_mechanism='OAUTHBEARER'"
_RESTORED = "with patch.dict(sys.modules): import shop"
_EARLY = "import duolog, duolog_cluster.testing.blocking, duolog_registry, duolog_console"

# fmt: off
HOSTS = (
    Host("Python", "python main.py", is_short=True),
    Host("pytest"),
    Host("pytest after duolog",
         f"python -c '{_EARLY}, pytest; exit(pytest.main())' -rP -W error::pytest.PytestWarning",
         is_short=True),
    Host("pytest-xdist", f"{PYTEST} -n 1"),
    Host("pytest-cov", f"{PYTEST} --cov=shop.orders", is_short=True),
    Host("pytest-cov before asyncio", form="interpreted",
         command=f"{PYTEST} --disable-plugin-autoload -p pytest_cov -p duolog -p duolog.errors "
         "--cov=shop.orders"),
    Host("coverage", "coverage run --source=shop.orders -m pytest -rP", form="interpreted"),
    Host("patch.dict", first=_RESTORED),
    Host("patch.dict after duolog", first=f"from duolog import Admin\n{_RESTORED}"),
    Host("typeguard", "python main.py", is_short=True,
         first="import duolog, typeguard; typeguard.install_import_hook("
               "['shop', 'duolog.producer.pure', 'duolog.consumer.pure'])"),
    Host("beartype",
         first="import duolog, beartype.claw; beartype.claw.beartype_package('shop')"),
    Host("Django", first="from django.conf import settings"),
    Host("freezegun", first="import freezegun", around="freezegun.freeze_time('2001-01-01')",
         options=_OAUTH),
    Host("time-machine", first="import time_machine",
         around="time_machine.travel(7_000_000_000, tick=False)", options=_OAUTH),
    Host("pyfakefs", first="from pyfakefs.fake_filesystem_unittest import Patcher",
         around="Patcher()", is_short=True),
    Host("gevent", "python -m gevent.monkey --module pytest -rP"),
    Host("eventlet", "python main.py", first="import eventlet; eventlet.monkey_patch()"),
    Host("blockbuster", first="import blockbuster", around="blockbuster.blockbuster_ctx()",
         options=_ISOLATED),
    Host("HTTPretty", first="import httpretty", around="httpretty.enabled()", options=_ISOLATED),
    Host("json.loads", around="patch('json.loads')", options=_ISOLATED),
    Host("pex",
         "pex --venv-repository $VIRTUAL_ENV duolog -P shop --exe main.py -o shop.pex "
         "&& python -m venv --without-pip empty && empty/bin/python shop.pex",
         options=_ISOLATED),
    Host("PyInstaller",
         "pyinstaller --log-level WARN main.py && dist/main/main", form="interpreted"),
)
# fmt: on
