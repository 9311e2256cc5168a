"""Forks zkserver for the JVM of ZooKeeper's tests."""

import os
import sys

from tests.compat.suites.launcher import import_packages, launch


def warm_up():
    import_packages("zkserver")


def set_jvm_options(text):
    os.environ["SERVER_JVMFLAGS"] = text


if __name__ == "__main__":
    os.umask(0o027)  # zkserver refuses a key that all users can read
    sys.exit(launch(warm_up, set_jvm_options))
