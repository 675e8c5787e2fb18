"""The workloads, servers, lower bound and checks of `horae bench random`."""

import asyncio
import math
from dataclasses import replace
from pathlib import Path

import aiohttp
import pytest
import uvloop
from click.testing import CliRunner

from bench.random_load.bound import Cost, lower_bound, measure_costs
from bench.random_load.checks import Call, check_calls, check_log, check_metrics, lateness
from bench.random_load.run import server_context
from bench.random_load.server import NO_RESPONSE, Request, Server
from bench.random_load.workload import ALWAYS, Host, Job, Workload, draw_workload
from horae.cli.tools.bench import bench

ONCE, SECOND = Job(at_most_once=True, retries=0), Job(latency_s=1)
CRASHING = Job(errors=ALWAYS, error_status=502)


def call(state: str, *statuses: int | None, at_s: float = 0.5) -> Call:
    return Call(requests=[Request(0, status) for status in statuses], state=state, finished_s=at_s)


def test_seeds_draw_drift_rate_limits_and_crashing_handlers() -> None:
    workloads = [draw_workload(seed) for seed in range(10)]
    jobs = [(workload.hosts[job.host], job) for workload in workloads for job in workload.jobs]
    assert any(job.limited for _, job in jobs) and any(job.errors == ALWAYS for _, job in jobs)
    assert max(host.slowdown(job.start_s) for host, job in jobs) > 10


def test_seed_fixes_the_workload() -> None:
    assert draw_workload(2) == draw_workload(2) != draw_workload(4)


@pytest.mark.parametrize(
    ("job", "ticks", "failure"),
    [
        (Job(errors=1), [call("succeeded", 429, 500, 503, 200)], ""),
        (Job(errors=1, hangs=True), [call("succeeded", NO_RESPONSE, 200)], ""),
        (Job(), [call("succeeded", 200, 200)], "repeated"),
        (Job(), [call("succeeded", 200, 429)], "repeated"),
        (Job(), [call("succeeded", None, 200)], "repeated"),
        (Job(errors=1, retries=0), [call("succeeded", 500, 200)], "repeated"),
        (ONCE, [call("succeeded", 503, 200)], "repeated"),
        (ONCE, [call("dead", 503)], ""),
        (Job(errors=4), [call("dead", 500, 500, 500, 500)], ""),
        (Job(errors=4), [call("dead", 500, 500, 500)], "died"),
        (Job(), [call("dead", 503, 503, 503, 503)], "died"),
        (Job(), [call("dead", *[503] * 10, 429)], "died"),
        (Job(), [call("dead", *[503] * 11)], ""),
        (Job(errors=1), [call("dead", 503, 503, 503, 500)], ""),
        (CRASHING, [call("dead", *[502] * 11)], ""),
        (CRASHING, [call("dead", *[502] * 12)], "repeated"),
        (CRASHING, [call("dead", *[502] * 4)], "died"),
        (replace(CRASHING, retries=0), [call("dead", 502)], ""),
        (replace(CRASHING, retries=0), [call("dead", 502, 502)], "repeated"),
        (Job(retries=0), [call("succeeded", 503, 200)], "repeated"),
        (Job(retries=0), [call("succeeded", *[429] * 20, 200)], ""),
        (Job(retries=0), [call("dead", 429)], "died"),
        (ONCE, [call("dead", 429)], ""),
        (Job(retries=0), [call("dead", 429, 200)], "died"),
        (ONCE, [call("dead")], "died"),
        (Job(), [call("succeeded")], "succeeded"),
        (Job(ticks=2, overlap="skip"), [call("succeeded", 200, at_s=3), call("skipped")], ""),
        (Job(ticks=2, overlap="skip"), [call("succeeded", 200), call("skipped")], "dropped"),
        (Job(ticks=2), [call("succeeded", 200, at_s=3), call("skipped")], "dropped"),
        (Job(ticks=2, overlap="replace"), [call("cancelled", at_s=2), call("succeeded", 200)], ""),
        (Job(overlap="replace"), [call("cancelled", at_s=2)], "dropped"),
        (Job(), [call("succeeded", 200, at_s=600)], ""),
        (Job(), [Call()], "lost:"),
        (Job(), [Call(requests=[Request(0, 200)], state="running")], "lost:"),
    ],
)
def test_call_checks(job: Job, ticks: list[Call], failure: str) -> None:
    assert [text.split()[0] for text in check_calls([job], [ticks])] == failure.split()


def test_lateness_counts_from_each_jobs_first_tick() -> None:
    jobs = [Job(), Job(start_s=4), Job(start_s=4), Job()]
    calls = [[call("succeeded", 200, at_s=at_s)] for at_s in (11, 15, 16)] + [[Call()]]
    assert lateness(jobs, calls, bound_s=2) == "the longest call ended after 12.0 s; 1 took over 11.0 s"


