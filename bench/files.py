"""The benchmark of jobs that are kept as files: the CPU time of each command, in the CLI and one node together."""

import json
import os
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from bench.harness.api import Api, Json
from bench.harness.benchmark import Environment
from bench.harness.commands import run_command
from bench.harness.cpu import CpuMeter
from bench.harness.errors import BenchFailed
from bench.harness.jobs import yearly_schedule
from bench.harness.stats import Round
from node.launcher.cluster import LocalCluster

TEAMS = ("billing", "search", "platform", "mobile", "warehouse")
JOBS_PER_FILE = 100


@dataclass(frozen=True, kw_only=True, slots=True)
class Files:
    """Applying, pausing, resuming and pruning `jobs` jobs in YAML files, and validating twice as many JSON lines."""

    jobs: int

    @property
    def description(self) -> str:
        return f"{self.jobs:,} jobs in YAML files, on one node"

    async def measure(self, env: Environment) -> Round:
        folder, lines = env.directory / "jobs", env.directory / "jobs.json"
        self._write_files(folder)
        lines.write_text("".join(f"{json.dumps(_job(number))}\n" for number in range(2 * self.jobs)))
        apply = ("job", "apply", "-f", str(folder))
        async with env.cluster(size=1) as (cluster, api):
            meter = _Meter(env, cluster, api, self.jobs)
            await meter.run("apply new", "created", *apply)
            await meter.run("apply unchanged", "unchanged", *apply)
            await meter.run("check for drift", "unchanged", *apply, "--prune", "--diff", "--exit-code")
            await meter.run("pause", "paused", "job", "pause", "--all")
            await meter.run("resume", "resumed", "job", "resume", "--all")
            for file in folder.iterdir():
                file.write_text("[]")
            await meter.run("prune", "pruned", *apply, "--prune", "--yes")
        before_s = _children_cpu_s()
        await run_command(env, None, "job", "validate", "-f", str(lines))
        return meter.figures | {"validate (CPU s)": _children_cpu_s() - before_s}

    def _write_files(self, folder: Path) -> None:
        folder.mkdir()
        for start in range(0, self.jobs, JOBS_PER_FILE):
            documents = ["".join(_yaml_lines(_job(number))) for number in range(start, self.jobs)[:JOBS_PER_FILE]]
            (folder / f"{start}.yaml").write_text("---\n".join(documents))


class _Meter:
    """Runs commands that must give one result for each of `jobs` jobs, and collects their CPU times."""

    def __init__(self, env: Environment, cluster: LocalCluster, api: Api, jobs: int) -> None:
        self._env, self._cluster, self._api, self._jobs = env, cluster, api, jobs
        self.figures: dict[str, float] = {}

    async def run(self, name: str, result: str, *arguments: str) -> None:
        node, before_s = await CpuMeter.start(self._cluster, self._api), _children_cpu_s()
        output, _ = await run_command(self._env, self._cluster, *arguments)
        if output["summary"][result] != self._jobs:
            raise BenchFailed(f"{name} ended with {output['summary']}")
        cli_s, node_s = _children_cpu_s() - before_s, node.figures(1, "command")["CPU per command (µs)"] / 1e6
        self.figures |= {f"{name} (CPU s)": cli_s + node_s, f"{name}, CLI (CPU s)": cli_s}


def _job(number: int) -> Json:
    return {
        "name": f"job-{number}",
        "team": TEAMS[number % len(TEAMS)],
        "schedule": yearly_schedule(number),
        "tz": "Europe/Berlin",
        "target": {"type": "http", "url": f"http://127.0.0.1:9/reports/{number}"},
        "labels": {"app": f"app-{number % 50}"},
    }


def _yaml_lines(fields: Json, indent: str = "") -> Iterator[str]:
    for name, value in fields.items():
        if isinstance(value, dict):
            yield f"{indent}{name}:\n"
            yield from _yaml_lines(value, f"{indent}  ")
        else:
            yield f"{indent}{name}: {value}\n"


def _children_cpu_s() -> float:
    """Return the CPU time of the child processes that have exited."""
    times = os.times()
    return times.children_user + times.children_system
