"""The overload benchmark: offer more runs than the cluster can do, then stop, and watch it recover."""

import asyncio
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass

from prometheus_client.parser import text_string_to_metric_families

from bench.harness.api import Api, Json
from bench.harness.benchmark import Environment
from bench.harness.cpu import memory_bytes
from bench.harness.errors import BenchFailed
from bench.harness.jobs import create_jobs, names
from bench.harness.stats import DELAY_P99, Round
from bench.sustained import CREATES_PER_S, START_AFTER_S
from node.base.clock import rfc3339
from node.launcher.cluster import LocalCluster

SAMPLE_EVERY_S = 5.0
WINDOW_S = 60
RECOVERY_TIMEOUT_S = 600
EXPIRED, ELECTIONS, UNACCOUNTED = "sessions expired", "elections", "ticks neither run nor skipped"
KEPT, RECOVERY = "last minute / best minute", "recovery (s)"
OTHER_DELAY = f"other team: {DELAY_P99}"
PEAKS = {
    "most runs outstanding": "horae_runs_outstanding",
    "largest rollup backlog": "horae_rollup_backlog",
    "largest Raft log (bytes)": "horae_raft_log_bytes",
}


@dataclass(frozen=True, kw_only=True, slots=True)
class Overload:
    """`rate` jobs that run every second for `seconds` seconds, and one such job of another team."""

    rate: int = 12_000
    seconds: int = 300
    hold_s: float = 0.0
    """Response time of the target. With 0 the CPU limits the cluster, and otherwise its slots do."""
    grace_s: float = 60.0
    """The `misfire_grace_s` of the jobs."""

    @property
    def description(self) -> str:
        target = f" of {self.hold_s:g} s" if self.hold_s else ""
        return f"{self.rate:,} callbacks/s{target} offered for {self.seconds} s"

    async def measure(self, env: Environment) -> Round:
        async with env.cluster() as (cluster, api):
            # Creating slows down, because the first ticks are a burst and are fired early.
            first_s = env.clock.wall_ms() // 1000 + START_AFTER_S + 2 * self.rate // CREATES_PER_S
            ticks_s = range(first_s, first_s + self.seconds)
            schedule: Json = {
                "schedule": "@every 1s",
                "starts_at": rfc3339(first_s * 1000),
                "ends_at": rfc3339(ticks_s.stop * 1000 - 500),
                "misfire_grace_s": self.grace_s,
            }
            target = env.receiver.target(delay_s=self.hold_s)
            load = await create_jobs(api, names("load", self.rate), target=target, **schedule)
            other = await create_jobs(api, ["other"], team="other", target=env.receiver.target(), **schedule)
            if env.clock.wall_ms() >= first_s * 1000:
                raise BenchFailed(f"creating {self.rate:,} jobs took longer than estimated")
            env.progress(f"offering {self.rate:,} callbacks/s for {self.seconds} s")
            figures = await self._watch(env, cluster, api, ticks_s)
        arrivals_s = (arrived_s for _, arrived_s in (await env.receiver.deliveries(load, ticks_s)).times_s)
        figures = {**throughput_figures(arrivals_s, ticks_s, self.rate), **figures}
        return {**figures, OTHER_DELAY: (await env.receiver.deliveries(other, ticks_s)).figures()[DELAY_P99]}

    async def _watch(self, env: Environment, cluster: LocalCluster, api: Api, ticks_s: range) -> Round:
        """Sample the metrics until the load has ended and no work is left."""
        samples, memory_mib, done_in_time = [await _metrics(api)], 0.0, 0.0
        while (now_s := env.clock.wall_ms() / 1000) < ticks_s.stop or not _is_idle(samples[-1]):
            if now_s > ticks_s.stop + RECOVERY_TIMEOUT_S:
                raise BenchFailed(f"the cluster did not recover within {RECOVERY_TIMEOUT_S} s")
            await asyncio.sleep(SAMPLE_EVERY_S)
            samples.append(await _metrics(api))
            memory_mib = max(memory_mib, *(memory_bytes(cluster, name) / 2**20 for name in cluster.running))
            if now_s + SAMPLE_EVERY_S <= ticks_s.stop:
                done_in_time = samples[-1]["horae_runs_total"]
        first, last = samples[0], samples[-1]
        ticks_run = last["horae_runs_total"]
        return {
            "runs per s": done_in_time / len(ticks_s),
            "ticks skipped": last["horae_ticks_skipped_total"],
            UNACCOUNTED: abs((self.rate + 1) * len(ticks_s) - ticks_run - last["horae_ticks_skipped_total"]),
            RECOVERY: now_s - ticks_s.stop,
            # horae_lease_expired_total omits the sessions that a node replaces before the leader expires them.
            EXPIRED: last["horae_member_sessions_ended"],
            ELECTIONS: last["horae_raft_term"] - first["horae_raft_term"],
            "most memory of a node (MiB)": memory_mib,
            **{figure: max(sample[name] for sample in samples) for figure, name in PEAKS.items()},
        }


def throughput_figures(arrivals_s: Iterable[float], ticks_s: range, offered_per_s: int) -> Round:
    """Compare the callbacks in the last minute of the load with those in its best minute. Times are Unix seconds."""
    counts, window_s = Counter(map(int, arrivals_s)), min(WINDOW_S, len(ticks_s))
    each_s = [counts[second] for second in ticks_s]
    totals = [sum(each_s[start : start + window_s]) for start in range(len(each_s) - window_s + 1)]
    best = max(*totals, 1)
    return {KEPT: totals[-1] / best, "offered / best minute": offered_per_s * window_s / best}


def _is_idle(sample: Counter[str]) -> bool:
    return not (sample["horae_runs_outstanding"] or sample["horae_due_not_queued"] or sample["horae_rollup_backlog"])


async def _metrics(api: Api) -> Counter[str]:
    """Return the first node's metrics, summed over their labels. Skip records do not count as runs."""
    _, text = await api.text("/metrics", node="n1")
    totals = Counter[str]()
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            if sample.labels.get("outcome") != "skipped" and sample.value < float("inf"):
                totals[sample.name] += int(sample.value)
    return totals
