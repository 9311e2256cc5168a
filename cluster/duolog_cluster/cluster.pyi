# For type checkers. At run time, `duolog_protocol.moved` resolves this path.
from .testing.cluster import *  # noqa: F403
