"""The activities beside the load: the dashboard's requests, commands, a backup and a kill of the leader."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from itertools import count

from bench.harness.api import Api
from bench.harness.benchmark import Environment
from bench.harness.commands import run_command
from bench.harness.errors import BenchFailed
from bench.harness.stats import Round
from node.launcher.cluster import LocalCluster

DASHBOARD_PATHS = ("/v1/overview", "/v1/cluster/findings")
DASHBOARD_EVERY_S, FORECAST_EVERY_S = 5, 30
COMMANDS = (("status",), ("job", "list"), ("doctor",))
COMMANDS_AFTER_TICK_S = 20
KILL_AFTER_TICK_S = 0.5
RESTART_TIMEOUT_S = 600.0
NO_FORECAST, BACKUP = "times that status had no forecast", "backup (s)"


class Operators:
    """Each method is one activity. They run side by side, and `figures` reports them."""

    def __init__(self, env: Environment, cluster: LocalCluster, api: Api) -> None:
        self._env = env
        self._cluster = cluster
        self._api = api
        self._durations_s: defaultdict[str, list[float]] = defaultdict(list)
        self._without_forecast = 0

    async def watch_dashboard(self, until_s: float) -> None:
        """Send the requests of the overview page."""
        for waited_s in count(0, DASHBOARD_EVERY_S):
            for path in DASHBOARD_PATHS:
                await self._api.call("GET", path)
            if waited_s % FORECAST_EVERY_S == 0:
                await self._api.call("GET", "/v1/forecast?consistency=local")
            if self._env.clock.wall_ms() >= until_s * 1000:
                return
            await asyncio.sleep(DASHBOARD_EVERY_S)

    async def run_commands(self, ticks_s: range) -> None:
        """Run each of COMMANDS after each burst. `doctor` has exit codes for findings, such as a killed node."""
        for tick_s in ticks_s:
            await self._env.sleep_until(tick_s + COMMANDS_AFTER_TICK_S)
            for command in COMMANDS:
                exit_codes = (0, 1, 4) if command == ("doctor",) else (0,)
                output, took_s = await run_command(self._env, self._cluster, *command, exit_codes=exit_codes)
                self._durations_s[f"slowest {' '.join(command)} (s)"].append(took_s)
                if command == ("status",) and output["forecast"] is None:
                    self._without_forecast += 1

    async def back_up_and_kill(self, back_up_s: float, kill_ticks_s: range) -> None:
        """Take a backup. Then kill the leader in the first of these bursts that follows it, and start it again."""
        await self._env.sleep_until(back_up_s)
        backup = self._env.directory / "mission.backup"
        _, took_s = await run_command(self._env, self._cluster, "cluster", "backup", str(backup))
        self._durations_s[BACKUP].append(took_s)
        tick_s = next((one for one in kill_ticks_s if one * 1000 > self._env.clock.wall_ms()), None)
        if tick_s is None:
            raise BenchFailed(f"the backup took {took_s:.0f} s, and left no burst for the leader's kill; raise minutes")
        await self._env.sleep_until(tick_s + KILL_AFTER_TICK_S)
        leader = (await self._api.call("GET", "/v1/cluster"))["leader"]
        self._env.progress(f"killing the leader {leader}")
        await self._cluster.kill(leader)
        self._cluster.start(leader)
        await self._cluster.wait_ready(leader, timeout_s=RESTART_TIMEOUT_S)

    def figures(self) -> Round:
        slowest = {name: max(durations_s) for name, durations_s in self._durations_s.items()}
        return {**slowest, NO_FORECAST: self._without_forecast}
