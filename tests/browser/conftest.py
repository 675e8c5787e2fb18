"""Fixtures that share one real node and one Chromium across the browser tests."""

import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from selenium.webdriver import Chrome, ChromeOptions
from selenium.webdriver.chrome.service import Service

from tests.support.browser.dev_node import DevNode
from tests.support.browser.guarded import Guarded, guarded_dashboard
from tests.support.browser.screen import Screen

FLAGS = ("--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--hide-scrollbars")
ONLY_LOOPBACK = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost"
"""Stops background requests. Chromium still connects a UDP socket to find its IPv6 route, which sends nothing."""


@pytest.fixture(scope="session")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevNode]:
    process = DevNode(tmp_path_factory.mktemp("node"))
    process.start()
    yield process
    process.stop()


@pytest.fixture(scope="session")
def driver() -> Iterator[Chrome]:
    headless_shell = shutil.which("chrome-headless-shell", path=Path(sys.executable).parent)  # needs less CPU time
    chromium, chromedriver = headless_shell or shutil.which("chromium"), shutil.which("chromedriver")
    if chromium is None or chromedriver is None:
        pytest.skip("needs chromium and chromedriver: make test-tools installs Debian's")
    options = ChromeOptions()
    options.binary_location = chromium
    for flag in (*FLAGS, ONLY_LOOPBACK):
        options.add_argument(flag)
    options.set_capability("goog:loggingPrefs", {"browser": "ALL", "performance": "ALL"})
    started = Chrome(options=options, service=Service(chromedriver))
    yield started
    started.quit()


@pytest.fixture
def screen(driver: Chrome, node: DevNode) -> Iterator[Screen]:
    """Open the node's dashboard, and check afterwards that no script failed and no other origin was contacted."""
    dashboard = Screen(driver, node.url)
    dashboard.console_errors(), dashboard.requested_urls()
    with dashboard.emulate():
        yield dashboard
    errors, urls = dashboard.console_errors(), dashboard.requested_urls()
    driver.get("about:blank")  # or the page's later requests would be attributed to the next test
    assert errors == []
    assert [url for url in urls if not url.startswith((f"{node.url}/", "data:"))] == []


@pytest.fixture
def guarded(driver: Chrome) -> Iterator[Guarded]:
    with guarded_dashboard(driver) as opened:
        yield opened
