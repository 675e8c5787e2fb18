"""The failover benchmark: kill the leader under steady load, and measure how late the latest callback arrives."""

from dataclasses import dataclass

from bench.harness.benchmark import Environment
from bench.harness.cpu import CpuMeter
from bench.harness.stats import Round
from bench.sustained import start_load

KILL_AFTER_S = 2.95
"""Seconds from the first measured tick to the kill. Just before a tick is the worst time for that tick's runs."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Failover:
    """`rate` callbacks per second. The leader gets SIGKILL and is not restarted, so other nodes take its claims."""

    rate: int = 1_000
    seconds: int = 15

    @property
    def description(self) -> str:
        return f"leader killed under {self.rate:,} callbacks/s"

    async def measure(self, env: Environment) -> Round:
        async with env.cluster() as (cluster, api):
            job_ids, ticks_s = await start_load(env, api, rate=self.rate, seconds=self.seconds)
            cpu = await CpuMeter.start(cluster, api)
            await env.sleep_until(ticks_s.start + KILL_AFTER_S - 0.3)
            leader = (await api.call("GET", "/v1/cluster"))["leader"]
            cpu.sample()
            await env.sleep_until(ticks_s.start + KILL_AFTER_S)
            await cluster.kill(leader)
            await env.sleep_until(ticks_s.stop)
            cpu_figures = cpu.figures(self.rate * self.seconds)
            await env.receiver.wait_for(job_ids, ticks_s)
        return {**(await env.receiver.deliveries(job_ids, ticks_s)).figures(), **cpu_figures}
