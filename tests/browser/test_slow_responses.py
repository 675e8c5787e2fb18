"""The dashboard is correct when its concurrent requests complete in an unusual order."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from aiohttp import web
from aiohttp.typedefs import Handler
from selenium.webdriver import Chrome

from httpapi.middleware.authorization import Access
from tests.support.browser.screen import Screen
from tests.support.httpapi.backend import Backend
from tests.support.httpapi.threaded import Server, serve_in_thread


@contextmanager
def delaying(driver: Chrome, path: str, *, requires_tokens: bool = False) -> Iterator[tuple[Server, threading.Event]]:
    """Serve a backend that holds requests for `path` until the event is set."""
    release = threading.Event()

    @web.middleware
    async def delay(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.path == path:
            await asyncio.to_thread(release.wait)
        return await handler(request)

    def create_app(backend: Backend) -> web.Application:
        app = backend.app(access=Access(requires_tokens=requires_tokens))
        app.middlewares.insert(0, delay)
        return app

    with serve_in_thread(create_app) as server:
        try:
            yield server, release
        finally:
            release.set()
            driver.get("about:blank")


def test_change_before_the_event_stream_starts_is_shown(driver: Chrome) -> None:
    with delaying(driver, "/v1/events") as (server, release):
        screen, job_id = Screen(driver, server.address), server.backend.create_job()
        screen.open(f"/ui/jobs/{job_id}")
        screen.see("This job has not run yet.")
        server.backend.finish(server.backend.fire(job_id))
        release.set()
        screen.see("succeeded", "tbody")


def test_cancelled_token_prompt_is_not_repeated_for_an_earlier_request(driver: Chrome) -> None:
    job_id = "01ARZ3NDEKTSV4RRFFQ69G5FAV"
    with delaying(driver, f"/v1/jobs/{job_id}", requires_tokens=True) as (server, release):
        screen = Screen(driver, server.address)
        driver.get(f"{server.address}/ui/jobs/{job_id}")
        screen.press("Cancel", "dialog")
        screen.until("the prompt is closed", "return !document.querySelector('dialog')")
        release.set()
        screen.see("Authentication required", "[role=alert]")
