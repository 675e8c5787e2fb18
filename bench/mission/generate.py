"""The jobs of the design load, and the rows that their previous tick has left."""

import random
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import accumulate

import msgspec
from msgspec.structs import replace

from bench.harness.api import Json
from node.base.clock import Clock
from node.base.ulid import encode_ulid
from node.policy.validation import admit
from statemachine.history.rollup import with_rollup_entry
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import Job, JobStats, RollupEntry, RunState
from statemachine.protocol.codec import encode
from statemachine.store.apply_context import ApplyContext
from statemachine.store.job_health import index_health
from statemachine.store.job_rows import pack_row
from statemachine.store.keys import run_id_of
from statemachine.store.shelves import shelf_of

DAY_MS = 86_400_000
IDS_FROM_MS = 1_700_000_000_000
"""The IDs of each set of jobs span the day from this time, so the sets of one table lie among each other."""
PROGRESS_JOBS = 250_000


@dataclass(kw_only=True, slots=True)
class DailyJobs:
    """Daily jobs with random names. Each is due in one of `ticks_s`, whatever its team and its place in the table."""

    ticks_s: range
    measured_ticks_s: range
    teams: int
    target: Json
    is_weekly: bool = False
    """Whether the jobs are due only on the weekday of their tick."""
    measured_ids: list[str] = field(default_factory=list)
    """The generated jobs that are due in `measured_ticks_s`."""

    def generate(self, count: int, clock: Clock, progress: Callable[[str], None]) -> Iterator[Job]:
        """Yield the jobs. The size of a team is inversely proportional to its rank."""
        rng = random.Random(self.is_weekly)
        teams = [f"team-{number}" for number in range(self.teams)]
        weights = list(accumulate(1 / rank for rank in range(1, self.teams + 1)))
        admitted = {tick_s: self._admit(tick_s, clock.wall_ms()) for tick_s in self.ticks_s}
        for number in range(count):
            if number and number % PROGRESS_JOBS == 0:
                progress(f"created {number:,} jobs")
            job_id = encode_ulid(IDS_FROM_MS + number * DAY_MS // count, rng.getrandbits(80))
            tick_s = rng.choice(self.ticks_s)
            if tick_s in self.measured_ticks_s:
                self.measured_ids.append(job_id)
            [team] = rng.choices(teams, cum_weights=weights)
            name = f"customer-{rng.getrandbits(64):x}"
            yield replace(admitted[tick_s], job_id=job_id, name=name, team=team, args=b'{"customer":%d}' % number)

    def _admit(self, tick_s: int, now_ms: int) -> Job:
        """The API's validation runs once per schedule: it treats all names, teams and IDs alike."""
        due = datetime.fromtimestamp(tick_s, UTC)
        schedule = f"{due.minute} {due.hour} * * {due.isoweekday() % 7 if self.is_weekly else '*'}"
        body = {"name": "job", "schedule": schedule, "tz": "UTC", "target": self.target}
        return admit(msgspec.convert(body, JobRequest), job_id=encode_ulid(IDS_FROM_MS, 0), now_ms=now_ms)


def add_earlier_tick(ctx: ApplyContext, jobs: Sequence[Job], *, days: int = 1, new_share: float = 0) -> None:
    """Make new jobs older by their period of `days`, with a run that has succeeded and was archived.

    A job that has never run has no row in `job_runs` or `job_stats`. Those tables would stay small enough to be cached,
    and a burst would write them densely. `new_share` of the jobs stay as they are.
    """
    jobs = jobs[round(len(jobs) * new_share) :]
    period_ms = days * DAY_MS
    for job in jobs:
        assert job.first_due_ms is not None
        tick_ms = job.first_due_ms - period_ms
        created_ms = job.created_ms - period_ms
        after_ms = job.ticks_after_ms - period_ms
        ctx.put_job(
            replace(job, created_ms=created_ms, updated_ms=created_ms, ticks_after_ms=after_ms, first_due_ms=tick_ms)
        )
        rows = ctx.rows(job.job_id)
        rows.move_to(shelf_of(tick_ms, job.first_due_ms))
        rows.put_tick(tick_ms, pack_row(job.version, job.first_due_ms))
        run_id = run_id_of(job.job_id, tick_ms)
        success = RollupEntry(run_id=run_id, kind="ended", state=RunState.SUCCEEDED, at_ms=tick_ms)
        stats = with_rollup_entry(JobStats(), success)
        ctx.transaction.put(rows.shelved_id, encode(stats), db=ctx.tables.job_stats)
    index_health(ctx, [(job, "new", "healthy") for job in jobs])
