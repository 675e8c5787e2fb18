"""The model's state and look-ups, and how it hands runs out."""

from __future__ import annotations

from collections import Counter
from typing import Any, NamedTuple
from zlib import crc32

from msgspec.structs import replace

from statemachine.model.records import Job, Run, RunKind, RunState, Session, Team
from statemachine.model.targets import HttpTarget
from statemachine.protocol import commands as c
from statemachine.protocol import events as ev
from tests.support.statemachine.reference.history import FINAL, Change, ModelHistory

SECOND = 1000
HELD = (RunState.CLAIMED, RunState.RUNNING)


class Need(NamedTuple):
    """Placement requirements of a run at the time it was queued."""

    kind: str
    slow: bool
    missing: tuple[str, str] | None = None
    """A tag that no node had."""
    placement: object = None
    """The matching nodes, and the tags of all nodes."""


class ModelState:
    """Everything that the model knows."""

    def __init__(self) -> None:
        self.jobs: dict[str, Job] = {}
        self.deleted: dict[str, Job] = {}
        self.versions: dict[tuple[str, int], Job] = {}
        self.teams: dict[str, Team] = {}
        self.due: dict[str, int] = {}
        self.made: dict[str, int] = {}
        self.budget_ids: dict[str, int] = {}
        self.stopped_at: dict[str, int] = {}
        self.runs: dict[str, Run] = {}
        self.sessions: dict[str, Session] = {}
        self.ended: set[tuple[str, int]] = set()
        self.buckets: dict[int, tuple[str | None, int]] = {}
        self.passed_by: dict[str, int] = {}
        self.keys: dict[tuple[str, str], tuple[bytes, str]] = {}
        self.redefined: set[str] = set()
        self.scores: dict[tuple[str, str], tuple[int, bool]] = {}
        self.needs: dict[str, Need] = {}
        self.turns: dict[str, tuple[int, int]] = {}
        self.counts: Counter[str] = Counter()
        self.history = ModelHistory()
        self.outbox: dict[int, tuple[int, int]] = {}
        self.clock_before_ms = 0
        self.heard_ms = 0
        self.events: list[tuple[str, Any]] = []

    # --- the time

    def hear(self, node: str, wall_ms: int) -> None:
        self.heard_ms = max(self.heard_ms, wall_ms)
        session = self.sessions.get(node)
        near = session is not None and abs(session.wall_ms - self.clock_before_ms) <= 15 * SECOND
        if session is not None and session.live and near:
            self.sessions[node] = replace(session, wall_ms=max(session.wall_ms, wall_ms))

    @property
    def clock_ms(self) -> int:
        """The median of the live sessions' clocks that belong to a majority which agrees; of two, and if none does, the
        one nearest to what it was before this proposal. A jump needs fresh readings from a majority.
        A node that comes back alone must renew twice before it is believed that much time has passed;
        one that the others have left, twenty times."""
        live = [session for session in self.sessions.values() if session.live]
        if not live:
            return self.clock_before_ms
        needed = 2 if live[0].alone == live[0].renewal else 20
        if len(live) == 1 and len(self.sessions) > 1 and live[0].alone < needed:
            far = abs(live[0].wall_ms - self.clock_before_ms) > 4 * SECOND
            return self.clock_before_ms if far else live[0].wall_ms
        walls = sorted(session.wall_ms for session in live)
        groups = [[other for other in walls if 0 <= other - wall <= 15 * SECOND] for wall in walls]
        agreeing = {wall for group in groups if len(group) * 2 > len(walls) for wall in group}
        nearest = min(walls, key=lambda wall_ms: abs(wall_ms - self.clock_before_ms))
        walls = [wall for wall in walls if wall in agreeing] or [nearest]
        while len(walls) > 2:
            walls = walls[1:-1]
        before_ms = self.clock_before_ms
        median = min(walls, key=lambda wall_ms: abs(wall_ms - before_ms))
        stale = [one for one in live if one.suspect or abs((one.off_at_ms or before_ms) - before_ms) > 2 * SECOND]
        votes = sum(one not in stale and abs(one.wall_ms - median) <= 15 * SECOND for one in live)
        if stale and self.off_at_ms(median) and votes * 2 <= len(live):
            return self.off_at_ms(nearest) or nearest
        return median

    @property
    def now_ms(self) -> int:
        return self.heard_ms if 0 <= self.heard_ms - self.clock_ms <= 15 * SECOND else self.clock_ms

    def off_at_ms(self, wall_ms: int) -> int | None:
        before_ms = self.clock_before_ms
        return before_ms if before_ms and abs(wall_ms - before_ms) > 15 * SECOND else None

    def is_clock_skewed(self, wall_ms: int) -> bool:
        return abs(wall_ms - self.clock_ms) > 15 * SECOND

    def takes_claims(self, session: Session) -> bool:
        return session.live and not (session.draining or session.suspect or self.is_clock_skewed(session.wall_ms))

    def supersede(self, run: Run) -> None:
        job = self.jobs.get(run.job_id)
        by_hand = run.kind is not RunKind.SCHEDULED
        if job is None or run.retries or run.job_version == job.version:
            self.skip(run, self.why_gone(run))
        elif by_hand or self.passed_by.get(run.run_id) == job.version or self.is_owed(run, job):
            release_ms = run.rearm_release_ms or run.release_ms
            self.make_anew(run, job, release_ms, catch_up=run.catch_up)
            self.tell_owner(run.job_id, release_ms)
        else:
            self.skip(run, self.why_gone(run))

    def is_owed(self, run: Run, job: Job) -> bool:
        """The tick was due before the job changed, and its node was lost or it was ready to start."""
        after = self.versions[job.job_id, self.passed_by[run.run_id] + 1]
        before = self.versions.get((job.job_id, run.job_version))
        names = (
            "expressions",
            "run_at_ms",
            "tz",
            "starts_at_ms",
            "ends_at_ms",
            "jitter_s",
            "exclude_calendars",
            "max_runs",
        )
        is_same = before is not None and all(getattr(before, name) == getattr(job, name) for name in names)
        is_kept = run.redelivered or (not run.parked and is_same)
        return is_kept and job.paused_ms is after.paused_ms is None and run.release_ms <= after.updated_ms

    def refund(self, run: Run) -> None:
        if self.budget_ids.get(run.job_id) != run.budget_id:
            return
        job = self.jobs[run.job_id]
        self.made[job.job_id] -= 1
        if job.job_id in self.stopped_at and self.made[job.job_id] < (job.max_runs or 0):
            due_ms = self.stopped_at.pop(job.job_id)
            self.jobs[job.job_id] = self.versions[job.job_id, job.version] = replace(job, first_due_ms=due_ms)
            if job.paused_ms is None:
                self.due[job.job_id] = due_ms
                self.tell_owner(job.job_id, due_ms)

    def why_gone(self, run: Run) -> str:
        """What came after the run's definition; if nothing has, that itself."""
        if run.redelivered and run.job_id in self.jobs and self.jobs[run.job_id].paused_ms is not None:
            return "paused"
        after = self.versions.get((run.job_id, run.job_version + 1), self.jobs.get(run.job_id))
        return (
            "paused" if after is not None and after.paused_ms is not None and run.job_id in self.jobs else "superseded"
        )

    def make_anew(self, run: Run, job: Job, release_ms: int, *, catch_up: bool) -> None:
        fresh = self.new_run(job, run.run_id, run.kind, run.due_ms)
        self.runs[run.run_id] = replace(
            fresh,
            release_ms=release_ms,
            token=run.token,
            attempt=run.attempt,
            attempts=run.attempts,
            attempts_max=run.attempt + job.max_retries,
            commit_start=fresh.commit_start or bool(run.attempts),
            losses=run.losses,
            redelivered=run.redelivered,
            budget_id=run.budget_id,
            args=run.args,
            catch_up=catch_up,
            overlap_policy=run.overlap_policy,
            start_by_ms=self.start_by_ms(job, release_ms),
        )
        self.history.changes.append(Change(run, self.runs[run.run_id]))

    def start_by_ms(self, job: Job, release_ms: int) -> int | None:
        return None if job.start_deadline_s is None else release_ms + round(job.start_deadline_s * 1000)

    def is_late(self, run: Run) -> bool:
        """Past the time by which it must have begun, and it has not."""
        waits = run.state in (RunState.SCHEDULED, RunState.QUEUED) and not run.has_started
        return waits and run.start_by_ms is not None and run.start_by_ms <= self.clock_ms

    def new_run(self, job: Job, run_id: str, kind: RunKind, due_ms: int) -> Run:
        return Run(
            run_id=run_id,
            job_id=job.job_id,
            job_version=job.version,
            team=job.team,
            kind=kind,
            due_ms=due_ms,
            release_ms=due_ms,
            priority=job.priority,
            state=RunState.SCHEDULED,
            attempts_max=1 + job.max_retries,
            delivery=job.delivery,
            commit_start=job.delivery == "at_most_once" or job.max_runs is not None,
            created_ms=self.now_ms,
        )

    def skip(self, run: Run, reason: str) -> None:
        self.set(run, state=RunState.SKIPPED, reason=reason, finished_ms=self.now_ms)
        self.counts["runs_skipped"] += 1
        self.counts["ticks " + reason.split(":")[0]] += run.count

    def renewed(self, command: c.OpenSession | c.RenewSession, renewal: int) -> None:
        fields = {"node": command.node, "incarnation": command.incarnation, "renewal": renewal}
        self.events.append(("*", ev.SessionRenewed(wall_ms=command.now_ms, **fields)))

    def remove(self, job: Job) -> None:
        self.deleted[job.job_id] = replace(self.jobs.pop(job.job_id), deleted_ms=self.now_ms)
        self.due.pop(job.job_id, None)
        self.made.pop(job.job_id, None)
        self.budget_ids.pop(job.job_id, None)
        self.counts["jobs"] -= 1
        self.events.append(("*", ev.JobDeleted(job_id=job.job_id)))

    # --- look-ups

    def set(self, run: Run, **fields: Any) -> Run:
        if fields.get("state", RunState.RUNNING) is not RunState.RUNNING:
            fields["lease"] = None
        if fields.get("state", RunState.QUEUED) is not RunState.QUEUED:
            fields["parked"] = False
        if fields.get("state") in FINAL and run.budget_id is not None and not run.attempts:
            self.refund(run)
            fields["budget_id"] = None
        self.runs[run.run_id] = replace(run, **fields)
        if fields.get("state") is RunState.QUEUED:
            self.needs[run.run_id] = self.need_now(self.runs[run.run_id])
        if run.state is not self.runs[run.run_id].state:
            self.history.changes.append(Change(run, self.runs[run.run_id]))
        return self.runs[run.run_id]

    def runs_of(self, job_id: str) -> list[Run]:
        return [run for run in self.runs.values() if run.job_id == job_id]

    def claims(self, node: str, incarnation: int) -> list[Run]:
        """In order of run id, as they are given back."""
        holder = (node, incarnation)
        held = [run for run in self.runs.values() if run.state in HELD and (run.node, run.session) == holder]
        return sorted(held, key=lambda run: run.run_id)

    def definition_of(self, run: Run) -> Job:
        """The version of its job that made the run."""
        return self.versions[run.job_id, run.job_version]

    def must_supersede(self, run: Run) -> bool:
        job = self.jobs.get(run.job_id)
        return job is None or (job.version != run.job_version and not run.retries)

    def need_now(self, run: Run) -> Need:
        """A run of an older job version stays as slow as it was."""
        job, current = self.definition_of(run), self.jobs.get(run.job_id)
        if current is None or current.version != run.job_version:
            slow = run.run_id in self.needs and self.needs[run.run_id].slow
        else:
            slow = self.scores.get((job.team, self.host_of(job)), (0, False))[1]
        kind = str(job.target.__struct_config__.tag)
        if not job.run_on:
            return Need(kind, slow)
        tags = frozenset((node, tag) for node, one in self.sessions.items() for tag in one.tags.items())
        if missing := job.run_on.items() - {tag for _, tag in tags}:
            return Need(kind, slow, missing=min(missing))
        nodes = frozenset(node for node, one in self.sessions.items() if job.run_on.items() <= one.tags.items())
        return Need(kind, slow, placement=(nodes, tags))

    def host_of(self, job: Job) -> str:
        return job.target.url.split("/")[2] if isinstance(job.target, HttpTarget) else ""

    def score(self, job: Job, points: int) -> None:
        host = self.host_of(job)
        score, slow = self.scores.get((job.team, host), (0, False))
        score = min(max(score + points, 0), 60)
        if host:
            self.scores[job.team, host] = (score, score >= 30 or (slow and score > 10))

    def owner_of(self, job_id: str) -> tuple[str | None, int]:
        return self.buckets.get(crc32(job_id.encode()) % 1024, (None, 0))

    def tell_owner(self, job_id: str, at_ms: int | None) -> None:
        owner, _ = self.owner_of(job_id)
        if owner is not None and at_ms is not None:
            self.events.append((owner, ev.DueChanged(at_ms=at_ms)))
