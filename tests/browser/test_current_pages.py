"""A page shows what is true now, also about changes that have no event and rows far down a list."""

import time

import pytest

from tests.support.browser.guarded import Guarded
from tests.support.marks import long_cases

HAS_STATE = "return !!document.querySelector(`tr:has([data-key='${arguments[0]}']) [data-state=${arguments[1]}]`)"


def test_live_pages_show_another_persons_pause_and_dismissal(guarded: Guarded) -> None:
    screen, backend = guarded.screen, guarded.backend
    job_id = backend.create_job()
    run_id = backend.exhaust(backend.fire(job_id))
    guarded.sign_in()
    screen.open(f"/ui/runs/{run_id}")
    screen.see("Live", "#live")
    guarded.call("POST", f"/v1/runs/{run_id}:dismiss", {})
    screen.see("dismissed", ".facts")
    screen.open(f"/ui/jobs/{job_id}")
    screen.see("Live", "#live")
    guarded.call("POST", f"/v1/jobs/{job_id}:pause", {})
    screen.see("The job is paused.")


@pytest.mark.parametrize("page", ["/ui/runs", *long_cases("/ui/jobs/{job_id}")])
def test_older_runs_are_kept_up_to_date(guarded: Guarded, page: str) -> None:
    screen, backend = guarded.screen, guarded.backend
    job_id = backend.create_job(max_retries=0)
    dead = [backend.exhaust(backend.fire(job_id)) for _ in range(65)]
    guarded.sign_in()
    screen.open(page.format(job_id=job_id))
    screen.press("Show older runs")
    screen.until("the oldest run is listed", HAS_STATE, dead[0], "dead")
    guarded.call("POST", f"/v1/runs/{dead[0]}:redrive", {})
    backend.finish(dead[0])
    screen.until("it has succeeded", HAS_STATE, dead[0], "succeeded")


def test_elapsed_time_of_a_running_run_advances(guarded: Guarded) -> None:
    screen, backend = guarded.screen, guarded.backend
    backend.set_time(int(time.time() * 1000))
    run_id = guarded.call("POST", f"/v1/jobs/{backend.create_job()}:run", {})["run_id"]
    backend.start(run_id)
    guarded.sign_in()
    screen.open(f"/ui/runs/{run_id}")
    first = screen.text_of(".facts .elapsed", "s")
    screen.until("it advances", "return document.querySelector('.facts .elapsed').innerText !== arguments[0]", first)


def test_paused_filter_has_a_job_that_was_paused_for_failing(guarded: Guarded) -> None:
    screen, backend = guarded.screen, guarded.backend
    backend.create_job(name="active")
    job_id = backend.create_job(name="broken", max_retries=0, pause_on_failure=1)
    backend.exhaust(backend.fire(job_id))
    job = guarded.call("GET", f"/v1/jobs/{job_id}")
    assert (job["state"], job["health"]) == ("paused", "failing")
    guarded.sign_in()
    screen.open("/ui/jobs")
    assert "Paused" not in screen.field("Health").text
    screen.field("State").send_keys("Paused")
    screen.see("1 job", ".selection")
    screen.see("broken", "tbody")


@pytest.mark.long
def test_retried_count_opens_the_runs_that_have_since_succeeded(guarded: Guarded) -> None:
    screen, backend = guarded.screen, guarded.backend
    job_id = backend.create_job()
    backend.finish(backend.fire(job_id))
    run_id = backend.finish(backend.fire(job_id), outcome="failed")
    backend.release(run_id)
    backend.finish(run_id)
    guarded.sign_in()
    screen.open("/ui")
    screen.click("a[href*='retried=true']")
    screen.see("1 run", ".runs-status")
    screen.see("attempt 2", "tbody")


@pytest.mark.long
def test_failed_one_off_is_found_by_its_health_until_it_is_dismissed(guarded: Guarded) -> None:
    screen, backend = guarded.screen, guarded.backend
    job_id = backend.create_job(name="once", max_retries=0)
    run_id = backend.exhaust(backend.fire(job_id, is_last=True))
    guarded.sign_in()
    screen.open("/ui/jobs")
    screen.field("Health").send_keys("Failing")
    screen.see("once", "tbody")
    guarded.call("POST", f"/v1/runs/{run_id}:dismiss", {})
    backend.set_time(backend.clock.now_ms + 5000)
    screen.open(f"/ui/jobs/{job_id}")
    screen.see("never succeeded", ".job-title")
    screen.see("were dismissed", ".explanation[data-severity=ok]")
    screen.see("dismissed", "tbody")
    [entry] = guarded.call("GET", "/v1/audit?verb=dismiss_run&about=once")["items"]
    assert entry["about"] == run_id
