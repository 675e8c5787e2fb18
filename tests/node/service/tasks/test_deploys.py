"""Releases that replace each other or run side by side, and runs that only some workers take."""

from asyncio import create_task, gather, sleep

import pytest

from statemachine.queries.task_index import TaskIndex
from tests.support.marks import slow_cases
from tests.support.node.edits import play
from tests.support.node.tasks import SHOP, Worker, attempt, register, schedule, target


async def keep_working(site, seconds, **releases):
    """Poll and register as the SDK's workers do. Each release has a schedule for each letter of its value."""

    async def work(release, tasks):
        worker = Worker(site, f"{release}-{site.now_ms()}", release=release, tasks=list(tasks))
        is_current = False
        for _ in range(seconds // 30):
            if not is_current:
                await register(site, release, *tasks)
            is_current = (await worker.poll(wait_s=30))["is_current"]

    await gather(*(work(release, tasks) for release, tasks in releases.items()))


async def schedules(site):
    return {job["name"].removeprefix("shop."): job["job_id"] for job in (await site.send("GET", "/v1/jobs"))["items"]}


async def workers_with_different_modules_keep_each_others_schedules(site):
    await keep_working(site, 150, mail="a")
    await keep_working(site, 240, mail="a", billing="b")
    both = await schedules(site)
    assert both.keys() == {"a", "b"}
    await sleep(200)
    await keep_working(site, 60, billing="b")
    await keep_working(site, 150, mail="a", billing="b")
    assert await schedules(site) == both


async def a_schedule_goes_two_minutes_after_its_last_worker(site):
    await keep_working(site, 30, old="ab")
    await keep_working(site, 150, old="ab", new="b")
    await keep_working(site, 60, new="b")
    assert (await schedules(site)).keys() == {"a", "b"}
    await keep_working(site, 120, new="b")
    assert (await schedules(site)).keys() == {"b"}
    assert [task["name"] for task in (await site.send("GET", SHOP))["tasks"]] == ["b"]
    assert (await Worker(site, release="new").poll())["is_current"]


async def a_registration_without_a_worker_deletes_nothing(site):
    await register(site, "old", "a")
    for _ in range(2):
        await sleep(150)
        assert not (await register(site, "new", "b"))["deleted"]


async def the_newest_live_release_defines_a_task(site):
    async def limit():
        return (await site.send("GET", SHOP))["tasks"][0]["max_concurrent"]

    for release, given in (("old", 1), ("new", 2), ("other", None)):
        await register(site, release, "b" if release == "other" else "a", limit=given)
    assert not (await register(site, "old", "a", limit=1))["is_current"]
    assert await limit() == 2
    await sleep(60)
    await register(site, "other", "b")
    await sleep(60)
    assert not (await register(site, "old", "a", limit=1))["is_current"]
    assert await limit() == 1


async def force_deletes_at_once_and_stopping_workers_do_not_undo_it(site):
    await site.send("PUT", "/v1/teams/default", {"max_jobs": 1})
    await register(site, "1", "old")
    forced = await register(site, "2", "new", force=True)
    assert (forced["saved"], forced["deleted"]) == (["shop.new"], ["shop.old"])
    assert not (await register(site, "1", "old"))["saved"]


async def workers_that_start_together_save_a_schedule_once(site):
    responses = await gather(*(register(site, "1", "a") for _ in range(3)))
    assert sorted(one["saved"] for one in responses) == [[], [], ["shop.a"]]


async def a_rejected_run_waits_and_blocks_nothing(site):
    old, new = Worker(site, "old"), Worker(site, "new")
    job = await schedule(site, "new", delivery="at_most_once", max_retries=0)
    for _ in range(4):
        [run] = await old.take(12)
        assert (run["args"], run["retries"]) == ("new", 0)
        await old.report(run, "rejected", detail="TypeError: unexpected argument")
    await schedule(site, "plain")
    [plain] = await old.take(2)
    await old.report(plain)
    assert plain["args"] == "plain"
    assert "unexpected argument" in str(await site.send("GET", f"{job}/explain"))
    [run] = await new.take(12)
    await new.report(run)
    assert (await site.send("GET", f"/v1/runs/{run['run_id']}"))["state"] == "succeeded"


async def rejected_runs_are_counted_and_soon_follow_the_first_that_succeed(site):
    old, new = Worker(site, "old", capacity=100), Worker(site, "new", capacity=100)
    for key in range(300):
        await schedule(site, key)
    await sleep(1)
    for runs in [await old.take() for _ in range(3)]:
        await old.poll(capacity=0, sequence=0, results=[attempt(run) | {"outcome": "rejected"} for run in runs])
    assert (await site.send("GET", SHOP))["tasks"][0]["rejected"] == 300
    started_ms, done = site.now_ms(), 0
    while done < 300:
        runs = await new.take()
        await new.poll(capacity=0, sequence=0, results=[attempt(run) | {"outcome": "succeeded"} for run in runs])
        done += len(runs)
    assert site.now_ms() - started_ms < 8000


async def a_worker_takes_its_own_queues_or_all(site):
    for key, queue in enumerate([None, "default", "mail", "slow"]):
        await schedule(site, key, key / 100, target=target() | {"queue": queue})
    waiting = create_task(Worker(site, "other", queues=["other"]).take(20))
    await sleep(2)
    taken = [
        [run["args"] for run in await Worker(site, f"w{number}", capacity=9, queues=queues).take(1)]
        for number, queues in enumerate([["mail"], ["default", "none"], []])
    ]
    assert taken == [[2], [0, 1], [3]] and not waiting.done()
    await schedule(site, 4, 1, target=target() | {"queue": "other"})
    assert [run["args"] for run in await waiting] == [4]


async def a_worker_can_choose_the_time_of_a_retry(site):
    worker = Worker(site)
    await schedule(site, 1, max_retries=1)
    await worker.report(*await worker.take(), "failed", retry_after_s=2)
    assert not await worker.take(1.5)
    [run] = await worker.take(1.5)
    assert (run["retries"], run["max_retries"]) == (1, 1)


@pytest.mark.parametrize(
    "scenario",
    [
        force_deletes_at_once_and_stopping_workers_do_not_undo_it,
        workers_that_start_together_save_a_schedule_once,
        a_rejected_run_waits_and_blocks_nothing,
        rejected_runs_are_counted_and_soon_follow_the_first_that_succeed,
        a_worker_takes_its_own_queues_or_all,
        a_worker_can_choose_the_time_of_a_retry,
        the_newest_live_release_defines_a_task,
        *slow_cases(
            workers_with_different_modules_keep_each_others_schedules,
            a_schedule_goes_two_minutes_after_its_last_worker,
            a_registration_without_a_worker_deletes_nothing,
        ),
    ],
)
def test_scenario(tmp_path, scenario):
    play(tmp_path, scenario)


def test_waiting_polls_share_one_scan(tmp_path, monkeypatch):
    scans, lane_heads = [], TaskIndex.lane_heads
    monkeypatch.setattr(TaskIndex, "lane_heads", lambda *arguments: scans.append(1) or lane_heads(*arguments))

    async def scenario(site):
        polls = [create_task(Worker(site, f"w{number}", tasks=[f"t{number}"]).take(9)) for number in range(40)]
        await sleep(2)
        scans.clear()
        await sleep(4)
        assert len(scans) <= 5
        await schedule(site, 1, task="t33")
        assert [number for number, runs in enumerate(await gather(*polls)) if runs] == [33]

    play(tmp_path, scenario)
