"""A burst of empty Python tasks on one waiting worker, and their enqueueing, in Horae and in procrastinate."""

import asyncio
import os
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from bench.harness.benchmark import Environment
from bench.harness.errors import BenchFailed
from bench.harness.jobs import create_jobs, names
from bench.harness.stats import Round, delay_figures
from node.base.clock import rfc3339
from scripts.peers.processes import call, postgres, running

APPS = "scripts.peers.apps"
RATE = "tasks per s"
IDLE_TASKS, IDLE_EVERY_S = 100, 0.137
SINGLE_CALLS, BATCH_CALLS = 500, 5_000
TIMEOUT_S = 600


@dataclass(frozen=True, kw_only=True, slots=True)
class HoraeTasks:
    """`jobs` tasks that are due at once. The start delays are those of single tasks before that, at the idle worker."""

    jobs: int = 3_000
    concurrency: int = 4

    @property
    def description(self) -> str:
        return f"{self.jobs:,} empty Python tasks on one task worker, {self.concurrency} at a time"

    async def measure(self, env: Environment) -> Round:
        async def run_tasks(prefix: str, dues_s: Sequence[float]) -> list[float]:
            each = [{"run_at": rfc3339(round(due_s * 1000)), "args": {"due_s": due_s}} for due_s in dues_s]
            target = {"type": "task", "application": "bench", "task": "record"}
            await create_jobs(api, names(prefix, len(each)), each.__getitem__, target=target, after_completion="delete")
            return await asyncio.to_thread(_take_delays, starts, len(dues_s), dues_s[0])

        starts = _create_starts_file(env)
        worker = sys.executable, "-m", "horae_sdk", "worker", f"{APPS}.horae_app:tasks"
        async with env.cluster() as (cluster, api):
            variables = os.environ | {"HORAE_URL": ",".join(cluster.urls.values())}
            with running(*worker, "--concurrency", self.concurrency, env=variables, stderr=subprocess.DEVNULL):
                first_s = _due_s(IDLE_TASKS)
                idle_s = await run_tasks("idle", [first_s + number * IDLE_EVERY_S for number in range(IDLE_TASKS)])
                took_s = max(await run_tasks("burst", [_due_s(self.jobs)] * self.jobs))
            rates = await asyncio.to_thread(_enqueue_rates, sys.executable, f"{APPS}.horae_app", variables)
        return {RATE: self.jobs / took_s, **rates, **delay_figures(idle_s)}


@dataclass(frozen=True, kw_only=True, slots=True)
class ProcrastinateTasks:
    """The burst of `HoraeTasks`. The rate leaves out the polling interval, because that is only a setting."""

    programs: Path
    jobs: int = 3_000
    concurrency: int = 4

    @property
    def description(self) -> str:
        version = call(self.programs / "python", "-c", "import procrastinate; print(procrastinate.__version__)")
        return f"procrastinate {version}"

    async def measure(self, env: Environment) -> Round:
        starts, python, app = _create_starts_file(env), self.programs / "python", f"{APPS}.procrastinate_app"
        cli = python, "-m", "procrastinate", "--app", f"{app}.app"
        with postgres(self.programs):
            call(*cli, "schema", "--apply")
            with running(*cli, "worker", "--concurrency", self.concurrency, stderr=subprocess.DEVNULL):
                due_s = _due_s(self.jobs)
                call(python, "-c", f"from {app} import defer; defer({self.jobs}, {due_s})")
                call(self.programs / "vacuumdb", "--analyze-only")
                delays_s = await asyncio.to_thread(_take_delays, starts, self.jobs, due_s)
            rates = _enqueue_rates(python, app, os.environ)
        return {RATE: self.jobs / (max(delays_s) - min(delays_s)), **rates}


def _enqueue_rates(python: str | Path, app: str, variables: Mapping[str, str]) -> dict[str, float]:
    """Measure the application's own calls, while no worker runs."""
    program = f"from {app} import print_rates; print_rates({SINGLE_CALLS}, {BATCH_CALLS})"
    single, batch = map(float, call(python, "-c", program, env=variables).split())
    return {"single enqueues per s": single, "batched enqueues per s": batch}


def _create_starts_file(env: Environment) -> Path:
    (starts := env.directory / "starts").touch()
    os.environ["STARTS_FILE"] = str(starts)
    return starts


def _due_s(count: int) -> float:
    return round(time.time() + 8 + count / 1000)


def _take_delays(starts: Path, count: int, first_due_s: float) -> list[float]:
    """Wait for `count` tasks, and return the seconds by which each started after its due time."""
    if time.time() > first_due_s:
        raise BenchFailed("the tasks were not created before they were due; is the machine busy?")
    while len(lines := starts.read_bytes().split()) < count:
        if time.time() > first_due_s + TIMEOUT_S:
            raise BenchFailed(f"only {len(lines)} of {count} tasks ran in {TIMEOUT_S} s")
        time.sleep(1)
    starts.write_bytes(b"")
    return list(map(float, lines))
