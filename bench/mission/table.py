"""The mission's table of jobs. Most of them are not due during a run, so that part can be kept for the next run."""

import math
import shutil
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from bench.harness.benchmark import Environment
from bench.large_table.generate import MEMBERS, TARGET, add_jobs, check_space, copy_state, found_cluster
from bench.mission.generate import DailyJobs, add_earlier_tick
from statemachine.model.cluster_version import VERSION_MAX
from statemachine.model.limits import DAY_S

MINUTE_S = 60
PROBE_JOBS = 25_000
SLOWDOWN = 2.5
"""Adding a job to a large table takes up to this many times as long as in the probe."""
COPIED_JOBS_PER_S = 200_000
"""A low estimate of how fast a data directory is copied and synced."""
START_S = 30
"""Time for the nodes to start, and to prepare the first burst."""
IDLE_FOR_S = 6 * DAY_S
"""Time from the creation of the idle jobs until they are due."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Table:
    """`jobs` jobs, spread over `period` minutes. Those of the first `minutes` are *due*, and the others *idle*."""

    jobs: int
    period: int
    minutes: int
    teams: int
    first_ticks: float

    @property
    def _due_jobs(self) -> int:
        return round(self.jobs * self.minutes / self.period)

    def write(self, env: Environment, directory: Path, members: int, keep: Path | None) -> DailyJobs:
        """Create a cluster in `directory`, and return its due jobs. `keep` is a directory for the idle ones."""
        first = directory / MEMBERS[0]
        check_space(env.directory, self.jobs, members)
        if keep is None:
            self._write_idle_jobs(env, first)
        else:
            copy_state(self._kept(env, keep), first)
        copies_s = members * self.jobs / COPIED_JOBS_PER_S
        lead_s = self._estimate_due_jobs_s(env) + copies_s + START_S
        env.progress(f"the first jobs are due in about {lead_s + MINUTE_S / 2:.0f} s")
        due = self._write_due_jobs(env, first, self._due_jobs, lead_s)
        found_cluster(directory, members)
        return due

    def _kept(self, env: Environment, keep: Path) -> Path:
        """Return the data directory with the idle jobs. Create it if it is missing, or if they will soon be due."""
        kept = keep / f"v{VERSION_MAX}-{self.jobs}-{self.period}-{self.minutes}-{self.teams}-{self.first_ticks}"
        if not kept.exists() or env.clock.wall_ms() / 1000 > kept.stat().st_mtime + IDLE_FOR_S - 2 * DAY_S:
            unfinished = keep / "partial"
            for old in (kept, unfinished):
                shutil.rmtree(old, ignore_errors=True)
            self._write_idle_jobs(env, unfinished)
            unfinished.rename(kept)
        return kept

    def _write_idle_jobs(self, env: Environment, data_dir: Path) -> None:
        ticks_s = _minutes(env, IDLE_FOR_S, max(self.period - self.minutes, 1))
        idle = DailyJobs(ticks_s=ticks_s, measured_ticks_s=range(0), teams=self.teams, target=TARGET, is_weekly=True)
        jobs = idle.generate(self.jobs - self._due_jobs, env.clock, env.progress)
        add_jobs(data_dir, jobs, partial(add_earlier_tick, days=7, new_share=self.first_ticks))

    def _write_due_jobs(self, env: Environment, data_dir: Path, count: int, lead_s: float) -> DailyJobs:
        ticks_s = _minutes(env, lead_s, self.minutes)
        due = DailyJobs(ticks_s=ticks_s, measured_ticks_s=ticks_s, teams=self.teams, target=env.receiver.target())
        jobs = due.generate(count, env.clock, env.progress)
        add_jobs(data_dir, jobs, partial(add_earlier_tick, new_share=self.first_ticks))
        return due

    def _estimate_due_jobs_s(self, env: Environment) -> float:
        count, probe = min(self._due_jobs, PROBE_JOBS), env.directory / "probe"
        started_s = env.clock.monotonic()
        self._write_due_jobs(env, probe, count, 60 * MINUTE_S)
        took_s = env.clock.monotonic() - started_s
        shutil.rmtree(probe)
        return took_s / count * self._due_jobs * SLOWDOWN


def _minutes(env: Environment, lead_s: float, count: int) -> range:
    """Return the starts of `count` minutes, the first of which is at least `lead_s` away."""
    first_s = math.ceil((env.clock.wall_ms() / 1000 + lead_s) / MINUTE_S) * MINUTE_S
    return range(first_s, first_s + count * MINUTE_S, MINUTE_S)
