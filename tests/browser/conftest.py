"""Chromium and a console for the module's `cluster`.

A script error or a violation of the security policy fails a test.
"""

import pytest
from playwright.sync_api import expect

from tests.browser.chromium import chromium
from tests.harness.web_client import console_of

expect.set_options(timeout=15_000)


@pytest.fixture(scope="session")
def browser():
    with chromium() as found:
        yield found


@pytest.fixture(scope="module")
def url(cluster):
    with console_of(cluster) as found:
        yield found


@pytest.fixture
def page(browser, url):
    problems = []
    with browser.new_context(base_url=url, reduced_motion="reduce") as context:
        found = context.new_page()
        found.set_default_timeout(15_000)
        found.on("pageerror", lambda error: problems.append(error.stack))
        found.on("console", lambda line: "Policy" in line.text and problems.append(line.text))
        yield found
    assert not problems
