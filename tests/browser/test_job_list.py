"""The Jobs page: filters, health and bulk actions."""

from collections.abc import Iterator

import pytest
from selenium.webdriver import Chrome
from selenium.webdriver.common.keys import Keys

from node.service.search import job_listing
from tests.support.browser.guarded import Guarded, guarded_dashboard
from tests.support.browser.screen import Screen

NAMES = "[...document.querySelectorAll('.job-name')].map(e => e.innerText).sort().join()"


@pytest.fixture
def site(driver: Chrome) -> Iterator[Guarded]:
    with guarded_dashboard(driver) as guarded:
        guarded.sign_in()
        yield guarded


def expect_list(screen: Screen, query: str, *names: str) -> None:
    script = f"return location.search === arguments[0] && {NAMES} === arguments[1]"
    screen.until(f"{query!r} lists {names}", script, query, ",".join(names))


def job_names(site: Guarded, *, paused: bool) -> set[str]:
    return {job.name for job in site.backend.jobs() if (job.paused_ms is not None) == paused}


def test_filters_are_kept_in_the_url_and_the_history(site: Guarded) -> None:
    screen = site.screen
    site.backend.create_job(name="charge", team="billing", labels={"regions": "eu,us"})
    site.backend.create_job(name="refund", team="billing")
    site.backend.create_job(name="reindex", team="search", labels={"regions": "eu,us"})
    screen.open("/ui/jobs?q=re")
    expect_list(screen, "?q=re", "refund", "reindex")
    screen.press("Clear filters")
    screen.press("regions=eu,us")
    expect_list(screen, "?label=regions%3Deu%2Cus", "charge", "reindex")
    screen.press("billing")
    expect_list(screen, "?team=billing&label=regions%3Deu%2Cus", "charge")
    screen.driver.back()
    expect_list(screen, "?label=regions%3Deu%2Cus", "charge", "reindex")
    screen.press("Cluster")
    screen.keys("/")
    screen.keys("fund")
    expect_list(screen, "?q=fund", "refund")


def test_rows_show_health_and_the_last_error_and_refresh(site: Guarded) -> None:
    screen, backend = site.screen, site.backend
    broken = backend.create_job(name="broken", max_retries=0)
    backend.finish(backend.fire(broken), outcome="failed", status=500, detail="HTTP 500")
    fresh = backend.create_job(name="fresh")
    screen.open("/ui/jobs")
    screen.see("HTTP 500", f"[data-job='{broken}']")
    screen.see("no result yet", f"[data-job='{fresh}']")
    assert screen.driver.execute_script("return document.querySelector('main .tone-good')") is None  # type: ignore[no-untyped-call]
    backend.finish(backend.fire(fresh))
    screen.see("healthy", f"[data-job='{fresh}']")
    screen.find(f"[data-job='{fresh}'] svg.strip[aria-label*='1 succeeded']")
    screen.field("Health").send_keys("Failing")
    expect_list(screen, "?finished=any&health=failing", "broken")


def test_short_pages_are_continued(site: Guarded, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(job_listing, "JOBS_SCAN_MAX", 1)
    for number in range(12):
        site.backend.create_job(name=f"other-{number}")
    site.screen.open("/ui/jobs?q=needle")
    site.screen.see("No matching jobs.")
    site.backend.create_job(name="the-needle")
    site.screen.open("/ui/jobs?q=needle")
    site.screen.see("the-needle")


def test_bulk_actions_cover_every_match_and_nothing_else(site: Guarded) -> None:
    screen = site.screen
    names = {f"charge-{number}" for number in range(53)}
    for name in names:
        site.backend.create_job(name=name, team="billing")
    site.backend.create_job(name="bystander", team="search")
    screen.open("/ui/jobs?team=billing")
    screen.see("50 jobs so far")
    assert len([url for url in screen.requested_urls() if "/v1/jobs/" in url]) == 0  # No request for each row.
    screen.click(".selection input")
    screen.press("Select all that match")
    screen.press("Pause")
    screen.see("Pause 53 jobs?", "dialog")
    assert screen.check("accessibility") + screen.check("contrast") == []
    screen.field("Reason (optional, visible to other users)").send_keys("migration", Keys.ENTER)
    screen.see("53 jobs paused", ".toast")
    screen.see("migration", "tbody")
    assert job_names(site, paused=True) == names

    for verb, done in (("Resume", "resumed"), ("Run", "triggered"), ("Delete", "deleted")):
        screen.click("tbody input")
        screen.press(verb)
        screen.press(f"{verb} 1 job", "dialog")
        screen.see(f"1 job {done}", ".toast")
        screen.until("the selection is cleared", "return !document.querySelector('tbody :checked')")
    assert len(job_names(site, paused=True)) == 52
    assert job_names(site, paused=False) == {"bystander"}


HOLD_WRITES = """
const send = window.fetch, released = new Promise((resolve) => (window.release = resolve));
let writes = 0;
window.fetch = async (url, options) => {
  if (options.method !== "POST") return send(url, options);
  const isFirst = ++writes === 1;
  await released;
  const response = await send(url, options);
  return isFirst ? Response.json({ detail: "The response was lost." }, { status: 502 }) : response;
};
"""


def test_bulk_run_can_be_stopped_and_retried_without_running_a_job_twice(site: Guarded) -> None:
    screen = site.screen
    for number in range(6):
        site.backend.create_job(name=f"job-{number}")
    screen.open("/ui/jobs")
    screen.driver.execute_script(HOLD_WRITES)  # type: ignore[no-untyped-call]
    screen.click(".selection input")
    screen.press("Run")
    screen.press("Run 6 jobs", "dialog")
    screen.press("Stop", "dialog")
    screen.driver.execute_script("release()")  # type: ignore[no-untyped-call]
    screen.see("3 jobs triggered, 1 failed, 2 not attempted", "dialog")
    screen.see("The response was lost.", "dialog li")
    screen.press("Retry 3 jobs", "dialog")
    screen.see("6 jobs triggered", ".toast")
    count_runs = (
        "const headers = {Authorization: `Bearer ${sessionStorage['horae-token']}`};"
        "return fetch('/v1/runs', {headers, method: 'GET'}).then(r => r.json()).then(page => page.items.length)"
    )
    assert screen.driver.execute_script(count_runs) == 6  # type: ignore[no-untyped-call]


def test_controls_follow_the_role(site: Guarded) -> None:
    site.backend.create_job(name="charge", team="billing")
    site.sign_in("operator", "billing")
    site.screen.open("/ui/jobs")
    site.screen.see("operator, team billing", "header")
    site.screen.click("tbody input")
    assert site.screen.text_of(".selection .actions", "Pause").split() == ["Pause", "Resume", "Run"]
    assert "New job" not in site.screen.text()
    site.sign_in("viewer")
    site.screen.open("/ui/jobs")
    assert site.screen.driver.execute_script("return document.querySelector('main [type=checkbox]')") is None  # type: ignore[no-untyped-call]


def test_finished_jobs_are_listed_apart(guarded: Guarded) -> None:
    screen, backend = guarded.screen, guarded.backend
    backend.finish(backend.fire(backend.create_job(name="sent", schedule=None, run_in=5), is_last=True))
    backend.create_job(name="pending", schedule=None, run_in=500)
    guarded.sign_in()
    screen.open("/ui/jobs")
    assert "sent" not in screen.text_of("tbody", "pending")
    screen.field("Show").send_keys("Finished")
    assert "pending" not in screen.text_of("tbody", "sent")
    screen.open("/ui/jobs?q=sent")
    screen.press("Include finished jobs")
    screen.see("sent", "tbody")
