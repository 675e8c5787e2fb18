"""Dashboard behaviour with a missing or invalid token, an insufficient role and no quorum."""

import re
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
    return backend.app(access=Access(requires_tokens=True))


@web.middleware
async def simulate_no_quorum(request: web.Request, handler: Handler) -> web.StreamResponse:
    if request.path.startswith("/v1/") and request.path != "/v1/events":
        if request.query.get("consistency") != "local":
            detail = {"type": "urn:horae:error:no-quorum", "status": 503, "detail": "No quorum."}
            return web.json_response(detail, status=503, content_type="application/problem+json")
        response = await handler(request)
        response.headers["Horae-Stale-Seconds"] = "12.3"
        return response
    return await handler(request)


@pytest.fixture
def dashboard(driver: Chrome) -> Iterator[Screen]:
    screen = Screen(driver, "")
    screen.console_errors()
    with screen.emulate():
        yield screen
    assert screen.console_errors() == []


def test_token_is_requested_once_and_stored_until_sign_out(dashboard: Screen) -> None:
    with serve_in_thread(requiring_tokens) as server:
        dashboard.url, token = server.address, server.backend.create_token("viewer")
        server.backend.create_job(name="guarded", schedule="@every 3600s")
        dashboard.driver.get(dashboard.url + "/ui/jobs")
        dashboard.see("Authentication required", "dialog")
        assert dashboard.check("accessibility") + dashboard.check("contrast") == []
        dashboard.driver.switch_to.active_element.send_keys("wrong", Keys.ENTER)
        dashboard.see("is invalid", "dialog")
        dashboard.driver.switch_to.active_element.send_keys(token, Keys.ENTER)
        dashboard.see("guarded", "tbody")
        dashboard.see("viewer", "header .who")
        dashboard.open("/ui/dead")
        dashboard.see("No dead runs.")
        dashboard.press("Jobs", "nav")
        dashboard.press("guarded")
        dashboard.see("Next run", "dl")
        assert re.findall(r".*(?:Run now|Pause|Delete).*", dashboard.text()) == []
        assert token not in dashboard.driver.page_source
        dashboard.click("#menu summary")
        dashboard.press("Sign out")
        dashboard.see("Authentication required", "dialog")
        dashboard.press("Cancel", "dialog")
        dashboard.see("Authentication required", "[role=alert]")
        dashboard.driver.get("about:blank")


def test_long_log_download_sends_the_token(dashboard: Screen, tmp_path: Path) -> None:
    output = b"\x1b[31ma line\x1b[m\r\n" * 57_000  # Nearly as much as a node keeps.

    dashboard.driver.execute_cdp_cmd(
        "Browser.setDownloadBehavior", {"behavior": "allow", "downloadPath": str(tmp_path)}
    )
    with serve_in_thread(requiring_tokens) as server:
        dashboard.url, token = server.address, server.backend.create_token("viewer")
        run_id = server.backend.finish(server.backend.fire(server.backend.create_job()), output)
        dashboard.driver.get(f"{dashboard.url}/ui/runs/{run_id}")
        dashboard.see("Authentication required", "dialog")
        dashboard.driver.switch_to.active_element.send_keys(token, Keys.ENTER)
        dashboard.press("Download")
        file = tmp_path / f"{run_id}-attempt-1.log"
        WebDriverWait(dashboard.driver, TIMEOUT_S, POLL_EVERY_S).until(lambda _: file.exists() and file.stat().st_size)
        assert file.read_bytes() == output
        dashboard.driver.get("about:blank")


def test_without_quorum_local_data_is_shown_with_its_age(dashboard: Screen) -> None:
    def cut_off(backend: Backend) -> web.Application:
        app = backend.app()
        app.middlewares.insert(0, simulate_no_quorum)
        return app

    with serve_in_thread(cut_off) as server:
        dashboard.url = server.address
        dashboard.open("/ui/jobs")
        dashboard.see("no quorum", "[role=status]")
        dashboard.see("13 s")
        assert dashboard.check("contrast") == []
        dashboard.driver.get("about:blank")


def test_new_job_belongs_to_the_tokens_team(dashboard: Screen) -> None:
    with serve_in_thread(requiring_tokens) as server:
        dashboard.url, token = server.address, server.backend.create_token("editor", "red")
        dashboard.driver.get(dashboard.url + "/ui/jobs")
        dashboard.see("Authentication required", "dialog")
        dashboard.driver.switch_to.active_element.send_keys(token, Keys.ENTER)
        dashboard.see("editor", "header .who")
        dashboard.open("/ui/new")
        dashboard.fill("Name", "ours")
        assert dashboard.field("Team").get_attribute("value") == "red"
        dashboard.fill("Schedule", "@every 1h")
        dashboard.field("Type").send_keys("noop")
        dashboard.press("Create job")
        dashboard.see("ours", "h1")
        assert [job.team for job in server.backend.jobs()] == ["red"]
        dashboard.console_errors()  # The first request was rejected.
