"""Job listings."""

from statemachine.model.limits import TEAM_LENGTH_MAX
from statemachine.protocol.commands import RunNow
from tests.support.statemachine.driver import NOW_MS, Driver


def test_jobs_are_listed_by_id_by_team_and_by_name(driver: Driver) -> None:
    for job_id, team in (("A", "red"), ("B", "blue"), ("C", "red")):
        driver.put(job_id, team=team, name=f"name {job_id}")
    with driver.read_view() as view:
        assert [job.job_id for job in view.jobs_after()] == ["A", "B", "C"]
        assert [job.job_id for job in view.jobs_after(after_id="A")] == ["B", "C"]
        assert [job.job_id for job in view.jobs_after("red")] == ["A", "C"]
        assert [job.job_id for job in view.jobs_after(name="name B")] == ["B"]
        assert [job.job_id for job in view.jobs(limit=None)] == ["A", "B", "C"]


def test_an_invalid_team_has_no_jobs(driver: Driver) -> None:
    driver.put("A")
    with driver.read_view() as view:
        assert list(view.jobs_after("x" * (TEAM_LENGTH_MAX + 1))) == []


def test_waiting_runs_are_listed(driver: Driver) -> None:
    driver.put("A")
    [change] = driver.apply(RunNow(now_ms=NOW_MS, job_id="A", nonce="N")).changes
    with driver.read_view() as view:
        assert list(view.waiting_run_ids()) == [change.run_id]
