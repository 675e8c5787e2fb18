"""What the API may say no to: a token that is missing or wrong, a role, a read that no majority backs."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.typedefs import Handler
from selenium.webdriver import Chrome
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.support.wait import WebDriverWait

from httpapi.middleware.authorization import Access
from tests.support.browser.screen import POLL_EVERY_S, TIMEOUT_S, Screen
from tests.support.httpapi.backend import Backend
from tests.support.httpapi.threaded import serve_in_thread


def requiring_tokens(backend: Backend) -> web.Application:
    return backend.app(access=Access(asks_tokens=True))


@web.middleware
async def has_no_majority(request: web.Request, handler: Handler) -> web.StreamResponse:
    if request.path.startswith("/v1/") and request.path != "/v1/events":
        if request.query.get("consistency") != "local":
            detail = {"type": "urn:horae:error:no-quorum", "status": 503, "detail": "No majority answers."}
            return web.json_response(detail, status=503, content_type="application/problem+json")
        response = await handler(request)
        response.headers["Horae-Stale-Seconds"] = "12.3"
        return response
    return await handler(request)


@pytest.fixture
def looking(driver: Chrome) -> Iterator[Screen]:
    screen = Screen(driver, "")
    screen.console_faults()
    with screen.looked_at():
        yield screen
    assert screen.console_faults() == []


def test_a_token_is_asked_for_once_kept_in_the_tab_and_forgotten(looking: Screen) -> None:
    with serve_in_thread(requiring_tokens) as server:
        looking.url, token = server.address, server.backend.create_token("viewer")
        server.backend.create_job(name="guarded", schedule="@every 3600s")
        looking.driver.get(looking.url + "/ui")
        looking.see("Authentication required", "dialog")
        assert looking.check("accessibility") + looking.check("contrast") == []
        looking.driver.switch_to.active_element.send_keys("wrong", Keys.ENTER)
        looking.see("is invalid", "dialog")
        looking.driver.switch_to.active_element.send_keys(token, Keys.ENTER)
        looking.see("guarded", "tbody")
        looking.see("Live", "#live")
        looking.open("/ui/dead")
        looking.see("No dead runs.")
        looking.press("Jobs", "nav")
        looking.press("guarded")
        looking.press("Pause")
        looking.press("Pause job", "dialog")
        looking.see("This needs the role operator", "dialog")
        looking.press("Go back", "dialog")
        assert token not in looking.driver.page_source
        looking.press("Sign out")
        looking.see("Authentication required", "dialog")
        looking.press("Cancel", "dialog")
        looking.see("Authentication required", "[role=alert]")
        looking.driver.get("about:blank")


def test_a_long_log_can_be_downloaded_where_tokens_are_asked_for(looking: Screen, tmp_path: Path) -> None:
    output = b"a line of the log\n" * 57_000  # More than the page shows, less than a node keeps.

    looking.driver.execute_cdp_cmd("Browser.setDownloadBehavior", {"behavior": "allow", "downloadPath": str(tmp_path)})
    with serve_in_thread(requiring_tokens) as server:
        looking.url, token = server.address, server.backend.create_token("viewer")
        run_id = server.backend.finish(server.backend.fire(server.backend.create_job()), output)
        looking.driver.get(f"{looking.url}/ui/runs/{run_id}")
        looking.see("Authentication required", "dialog")
        looking.driver.switch_to.active_element.send_keys(token, Keys.ENTER)
        looking.press("Download the last attempt's log")
        file = tmp_path / f"{run_id}.log"
        WebDriverWait(looking.driver, TIMEOUT_S, POLL_EVERY_S).until(lambda _: file.exists())
        assert file.read_bytes() == output
        looking.driver.get("about:blank")


def test_without_a_majority_it_shows_what_the_node_knows_and_says_how_old_that_is(looking: Screen) -> None:
    def cut_off(backend: Backend) -> web.Application:
        app = backend.app()
        app.middlewares.insert(0, has_no_majority)
        return app

    with serve_in_thread(cut_off) as server:
        looking.url = server.address
        looking.open("/ui")
        looking.see("no quorum", "[role=status]")
        looking.see("13 s")
        assert looking.check("contrast") == []
        looking.driver.get("about:blank")
