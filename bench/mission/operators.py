"""The activities beside the load: the dashboard's requests, commands, a kill of the leader, a backup and a stop."""

import asyncio
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count

from bench.harness.api import Api, Refused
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
FAILURES = "failed commands and dashboard requests"


class Operators:
    """Each method is one activity. They run side by side, and `figures` reports them."""

    def __init__(self, env: Environment, cluster: LocalCluster, api: Api) -> None:
        self._env = env
        self._cluster = cluster
        self._api = api
        self._durations_s: defaultdict[str, list[float]] = defaultdict(list)
        self._without_forecast = 0
        self._failures = 0
        self._is_stopped = False
        self.restart_s = self.ready_s = 0.0
        """The Unix times at which the members were started after a stop, and at which all were ready."""

    async def watch_dashboard(self, until_s: float) -> None:
        """Send the requests of the overview page."""
        for waited_s in count(0, DASHBOARD_EVERY_S):
            for path in DASHBOARD_PATHS:
                await self._request(path)
            if waited_s % FORECAST_EVERY_S == 0:
                await self._request("/v1/forecast?consistency=local")
            if self._env.clock.wall_ms() >= until_s * 1000:
                return
            await asyncio.sleep(DASHBOARD_EVERY_S)

    async def _request(self, path: str) -> None:
        if self._is_stopped:
            return
        with self.counting_failure(path):
            await self._api.call("GET", path)

    async def run_commands(self, ticks_s: range) -> None:
        """Run each of COMMANDS after each burst."""
        for tick_s in ticks_s:
            await self._env.sleep_until(tick_s + COMMANDS_AFTER_TICK_S)
            for command in () if self._is_stopped else COMMANDS:
                with self.counting_failure(command[0]):
                    await self._time_command(command)

    async def _time_command(self, command: tuple[str, ...]) -> None:
        exit_codes = (0, 1, 4) if command == ("doctor",) else (0,)  # Findings, such as a killed node, have exit codes.
        output, took_s = await run_command(self._env, self._cluster, *command, exit_codes=exit_codes)
        self._durations_s[f"slowest {' '.join(command)} (s)"].append(took_s)
        if command == ("status",) and output["forecast"] is None:
            self._without_forecast += 1

    async def kill_and_back_up(self, kill_tick_s: float, back_up_s: float) -> None:
        """Kill the leader in a burst, and start it again. Then take a backup, which a kill would have interrupted."""
        await self._env.sleep_until(kill_tick_s + KILL_AFTER_TICK_S)
        leader = (await self._api.call("GET", "/v1/cluster"))["leader"]
        self._env.progress(f"killing the leader {leader}")
        await self._cluster.kill(leader)
        self._cluster.start(leader)
        await self._cluster.wait_ready(leader, timeout_s=RESTART_TIMEOUT_S)
        await self._env.sleep_until(back_up_s)
        backup = self._env.directory / "mission.backup"
        with self.counting_failure("the backup"):
            _, took_s = await run_command(self._env, self._cluster, "cluster", "backup", str(backup))
            self._durations_s[BACKUP].append(took_s)

    async def stop_cluster(self, at_s: float, duration_s: float) -> None:
        """Stop all members with SIGTERM, and start them again. Nobody sends requests meanwhile."""
        members = self._cluster.places
        await self._env.sleep_until(at_s - DASHBOARD_EVERY_S)
        self._is_stopped = True
        await self._env.sleep_until(at_s)
        self._env.progress(f"stopping the cluster for {duration_s:.0f} s")
        await asyncio.gather(*(self._cluster.stop(name, timeout_s=RESTART_TIMEOUT_S) for name in members))
        await self._env.sleep_until(at_s + duration_s)
        self.restart_s = self._env.clock.wall_ms() / 1000
        self._cluster.start(*members)
        await self._cluster.wait_ready(*members, timeout_s=RESTART_TIMEOUT_S)
        self.ready_s = self._env.clock.wall_ms() / 1000
        self._is_stopped = False

    @contextmanager
    def counting_failure(self, action: str) -> Iterator[None]:
        """A failure is one of the figures. Ending the benchmark would lose the others, which take an hour."""
        try:
            yield
        except (BenchFailed, Refused, TimeoutError) as error:
            self._failures += 1
            self._env.progress(f"{action} failed: {str(error) or 'no response in time'}")

    def figures(self) -> Round:
        slowest = {name: max(durations_s) for name, durations_s in self._durations_s.items()}
        return {**slowest, NO_FORECAST: self._without_forecast, FAILURES: self._failures}
