"""The workloads of the cost budget: small versions of those of `horae bench`."""

import contextlib
import gc
import glob  # noqa: F401 - preloaded, because pathlib imports it lazily
import multiprocessing
import tempfile
from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from typing import Any
from unittest.mock import Mock, patch

import msgspec

import node.archive.parquet.files  # noqa: F401 - preloaded, see `metered`
from bench.harness.jobs import REALISTIC_SECRETS, realistic_fields, yearly_schedule
from bench.large_table.generate import write_cluster
from bench.mission.generate import DailyJobs, add_earlier_tick
from bench.replay.cluster import EPOCH_MS, FIRST_TICK_S, READY_S, Cluster
from chaos.sim.hosts.node import ARCHIVE
from node.base.clock import rfc3339
from node.base.config import ArchiveSettings
from node.base.isolation import error_counts
from node.cron.zones import load_all_zones
from scripts.costs.meter import Cost, metered
from scripts.costs.rows import counting_rows

Json = dict[str, Any]
URL = "https://shop.example/callbacks"
ARCHIVED_S = 60
"""Virtual time by which the runs are archived. That follows the cluster clock, which an idle log advances in steps."""
CONNECTIONS = 32
SPARSE_MINUTES = 144
SPARSE_JOBS = 400 * SPARSE_MINUTES


def bulk_create(cluster: Cluster) -> Cost:
    """Measure a cron job that is created in a batch."""
    jobs = [_plain(number, schedule=yearly_schedule(number)) for number in range(1_500)]
    with metered(cluster, len(jobs)) as cost:
        _create_in_batches(cluster, jobs)
    return cost


def single_create(cluster: Cluster) -> Cost:
    """Measure a cron job that is created by a request of its own."""
    jobs = [_plain(number, schedule=yearly_schedule(number)) for number in range(10 * CONNECTIONS)]
    with metered(cluster, len(jobs)) as cost:
        _create_singly(cluster, jobs)
    return cost


def burst_run(cluster: Cluster) -> Cost:
    """Measure a realistic job's run, from before it is fired until it is archived. All runs are due at once."""
    for name, value in REALISTIC_SECRETS.items():
        cluster.wait_for(cluster.request(0, "PUT", f"/v1/secrets/{name}", {"value": value}))
    jobs = [
        _plain(number, schedule="0 2 * * *", **realistic_fields(number, f"{URL}/{number}")) for number in range(400)
    ]
    _create_in_batches(cluster, jobs)
    with metered(cluster, len(jobs)) as cost:
        cluster.run_until(ARCHIVED_S)
    _assert_archived(cluster, len(jobs))
    return cost


def sparse_run(cluster: Cluster) -> Cost:
    """Measure a run of the mission's table, in which one job in 144 is due, until it is archived.

    Where all jobs are due, rows that are keyed by job share their pages, and cost next to nothing.
    """
    runs = cluster.nodes[0].read(lambda view: len(list(view.due_until(FIRST_TICK_S * 1000))))
    with metered(cluster, runs) as cost:
        cluster.run_until(ARCHIVED_S)
    _assert_archived(cluster, runs)
    return cost


def _write_sparse_table(root: Path) -> None:
    ticks_s = range(FIRST_TICK_S, FIRST_TICK_S + SPARSE_MINUTES * 60, 60)
    table = DailyJobs(ticks_s=ticks_s, measured_ticks_s=ticks_s[:1], teams=200, target={"type": "http", "url": URL})
    clock = Mock(wall_ms=lambda: EPOCH_MS)
    write_cluster(root, SPARSE_JOBS, table.generate(SPARSE_JOBS, clock, print), add_earlier_tick)


def steady_run(cluster: Cluster) -> Cost:
    """Measure a run among 200 per second that jitter spreads out, until its result is recorded."""
    period = {"starts_at": _at(16), "ends_at": _at(17.5)}
    jobs = [_plain(number, schedule="@every 1s", jitter_s=1, **period) for number in range(200)]
    _create_in_batches(cluster, jobs)
    with metered(cluster, 2 * len(jobs)) as cost:
        cluster.run_until(21)
    assert cluster.totals["attempts"] == 2 * len(jobs)
    return cost


