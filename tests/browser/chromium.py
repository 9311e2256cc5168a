"""Starts the Chromium that is on PATH, or the one that $CHROMIUM names."""

import os
import shutil
from contextlib import closing, contextmanager

from playwright.sync_api import sync_playwright

NAMES = (os.environ.get("CHROMIUM", "chromium"), "chromium-browser", "google-chrome")
FLAGS = ("gpu", "quic", "background-networking", "component-update", "sync")


@contextmanager
def chromium():
    path = next(filter(None, map(shutil.which, NAMES)), None)
    assert path, "install Chromium (apt-get install chromium), or set CHROMIUM to its path"
    with sync_playwright() as playwright:
        flags = [f"--disable-{each}" for each in FLAGS]
        with closing(playwright.chromium.launch(executable_path=path, args=flags)) as browser:
            yield browser
