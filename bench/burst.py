"""The burst benchmarks: many cron jobs with HTTP targets that are due in the same second."""

import math
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial

from bench.harness.api import Api, Json
from bench.harness.benchmark import Environment
from bench.harness.cpu import CpuMeter
from bench.harness.errors import BenchFailed
from bench.harness.jobs import REALISTIC_SECRETS, create_jobs, distant_schedule, final_runs, names, realistic_fields
from bench.harness.nginx import HOSTS
from bench.harness.receiver import Deliveries, Receiver
from bench.harness.stats import Round
from node.launcher.cluster import LocalCluster

RESPONSE_S, HOST_RESPONSE_S = 0.2, (0.01, 5.0)
PROBE_JOBS_MAX = 2_000
"""Size of the trial batch that estimates how long it takes to create the jobs."""
FINISH_TIMEOUT_S = 120.0
SAMPLE = 50
"""Number of jobs whose runs are polled to see that the results are recorded. Polling all of them would add load."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Burst:
    """`jobs` daily jobs that all have the same tick, as at midnight."""

    jobs: int = 10_000
    realistic: bool = False
    """Use `realistic_fields`, HTTPS and a target that takes RESPONSE_S, instead of plain calls that return at once."""
    many_hosts: bool = False
    """Spread realistic jobs over HOSTS, whose response times are spaced logarithmically over HOST_RESPONSE_S."""
    teams: int = 1
    """Number of teams that own the jobs. Teams share no connections, so each needs its own TLS handshakes."""
    overlap_policy: str = "allow"
    cron: bool = True
    """Use a cron expression, and so wait for a whole minute. Otherwise use `@every`, which is quicker to try out."""

    @property
    def description(self) -> str:
        variants = {
            f", to {len(HOSTS)} hosts that take 10 ms to 5 s": self.realistic and self.many_hosts,
            f", from {self.teams} teams": self.teams > 1,
            f", overlap policy {self.overlap_policy}": self.overlap_policy != "allow",
        }
        kind = f"{'realistic' if self.realistic else 'plain'} {'cron' if self.cron else 'interval'}"
        return f"{self.jobs:,} {kind} callbacks due at once{''.join(text for text, used in variants.items() if used)}"

    @property
    def margin_s(self) -> float:
        """Seconds from creating the last job to the tick. Real jobs exist long before nodes prepare their runs.

        Nodes fire a larger burst earlier, which slows down the creation of its remaining jobs.
        """
        return min(10 + self.jobs / 1_500, 65) * max(self.jobs / 100_000, 1)

    async def measure(self, env: Environment) -> Round:
        async with env.cluster() as (cluster, api):
            return await self.measure_on(env, cluster, api)

    async def measure_on(self, env: Environment, cluster: LocalCluster, api: Api, prefix: str = "burst") -> Round:
        """Run the burst on an existing cluster. Job names start with `prefix`."""
        for number in range(self.teams if self.realistic else 0):
            for name, value in REALISTIC_SECRETS.items():
                await api.call("PUT", f"/v1/secrets/{name}", json={"value": value, "team": self._team(number)})
        lead_s = await self._estimate_creation_s(env, api, prefix) + self.margin_s
        step_s = 60 if self.cron else 10
        due_s = math.ceil((env.clock.wall_ms() / 1000 + lead_s) / step_s) * step_s
        env.progress(f"the jobs are due in {due_s - env.clock.wall_ms() / 1000:.0f} s")
        await env.sleep_until(due_s - lead_s)
        each = partial(self._fields, env.receiver)
        job_ids = await create_jobs(api, names(prefix, self.jobs), each, schedule=self._schedule(due_s))
        if env.clock.wall_ms() / 1000 > due_s - 1:
            raise BenchFailed(f"creating {self.jobs:,} jobs took more than {lead_s:.0f} s; is the machine busy?")
        cpu = await CpuMeter.start(cluster, api)
        await env.sleep_until(due_s + 1)
        env.progress("waiting for the callbacks")
        await env.receiver.wait_for(job_ids, [due_s])
        await final_runs(api, job_ids[:: max(self.jobs // SAMPLE, 1)], "", timeout_s=FINISH_TIMEOUT_S)
        cpu_figures = cpu.figures(self.jobs)
        return {**burst_figures(await env.receiver.deliveries(job_ids, [due_s]), due_s), **cpu_figures}

    def _team(self, number: int) -> str:
        return f"team-{number % self.teams}" if self.teams > 1 else "default"

    def _fields(self, receiver: Receiver, number: int) -> Json:
        common = {"overlap_policy": self.overlap_policy, "team": self._team(number)}
        if not self.realistic:
            return {"target": receiver.target(number), **common}
        host, delay_s = "localhost", RESPONSE_S
        if self.many_hosts:
            index, (fastest_s, slowest_s) = number % len(HOSTS), HOST_RESPONSE_S
            host, delay_s = HOSTS[index], fastest_s * (slowest_s / fastest_s) ** (index / (len(HOSTS) - 1))
        return {**realistic_fields(number, receiver.url(number, delay_s=delay_s, https_host=host)), **common}

    def _schedule(self, due_s: int) -> str:
        if not self.cron:
            return f"@every {due_s // 10}s"  # intervals count from 1970, so the tenth tick is at due_s
        due = datetime.fromtimestamp(due_s, UTC)
        return f"{due.minute} {due.hour} * * *"

    async def _estimate_creation_s(self, env: Environment, api: Api, prefix: str) -> float:
        count, started = min(self.jobs, PROBE_JOBS_MAX), env.clock.monotonic()
        each = partial(self._fields, env.receiver)
        await create_jobs(api, names(f"{prefix}-probe", count), each, schedule=distant_schedule(env.clock))
        return (env.clock.monotonic() - started) / count * self.jobs * 1.25


def burst_figures(deliveries: Deliveries, due_s: float) -> Round:
    """Compute a burst's figures. The rate counts from the due instant to the last arrival."""
    rate = len(deliveries.times_s) / (deliveries.last_s - due_s)
    return {"callbacks per s": rate, **deliveries.figures()}