def one_off(cluster: Cluster) -> Cost:
    """Measure the life of a one-off job: it is created singly, runs, is deleted, and its run is archived."""
    fields = {"after_completion": "delete"}
    jobs = [
        _plain(number, run_at=_at(READY_S + 3 + number / 1000), idempotency_key=f"key-{number}", **fields)
        for number in range(10 * CONNECTIONS)
    ]
    with metered(cluster, len(jobs)) as cost:
        _create_singly(cluster, jobs)
        cluster.run_until(ARCHIVED_S)
    assert cluster.nodes[0].read(lambda view: not list(view.jobs())), "the jobs were not deleted"
    _assert_archived(cluster, len(jobs))
    return cost


def idle_minute(cluster: Cluster) -> Cost:
    """Measure a minute in which no job is due."""
    _create_in_batches(cluster, [_plain(number, schedule=yearly_schedule(number)) for number in range(50)])
    cluster.run_until(15)
    with metered(cluster, 1) as cost:
        cluster.run_until(75)
    return cost


WORKLOADS: dict[str, Callable[[Cluster], Cost]] = {
    workload.__name__.replace("_", "-"): workload
    for workload in (sparse_run, burst_run, one_off, steady_run, idle_minute, bulk_create, single_create)
}
IDLE, WAITING = "idle-minute", ("sparse-run", "burst-run", "one-off", "steady-run")
"""The WAITING workloads include idle time. They archive runs as early as possible, to keep it short."""


def measure(names: Collection[str]) -> dict[str, Cost]:
    """Run each workload in a fork of this process, so that it does not find caches that another has filled."""
    load_all_zones()
    needed = [name for name in WORKLOADS if name in names or (name == IDLE and set(names) & set(WAITING))]
    with multiprocessing.get_context("fork").Pool(2, maxtasksperchild=1) as forks:
        costs = dict(zip(needed, forks.map(_measure, needed, chunksize=1), strict=True))
    for name in costs.keys() & WAITING:
        costs[name].subtract_idle(costs[IDLE])
    return {name: costs[name] for name in names}


@patch("statemachine.store.read_ahead.disk_reads", lambda: 0)  # The counts must not depend on the page cache.
@patch("node.scheduling.look_ahead.BURST_TICKS_MIN", 1_000)  # A burst would be fired before the meter starts.
def _measure(name: str) -> Cost:
    gc.disable()  # A collection would call finalizers at an arbitrary time.
    # The paths are relative, because pathlib's calls depend on a path's length.
    with tempfile.TemporaryDirectory() as root, contextlib.chdir(root), counting_rows():
        if name == "sparse-run":
            _write_sparse_table(Path("cluster"))
        cluster = Cluster(Path("cluster"), ARCHIVE if name in WAITING else ArchiveSettings())
        now_s = cluster.loop.time
        with patch.multiple("time", monotonic=now_s, thread_time=now_s, time=lambda: EPOCH_MS / 1000 + now_s()):
            cluster.run_until(READY_S - 1)
            for turn in range(len(cluster.nodes)):  # The first request builds the node's application.
                cluster.wait_for(cluster.request(turn, "GET", "/readyz"))
            cluster.run_until(READY_S)
            cost = WORKLOADS[name](cluster)
    assert not error_counts.total(), error_counts
    assert not cluster.totals["failures"]
    return cost


def _at(virtual_s: float) -> str:
    return rfc3339(EPOCH_MS + round(virtual_s * 1000))


def _plain(number: int, **fields: Any) -> Json:
    return {"name": f"job-{number}", "tz": "UTC", "target": {"type": "http", "url": f"{URL}/{number}"}, **fields}


def _create_in_batches(cluster: Cluster, jobs: Sequence[Json]) -> None:
    nodes = len(cluster.nodes)
    cluster.wait_for(*(cluster.create_in_batch(turn, jobs[turn::nodes]) for turn in range(nodes)))


def _create_singly(cluster: Cluster, jobs: Sequence[Json]) -> None:
    async def create(turn: int) -> None:
        for job in jobs[turn::CONNECTIONS]:
            await cluster.request(turn, "POST", "/v1/jobs", msgspec.json.encode(job))

    cluster.wait_for(*map(create, range(CONNECTIONS)))


def _assert_archived(cluster: Cluster, runs: int) -> None:
    assert cluster.totals["attempts"] == runs
    archived = cluster.nodes[0].read(lambda view: sum(file.runs for file in view.history_files()))
    assert archived == runs, f"{archived} of {runs} runs were archived"
