"""Workers that poll for tasks, on a cluster in virtual time."""

from asyncio import create_task, gather, sleep
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from node.base.clock import unix_ms
from node.interface.access import HAS_CLIENT_LEFT
from node.interface.tasks import PollRequest
from tests.support.node.edits import Site, play
from tests.support.node.tasks import SHOP, Worker, attempt, findings, register, schedule


async def an_idle_worker_starts_a_task_at_its_due_time(site: Site) -> None:
    workers = [Worker(site, f"w{number}") for number in range(5)]
    polls = [create_task(worker.take(20)) for worker in workers]
    await sleep(1)
    await schedule(site, 7, 4.321)
    await sleep(5)
    [[run]] = [poll.result() for poll in polls if poll.done()]  # The others have not even proposed.
    shown = await site.send("GET", f"/v1/runs/{run['run_id']}")
    assert (run["args"], shown["state"]) == (7, "running")
    assert 0 <= unix_ms(shown["started_at"]) - unix_ms(shown["due_at"]) <= 5
    await gather(*polls)


async def a_finished_task_is_found_by_its_key(site: Site) -> None:
    worker, status = Worker(site), f"{SHOP}/tasks/remind/status?key=7"
    await site.send("GET", status, status=404)
    for result in ({"sent": True}, [2]):
        job = await schedule(site, 7, 20)
        assert (await site.send("GET", status))["run"] is None
        await worker.report(*await worker.take(30), result=result)
        await sleep(4)
        await site.send("GET", job, status=404)
        run = (await site.send("GET", status))["run"]
        assert (run["state"], run["worker"], run["result"]) == ("succeeded", "w", result)


async def runs_wait_through_an_outage_and_say_why(site: Site) -> None:
    jobs = [await schedule(site, key, max_retries=0) for key in range(3)]
    await sleep(150)
    assert (await site.send("GET", jobs[0]))["health"] == "late"
    assert "no_task_worker" in await findings(site, jobs[0])
    [task] = (await site.send("GET", SHOP))["tasks"]
    assert (task["waiting"], task["workers"], round(task["oldest_waiting_s"])) == (3, 0, 150)
    worker = Worker(site)
    runs = await worker.take()
    assert "task_workers_busy" in await findings(site, jobs[2])
    assert "unless the task worker renews its lease" in str(await site.send("GET", f"{jobs[0]}/explain"))
    runs += await worker.take(capacity=5)
    assert sorted((run["args"], run["attempt"]) for run in runs) == [(0, 1), (1, 1), (2, 1)]
    await sleep(4)
    assert (await site.send("GET", jobs[0]))["health"] != "late"


async def a_limit_holds_across_keys_workers_and_nodes(site: Site) -> None:
    await register(site, "1", limit=2)
    jobs = [await schedule(site, key, key / 100) for key in range(4)]
    await sleep(3)
    first, second = Worker(site, "a", capacity=9), Worker(site, "b", 1, capacity=9)
    [one, _], waiting = await first.take(), create_task(second.take(20))
    await sleep(2.5)
    assert not waiting.done() and "task_concurrency" in await findings(site, jobs[3])
    await site.send("POST", f"/v1/runs/{one['run_id']}:cancel")
    await sleep(0.1)
    assert not one["holds_lock"] and len(waiting.result()) == 1


async def a_cancelled_task_keeps_its_lock_until_it_has_stopped(site: Site) -> None:
    await register(site, "1", limit=1)
    jobs = [await schedule(site, key, key / 100) for key in range(4)]
    await sleep(3)
    first, second = Worker(site, "a", capacity=9), Worker(site, "b", 1, capacity=9)
    [one], waiting = await first.take(), create_task(second.take(20))
    await site.send("POST", f"/v1/runs/{one['run_id']}:cancel")
    assert (await first.poll(heartbeats=[attempt(one)]))["fenced"] == [attempt(one)]
    await sleep(2.5)
    assert one["holds_lock"] and not waiting.done() and "task_concurrency" in await findings(site, jobs[3])
    await first.report(one, "failed")
    await sleep(0.1)
    assert len(waiting.result()) == 1


async def a_repeated_poll_gets_the_same_runs_on_any_node(site: Site) -> None:
    tries = gather(*(Worker(site, node=node).take() for node in range(2)))
    await schedule(site, 1, 1)
    await schedule(site, 2, 1)
    first, second = await tries
    assert len(first) == 1 and first == second == await Worker(site, node=2).take()


