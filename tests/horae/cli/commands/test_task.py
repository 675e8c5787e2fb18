"""Tests for the `horae task` commands, and for task jobs in other commands."""

import json
from typing import Any

from horae_sdk import Client
from tests.support.horae.cli import Horae, shown_job
from tests.support.httpapi.threaded import Server


def schedule(horae: Horae, task: str, key: str) -> str:
    target = ("--application", "shop", "--task", task, "--max-retries", "0", "--after-completion", "delete")
    return json.loads(horae("job", "create", "--name", f"shop.{task}.{key}", "--run-in", "0", *target).stdout)["job_id"]


def work(server: Server, worker: str, task: str, **result: Any) -> None:
    """Take one run of the task, and report `result` if there is one."""
    poll: Any = {"worker": worker, "release": "r1", "concurrency": 4, "tasks": [task]}
    with Client(server.address) as client:
        [run] = client.poll_tasks("shop", poll | {"capacity": 1, "sequence": 1})["runs"]
        if result:
            report = {"run_id": run["run_id"], "fence_token": run["fence_token"], **result}
            client.poll_tasks("shop", poll | {"results": [report], "leaving": True})


def lines(horae: Horae, *arguments: str) -> list[str]:
    return [" ".join(line.split()) for line in horae(*arguments, "-o", "table").stdout.splitlines()]


def test_counts_follow_a_redrive_by_task(horae: Horae, server: Server) -> None:
    for key, task in enumerate(["old", *["remind"] * 4]):
        server.backend.fire(schedule(horae, task, str(key)))
    with Client(server.address) as client:
        client.register_release("shop", {"release": "r2", "tasks": [{"name": "remind", "max_concurrent": 3}]})
    server.backend.clock.now_ms += 2000
    work(server, "w1", "old", outcome="failed")
    work(server, "w2", "remind", outcome="failed")
    work(server, "w3", "remind")
    assert lines(horae, "task", "list")[1:] == [
        "shop default old 0 0 - 0 1 not in the current release",
        "shop default remind 1 2 2.0s 1/3 1 -",
    ]
    [_, worker] = lines(horae, "task", "workers", "shop")
    assert worker.startswith("shop default w3 4") and worker.endswith("r1 (not current)")
    assert json.loads(horae("task", "list", "--team", "red").stdout)["items"] == []

    horae("run", "redrive", "--task", "remind", "--team", "default", exit_code=2)
    horae("run", "redrive", "--application", "shpo", exit_code=1)
    horae("run", "redrive", "--application", "shop", "--task", "remnid", exit_code=1)
    horae("run", "redrive", "--application", "shop", "--task", "remind")
    assert [item["dead"] for item in json.loads(horae("task", "list", "shop").stdout)["items"]] == [1, 0]


def test_status_is_found_by_key(horae: Horae, server: Server) -> None:
    status = ("task", "status", "shop", "remind", "order/7")
    horae(*status, exit_code=1)
    job_id = schedule(horae, "remind", "order/7")
    assert "state scheduled" in lines(horae, *status)
    server.backend.fire(job_id, is_last=True)
    work(server, "w1", "remind", outcome="succeeded", output="one\n\x1b]0;two\n", result={"id": 3})
    assert {"state succeeded", "worker w1", 'result {"id":3}', "one", "]0;two"} <= set(lines(horae, *status))
    assert "w1" in lines(horae, "run", "list")[1].split()
    assert json.loads(horae(*status).stdout)["output"] == "one\n\x1b]0;two\n"


def test_status_says_why_a_lost_attempt_has_no_output(horae: Horae, server: Server) -> None:
    server.backend.fire(schedule(horae, "remind", "7"), is_last=True)
    work(server, "w1", "remind", outcome="lost")
    assert lines(horae, "task", "status", "shop", "remind", "7")[-1].startswith("Attempt 1 was lost.")


def test_a_task_job_is_listed_and_updated(horae: Horae) -> None:
    schedule(horae, "remind", "7")
    horae("job", "update", "shop.remind.7", "--task", "nudge")
    assert shown_job(horae, "shop.remind.7")["target"] == {"type": "task", "application": "shop", "task": "nudge"}
    assert "task shop nudge" in horae("job", "list", "--target", "task", "-o", "wide").stdout
