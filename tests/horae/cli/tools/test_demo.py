"""Tests for the demo's view, sample jobs and sink."""

import io
import random
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest
from aiohttp.test_utils import TestClient, TestServer
from rich.console import Console

from horae.cli.run.listing import _run_row
from horae.cli.tools.demo_jobs import reserve_port, sample_jobs, serve_sink, sink_application
from horae.cli.tools.demo_view import LATEST_RUNS_MAX, SEEN_RUNS_MAX, Feed, details, line, screen
from httpapi.formats import render
from node.base.clock import unix_ms
from node.launcher.process import NodePlace, NodeProcess
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import Run, RunState, WaitsFor
from tests.support.httpapi.backend import open_backend
from tests.support.node.fixtures import LiveNode


def run_of(number: int = 1, **changes: Any) -> dict[str, Any]:
    attempt = {
        "attempt": 1,
        "node": "n2",
        "outcome": "succeeded",
        "status": 200,
        "started_at": "2026-11-30T01:00:02.007Z",
        "finished_at": "2026-11-30T01:00:02.050Z",
    }
    return {
        "run_id": f"r{number}",
        "job_id": "j1",
        "state": "succeeded",
        "due_at": f"2026-11-30T01:00:{number % 60:02d}.000Z",
        "release_at": "2026-11-30T01:00:02.000Z",
        "finished_at": "2026-11-30T01:00:02.050Z",
        "attempt": 1,
        "node": "n2",
        "reason": None,
        "attempts": [attempt],
    } | changes


@pytest.fixture
def feed() -> Feed:
    feed = Feed()
    feed.add_job("j1", "hello")
    return feed


def test_run_is_reported_once_per_state_change(feed: Feed) -> None:
    waiting = run_of(state="retrying", attempt=2, finished_at=None)
    assert feed.record([run_of(2, state="claimed"), waiting]) == [waiting]
    assert feed.record([waiting]) == []
    done = run_of(attempt=2)
    done["attempts"][0]["outcome"] = "failed"
    assert feed.record([done]) == [done]
    assert feed.latest == [done]
    assert feed.counts["hello"] == {"succeeded": 1, "retries": 1}


def test_skipped_range_counts_all_its_ticks(feed: Feed) -> None:
    feed.record([run_of(state="skipped", reason="misfire", count=12), run_of(2, state="skipped", reason="overlap")])
    assert feed.counts["hello"]["skipped"] == 13


def test_feed_memory_is_bounded(feed: Feed) -> None:
    for number in range(SEEN_RUNS_MAX + 100):
        feed.record([run_of(number)])
    assert len(feed._seen) == SEEN_RUNS_MAX
    assert len(feed.latest) == LATEST_RUNS_MAX


def test_line_shows_time_job_state_and_details(feed: Feed) -> None:
    assert line(feed, run_of(2)) == "01:00:02  hello         succeeded  on n2, +7 ms"
    failed = run_of(state="retrying", attempt=2)
    failed["attempts"][0] |= {"outcome": "failed", "detail": "status 500"}
    assert details(failed) == "on n2, retry 1, +7 ms, status 500"
    assert details(run_of(state="skipped", node=None, attempts=[], reason="overlap: r1")) == "overlap: r1"


def test_a_delay_may_cross_a_second() -> None:
    assert unix_ms("2026-11-30T01:00:01.100Z") - unix_ms("2026-11-30T01:00:00.900Z") == 200


def node_of(name: str, http: str, exit_code: int | None = None) -> NodeProcess:
    node = NodeProcess(NodePlace(root=Path(), name=name, http=http))
    node.popen = Mock(pid=42, poll=lambda: exit_code)
    return node


def test_the_screen_shows_nodes_jobs_and_runs(feed: Feed) -> None:
    feed.record([run_of(2)])
    feed.note = "n3 killed by SIGKILL"
    nodes = [
        node_of("n1", "127.0.0.1:8101"),
        node_of("n3", "127.0.0.1:8103", exit_code=-9),
    ]
    cluster = {"nodes": [{"node": "n1", "role": "leader", "buckets": 512, "applied_index": 77}]}
    console = Console(file=io.StringIO(), width=120)
    console.print(screen(feed, nodes, cluster, hint="kill -9 42", height=24))
    assert isinstance(console.file, io.StringIO)
    text = console.file.getvalue()
    for part in ("http://127.0.0.1:8101", "leader", "512", "killed by SIGKILL", "hello", "+7 ms", "kill -9 42"):
        assert part in text
    console.print(screen(feed, nodes, None, hint="", height=24))


