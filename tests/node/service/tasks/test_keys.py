"""Tests for the runs of a key that is scheduled again, for a new time or the same one."""

from asyncio import sleep

import msgspec
import pytest

from chaos.fuzz.api import Api
from node.base.clock import rfc3339
from node.interface.jobs import JobName, JobPut
from statemachine.jobs import completed
from statemachine.model.job_spec import JobRequest
from tests.support.marks import slow_cases
from tests.support.node.edits import play
from tests.support.node.tasks import Worker, schedule, target


async def put(site, args, **when):
    job = {"target": target(), "args": args, "after_completion": "delete"} | when
    response = await Api(site.cluster.serving[0].node.service, "n1").request("PUT", "/v1/jobs/shop.remind.k", job, {})
    assert response.status in (200, 201), response.body
    return response.body


async def run_all(worker):
    """Run the calls that come within a few seconds, and return their arguments."""
    done = []
    while runs := await worker.take(3):
        done.append(runs[0]["args"])
        await worker.report(*runs)
    return done


async def a_moved_call_keeps_its_place(site):
    for delay_s in (0, 0.5):
        await put(site, "first", run_in=0)
        await sleep(1)
        for number in range(3):
            await schedule(site, f"{delay_s}-{number}")
            await put(site, number, run_in=delay_s)
            await sleep(0.2 + number)
        assert await run_all(Worker(site, f"w{delay_s}")) == [2, *(f"{delay_s}-{number}" for number in range(3))]


async def a_place_does_not_start_a_call_early(site):
    await put(site, 1, run_in=0)
    await sleep(1)
    await put(site, 2, run_in=4)
    worker = Worker(site)
    assert not await worker.take(3.5)
    assert await run_all(worker) == [2]


async def one_call_runs_and_the_newest_waits(site):
    first, second = Worker(site, "a"), Worker(site, "b")
    await put(site, 0, run_in=0)
    [running] = await first.take()
    for number in (1, 2, 3):
        await put(site, number, run_in=0)
        assert not await second.take(2)
    await first.report(running)
    assert await run_all(second) == [3]


async def a_time_runs_once(site):
    worker = Worker(site)
    for offset_ms in (1000, -1000, -86_400_000):
        at = rfc3339(site.now_ms() + offset_ms)
        await put(site, "old", run_at=at)
        await sleep(0.3)
        await put(site, "new", run_at=at)
        assert await run_all(worker) == ["new"]
        for wait_s in (0, 70):
            await sleep(wait_s)
            await put(site, "again", run_at=at)
            assert not await run_all(worker)


async def a_time_that_has_run_takes_back_a_later_call(site):
    worker, at = Worker(site), rfc3339(site.now_ms() - 5000)
    await put(site, "first", run_at=at)
    [running] = await worker.take()
    await put(site, "later", run_in=2)
    await worker.report(running)
    await put(site, "first", run_at=at)
    assert await run_all(worker) == []
    await put(site, "again", run_in=2)
    job = {"name": "shop.remind.k", "target": target(), "run_at": at, "after_completion": "delete"}
    [result] = await site.cluster.serving[0].node.service.jobs.put_many(
        [JobPut(job=JobName("default", job["name"]), request=msgspec.convert(job | {"team": "default"}, JobRequest))]
    )
    assert not result.created and await run_all(worker) == []


async def a_cancelled_time_can_run_again(site):
    at = rfc3339(site.now_ms() - 5000)
    await put(site, 1, run_at=at)
    await sleep(1)
    [run] = (await site.send("GET", "/v1/jobs/shop.remind.k/runs"))["items"]
    await site.send("POST", f"/v1/runs/{run['run_id']}:cancel")
    await sleep(5)
    await put(site, 2, run_at=at)
    assert await run_all(Worker(site)) == [2]


@pytest.mark.parametrize(
    "scenario",
    [
        a_moved_call_keeps_its_place,
        a_place_does_not_start_a_call_early,
        one_call_runs_and_the_newest_waits,
        a_time_that_has_run_takes_back_a_later_call,
        a_cancelled_time_can_run_again,
        *slow_cases(a_time_runs_once),
    ],
)
def test_scenario(tmp_path, scenario):
    play(tmp_path, scenario)


@pytest.mark.slow
def test_the_history_of_a_team_is_limited_to_its_last_calls(tmp_path, monkeypatch):
    async def scenario(site):
        worker, job_ids = Worker(site), []
        await site.create("other", run_in=0, after_completion="delete")
        for key in range(4):
            job_ids.append((await site.send("GET", await schedule(site, key)))["job_id"])
            await worker.report(*await worker.take())
            await sleep(70)
        await sleep(130)
        runs = (await site.send("GET", "/v1/runs"))["items"]
        assert [run["job_name"] for run in runs] == ["shop.remind.3", "shop.remind.2", "other"]
        with site.cluster.read_view() as view:
            assert [view.job(job_id) is not None for job_id in job_ids] == [False, False, True, True]

    monkeypatch.setattr(completed, "REMEMBERED_RUNS_MAX", 2)
    play(tmp_path, scenario)