async def a_newer_poll_ends_an_open_one(site: Site) -> None:
    for node, capacity in ((0, 1), (1, 0)):
        older = create_task(Worker(site, f"w{node}").take(30))
        await sleep(1)
        await Worker(site, f"w{node}", node).poll(sequence=0, capacity=0)
        await sleep(0.1)
        assert not older.done()
        await Worker(site, f"w{node}", node).poll(sequence=2, capacity=capacity, leaving=not capacity)
        await sleep(0.1)
        assert older.result() == []
    assert [one["name"] for one in (await site.send("GET", SHOP))["workers"]] == ["w0"]


async def only_a_failure_uses_a_retry(site: Site) -> None:
    await schedule(site, 1, max_retries=1, lease_s=10, backoff_base_s=8)
    worker = Worker(site)
    await worker.report(*await worker.take(), "interrupted")
    [silent] = await worker.take()
    await worker.report(*await worker.take(30), "timed_out")
    assert (await worker.report(silent))["fenced"] and not await worker.take(7)
    await worker.report(*await worker.take(), "failed")
    run = await site.send("GET", f"/v1/runs/{silent['run_id']}")
    assert [one["outcome"] for one in run["attempts"]] == ["lost", "lost", "timed_out", "failed"]
    assert run["state"] == "dead"


async def dead_runs_are_counted_and_redriven_by_task(site: Site) -> None:
    worker = Worker(site, tasks=["a", "b"])
    for key, task in enumerate("aab"):
        await schedule(site, key, task=task)
        await worker.report(*await worker.take(), "failed", retry=False)
    assert [task["dead"] for task in (await site.send("GET", SHOP))["tasks"]] == [2, 1]
    for where, redriven in (({"application": "other"}, 0), ({"task": "a"}, 2), ({}, 1)):
        assert (await site.send("POST", "/v1/runs:redrive", {"application": "shop"} | where))["redriven"] == redriven
    await sleep(1)
    assert len(await worker.take(capacity=9)) == 3


async def a_waiting_poll_resumes_after_a_quota_or_a_pause(site: Site) -> None:
    await site.send("PUT", "/v1/teams/default", {"max_concurrent": 1})
    await site.create("call", "4000", run_in=0)
    await schedule(site, 1, 1)
    await schedule(site, 2, 1)
    worker = Worker(site, capacity=2)
    assert not await worker.take(3)
    await worker.report(*await worker.take())
    await site.send("POST", "/v1/cluster:pause")
    waiting = create_task(worker.take(9))
    await sleep(3)
    assert not waiting.done()
    await site.send("POST", "/v1/cluster:resume")
    assert await waiting


async def a_group_paces_workers(site: Site) -> None:
    await site.send("PUT", "/v1/groups/g", {"max_per_s": 2})
    for key in range(10):
        await schedule(site, key, group="g")
    await sleep(10)
    worker, starts = Worker(site, capacity=10), []
    for _ in range(12):
        starts += [site.now_ms() for _ in await worker.take(2)]
    assert len(starts) == 10 and 4000 <= starts[-1] - starts[0] <= 5500


@pytest.mark.parametrize(
    "scenario",
    [
        an_idle_worker_starts_a_task_at_its_due_time,
        a_finished_task_is_found_by_its_key,
        runs_wait_through_an_outage_and_say_why,
        only_a_failure_uses_a_retry,
        dead_runs_are_counted_and_redriven_by_task,
        a_waiting_poll_resumes_after_a_quota_or_a_pause,
        a_group_paces_workers,
    ],
)
def test_scenario(tmp_path: Path, scenario: Callable[[Site], Awaitable[None]]) -> None:
    play(tmp_path, scenario)


@pytest.mark.parametrize(
    "scenario",
    [
        a_limit_holds_across_keys_workers_and_nodes,
        a_repeated_poll_gets_the_same_runs_on_any_node,
        a_newer_poll_ends_an_open_one,
        a_cancelled_task_keeps_its_lock_until_it_has_stopped,
    ],
)
def test_scenario_on_three_nodes(tmp_path: Path, scenario: Callable[[Site], Awaitable[None]]) -> None:
    play(tmp_path, scenario, size=3)


def test_the_open_poll_of_a_dead_worker_takes_no_run(tmp_path: Path) -> None:
    async def scenario(site: Site) -> None:
        await schedule(site, 1, 3)
        dies_ms, request = (
            site.now_ms() + 1000,
            PollRequest(worker="dead", tasks=("remind",), capacity=1, sequence=1, wait_s=9),
        )
        HAS_CLIENT_LEFT.set(lambda: site.now_ms() > dies_ms)
        assert not (await site.cluster.serving[0].node.service.polls.poll("default", "shop", request)).runs
        HAS_CLIENT_LEFT.set(lambda: False)
        assert await Worker(site).take(0)

    play(tmp_path, scenario)
