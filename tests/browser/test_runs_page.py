"""The Runs page."""

from collections.abc import Iterator

import pytest
from selenium.webdriver import ActionChains, Chrome
from selenium.webdriver.common.keys import Keys

from tests.support.browser.guarded import Guarded, guarded_dashboard
from tests.support.marks import long_cases

TOPS = "return [...document.querySelectorAll('tbody tr')].map(row => row.getBoundingClientRect().top)"


@pytest.fixture
def site(driver: Chrome) -> Iterator[Guarded]:
    with guarded_dashboard(driver) as site:
        yield site


def test_runs_are_filtered_by_the_url_and_operators_can_redrive_and_cancel(site: Guarded) -> None:
    screen, backend = site.screen, site.backend
    dead = backend.exhaust(backend.fire(backend.create_job(name="frail", team="red", max_retries=0)))
    backend.finish(backend.fire(backend.create_job(name="steady", team="blue")))
    site.sign_in("viewer")
    screen.open("/ui/runs?state=dead&state=succeeded")
    screen.see("2 runs", "main")
    screen.fill("Team", "red" + Keys.ENTER)
    screen.see("1 run", "main")
    assert screen.driver.current_url.endswith("state=dead%2Csucceeded&team=red")
    assert "status 500" in screen.text_of("tbody", "frail") and "Redrive" not in screen.text()
    site.sign_in("operator", "red")
    screen.open("/ui/runs")
    screen.click("button[aria-label^='Redrive the run of frail']")
    screen.click("button[aria-label^='Cancel the run of frail']")
    screen.press("Cancel run", "dialog")
    screen.see("cancelled", "tbody")
    assert backend.run(dead).state == "cancelled" and "steady" not in screen.text()


def test_rows_under_the_pointer_are_updated_but_do_not_move(site: Guarded) -> None:
    screen, backend = site.screen, site.backend
    job_id = backend.create_job(max_retries=0)
    backend.finish(backend.fire(job_id))
    backend.start(running := backend.fire(job_id))
    site.sign_in("operator")
    screen.open("/ui/runs")
    ActionChains(screen.driver).move_to_element(screen.find("table")).perform()
    tops = screen.until("rows are shown", TOPS)
    backend.finish(running, outcome="failed", detail="a long error " * 30)
    backend.fire(job_id)
    screen.see("dead", "tbody")
    screen.see("Show 1 new run", "main")
    assert screen.until("rows are shown", TOPS) == tops
    screen.press("Show 1 new run")
    screen.see("3 runs", "main")


@pytest.mark.parametrize(("path", "total"), [("/ui/runs", "1 run"), *long_cases(("/ui/dead", "1 dead run"))])
def test_job_filter_takes_a_name(site: Guarded, path: str, total: str) -> None:
    screen, backend = site.screen, site.backend
    for name, team in (("sync", "red"), ("sync", "blue"), ("backup", "red")):
        backend.exhaust(backend.fire(job_id := backend.create_job(name=name, team=team, max_retries=0)))
    site.sign_in()
    screen.open(f"{path}?job_id={job_id}")
    assert "sync" not in screen.text_of("tbody", "backup")
    screen.fill("Job", "syn" + Keys.ENTER)
    screen.see("No job is named syn")
    screen.find("#filter-job-values [value=sync]")
    screen.fill("Job", "sync" + Keys.ENTER)
    screen.see("blue, red", ".failure")
    screen.fill("Team", "red" + Keys.ENTER)
    screen.see(total, "main")
    assert "backup" not in screen.text_of("tbody", "sync") and "job=sync" in screen.driver.current_url
    site.call("DELETE", f"/v1/jobs/{job_id}")
    screen.open(f"{path}?job=backup")
    assert "sync" not in screen.text_of("tbody", "backup")
