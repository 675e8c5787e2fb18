"""Horae's burst and create benchmarks for Graphile Worker. Its application is apps/graphile_app.js."""

import json
import math
import os
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from bench.burst import RESPONSE_S, burst_figures
from bench.creates import RATE
from bench.harness.benchmark import Environment
from bench.harness.errors import BenchFailed
from bench.harness.jobs import BATCH_JOBS, BATCHES_AT_ONCE, names
from bench.harness.stats import Round
from scripts.peers.processes import call, postgres, running

APP = Path(__file__).parent / "apps/graphile_app.js"
START_S, CREATES_PER_S = 6, 8_000
"""Cautious estimates, so that the workers and the jobs are ready before the burst."""


@dataclass(frozen=True, kw_only=True, slots=True)
class _Graphile:
    programs: Path
    """The directory with Node.js and PostgreSQL. The packages are installed globally in that Node.js."""
    jobs: int

    @property
    def description(self) -> str:
        return f"Graphile Worker {json.loads((self._modules / 'graphile-worker/package.json').read_text())['version']}"

    @property
    def _modules(self) -> Path:
        return self.programs.parent / "lib/node_modules"

    def _command(self, name: str, **options: object) -> list[object]:
        return ["env", f"NODE_PATH={self._modules}", "node", APP, name, json.dumps(options)]

    def _create(self, url: str, due_s: float, *, connections: int = 0, realistic: bool = False) -> float:
        """Create the jobs as `bench.creates.Creates` does, and return the seconds that it took."""
        sizes = {"jobs": self.jobs, "batch": 1 if connections else BATCH_JOBS, "atOnce": connections or BATCHES_AT_ONCE}
        return float(call(*self._command("create", url=url, dueMs=due_s * 1000, realistic=realistic, **sizes)))


@dataclass(frozen=True, kw_only=True, slots=True)
class GraphileCreates(_Graphile):
    """See `bench.creates.Creates`. The client writes to PostgreSQL directly, and no worker is running."""

    connections: int = 0

    async def measure(self, env: Environment) -> Round:
        with postgres(self.programs):
            took_s = self._create(env.receiver.url(), env.clock.wall_ms() / 1000 + 86_400, connections=self.connections)
        return {RATE: self.jobs / took_s}


@dataclass(frozen=True, kw_only=True, slots=True)
class GraphileBurst(_Graphile):
    """See `bench.burst.Burst`."""

    realistic: bool = False
    processes: int = os.cpu_count() or 1
    concurrency: int
    """Jobs that each process runs at a time."""
    prefetch: int
    """Jobs that each process locks with one query."""

    async def measure(self, env: Environment) -> Round:
        receiver, job_ids = env.receiver, names("job", self.jobs)
        url = receiver.url(delay_s=RESPONSE_S, https_host="localhost") if self.realistic else receiver.url()
        options = {"concurrency": self.concurrency, "prefetch": self.prefetch, "trusted": str(receiver.trusted)}
        with postgres(self.programs), ExitStack() as workers:
            due_s = math.ceil(env.clock.wall_ms() / 1000 + START_S + self.jobs / CREATES_PER_S)
            self._create(url, due_s, realistic=self.realistic)
            call(self.programs / "vacuumdb", "--analyze")  # Real jobs exist long enough for autovacuum to see them.
            if env.clock.wall_ms() / 1000 > due_s - START_S / 2:
                raise BenchFailed(f"creating {self.jobs:,} jobs took longer than estimated; is the machine busy?")
            for _ in range(self.processes):
                workers.enter_context(running(*self._command("work", url=url, **options)))
            await env.sleep_until(due_s + 1)
            await receiver.wait_for(job_ids, [due_s])
            return burst_figures(await receiver.deliveries(job_ids, [due_s]), due_s)
