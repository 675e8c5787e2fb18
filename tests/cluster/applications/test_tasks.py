"""Workers on a real node: failures, stopping, limits, deploys and moves. test_deployment.py has the full sizes."""

import asyncio
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from typing import Any

import flask
import pytest
import yaml

from horae_sdk import Client, Invalid, NotFound, Unreachable
from horae_sdk.tasks import DoNotRetry, Status, Task, Tasks, attempts, current_run
from node.service.tasks.polls import SUSPECT_LOSSES
from tests.support import worker_tasks
from tests.support.applications import Nodes, eventually, running_nodes, working
from tests.support.examples import example_file

pytestmark = pytest.mark.slow
Application = Callable[..., Tasks]


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    with running_nodes(tmp_path_factory.mktemp("nodes"), size=1) as started:
        yield started


@pytest.fixture
def application(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> Iterator[Application]:
    monkeypatch.setattr(attempts, "HEARTBEAT_S_MAX", 0.2)
    with ExitStack() as stack:
        yield lambda *name, **options: stack.enter_context(closing(nodes.tasks(*name, **options)))


@pytest.fixture
def tasks(application: Application) -> Tasks:
    return application()


def reaches(task: Task[..., Any], key: str | int, state: str) -> Status:
    return eventually(lambda: (status := task.status(key)).state == state and status.run and status, 30)


def outcomes(status: Status) -> list[str]:
    return [attempt["outcome"] for attempt in status.run["attempts"]]


def test_exception_is_retried_and_its_traceback_is_logged(application: Application) -> None:
    seen, tasks = [], application(around_run=flask.Flask("application").app_context)

    @tasks.task(backoff_base_s=0)
    def flaky() -> None:
        seen.append((current_run(), flask.current_app.name))
        raise [KeyError("\udcff" * 100_000), SystemExit(3), DoNotRetry("gone\x00\r")][len(seen) - 1]

    flaky.schedule("k", "0s")
    with working(tasks):
        status = reaches(flaky, "k", "dead")
    assert (outcomes(status), status.attempts) == (["failed"] * 3, 3)
    assert [(one.run_id, one.attempt, one.due_at, app) for one, app in seen] == [
        (status.run["run_id"], number, status.due_at, "application") for number in (1, 2, 3)
    ]
    assert ("gone" in status.error, "in flaky\n    raise" in flaky.status("k").output) == (True, True)


def test_result_that_cannot_be_stored_causes_no_retry(tasks: Tasks) -> None:
    task = tasks.task(name="task")(lambda index: [object(), "x" * 20_000][index])
    with working(tasks):
        for index in range(2):
            task.schedule(index, "0s", index)
            status = reaches(task, index, "succeeded")
            with pytest.raises(TypeError, match="not stored"):
                _ = status.result


@pytest.mark.parametrize(("options", "expected"), [({}, 6), ({"max_concurrent": 2}, 2)])
def test_burst_waits_for_workers_and_within_limits(tasks: Tasks, options: dict[str, int], expected: int) -> None:
    running, counts, together = set(), [], threading.Barrier(expected)

    @tasks.task(max_retries=0, **options)
    def remind(number: int) -> None:
        running.add(number)
        together.wait(30)
        counts.append(len(running))
        running.remove(number)

    for number in range(12):
        remind.schedule(number, "0s", number)
    assert reaches(remind, 11, "waiting").attempts == 0
    with working(tasks, concurrency=3), working(tasks, concurrency=3):
        assert [reaches(remind, number, "succeeded").attempts for number in range(12)] == [1] * 12
    assert (len(counts), max(counts)) == (12, expected)


def test_lost_responses_neither_lose_nor_repeat_a_run(tasks: Tasks, monkeypatch: pytest.MonkeyPatch) -> None:
    calls, seen, poll = [], [], Client.poll_tasks

    def lose_first_response(client: Client, name: str, body: Any) -> Any:
        response = poll(client, name, body)
        if body not in seen:
            seen.append(body)
            raise Unreachable(["reset"])
        return response

    monkeypatch.setattr(Client, "poll_tasks", lose_first_response)
    task = tasks.task(name="task")(lambda: calls.append(current_run().attempt))
    task.schedule("k", "0s")
    with working(tasks):
        assert (outcomes(reaches(task, "k", "succeeded")), calls) == (["succeeded"], [1])


async def test_lifespan_uses_its_loop_and_stops_cancelled_runs(nodes: Nodes, tasks: Tasks) -> None:
    started, stopped = asyncio.Queue(), asyncio.Queue()
    loop = asyncio.get_running_loop()

    @tasks.task(max_concurrent=1)
    def blocking() -> None:
        loop.call_soon_threadsafe(started.put_nowait, current_run().run_id)
        loop.call_soon_threadsafe(stopped.put_nowait, current_run().stop.wait(60))

    @tasks.task
    async def awaiting() -> None:
        started.put_nowait(current_run().run_id)
        try:
            await asyncio.sleep(60)
        finally:
            stopped.put_nowait(asyncio.get_running_loop() is loop)

    async with tasks.lifespan(), asyncio.timeout(30):
        for task in (blocking, awaiting):
            await task.aschedule("k", "0s")
            nodes.client.cancel_run(await started.get())
            assert await stopped.get()
            reaches(task, "k", "cancelled")


def test_worker_command(nodes: Nodes, application: Application, tmp_path: Path) -> None:
    tasks, lock = application("children"), tmp_path / "lock"
    wait_for, hold = (tasks.task(max_retries=0)(one.function) for one in (worker_tasks.wait_for, worker_tasks.hold))
    command = [sys.executable, "-m", "horae_sdk", "worker", "tests.support.worker_tasks:tasks", "--concurrency", 2]

    # A deploy lets one task finish, hands one back without using a retry, and takes nothing new.
    nodes.start_worker("old", command)
    for key in ("short", "long"):
        wait_for.schedule(key, "0s", str(tmp_path / key))
    eventually(lambda: nodes.output("old").count("waiting for") == 2)
    nodes.cluster.processes["old"].signal(signal.SIGTERM)
    eventually(lambda: "Shutting down" in nodes.output("old"))
    for key in (1, 2):
        hold.using(timeout_s=1, kill_grace_s=0).schedule(key, "0s", str(lock))
    (tmp_path / "short").touch()
    assert reaches(wait_for, "short", "succeeded").attempts == 1
    nodes.cluster.processes["old"].signal(signal.SIGTERM)
    assert asyncio.run(nodes.cluster.wait_exit("old")) == 0
    assert "cleaned up" in reaches(wait_for, "long", "waiting").output
    assert hold.status(1).attempts == 0
    (tmp_path / "long").touch()
    nodes.start_worker("new", command)
    assert reaches(wait_for, "long", "succeeded").attempts == 2

    # A function that ignores its timeout is killed before the next starts, and dies with its worker.
    assert [outcomes(reaches(hold, key, "dead")) for key in (1, 2)] == [["timed_out"]] * 2
    hold.schedule(3, "0s", str(last := tmp_path / "last"))
    eventually(lambda: f"holding {last}" in nodes.output("new"))
    nodes.kill("new")
    eventually(lambda: not worker_tasks.is_held(last), 20)


def test_old_release_leaves_new_schedules_tasks_and_arguments_alone(nodes: Nodes, application: Application) -> None:
    old, new = application("rolling"), application("rolling")
    old.task(name="changed")(lambda: None)
    changed = new.task(name="changed", max_retries=0)(lambda extra: extra)
    added = new.cron("@every 365d", name="added", max_retries=0)(lambda: None)
    assert (old.sync(), new.sync(), old.sync()) == (True, True, False)
    with working(old):
        added.schedule("k", "0s")
        changed.schedule("k", "0s", 1)
        eventually(lambda: reaches(changed, "k", "waiting").attempts)
        assert nodes.client.get_job("rolling.added")["version"] == 1
    with working(new):
        assert (reaches(added, "k", "succeeded").attempts, reaches(changed, "k", "succeeded").result) == (1, 1)
    assert old.sync(force=True)
    assert not nodes.client.get_jobs(["rolling.added"])


def test_staging_is_separate(nodes: Nodes, application: Application) -> None:
    production, staging = application("shared"), application("shared", environment="staging")
    real = production.cron("@every 365d", name="report")(lambda: None)
    trial = staging.task(name="report")(lambda: None)
    production.sync()
    real.schedule("k", "0s")
    with working(staging):
        trial.schedule("k", "0s")
        reaches(trial, "k", "succeeded")
    assert (real.status("k").state, nodes.client.get_job("shared.report")["version"]) == ("waiting", 1)


def test_invalid_options_stop_the_start(tasks: Tasks) -> None:
    tasks.task(name="eager", tz="Mars/Olympus")(lambda: None)
    with pytest.raises(Invalid, match=r"(?s)\.eager: .*tz"), working(tasks):
        pass


def test_one_off_that_waits_for_a_retry_is_replaced(tasks: Tasks) -> None:
    invert = tasks.task(name="invert", backoff_base_s=300)(lambda number: 1 / number)
    with working(tasks):
        invert.schedule("k", "0s", 0)
        old = eventually(lambda: (status := invert.status("k")).error and status)
        assert invert.schedule("k", "0s", 2)
        assert reaches(invert, "k", "succeeded").result == 0.5
    assert tasks.jobs.client.run(old.run["run_id"])["state"] != "retrying"


def test_caller_is_told_of_a_start_during_a_move(tasks: Tasks, monkeypatch: pytest.MonkeyPatch) -> None:
    remind = tasks.task(name="remind")(lambda: current_run().stop.wait(30))
    remind.schedule("k", "0s")
    stale = reaches(remind, "k", "waiting")
    monkeypatch.setattr(remind, "_pending", lambda key: stale)
    with working(tasks):
        reaches(remind, "k", "running")
        assert (remind.reschedule("k", "3d"), remind.cancel("k")) == (False, False), "nothing is left to cancel"


def test_example_job_runs_its_task(application: Application, nodes: Nodes, tmp_path: Path) -> None:
    tasks = application("example")
    tasks.task(name="report")(lambda days: days + 1)
    file = example_file("task", tmp_path, {"application: shop": "application: example"})
    nodes.client.run_job(nodes.client.put_job(yaml.safe_load(file.read_text()))["job_id"])
    with working(tasks):
        assert nodes.client.run(nodes.run_of("task-example", "succeeded")["run_id"])["result"] == 2


def test_runs_behind_a_slow_call_of_a_quick_task_go_to_another_worker(tasks: Tasks) -> None:
    done, is_blocked, go_on = [], threading.Event(), threading.Event()

    @tasks.task(max_retries=0)
    def count(number: int) -> None:
        if number == 60:
            is_blocked.set()
            go_on.wait(60)
        done.append(number)

    keys = count.enqueue_many({"number": number} for number in range(200))
    eventually(lambda: all(count.status(key).state == "waiting" for key in keys))
    with working(tasks, concurrency=1, grace_s=10):
        assert is_blocked.wait(30)
        with working(tasks):
            eventually(lambda: len(done) == 199)
        go_on.set()
    assert sorted(done) == list(range(200))


def test_a_shared_process_runs_async_tasks_together(nodes: Nodes, application: Application) -> None:
    meet = application("children").task(worker_tasks.meet.function)
    command = [sys.executable, "-m", "horae_sdk", "worker", "tests.support.worker_tasks:tasks", "--task", "meet"]
    nodes.start_worker("shared", [*command, "--shared-process", "--concurrency", 20])
    keys = meet.enqueue_many([{"parties": 20}] * 20)
    assert {reaches(meet, key, "succeeded").result for key in keys} == {nodes.cluster.processes["shared"].pid}
    nodes.cluster.processes["shared"].signal(signal.SIGTERM)
    assert asyncio.run(nodes.cluster.wait_exit("shared")) == 0


def test_the_log_of_a_running_task_is_readable(nodes: Nodes, application: Application, tmp_path: Path) -> None:
    wait_for = application("children").task(lease_s=10)(worker_tasks.wait_for.function)
    command = [sys.executable, "-m", "horae_sdk", "worker", "tests.support.worker_tasks:tasks", "--task", "wait_for"]
    nodes.start_worker("talking", command)
    key = wait_for.enqueue(str(tmp_path / "end"))
    run_id = reaches(wait_for, key, "running").run["run_id"]

    def log() -> bytes:
        with suppress(NotFound):
            return wait_for.jobs.client.run_log(run_id)

    assert eventually(log).startswith(b"waiting for")
    (tmp_path / "end").touch()
    assert reaches(wait_for, key, "succeeded").output == f"waiting for {tmp_path}/end\ncleaned up\n"
    nodes.kill("talking")


def test_a_worker_runs_one_suspect_at_a_time(tasks: Tasks) -> None:
    started, go_on = [], threading.Event()

    @tasks.task(max_retries=0)
    def heavy() -> None:
        started.append(current_run().key)
        go_on.wait(30)

    keys = heavy.enqueue_many([{}, {}])
    eventually(lambda: all(heavy.status(key).run for key in keys))
    poll = partial(tasks.jobs.client.poll_tasks, tasks.jobs.application)
    crashing = {"worker": "crashing", "tasks": ["heavy"]}
    for sequence in range(1, SUSPECT_LOSSES + 1):
        runs = poll(crashing | {"capacity": 2, "sequence": sequence})["runs"]
        lost = [{"run_id": run["run_id"], "fence_token": run["fence_token"], "outcome": "lost"} for run in runs]
        assert len(lost) == 2
        poll(crashing | {"results": lost})

    with working(tasks, grace_s=10):
        [first] = eventually(lambda: started[:])
        [second] = set(keys) - {first}
        eventually(lambda: "another task" in heavy.status(second).error)
        assert started == [first]
        go_on.set()
        reaches(heavy, second, "succeeded")
    assert started == [first, second]
