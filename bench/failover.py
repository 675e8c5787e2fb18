"""The failover benchmark: kill the leader under steady load, then measure the outage and count lost ticks."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import ClassVar

from bench.harness.api import Api, Json
from bench.harness.local_cluster import LocalCluster
from bench.harness.stats import Round, unix_s
from bench.sustained import Sustained, Window, run_window
from node.base.clock import Clock

DOWN_S = 10.0
"""Downtime of the killed node. It exceeds the session TTL, so that other nodes take over its claims."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Failover:
    """One round of the failover benchmark: sustained load, with the leader killed a quarter into the window."""

    cluster: LocalCluster
    load: Sustained = field(default_factory=lambda: Sustained(seconds=40))
    limits: ClassVar[Mapping[str, float]] = {
        "longest gap without a start (s)": 10.0,
        "start delay max (s)": 12.0,
        "ticks missed": 0.0,
        "ticks doubled": 0.0,
    }

    async def measure(self, api: Api, clock: Clock, label: str) -> Round:
        async def kill_leader(window: Window) -> None:
            quarter_ms = (window.to_ms - window.from_ms) // 4
            await asyncio.sleep((window.from_ms + quarter_ms - clock.wall_ms()) / 1000)
            leader = (await api.call("GET", "/v1/cluster"))["leader"]
            await self.cluster.kill(leader)
            await asyncio.sleep(DOWN_S)
            self.cluster.start(leader)
            await self.cluster.wait_ready(leader)

        runs, figures = await run_window(self.load, api, clock, label, disturb=kill_leader)
        return {"longest gap without a start (s)": longest_gap_s(runs), **figures}


def longest_gap_s(runs: Sequence[Json]) -> float:
    """Return the longest interval between consecutive attempt starts."""
    attempts = (attempt for run in runs for attempt in (*run["attempts"], run))
    starts = sorted({unix_s(attempt["started_at"]) for attempt in attempts if attempt.get("started_at")})
    return max((later - earlier for earlier, later in pairwise(starts)), default=float("nan"))
