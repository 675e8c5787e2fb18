"""The task as the unit that people see and control, however many calls it has."""

from asyncio import create_task, sleep

import pytest

from node.policy.task_summary import cause_in_task
from node.service import dead_runs
from node.service.tasks import controls
from tests.support.marks import slow_cases
from tests.support.node.edits import play
from tests.support.node.tasks import SHOP, Worker, attempt, findings, register, schedule, target

REMIND = f"{SHOP}/tasks/remind"
GROUPS = "/v1/dead-run-groups?by=cause"


async def described(site):
    return next(task for task in (await site.send("GET", SHOP))["tasks"] if task["name"] == "remind")


async def fail(site, errors, task="remind"):
    worker = Worker(site, f"w{site.now_ms()}", tasks=[task])
    for error in errors:
        await schedule(site, site.now_ms(), task=task, max_retries=0)
        [run] = await worker.take()
        await worker.report(run, "failed", detail=error)
        await sleep(0.01)


async def all_groups(site, limit):
    found, cursor = [], ""
    while cursor is not None:
        page = await site.send("GET", f"{GROUPS}&limit={limit}{cursor and '&cursor='}{cursor}")
        found += [
            (group["task"] or (group["job_name"] if group["jobs"] == 1 else None), group["cause"], group["count"])
            for group in page["items"]
        ]
        cursor = page["next_cursor"]
    return found


async def a_paused_task_waits_and_others_run(site):
    await register(site, "1")
    await site.send("POST", f"{REMIND}:pause", {"reason": "mail is down"}, status=204)
    job = await schedule(site, 1)
    await schedule(site, 2, task="other")
    worker = Worker(site, tasks=["remind", "other"], capacity=2)
    [other] = await worker.take()
    assert other["task"] == "other"
    await worker.report(other)
    await sleep(100)
    assert "task_paused" in await findings(site, job)
    task = await described(site)
    assert (task["health"], task["pause_reason"], task["waiting"]) == ("paused", "mail is down", 1)
    assert (await site.send("GET", "/v1/overview"))["jobs"]["late"] == 0
    polling = create_task(worker.take(0.5))
    await sleep(0.1)
    await site.send("POST", f"{REMIND}:resume", {}, status=204)
    assert [run["args"] for run in await polling] == [1]


async def a_queue_that_no_worker_takes_is_named(site):
    job = await schedule(site, 1, target=target() | {"queue": "mail"})
    assert await Worker(site, queues=["default"]).take() == []
    assert "no_task_worker" in await findings(site, job)
    assert (await described(site))["unserved_queues"] == ["mail"]
    await Worker(site, "all").poll(capacity=0)
    assert (await described(site))["unserved_queues"] == []


async def unknown_tasks_are_not_found(site):
    await register(site, "1")
    for action in ("pause", "resume", "purge"):
        for name in ("remnid", "a" * 600, "a%00b"):
            await site.send("POST", f"{SHOP}/tasks/{name}:{action}", {}, status=404)


async def a_purge_deletes_only_waiting_calls(site):
    await register(site, "1", "remind")
    await fail(site, ["KeyError"])
    worker = Worker(site)
    await schedule(site, "retrying", backoff_base_s=600)
    await worker.report((await worker.take())[0], "failed")
    await schedule(site, "running")
    [running] = await worker.take()
    for key in range(5):
        await schedule(site, key)
    await schedule(site, "later", run_in=3600)
    await schedule(site, 1, task="remind.twice")
    await sleep(1)

    async def purge(**body):
        page = await site.send("POST", f"{REMIND}:purge", body)
        return page["deleted"] + (await purge(**body | {"cursor": page["next_cursor"]}) if page["next_cursor"] else 0)

    assert [await purge(), await purge(future=True), await purge(future=True)] == [6, 1, 0]
    assert await worker.take(1) == []
    task = await described(site)
    assert (task["jobs"], task["running"], task["dead"]) == (3, 1, 1)
    await worker.report(running)
    await site.send("GET", "/v1/jobs/shop.remind.twice.1")


async def one_bug_is_one_failing_task(site):
    await fail(site, [f"KeyError: {number}" for number in range(12)])
    await sleep(20)
    overview = await site.send("GET", "/v1/overview")
    [task] = overview["unhealthy_tasks"]
    assert (task["task"], task["health"], task["calls"], overview["unhealthy_jobs"]) == ("remind", "failing", 12, [])
    task = await described(site)
    assert (task["health"], task["last_failure"]["error"]) == ("failing", "KeyError: 11")
    assert task["failed_per_min"] >= 2
    await schedule(site, "good")
    await (worker := Worker(site)).report((await worker.take())[0])
    await sleep(400)
    task = await described(site)
    assert (task["health"], task["failed_per_min"], task["succeeded_per_min"]) == ("healthy", 0, 0)


