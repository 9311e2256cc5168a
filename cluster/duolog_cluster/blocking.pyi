# For type checkers. At run time, `duolog_protocol.moved` resolves this path.
from .testing.blocking import *  # noqa: F403
