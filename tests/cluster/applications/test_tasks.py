"""Tasks on real nodes: failures, stopping, bursts, rotation, and the loss of a node or of the application."""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from functools import partial
from unittest.mock import Mock

import fastapi
import flask
import pytest
import uvicorn

from horae_sdk import BadArgument, Invalid, Unreachable
from horae_sdk.tasks import DoNotRetry, Tasks, current_run, runner
from tests.support.applications import SECRET, Nodes, eventually, flask_application, running_nodes
from tests.support.ports import free_port

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    with running_nodes(tmp_path_factory.mktemp("nodes"), size=3) as started:
        yield started


@pytest.fixture
def tasks(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> Iterator[Tasks]:
    monkeypatch.setattr(runner, "HEARTBEATS_PER_LEASE", 100)
    with flask_application(nodes) as (served, _):
        yield served


def outcomes(run: dict) -> list[str]:
    return [attempt["outcome"] for attempt in run["attempts"]]


def test_exception_is_retried_and_its_traceback_is_logged(nodes: Nodes, tasks: Tasks) -> None:
    seen = []

    @tasks.task(backoff_base_s=0)
    def flaky() -> None:
        seen.append((current_run(), flask.current_app.name))
        raise [KeyError("\udcff" * 100_000), SystemExit(3), DoNotRetry("gone")][len(seen) - 1]

    flaky.schedule("k", "0s")  # This also stores the signing key.
    run = nodes.run_of(flaky.jobs.name("flaky", "k"), "dead")
    assert outcomes(run) == ["failed"] * 3
    assert [(one.run_id, one.attempt, one.due_at, app) for one, app in seen] == [
        (run["run_id"], number, datetime.fromisoformat(run["due_at"]), "application") for number in (1, 2, 3)
    ]
    assert seen[-1][0].fence_token == run["fence_token"]
    assert run["attempts"][1]["detail"] == "SystemExit: 3"
    for number in (1, 2, 3):
        eventually(lambda: b"in flaky\n    raise" in nodes.client.run_log(run["run_id"], attempt=number))  # noqa: B023


def test_copy_of_a_request_runs_nothing_in_another_process(nodes: Nodes, caplog: pytest.LogCaptureFixture) -> None:
    calls, body = [], b'{"task":"export","arguments":{}}'
    with flask_application(nodes) as (tasks, app):
        replica = nodes.tasks(tasks._jobs.application)

        @app.before_request
        def copy_request() -> None:
            calls.append(replica.handle(dict(flask.request.headers), body).status)

        def export() -> None:
            calls.append("export")
            eventually(lambda: "another holder" in caplog.text)

        replica.task(export)
        task = tasks.task(export)
        task.schedule("k", "0s")
        assert outcomes(nodes.run_of(task.jobs.name("export", "k"), "succeeded")) == ["succeeded"]
        replica.close(0)
    assert calls == [202, "export"]


def test_cancelled_run_stops_its_function(nodes: Nodes, tasks: Tasks) -> None:
    started, stopped = [], []

    @tasks.task
    def blocking() -> None:
        started.append(current_run().run_id)
        stopped.append(current_run().stop.wait(60))

    @tasks.task
    async def awaiting() -> None:
        started.append(current_run().run_id)
        try:
            await asyncio.sleep(60)
        except asyncio.CancelledError:
            stopped.append(True)

    tasks.sync()
    blocking.schedule("k", "0s")
    awaiting.schedule("k", "0s")
    eventually(lambda: len(started) == 2)
    for run_id in started:
        nodes.client.cancel_run(run_id)
    eventually(lambda: stopped == [True, True], 30)


def test_shutdown_reports_unfinished_tasks(nodes: Nodes, tasks: Tasks) -> None:
    started = threading.Event()

    @tasks.task
    def long() -> None:
        started.set()
        current_run().stop.wait(60)

    tasks.sync()
    long.schedule("k", "0s")
    assert started.wait(60)
    tasks.close(0)
    assert outcomes(nodes.run_of(long.jobs.name("long", "k"), "retrying")) == ["failed"]
    long.cancel("k")


async def test_lifespan_retries_the_sync_and_runs_async_tasks_on_its_loop(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    port, events = free_port(), asyncio.Queue()
    tasks = nodes.tasks("lifespan", url=f"http://127.0.0.1:{port}/horae")
    (app := fastapi.FastAPI(lifespan=tasks.lifespan)).add_route("/horae", tasks.fastapi_view, ["POST"])

    @tasks.cron("@every 1s", max_runs=1)
    async def long() -> None:
        events.put_nowait(asyncio.get_running_loop())
        try:
            await asyncio.sleep(60)
        except asyncio.CancelledError:
            events.put_nowait("cancelled")
            raise

    with pytest.raises(BadArgument, match="no tasks"):
        await nodes.tasks().lifespan().__aenter__()
    outage, sync = Mock(side_effect=[Unreachable(["down"]), None]), tasks.sync
    monkeypatch.setattr(tasks, "sync", lambda: outage() or sync())
    monkeypatch.setattr(tasks, "close", partial(tasks.close, 0))
    monkeypatch.setattr("horae_sdk.tasks.app.SYNC_RETRY_S", 0)
    server = uvicorn.Server(uvicorn.Config(app, port=port, log_config=None, ws="none"))
    async with asyncio.timeout(60), asyncio.TaskGroup() as group:
        group.create_task(server.serve())
        assert await events.get() is asyncio.get_running_loop()
        server.should_exit = True
        assert await events.get() == "cancelled"
    assert outcomes(nodes.run_of("lifespan.long", "retrying")) == ["failed"]
    nodes.client.delete_job("lifespan.long")


def test_rejections_are_visible_and_pending_tasks_follow_a_new_secret(nodes: Nodes) -> None:
    """The serving process has the new secret but not the newer task, and another process schedules."""
    with flask_application(nodes, name="rolling", signing_secret="the new signing secret") as (serving, _):
        known = serving.task(name="known", max_retries=0)(lambda: None)
        old = nodes.tasks("rolling", signing_secret=SECRET)
        old.task(name="known")(lambda: None)
        old.sync()
        old.close()
        known.schedule("pending", "1h")
        known.schedule("forged", "0s")
        assert b"signing secret" in nodes.client.run_log(nodes.run_of("rolling.known.forged", "dead")["run_id"])

        serving.sync()
        known.reschedule("pending", "0s")
        nodes.run_of("rolling.known.pending", "succeeded")
        nodes.client.put_job(known.jobs.spec("newer", "k", {}, {"run_in": 0}))
        eventually(lambda: nodes.run_of("rolling.newer.k", "queued")["attempts"])
        assert b"'newer'" in nodes.client.run_log(nodes.run_of("rolling.newer.k", "queued")["run_id"], attempt=1)
        nodes.client.delete_job("rolling.newer.k")


def test_forgotten_sync_and_invalid_options_are_reported(nodes: Nodes, caplog: pytest.LogCaptureFixture) -> None:
    tasks = nodes.tasks()
    tasks.cron("@every 365d", name="report")(lambda: None)
    tasks.task(name="remind")(lambda: None).schedule("k", "365d")
    assert "report will not run" in caplog.text
    tasks.task(name="eager", max_retries=101)(lambda: None)
    with pytest.raises(Invalid, match=r"(?s)\.eager: .*max_retries"):
        tasks.sync()
    tasks.close()


def test_replicas_sync_at_once(nodes: Nodes) -> None:
    def sync(names: str) -> None:
        replica = nodes.tasks("replicas")
        for name in names:
            replica.cron("H H 1 1 *", name=name, tz="UTC")(lambda: None)
        replica.sync()
        replica.close()

    with ThreadPoolExecutor(4) as pool:
        for names in ("abc", "bcd"):
            list(pool.map(sync, [names] * 4))
    versions = {job["name"]: job["version"] for job in nodes.client.all_jobs(prefix="replicas.")}
    assert versions == {"replicas.b": 1, "replicas.c": 1, "replicas.d": 1}
    assert nodes.client.secret("replicas.signing-key")["version"] == 1


def test_burst_waits_for_a_bounded_number_of_threads(nodes: Nodes) -> None:
    count, calls, threads, release = 300, [], set(), threading.Event()
    with flask_application(nodes, threads=4) as (tasks, _):

        @tasks.task
        def remind(number: int) -> None:
            release.wait(60)
            calls.append(number)
            threads.add(threading.active_count())

        tasks.sync()
        before, due = threading.active_count(), {"run_at": datetime.now(UTC)}
        nodes.client.create_jobs([remind.jobs.spec("remind", str(n), {"number": n}, due) for n in range(count)])
        eventually(lambda: len(tasks._runner._attempts) == count)
        release.set()
        eventually(lambda: not nodes.client.jobs(prefix=remind.jobs.name("remind"), limit=1)["items"], 120)
    assert sorted(calls) == list(range(count))
    assert max(threads) <= before + 4 + runner.REPORT_THREADS_MAX + 1


DYING_APPLICATION = """
import sys, time, flask
from horae_sdk.tasks import Tasks, current_run, jobs

jobs.HEARTBEAT_S = 5
tasks, app = Tasks("dying", url=f"http://127.0.0.1:{sys.argv[1]}/horae"), flask.Flask("dying")
app.post("/horae")(tasks.flask_view)

@tasks.task(backoff_base_s=0)
def long():
    print("started", current_run().attempt)
    time.sleep(600)

tasks.sync()
long.schedule("k", "1h")
app.run(port=int(sys.argv[1]))
"""


def test_run_is_retried_when_the_application_dies(nodes: Nodes) -> None:
    port = free_port()
    nodes.start_server("app", [sys.executable, "-c", DYING_APPLICATION, port], port, HORAE_SIGNING_SECRET=SECRET)
    nodes.client.run_job(nodes.client.get_job("dying.long.k")["job_id"])
    eventually(lambda: "started 1" in nodes.output("app"))
    nodes.kill("app")
    eventually(lambda: outcomes(nodes.run_of("dying.long.k", "queued"))[:2] == ["timed_out", "unreachable"])
    nodes.client.delete_job("dying.long.k")


def test_result_is_reported_during_an_election(nodes: Nodes) -> None:
    """The application knows only the leader's address, and the function returns just after the leader has died."""
    leader, calls, killed = nodes.client.cluster()["leader"], [], threading.Event()
    with flask_application(nodes, addresses=nodes.cluster.urls[leader]) as (tasks, _):
        long = tasks.task(name="long")(lambda: (calls.append(current_run().attempt), killed.wait(60)))
        long.schedule("k", "0s")
        eventually(lambda: calls)
        nodes.kill(leader)
        killed.set()
        run = nodes.run_of(long.jobs.name("long", "k"), "succeeded")
    nodes.restart(leader)
    assert (outcomes(run), calls) == (["succeeded"], [1])


def test_task_runs_once_if_its_node_dies_before_the_202_is_committed(nodes: Nodes) -> None:
    """The first process accepts the request, but the node never sees the response. Another gets the redelivery."""
    first, calls, callers, killed = nodes.tasks("window"), [], [], threading.Event()
    with flask_application(nodes, name="window") as (second, app):
        first.task(name="long")(lambda: calls.append(("first", current_run().attempt)))
        long = second.task(name="long", lease_s=10)(lambda: calls.append(("second", current_run().attempt)))

        @app.before_request
        def give_the_first_request_to_the_first_process() -> tuple | None:
            if callers:
                return None
            response = first.handle(dict(flask.request.headers), flask.request.get_data())
            callers.append((flask.request.headers["Horae-Callback-Url"], response.status))
            killed.wait(60)
            return tuple(response)

        second.sync()
        long.schedule("k", "0s")
        [(callback, status)] = eventually(lambda: callers)
        [caller] = [name for name, url in nodes.cluster.urls.items() if callback.startswith(f"{url}/")]
        nodes.kill(caller)
        killed.set()
        run = nodes.run_of("window.long.k", "succeeded")
        eventually(lambda: not first._runner._attempts)
        first.close()
    nodes.restart(caller)
    assert (status, outcomes(run), calls) == (202, ["lost", "succeeded"], [("second", 2)])
