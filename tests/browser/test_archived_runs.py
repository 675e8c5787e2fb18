"""The dashboard shows archived runs. The node runs in the test process, so that its clock can be advanced."""

import asyncio

import pytest
from selenium.webdriver import Chrome

from tests.support.browser.screen import Screen
from tests.support.httpapi.backend import open_backend
from tests.support.httpapi.fixtures import serve

HISTORY_PAGE = 60
ROWS = "return document.querySelectorAll('tbody tr').length === arguments[0]"


@pytest.mark.long
async def test_archived_runs_are_listed_opened_and_redriven(driver: Chrome) -> None:
    with open_backend() as backend:
        job_id = await backend.create_job(name="old", max_retries=0)
        dead = backend.exhaust(backend.fire(job_id))
        succeeded = [backend.finish(backend.fire(job_id), b"old output") for _ in range(HISTORY_PAGE)]
        backend.archive([dead, *succeeded[:-1]])

        def browse(screen: Screen) -> None:
            screen.console_errors()
            screen.open(f"/ui/jobs/{job_id}")
            screen.until("the first page has runs of both tiers", ROWS, HISTORY_PAGE)
            screen.press("Show older runs")
            screen.until("the second page is added", ROWS, HISTORY_PAGE + 1)
            screen.click(f"tbody a[href$='{succeeded[0]}']")
            screen.see("succeeded", "dl .badge")
            screen.see("old output", "pre")

            screen.open("/ui/dead")
            screen.click(f"tbody a[href$='{dead}']")
            screen.see("dead", "dl .badge")
            screen.press("Redrive")
            screen.see("queued", "dl .badge")
            screen.open("/ui/dead")
            screen.see("No dead runs.")
            assert screen.console_errors() == []

        async with serve(backend) as api:
            try:
                await asyncio.to_thread(browse, Screen(driver, str(api.make_url(""))))
            finally:
                await asyncio.to_thread(driver.get, "about:blank")
        assert backend.run(dead).attempt == 2
