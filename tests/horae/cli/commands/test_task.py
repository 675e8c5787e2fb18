"""Tests for the `horae task` commands, and for task jobs in other commands."""

import json
from typing import Any

import pytest

from horae_sdk import Client
from tests.support.horae.cli import Horae, shown_job
from tests.support.httpapi.threaded import Server


def schedule(horae: Horae, task: str, key: str, run_in: str = "0") -> str:
    target = ("--application", "shop", "--task", task, "--max-retries", "0", "--after-completion", "delete")
    created = horae("job", "create", "--name", f"shop.{task}.{key}", "--run-in", run_in, *target)
    return json.loads(created.stdout)["job_id"]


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
        schedule(horae, task, str(key))
    with Client(server.address) as client:
        client.register_release("shop", {"release": "r2", "tasks": [{"name": "remind", "max_concurrent": 3}]})
    server.backend.clock.now_ms += 2000
    work(server, "w1", "old", outcome="failed")
    work(server, "w2", "remind", outcome="failed")
    work(server, "w3", "remind")
    assert lines(horae, "task", "list")[1:] == [
        "shop default old new 0 0 - 0 0.0 1 in no live release",
        "shop default remind new 1 2 2.0s 1/3 0.0 1 -",
    ]
    [_, worker] = lines(horae, "task", "workers", "shop")
    assert worker.startswith("shop default w3 4 all") and worker.endswith("r1 (not the newest)")
    assert json.loads(horae("task", "list", "--team", "red").stdout)["items"] == []

    horae("run", "redrive", "--task", "remind", "--team", "default", exit_code=2)
    horae("run", "redrive", "--application", "shpo", exit_code=1)
    horae("run", "redrive", "--application", "shop", "--task", "remnid", exit_code=1)
    horae("run", "redrive", "--application", "shop", "--task", "remind")
    assert [item["dead"] for item in json.loads(horae("task", "list", "shop").stdout)["items"]] == [1, 0]


def test_status_is_found_by_key(horae: Horae, server: Server) -> None:
    status = ("task", "status", "shop", "remind", "order/7")
    horae(*status, exit_code=1)
    job_id = schedule(horae, "remind", "order/7", run_in="1")
    assert "state scheduled" in lines(horae, *status)
    server.backend.fire(job_id, is_last=True)
    work(server, "w1", "remind", outcome="succeeded", output="one\n\x1b]0;two\n", result={"id": 3})
    assert {"state succeeded", "worker w1", 'result {"id":3}', "one", "]0;two"} <= set(lines(horae, *status))
    assert "w1" in lines(horae, "run", "list")[1].split()
    assert json.loads(horae(*status).stdout)["output"] == "one\n\x1b]0;two\n"


@pytest.mark.slow
def test_status_says_why_a_lost_attempt_has_no_output(horae: Horae, server: Server) -> None:
    schedule(horae, "remind", "7")
    work(server, "w1", "remind", outcome="lost")
    assert lines(horae, "task", "status", "shop", "remind", "7")[-1].startswith("Attempt 1 was lost.")


@pytest.mark.slow
def test_a_task_job_is_listed_and_updated(horae: Horae) -> None:
    schedule(horae, "remind", "7")
    horae("job", "update", "shop.remind.7", "--task", "nudge")
    target = {"type": "task", "application": "shop", "task": "nudge", "queue": None}
    assert shown_job(horae, "shop.remind.7")["target"] == target
    assert "task shop nudge" in horae("job", "list", "--target", "task", "-o", "wide").stdout


def test_a_task_is_paused_purged_and_resumed(horae: Horae, server: Server) -> None:
    schedule(horae, "remind", "1")
    horae("task", "pause", "shop", "remnid", exit_code=1)
    horae("task", "pause", "shop", "remind", "--reason", "mail is down")
    assert {"health paused", "pause_reason mail is down"} <= set(lines(horae, "task", "show", "shop", "remind"))
    horae("task", "purge", "shop", "remind", exit_code=2)
    assert lines(horae, "task", "purge", "shop", "remind", "--yes") == ["1 call deleted"]
    schedule(horae, "remind", "2")
    horae("task", "resume", "shop", "remind")
    work(server, "w1", "remind", outcome="succeeded")
    assert len(lines(horae, "run", "list", "--application", "shop", "--task", "remind", "--state", "succeeded")) == 2
    assert lines(horae, "run", "list", "--application", "shop", "--task", "other") == ["No runs found."]


@pytest.mark.slow
def test_calls_are_listed_only_on_request(horae: Horae) -> None:
    schedule(horae, "remind", "1")
    horae("job", "create", "--name", "nightly", "--schedule", "@every 1h", "--noop")

    def names(*options: str) -> list[str]:
        return [job["name"] for job in json.loads(horae("job", "list", *options).stdout)["items"]]

    assert names() == ["nightly"]
    assert names("--calls") == names("--prefix", "shop.") == ["shop.remind.1"]


@pytest.mark.slow
def test_dead_runs_are_grouped_by_exception_type(horae: Horae, server: Server) -> None:
    for key, error in enumerate(["KeyError: 1", "KeyError: 2", "TimeoutError"]):
        schedule(horae, "remind", str(key))
        work(server, f"w{key}", "remind", outcome="failed", detail=error)

    def groups() -> list[list[str]]:
        return [line.split()[:4] for line in lines(horae, "run", "dead")[1:]]

    assert groups() == [["shop.remind.2", "default", "TimeoutError", "1"], ["shop.remind", "default", "KeyError", "2"]]
    assert lines(horae, "task", "show", "shop", "remind")[-2].startswith("KeyError 2 ")
    assert len(lines(horae, "run", "dead", "--application", "shop", "--task", "remind")) == 3
    horae("run", "dismiss", "--application", "shop", "--cause", "KeyErorr", "--yes", exit_code=1)
    assert lines(horae, "run", "dismiss", "--application", "shop", "--cause", "KeyError", "--yes") == ["2 dismissed"]
    assert lines(horae, "run", "redrive", "--application", "shop", "--cause", "TimeoutError") == ["1 redriven"]
    assert groups() == []


def test_the_name_of_a_task_or_a_finished_call_leads_to_its_command(horae: Horae, server: Server) -> None:
    schedule(horae, "remind", "1")
    assert "`horae task show shop remind`" in horae("job", "explain", "shop.remind", exit_code=1).stderr
    assert "`horae task status shop remind 'a b.c'`" in horae("job", "show", "shop.remind.a b.c", exit_code=1).stderr
    assert "horae task" not in horae("job", "show", "shop.remnid", exit_code=1).stderr
    assert "horae task" not in horae("job", "show", "other.remind", exit_code=1).stderr


def test_a_purge_works_while_the_disk_is_low(horae: Horae, server: Server) -> None:
    for key in "12":
        schedule(horae, "remind", key)
    server.backend.log.shared.disk_low = True
    assert lines(horae, "task", "purge", "shop", "remind", "--future", "--yes") == ["2 calls deleted"]