def test_lease_checks() -> None:
    assert not [*check_log("opened session 1"), *check_metrics({"ended": 0})]
    assert list(check_log("session 1 lapsed: the cluster ended the session"))
    assert list(check_log("killing 7 attempts: no renewal was acknowledged in time"))
    assert len(list(check_metrics({"ended": 1, "expired": math.nan}))) == 2


@pytest.mark.parametrize(
    ("host", "job", "cost", "bound_s"),
    [
        (Host(), SECOND, (0, 0), 1),
        (Host(down_until_s=4), replace(SECOND, errors=1), (0, 0), 7),
        (Host(), Job(latency_s=3, ticks=2, overlap="queue_all"), (0, 0), 6),
        (Host(), Job(latency_s=3, ticks=2, overlap="skip"), (0, 0), 3),
        (Host(), replace(SECOND, grouped=True), (0, 0), 20),
        (Host(kind="queue", workers=10, down_until_s=4), SECOND, (0, 0), 14),
        (Host(kind="queue", workers=10, down_from_s=1, down_until_s=4), SECOND, (0, 0), 12),
        (Host(kind="queue", workers=100, down_from_s=1, down_until_s=4), SECOND, (0, 0), 1),
        (Host(), replace(CRASHING, latency_s=1), (0, 0), 21),
        (Host(customer_per_s=10), replace(SECOND, limited=True), (0, 0), 9),
        (Host(), Job(errors=1, hangs=True, timeout_s=3, overlap="skip"), (0, 0), 13),
        (Host(), Job(errors=1, hangs=True, timeout_s=3, grouped=True), (0, 0), 60),
        (Host(), SECOND, (0.05, 0), 5),
        (Host(kind="sync", workers=10), Job(), (0, 0.1), 9),
        (Host(), SECOND, (0, 1.6125), 10),  # Ten connections take the 6.125 s before the tick and 10 s after it.
    ],
)
def test_lower_bound_of_100_jobs(host: Host, job: Job, cost: tuple[float, float], bound_s: float) -> None:
    workload = Workload(hosts=[host], jobs=[job] * 100, groups={0: 5})
    assert lower_bound(workload, {"cores": [Cost(*cost)]})[0] == pytest.approx(bound_s)


def test_costs_grow_with_the_response(tmp_path: Path) -> None:
    hosts = [Host(), Host(response_bytes=1_000_000)]
    small, large = uvloop.run(measure_costs(hosts, server_context(tmp_path, 1), 2))["the machine's cores"]
    assert small.call_s < large.call_s


@pytest.mark.parametrize(
    ("host", "statuses", "at_once"),
    [
        (Host(), [200, 200, 500], 3),
        (Host(kind="queue", workers=1), [200, 200, 500], 3),
        (Host(kind="sync", workers=1, tls=True), [200, 200, 500], 1),
        (Host(kind="shed", workers=1), [429, 429, 500], 1),
        (Host(customer_per_s=2), [200, 429, 500], 2),
        (Host(down_until_s=60), [503] * 3, 1),
        (Host(down_until_s=60, refuses=True), [-1] * 3, 0),
    ],
)
def test_server_under_three_requests(tmp_path: Path, host: Host, statuses: list[int], at_once: int) -> None:
    async def post(session: aiohttp.ClientSession, url: str) -> int:
        try:
            async with session.post(url, json=[], headers={"Horae-Due-At": "0"}, ssl=False) as response:
                return response.status
        except aiohttp.ClientConnectorError:
            return -1

    async def run() -> None:
        job = Job(latency_s=0.03, errors=1, limited=host.customer_per_s > 0)
        server = Server(host, [job], "127.0.0.1", server_context(tmp_path, 1), lambda: 0)
        async with asyncio.TaskGroup() as group, aiohttp.ClientSession() as session:
            serving = group.create_task(server.serve())
            assert sorted(await asyncio.gather(*(post(session, server.url(0)) for _ in range(3)))) == statuses
            serving.cancel()
        assert server.most_at_once == at_once

    asyncio.run(run())


def test_failed_seed_sets_the_exit_code(tmp_path: Path) -> None:
    result = CliRunner().invoke(bench, ["random", "--seed=15", "--program=/bin/false", f"--directory={tmp_path}"])
    assert result.exit_code == 1
    assert "exited with code 1" in result.output


@pytest.mark.parametrize("arguments", ["random burst", "random --set jobs=1", "burst --seed 1"])
def test_options_that_do_not_apply_are_refused(arguments: str) -> None:
    assert CliRunner().invoke(bench, arguments).exit_code == 2
