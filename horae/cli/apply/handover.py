"""The fields that carry a job's progress to another team or cluster, and the runs that cannot move with it."""

from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from horae.cli.apply.diff import PROGRESS_FIELDS
from horae.cli.support.api import for_each
from horae.cli.support.output import Json
from horae.cli.support.paging import LIMIT_MAX, page_fetcher
from horae_sdk import AsyncClient
from node.base.clock import SystemClock, unix_ms
from node.base.wording import plural

WAITING = ("scheduled", "queued", "retrying")
UNFINISHED = (*WAITING, "claimed", "running")


@dataclass(frozen=True, kw_only=True, slots=True)
class Handover:
    """A job with its unfinished and dead runs. The API's times have one format, so they compare as text."""

    job: Json
    runs: Sequence[Json] = ()
    dead_runs: int = 0
    is_final: bool = False
    """Whether the job runs no further tick where it is, so that its successor must start at the next one."""
    paused_at: str | None = None
    """The start of the cluster's pause. No run that was released later has started."""

    def progress(self) -> dict[str, Any]:
        """Return the fields with which a new job does the work that is left, and repeats none."""
        fields = {name: self.job.get(name) for name in PROGRESS_FIELDS}
        if first_tick_at := self._first_tick_at():
            # The runs that move count towards `max_runs` again.
            runs_used = max(self.job["runs_used"] - len(self.runs) + len(self._runs_left_behind()), 0)
            fields |= {"first_tick_at": first_tick_at, "finished": False, "runs_used": runs_used}
        elif self._is_paused_past_its_time():
            fields["finished"] = True
        return {name: value for name, value in fields.items() if value}

    def left_behind(self) -> Iterator[str]:
        """Describe the work that a job with `progress()` will not do."""
        by_kind = defaultdict(list)
        for run in self._runs_left_behind():
            by_kind[run["kind"]].append(run["due_at"])
        for kind, times in sorted(by_kind.items()):
            due = min(times) if len(times) == 1 else f"{min(times)} to {max(times)}"
            rest = ", and the rest of the backfill" if kind == "backfill" else ""
            yield f"{plural(len(times), f'unfinished {kind} run')}, due {due}{rest}"
        if self._is_paused_past_its_time():
            yield f"its run at {self.job['run_at']}, which passed while the job was paused"
        if self.dead_runs:
            yield plural(self.dead_runs, "dead run")

    def _first_tick_at(self) -> str | None:
        """Return the tick from which all work is still to do, or None if a new job starts there anyway."""
        job = self.job
        if job["paused_at"] is not None:
            return None
        ticks = [run["due_at"] for run in self.runs if self._can_move(run)]
        if job["quarantined_at"] is not None and not job["finished"]:
            ticks.append(job["run_at"] or job["quarantined_at"])
        elif self.is_final:
            ticks.append(job.get("next_tick_at"))
        return min(filter(None, ticks), default=None)

    def _can_move(self, run: Json) -> bool:
        """Return whether a run waits, and a new job that is given its tick would do its work and no other."""
        job = self.job
        if run["kind"] != "scheduled":
            return False
        if self.paused_at is not None and run["release_at"] > self.paused_at and not run["attempts"]:
            return True
        has_time_limit = job["misfire_policy"] == "skip" or job["misfire_window_s"] or job["start_deadline_s"]
        return run["due_at"] == job["run_at"] and run["state"] in WAITING and not has_time_limit

    def _runs_left_behind(self) -> list[Json]:
        first_tick_at = self._first_tick_at() or self.job.get("next_tick_at")
        return [
            run
            for run in self.runs
            if run["kind"] != "scheduled" or first_tick_at is None or run["due_at"] < first_tick_at
        ]

    def _is_paused_past_its_time(self) -> bool:
        job = self.job
        is_waiting = job["run_at"] is not None and job["paused_at"] is not None and not job["finished"]
        return is_waiting and unix_ms(job["run_at"]) <= SystemClock().wall_ms()


@dataclass
class OpenRuns:
    """The unfinished runs and the number of dead runs, by job ID. Methods raise ClientError."""

    unfinished: defaultdict[str, list[Json]] = field(default_factory=lambda: defaultdict(list))
    dead: Counter[str] = field(default_factory=Counter)

    async def read_team(self, client: AsyncClient, team: str | None) -> None:
        """Read the runs of a team, or of all teams."""
        await self._read(client, {"team": team})

    async def read_jobs(self, client: AsyncClient, jobs: Sequence[Json]) -> None:
        await for_each(jobs, lambda job: self._read(client, {"job_id": job["job_id"]}))

    def handover(self, job: Json, *, is_final: bool, paused_at: str | None = None) -> Handover:
        runs, dead_runs = self.unfinished[job["job_id"]], self.dead[job["job_id"]]
        return Handover(job=job, runs=runs, dead_runs=dead_runs, is_final=is_final, paused_at=paused_at)

    async def _read(self, client: AsyncClient, scope: Mapping[str, str | None]) -> None:
        async def items(page_at: Callable[..., Awaitable[Json]], **filters: Any) -> Any:
            fetch = page_fetcher(page_at, limit=LIMIT_MAX, cursor=None, every=True, **scope, **filters)
            return (await fetch(client))["items"]

        for run in await items(AsyncClient.search_runs, states=UNFINISHED):
            if run["kind"] != "node":  # Its parent is unfinished too.
                self.unfinished[run["job_id"]].append(run)
        for group in await items(AsyncClient.dead_run_groups):
            self.dead[group["job_id"]] += group["count"]