async def dead_runs_are_grouped_by_exception(site):
    await fail(site, ["KeyError: 1", "shop.Refused: 2", "KeyError: 3"])
    await site.create("plain", "fail", run_in=0, max_retries=0)
    await sleep(2)
    await fail(site, ["KeyError: 4"], task="other")
    await fail(site, ["KeyError: 5"])
    groups = await all_groups(site, 100)
    assert [(name, count) for name, _, count in groups] == [(None, 4), ("plain", 1), ("remind", 1)]
    assert groups == await all_groups(site, 1)
    assert len((await site.send("GET", "/v1/dead-run-groups"))["items"]) == 6
    assert len((await site.send("GET", "/v1/dead-runs?application=shop&task=remind&cause=KeyError"))["items"]) == 3

    body = {
        "application": "shop",
        "task": "remind",
        "cause": "KeyError",
        "as_of": (await site.send("GET", GROUPS))["as_of"],
    }
    await fail(site, ["KeyError: after the list was read"])
    dismissed, cursor = 0, None
    while not dismissed or cursor:
        page = await site.send("POST", "/v1/runs:dismiss", body | {"cursor": cursor})
        dismissed, cursor = dismissed + page["dismissed"], page["next_cursor"]
    assert dismissed == 3
    assert (await site.send("POST", "/v1/runs:redrive", {"application": "shop", "cause": "shop.Refused"}))[
        "redriven"
    ] == 1
    assert [(name, count) for name, _, count in await all_groups(site, 9)] == [
        (None, 2),
        ("plain", 1),
    ]


async def calls_stay_out_of_the_audit_log(site):
    await register(site, "1")
    await register(site, "1")
    job = await schedule(site, 1, run_in=60)
    await site.send("PATCH", job, {"run_in": 90})
    await site.send("DELETE", job)
    await site.send("POST", f"{REMIND}:pause", {}, status=204)
    entries = (await site.send("GET", "/v1/audit?team=default"))["items"]
    assert [entry["verb"] for entry in entries] == ["pause_task", "register_release"]


async def a_finished_call_has_its_runs_and_its_page(site):
    job = await site.send("GET", await schedule(site, 1))
    await schedule(site, 2, task="other")
    await (worker := Worker(site)).report((await worker.take())[0])
    await sleep(30)
    [run] = (await site.send("GET", "/v1/runs?application=shop&task=remind"))["items"]
    assert (run["job_id"], run["job_name"], run["state"]) == (job["job_id"], "shop.remind.1", "succeeded")
    assert len((await site.send("GET", "/v1/runs?application=shop"))["items"]) == 2
    await site.send("GET", "/v1/runs?task=remind", status=422)


async def a_run_that_keeps_losing_its_workers_is_a_suspect(site):
    await schedule(site, 1)
    worker, seen = Worker(site), []
    for _ in range(4):
        [run] = await worker.take(30)
        seen.append(run["is_suspect"])
        await worker.poll(capacity=0, sequence=0, results=[attempt(run) | {"outcome": "lost"}])
    assert seen == [False, False, False, True]


@pytest.mark.parametrize(
    "scenario",
    [
        a_paused_task_waits_and_others_run,
        a_queue_that_no_worker_takes_is_named,
        unknown_tasks_are_not_found,
        a_purge_deletes_only_waiting_calls,
        dead_runs_are_grouped_by_exception,
        calls_stay_out_of_the_audit_log,
        a_finished_call_has_its_runs_and_its_page,
        a_run_that_keeps_losing_its_workers_is_a_suspect,
        *slow_cases(one_bug_is_one_failing_task),
    ],
)
def test_scenario(tmp_path, monkeypatch, scenario):
    monkeypatch.setattr(controls, "PURGE_PAGE", 3)
    monkeypatch.setattr(dead_runs, "DISMISS_GROUPS_MAX", 2)
    play(tmp_path, scenario)


@pytest.mark.parametrize(
    ("error", "cause"),
    [
        ("KeyError: 'a: b'", "KeyError"),
        ("TimeoutError", "TimeoutError"),
        ("shop.models.Order.DoesNotExist: no order", "shop.models.Order.DoesNotExist"),
        ("DoNotRetry (not retryable)", "DoNotRetry"),
        ("The task's process exited with status 0.", "process ended"),
        ("order 7: missing", "other error"),
    ],
)
def test_the_cause_is_the_exception_type(error, cause):
    assert cause_in_task("other error", error) == cause