@pytest.mark.parametrize("height", [24, 30, 60])
def test_the_screen_fits_into_the_terminal(feed: Feed, height: int) -> None:
    for number in range(6):
        feed.add_job(f"other{number}", f"other{number}")
    for number in range(60):
        feed.record([run_of(number, reason="long " * 40)])
    feed.note = "long " * 40
    nodes = [node_of(f"n{number}", "h") for number in range(3)]
    console = Console(file=io.StringIO(), width=100)
    console.print(screen(feed, nodes, None, hint="hint", height=height))
    assert isinstance(console.file, io.StringIO)
    lines = console.file.getvalue().splitlines()
    assert len(lines) < height
    assert any(line.startswith("01:00:59") for line in lines)


async def test_the_sample_jobs_are_accepted_and_are_of_several_kinds() -> None:
    requests = sample_jobs(9, 10)
    with open_backend() as backend:
        for request in requests:
            job_id = await backend.create_job(**request)
            with backend.reader.read_view() as view:
                assert view.next_run_ms(job_id) is not None
    assert {request["target"]["type"] for request in requests} == {"http", "noop"}
    assert any(request["schedule"] == "@every 2s" for request in requests)


@pytest.mark.slow
async def test_run_of_the_outage_job_is_shown_waiting_and_uses_no_retry(live: LiveNode, feed: Feed) -> None:
    def waiting() -> Run | None:
        with live.read_view() as view:
            found = view.run(run.run_id)
        return found if found is not None and found.waits_for is WaitsFor.DESTINATION else None

    with reserve_port() as port:
        [request] = (request for request in sample_jobs(9, port) if request["name"] == "outage")
        job = await live.service.jobs.create(msgspec.convert(request, JobRequest))
        feed.add_job(job.job_id, "outage")
        run = await live.service.jobs.run_now(job.job_id)
        [shown] = feed.record([render.run(await live.wait_until(waiting), "outage")])
        assert (details(shown), feed.waiting) == ("waiting for its target", {run.run_id: "outage"})
        async with serve_sink(port):
            feed.record([render.run(await live.wait_for_run(run, RunState.SUCCEEDED), "outage")])
    assert (feed.counts["outage"], feed.waiting) == ({"succeeded": 1, "retries": 0}, {})


async def test_flaky_endpoint_fails_intermittently() -> None:
    async with TestClient(TestServer(sink_application(random.Random(7)))) as client:
        statuses = {(await client.post("/flaky", json=None)).status for _ in range(20)}
        assert statuses == {200, 500}
        hello = await client.post("/hello", json=None, headers={"Horae-Run-Id": "r1", "Horae-Attempt": "2"})
        assert await hello.text() == "hello, run r1, attempt 2\n"


def test_delay_of_a_redriven_run_counts_from_the_redrive() -> None:
    run = run_of(release_at="2026-11-30T01:00:52.260Z", started_at=None, team="a", kind="scheduled")
    assert details(run) == "on n2"
    run["attempts"].append(
        run["attempts"][0] | dict.fromkeys(("started_at", "finished_at"), "2026-11-30T01:00:52.265Z")
    )
    assert details(run) == "on n2, +5 ms"
    assert _run_row(run)["DELAY"] == "5ms"


def test_delay_ignores_attempts_that_were_not_sent() -> None:
    run = run_of(release_at="2026-11-30T01:00:52.260Z", started_at=None, team="a", kind="scheduled")
    unsent, sent = (
        run["attempts"][0] | dict.fromkeys(("started_at", "finished_at"), f"2026-11-30T01:00:52.{ms}Z")
        for ms in (265, 960)
    )
    run["attempts"] = [unsent | {"outcome": "unreachable"}]
    assert (details(run), _run_row(run)["DELAY"]) == ("on n2", None)
    run["attempts"].append(sent)
    assert (details(run), _run_row(run)["DELAY"]) == ("on n2, +700 ms", "700ms")
