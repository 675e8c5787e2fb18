"""What the API may say no to: a token that is missing or wrong, a role, a read that no majority backs."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from aiohttp.typedefs import Handler
from selenium.webdriver import Chrome
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.support.wait import WebDriverWait

from httpapi.app import build_app
from httpapi.middleware.authorization import Access
from node.interface import HttpTarget, JobRequest, TokenRequest
from tests.support.browser.screen import POLL_EVERY_S, TIMEOUT_S, Screen
from tests.support.httpapi.twin import NOW_MS, Twin


@contextmanager
def served(prepared: Callable[[], Awaitable[web.Application]]) -> Iterator[str]:
    """A node in a loop of its own; its address."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()

    async def open_server() -> TestServer:
        server = TestServer(await prepared(), shutdown_timeout=0.1)
        await server.start_server()
        return server

    def run(work: Any) -> Any:
        return asyncio.run_coroutine_threadsafe(work, loop).result(timeout=10)

    try:
        server = run(open_server())
        yield f"http://127.0.0.1:{server.port}"
        run(server.close())
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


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
    tokens = []

    async def asks_tokens() -> web.Application:
        twin = Twin()
        tokens.append((await twin.create_token(TokenRequest(name="looks", role="viewer"))).text)
        target = HttpTarget(url="https://a.example")
        await twin.create_job(JobRequest(name="guarded", schedule="@every 3600s", target=target))
        return build_app(twin, access=Access(asks_tokens=True))

    with served(asks_tokens) as looking.url:
        looking.driver.get(looking.url + "/ui")
        looking.see("Authentication required", "dialog")
        assert looking.check("accessibility") + looking.check("contrast") == []
        looking.driver.switch_to.active_element.send_keys("wrong", Keys.ENTER)
        looking.see("is invalid", "dialog")
        looking.driver.switch_to.active_element.send_keys(tokens[0], Keys.ENTER)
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
        assert tokens[0] not in looking.driver.page_source
        looking.press("Sign out")
        looking.see("Authentication required", "dialog")
        looking.press("Cancel", "dialog")
        looking.see("Authentication required", "[role=alert]")
        looking.driver.get("about:blank")


def test_a_long_log_can_be_downloaded_where_tokens_are_asked_for(looking: Screen, tmp_path: Path) -> None:
    output = b"a line of the log\n" * 70_000
    known: dict[str, str] = {}

    async def asks_tokens() -> web.Application:
        twin = Twin()
        known["token"] = (await twin.create_token(TokenRequest(name="looks", role="viewer"))).text
        job = JobRequest(name="tells", schedule="@every 3600s", target=HttpTarget(url="https://a.example"))
        known["run_id"] = twin.fire((await twin.create_job(job)).job_id, NOW_MS).run_id
        twin.finish(known["run_id"], output=output)
        return build_app(twin, access=Access(asks_tokens=True))

    looking.driver.execute_cdp_cmd("Browser.setDownloadBehavior", {"behavior": "allow", "downloadPath": str(tmp_path)})
    with served(asks_tokens) as looking.url:
        looking.driver.get(f"{looking.url}/ui/runs/{known['run_id']}")
        looking.see("Authentication required", "dialog")
        looking.driver.switch_to.active_element.send_keys(known["token"], Keys.ENTER)
        looking.press("Download the last attempt's log")
        file = tmp_path / f"{known['run_id']}.log"
        WebDriverWait(looking.driver, TIMEOUT_S, POLL_EVERY_S).until(lambda _: file.exists())
        assert file.read_bytes() == output
        looking.driver.get("about:blank")


def test_without_a_majority_it_shows_what_the_node_knows_and_says_how_old_that_is(looking: Screen) -> None:
    async def cut_off() -> web.Application:
        app = build_app(Twin())
        app.middlewares.insert(0, has_no_majority)
        return app

    with served(cut_off) as looking.url:
        looking.open("/ui")
        looking.see("no quorum", "[role=status]")
        looking.see("13 s")
        assert looking.check("contrast") == []
        looking.driver.get("about:blank")
