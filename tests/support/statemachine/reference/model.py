"""A naive reimplementation of the state machine in dicts, for differential testing.

It has no indexes, caches or transition table, and is written from the design rather than the code. It omits proposal
deduplication and limits, which have their own tests.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from hashlib import blake2b
from itertools import takewhile
from operator import attrgetter
from typing import Any, NamedTuple
from zlib import crc32

from msgspec.structs import replace

from statemachine.dead.causes import cause_of
from statemachine.model.fair_share import headroom
from statemachine.model.limits import TIME_MS_MAX
from statemachine.model.records import (
    OVERDUE,
    Attempt,
    AttemptClaim,
    AttemptOutcome,
    Backfill,
    Calendar,
    Ending,
    Job,
    Lease,
    Run,
    RunKind,
    RunState,
    Session,
    Team,
)
from statemachine.model.targets import TARGET_TYPES, CommandTarget, HttpTarget
from statemachine.protocol import commands as c
from statemachine.protocol import events as ev
from statemachine.protocol.codec import encode
from tests.support.statemachine.reference.history import FINAL, Change, ModelHistory

SECOND = 1000
FREE: dict[str, Any] = {"node": None, "session": None, "ahead": False, "claimed_ms": None, "started_ms": None}
MINUTE = 60_000
HELD = (RunState.CLAIMED, RunState.RUNNING)
INTERRUPTED = "misfire: the cluster was down or paused when it was due"


class Need(NamedTuple):
    """Placement requirements of a run at the time it was queued."""

    kind: str
    slow: bool
    missing: tuple[str, str] | None = None
    """A tag that no node had."""
    placement: object = None
    """The matching nodes, and the tags of all nodes."""


class Model:
    """The reference model. Each command's handler is the method named after its tag."""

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
        self.fired_by: dict[str, int] = {}
        self.keys: dict[tuple[str, str], tuple[bytes, str]] = {}
        self.redefined: set[str] = set()
        self.returned_by: dict[str, str | None] = {}
        self.scores: dict[tuple[str, str], tuple[int, bool]] = {}
        self.needs: dict[str, Need] = {}
        self.turns: dict[str, tuple[int, int]] = {}
        self.counts: Counter[str] = Counter()
        self.history = ModelHistory()
        self.outages: list[tuple[int, int]] = []
        self.outbox: dict[int, tuple[int, int]] = {}
        self.clock_ms = 0
        self.index = self.proposer_ms = 0
        self.events: list[tuple[str, Any]] = []
        self.calendars: dict[str, Calendar] = {}
        self.backfills: dict[str, Backfill] = {}

    def apply(self, commands: Sequence[c.Command], node: str = "n1") -> tuple[list[c.Reply], list[tuple[str, Any]]]:
        """Apply one proposal, and return its replies and events."""
        self.events, self.proposer_ms = [], 0
        self.history.begin_apply()
        self.proposer = node
        self.index += 1
        self.redefined.clear()
        self.returned_by.clear()
        replies = []
        for command in commands:
            self.observe_clock(node, command.now_ms)
            handler: Callable[[Any], c.Reply] = getattr(self, command.__struct_config__.tag)
            before = dict(self.jobs)
            replies.append(handler(command))
            self.redefined |= {job_id for job_id, job in before.items() if self.jobs.get(job_id) is not job}
            self.promote()
        self.dispatch()
        self.promote()
        self.drop_idle_teams()
        return replies, self.events

    # Time

    def observe_clock(self, node: str, wall_ms: int) -> None:
        """Advance the cluster clock, as specified under "Time" in statemachine/DESIGN.md."""
        self.proposer_ms = max(self.proposer_ms, wall_ms)
        session = self.sessions.get(node)
        if session is not None and session.live and session.off_at_ms is None and not self.is_clock_skewed(wall_ms):
            self.move_clock(wall_ms)

    def move_clock(self, to_ms: int) -> None:
        left_tick_overdue = any(self.clock_ms <= due_ms < to_ms for due_ms in self.due.values())
        if self.clock_ms and to_ms - self.clock_ms >= (5 * SECOND if left_tick_overdue else 15 * SECOND + 1):
            self.outages = [*self.outages, (self.clock_ms, to_ms)][-32:]
        self.clock_ms = max(self.clock_ms, to_ms)

    def set_clock(self, command: c.SetClock) -> c.Reply:
        if not self.clock_ms:
            self.events.append(("*", ev.ClockSet()))
        self.move_clock(command.now_ms)
        self.proposer_ms = self.clock_ms
        for node in self.sessions.keys() & command.synced:
            self.sessions[node] = replace(self.sessions[node], off_at_ms=None)
        self.roll_up()
        self.scan_late_runs()
        return c.PlainReply()

    @property
    def now_ms(self) -> int:
        return self.proposer_ms if 0 <= self.proposer_ms - self.clock_ms <= 15 * SECOND else self.clock_ms

    def off_at_ms(self, wall_ms: int) -> int | None:
        return self.clock_ms if self.clock_ms and self.is_clock_skewed(wall_ms) else None

    def is_clock_skewed(self, wall_ms: int) -> bool:
        return abs(wall_ms - self.clock_ms) > 15 * SECOND

    def takes_claims(self, session: Session) -> bool:
        return session.live and not (session.draining or session.suspect or session.off_at_ms)

    def supersede(self, run: Run) -> bool:
        """Return whether the run has kept its place."""
        job = self.jobs.get(run.job_id)
        if job is None:
            self.skip(run, "superseded")
        elif not self.withdrawal(run, run.job_version):
            if run.state in HELD:
                self.requeue(run)
            return self.follow(self.runs[run.run_id], job)
        elif reason := self.withdrawal(run, max(self.fired_by[run.run_id], run.job_version)):
            self.skip(run, reason)
        else:
            release_ms = run.rearm_release_ms or run.release_ms
            self.rearm(run, job, release_ms, catch_up=run.catch_up)
            self.follow(self.runs[run.run_id], job)
            self.notify_bucket_owner(run.job_id, release_ms)
        return False

    def withdrawal(self, run: Run, version: int) -> str | None:
        """Replay the job's changes since `version`, and return the reason of the first that removes the tick."""
        if run.kind is not RunKind.SCHEDULED or run.retries:
            return None
        times = attrgetter("expressions", "run_at_ms", "tz", "ends_at_ms", "jitter_s", "exclude_calendars", "max_runs")
        for number in range(version, self.jobs[run.job_id].version):
            old, new = self.versions[run.job_id, number], self.versions[run.job_id, number + 1]
            is_future = run.release_ms > new.updated_ms
            if is_future and new.change == "pause":
                return "paused"
            if is_future and times(old) != times(new):
                return "superseded"
        return None

    def follow(self, run: Run, job: Job) -> bool:
        """Give a waiting run the current definition, and return whether it has kept its place."""
        old, was_held = self.definition_of(run), run.waits_for_resume
        left = run.attempts_max - run.attempt - old.max_retries if run.retries else 0
        run = self.set(
            run,
            job_version=job.version,
            priority=job.priority,
            delivery=job.delivery,
            attempts_max=run.attempt + left + job.max_retries,
            commit_start=self.commits_start(job) or (run.commit_start and bool(run.attempts)),
            end_by_ms=run.end_by_ms if old.run_timeout_s == job.run_timeout_s else None,
        )
        if old.start_deadline_s != job.start_deadline_s and (run.start_by_ms or run.kind is not RunKind.BACKFILL):
            run = self.set(run, start_by_ms=self.start_by_ms(job, max(run.release_ms, job.updated_ms)))
        self.needs[run.run_id] = self.need_now(run)
        is_held = job.paused_ms is not None and run.kind is RunKind.SCHEDULED and not run.retries
        has_new_limit = (old.overlap_policy, old.max_concurrent) != (job.overlap_policy, job.max_concurrent)
        if not (is_held or was_held or (has_new_limit and run.state is RunState.QUEUED)):
            return True
        if run.kind is RunKind.SCHEDULED and not (is_held or run.parked or self.is_due(run)):
            self.reschedule(run)
            return False
        is_limited = self.has_concurrency_limit(job) or run.catch_up or run.overlap_policy not in (None, "allow")
        waiting = self.set(
            run,
            state=RunState.QUEUED,
            parked=is_held or is_limited,
            waits_for_resume=is_held,
            exclusive=False,
            release_ms=run.due_ms if run.exclusive else run.release_ms,
            end_by_ms=run.end_by_ms if run.has_started else None,
        )
        if run.kind is RunKind.SCHEDULED and (run.parked or run.exclusive) and not waiting.parked:
            # The change lets it through, which starts its grace.
            self.set(waiting, release_ms=max(run.release_ms, job.updated_ms), inherited_ms=self.place_of(waiting))
        return False

    def refund(self, run: Run) -> None:
        if self.budget_ids.get(run.job_id) != run.budget_id:
            return
        job = self.jobs[run.job_id]
        self.made[job.job_id] -= 1
        if job.job_id in self.stopped_at and self.made[job.job_id] < (job.max_runs or 0):
            due_ms = self.stopped_at.pop(job.job_id)
            self.jobs[job.job_id] = self.versions[job.job_id, job.version] = replace(
                job, first_due_ms=due_ms, stopped_ms=None
            )
            if job.paused_ms is None:
                self.due[job.job_id] = due_ms
                self.notify_bucket_owner(job.job_id, due_ms)

    def rearm(self, run: Run, job: Job, release_ms: int, *, catch_up: bool) -> None:
        fresh = self.new_run(job, run.run_id, run.kind, run.due_ms)
        self.runs[run.run_id] = replace(
            fresh,
            release_ms=release_ms,
            token=run.token,
            attempt=run.attempt,
            attempts=run.attempts,
            earlier_claims=run.earlier_claims,
            attempts_max=run.attempt + job.max_retries,
            commit_start=fresh.commit_start or bool(run.attempts),
            losses=run.losses,
            redelivered=run.redelivered,
            budget_id=run.budget_id,
            args=run.args,
            catch_up=catch_up,
            overlap_policy=run.overlap_policy,
            start_by_ms=None if run.kind is RunKind.BACKFILL else self.start_by_ms(job, release_ms),
        )
        self.history.changes.append(Change(run, self.runs[run.run_id]))

    def start_by_ms(self, job: Job, release_ms: int) -> int | None:
        return None if job.start_deadline_s is None else release_ms + round(job.start_deadline_s * 1000)

    def begin_backfill_deadline(self, run: Run, job: Job) -> Run:
        """Begin a backfill run's start deadline, because its overlap policy lets it start."""
        if run.kind is RunKind.BACKFILL and not run.retries and job.start_deadline_s is not None:
            release_ms = max(run.release_ms, self.now_ms)
            run = replace(run, release_ms=release_ms, start_by_ms=self.start_by_ms(job, release_ms))
            self.runs[run.run_id] = run
        return run

    def is_late(self, run: Run) -> bool:
        """Return whether the run missed its start deadline."""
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
            commit_start=self.commits_start(job),
            created_ms=self.now_ms,
        )

    def commits_start(self, job: Job) -> bool:
        return job.delivery == "at_most_once" or job.max_runs is not None or isinstance(job.target, CommandTarget)

    def skip(self, run: Run, reason: str) -> None:
        self.set(run, state=RunState.SKIPPED, reason=reason, finished_ms=self.now_ms)
        self.counts["runs_skipped"] += 1
        self.counts["ticks " + reason.split(":")[0]] += run.count

    def renewed(self, command: c.OpenSession | c.RenewSession, renewal: int) -> None:
        fields = {"node": command.node, "incarnation": command.incarnation, "renewal": renewal}
        self.events.append(("*", ev.SessionRenewed(**fields)))

    def remove(self, job: Job, *, is_completed: bool) -> None:
        job = self.jobs.pop(job.job_id)
        next_ms = self.due.get(job.job_id) if job.paused_ms is None else job.first_due_ms
        stopped_ms = job.stopped_ms if next_ms is None else next_ms
        self.deleted[job.job_id] = replace(
            job, deleted_ms=self.now_ms, stopped_ms=stopped_ms, is_completed=is_completed
        )
        self.due.pop(job.job_id, None)
        self.made.pop(job.job_id, None)
        self.budget_ids.pop(job.job_id, None)
        self.counts["jobs"] -= 1
        self.events.append(("*", ev.JobDeleted(job_id=job.job_id)))

    # Lookups

    def set(self, run: Run, **fields: Any) -> Run:
        if fields.get("state", RunState.RUNNING) is not RunState.RUNNING:
            fields["lease"] = None
        if fields.get("state", run.state) not in HELD or fields.get("lease") is not None:
            fields["attempt_lease"] = None
        if fields.get("state", RunState.QUEUED) is not RunState.QUEUED:
            fields["parked"] = fields["waits_for_resume"] = False
        if fields.get("state") in FINAL and run.budget_id is not None and not run.attempts:
            self.refund(run)
            fields["budget_id"] = None
        claims = run.earlier_claims or ()
        if run.attempts and fields.get("attempt", 0) > run.attempt > max((one.attempt for one in claims), default=0):
            fields["earlier_claims"] = (*claims, AttemptClaim(run.attempt, run.job_version, run.token))
        self.runs[run.run_id] = replace(run, **fields)
        if fields.get("state") is RunState.QUEUED:
            self.needs[run.run_id] = self.need_now(self.runs[run.run_id])
        if run.state is not self.runs[run.run_id].state:
            self.note_never_started(run, self.runs[run.run_id])
            self.history.changes.append(Change(run, self.runs[run.run_id]))
        return self.runs[run.run_id]

    def note_never_started(self, before: Run, run: Run) -> None:
        notify = self.jobs[run.job_id].notify if run.job_id in self.jobs else None
        gave_up = run.state in FINAL and str(run.reason).split(":")[0] in ("misfire", "deadline")
        gave_up &= run.until_ms is None  # A range of skipped ticks has never waited.
        if gave_up and notify and "late" in notify.on and not (run.has_started or run.late_noted):
            self.history.waiting[len(self.history.changes)] = max(
                self.now_ms - run.release_ms, int(notify.late_s * 1000)
            )
            self.history.changes.append(Change(before, replace(before, state=RunState.QUEUED)))

    def runs_of(self, job_id: str) -> list[Run]:
        return [run for run in self.runs.values() if run.job_id == job_id]

    def claims(self, node: str, incarnation: int) -> list[Run]:
        """Return a session's claims in order of run id."""
        holder = (node, incarnation)
        held = [run for run in self.runs.values() if run.state in HELD and (run.node, run.session) == holder]
        return sorted(held, key=lambda run: run.run_id)

    def definition_of(self, run: Run) -> Job:
        """Return the job version that created the run."""
        return self.versions[run.job_id, run.job_version]

    def must_supersede(self, run: Run) -> bool:
        job = self.jobs.get(run.job_id)
        return job is None or job.version != run.job_version

    def need_now(self, run: Run) -> Need:
        """Return the run's current need. A run of an older job version keeps its slow flag."""
        job, current = self.definition_of(run), self.jobs.get(run.job_id)
        if current is None or current.version != run.job_version:
            slow = run.run_id in self.needs and self.needs[run.run_id].slow
        else:
            slow = self.scores.get((job.team, self.host_of(job)), (0, False))[1]
        kind = str(job.target.__struct_config__.tag)
        if not job.run_on:
            return Need(kind, slow)
        tags = frozenset((node, tag) for node, session in self.sessions.items() for tag in session.tags.items())
        if missing := job.run_on.items() - {tag for _, tag in tags}:
            return Need(kind, slow, missing=min(missing))
        nodes = frozenset(node for node, session in self.sessions.items() if job.run_on.items() <= session.tags.items())
        return Need(kind, slow, placement=(nodes, tags))

    def host_of(self, job: Job) -> str:
        if isinstance(job.target, CommandTarget):
            return job.target.argv[0]
        return job.target.url.split("/")[2] if isinstance(job.target, HttpTarget) else ""

    def score(self, job: Job, points: int) -> None:
        host = self.host_of(job)
        score, slow = self.scores.get((job.team, host), (0, False))
        score = min(max(score + points, 0), 60)
        if host:
            self.scores[job.team, host] = (score, score >= 30 or (slow and score > 10))

    def owner_of(self, job_id: str) -> tuple[str | None, int]:
        return self.buckets.get(crc32(job_id.encode()) % 1024, (None, 0))

    def notify_bucket_owner(self, job_id: str, at_ms: int | None) -> None:
        owner, _ = self.owner_of(job_id)
        if owner is not None and at_ms is not None:
            self.events.append((owner, ev.DueChanged(at_ms=at_ms)))

    # Jobs

    def put_job(self, command: c.PutJob) -> c.Reply:
        job, before = command.job, self.jobs.get(command.job.job_id)
        reply = self.repeated(job.team, command)
        if reply is not None:
            return reply
        unknown = [name for name in job.exclude_calendars if name not in self.calendars]
        if unknown:
            return c.JobReply(code="unknown_calendar", detail=unknown[0])
        if self.is_clock_skewed(command.now_ms):
            return c.JobReply(code="clock_off")
        if command.expected_version == 0 and (before is not None or job.job_id in self.deleted):
            version = None if before is None else before.version
            return c.JobReply(code="version_conflict", job_id=job.job_id, version=version)
        if command.expected_version > 0 and before is None:
            return c.JobReply(code="unknown_job")
        if before is not None and before.version != command.expected_version:
            return c.JobReply(code="version_conflict", job_id=job.job_id, version=before.version)
        if any((other.team, other.name) == (job.team, job.name) for other in self.others(job.job_id)):
            return c.JobReply(code="name_taken")
        most = self.teams[job.team].max_jobs if job.team in self.teams else None
        if before is None and most is not None and len(self.jobs_of(job.team)) >= most:
            return c.JobReply(code="jobs_limit", detail=f"team {job.team} has reached its limit of {most} jobs")
        if before is not None and (
            not self.accounts_for_overdue_ticks(before, command)
            or self.revisits_skipped_range(job.job_id, job.first_due_ms)
        ):
            return c.JobReply(code="not_due", job_id=job.job_id, version=before.version)
        if before is not None and command.skip is not None:
            self.fire_skip(before, command.skip)
        self.store_job(command, before)
        return c.JobReply(job_id=job.job_id, version=job.version, next_ms=self.due.get(job.job_id))

    def repeated(self, team: str, command: c.PutJob | c.PauseJob | c.ResumeJob) -> c.Reply | None:
        used = self.keys.get((team, command.idempotency_key or ""))
        if command.idempotency_key is None or used is None:
            return None
        digest, job_id = used
        if digest != command.body_digest:
            return c.JobReply(code="idempotency_conflict", job_id=job_id)
        version = self.jobs[job_id].version if job_id in self.jobs else None
        return c.JobReply(code="existing", job_id=job_id, version=version, next_ms=self.due.get(job_id))

    def accounts_for_overdue_ticks(self, before: Job, command: c.PutJob) -> bool:
        """Return whether the update skips or keeps every overdue tick."""
        tick_ms = self.due.get(before.job_id) if before.paused_ms is None else before.first_due_ms
        limit_ms = before.paused_ms or command.now_ms
        if command.skip is None:
            return tick_ms is None or tick_ms >= limit_ms or (command.job.first_due_ms or tick_ms + 1) <= tick_ms
        return (
            command.skip.from_ms == tick_ms
            and command.skip.until_ms <= limit_ms
            and not self.collides(before.job_id, command.skip)
        )

    def revisits_skipped_range(self, job_id: str, first_ms: int | None) -> bool:
        """Return whether ticks from `first_ms` on are already part of a skipped range."""
        job = self.jobs[job_id]
        next_ms = self.due.get(job_id) if job.paused_ms is None else job.first_due_ms
        return first_ms not in (None, next_ms) and any(
            run.until_ms is not None and run.until_ms >= first_ms
            for run in self.runs.values()
            if (run.job_id, run.kind) == (job_id, RunKind.SCHEDULED)
        )

    def store_job(self, command: c.PutJob, before: Job | None) -> None:
        job = command.job
        if before is not None:
            job = replace(job, paused_ms=before.paused_ms, pause_reason=before.pause_reason, change="edit")
        self.set_job(job)
        is_distant = before is None and (job.first_due_ms or 0) > self.now_ms + 105_000
        if job.paused_ms is None and not is_distant:
            self.notify_bucket_owner(job.job_id, job.first_due_ms)
        if command.idempotency_key is not None:
            self.keys[job.team, command.idempotency_key] = (command.body_digest, job.job_id)
        if before is None:
            self.counts["jobs"] += 1
            self.history.job_changed(job)
            if command.runs_used and job.max_runs is not None:
                self.made[job.job_id], self.budget_ids[job.job_id] = command.runs_used, job.version
            return
        for run in sorted(self.runs_of(job.job_id), key=lambda run: -run.due_ms):
            if job.max_runs is not None and run.state is RunState.SCHEDULED and run.budget_id is not None:
                self.supersede(run)
        self.events.append(("*", ev.JobUpdated(job_id=job.job_id, version=job.version)))
        self.history.job_changed(job)
        if self.has_concurrency_limit(job) and not self.has_concurrency_limit(before):
            self.mark_active(job)

    def set_job(self, job: Job) -> None:
        if job.max_runs is None:
            self.made.pop(job.job_id, None)
            self.budget_ids.pop(job.job_id, None)
        if job.paused_ms is None or self.jobs[job.job_id].paused_ms is not None:
            self.stopped_at.pop(job.job_id, None)
        self.jobs[job.job_id] = self.versions[job.job_id, job.version] = job
        self.due.pop(job.job_id, None)
        if job.first_due_ms is not None and job.paused_ms is None:
            self.due[job.job_id] = job.first_due_ms

    def pause_job(self, command: c.PauseJob) -> c.Reply:
        return self.pause_or_resume(command, self.paused)

    def paused(self, job: Job, command: c.PauseJob) -> c.Reply | None:
        if command.expected_version not in (None, job.version):
            return c.JobReply(code="version_conflict", job_id=job.job_id, version=job.version)
        if job.paused_ms is None:
            fields = {
                "paused_ms": self.now_ms,
                "pause_reason": command.reason,
                "first_due_ms": self.due.get(job.job_id),
            }
            self.next_version(job, fields)
        return None

    def resume_job(self, command: c.ResumeJob) -> c.Reply:
        return self.pause_or_resume(command, self.resumed)

    def resumed(self, job: Job, command: c.ResumeJob) -> c.Reply | None:
        if command.expected_version != job.version:
            return c.JobReply(code="version_conflict", job_id=job.job_id, version=job.version)
        if job.paused_ms is None:
            return None
        until_ms = command.now_ms if command.first_due_ms is None else command.first_due_ms - 1
        if command.skip is not None:
            is_covered = command.skip.from_ms == job.first_due_ms and command.skip.until_ms <= until_ms
        else:
            is_covered = job.first_due_ms is None or (job.first_due_ms > until_ms and command.first_due_ms is not None)
        if not is_covered and job.max_runs is None:
            return c.JobReply(code="malformed", detail="a resume must skip or schedule every paused tick")
        if (
            not is_covered
            or self.revisits_skipped_range(job.job_id, command.first_due_ms)
            or self.collides(job.job_id, command.skip)
        ):
            return c.JobReply(code="not_due", job_id=job.job_id, version=job.version)
        if self.is_clock_skewed(command.now_ms):
            return c.JobReply(code="clock_off")
        self.next_version(job, {"paused_ms": None, "pause_reason": None, "first_due_ms": command.first_due_ms})
        if command.skip is not None:
            self.fire_skip(self.jobs[job.job_id], command.skip)
        self.history.job_changed(self.jobs[job.job_id])
        self.notify_bucket_owner(job.job_id, command.first_due_ms)
        return None

    def pause_or_resume(self, command: Any, change: Callable[[Job, Any], c.Reply | None]) -> c.Reply:
        """Apply a pause or a resume with idempotency."""
        if command.job_id not in self.jobs:
            return c.JobReply(code="unknown_job")
        team = self.jobs[command.job_id].team
        rejection = self.repeated(team, command) or change(self.jobs[command.job_id], command)
        if rejection is not None:
            return rejection
        if command.idempotency_key is not None:
            self.keys[team, command.idempotency_key] = (command.body_digest, command.job_id)
        version, next_ms = self.jobs[command.job_id].version, self.due.get(command.job_id)
        return c.JobReply(job_id=command.job_id, version=version, next_ms=next_ms)

    def next_version(self, job: Job, fields: dict[str, Any]) -> None:
        if fields.get("first_due_ms") is not None:
            job = replace(job, stopped_ms=None)
        change = "resume" if fields["paused_ms"] is None else "pause"
        self.set_job(replace(job, version=job.version + 1, updated_ms=self.now_ms, change=change, **fields))
        self.events.append(("*", ev.JobUpdated(job_id=job.job_id, version=job.version + 1)))

    def others(self, job_id: str) -> list[Job]:
        return [job for job in self.jobs.values() if job.job_id != job_id]

    def delete_job(self, command: c.DeleteJob) -> c.Reply:
        job = self.jobs.get(command.job_id)
        if job is None:
            return c.JobReply(code="unknown_job")
        if command.expected_version is not None and command.expected_version != job.version:
            return c.JobReply(code="version_conflict", job_id=job.job_id, version=job.version)
        self.remove(job, is_completed=False)
        return c.JobReply(job_id=job.job_id, version=job.version)

    def can_rearm(self, run: Run, job: Job) -> bool:
        waits = run.state in (RunState.SCHEDULED, RunState.QUEUED)
        loose = bool(self.withdrawal(run, run.job_version)) if waits else run.reason in ("superseded", "paused")
        return loose and run.job_version != job.version and not run.retries and run.until_ms is None

    def collides(self, job_id: str, ticks: c.FireSkip | None) -> bool:
        if ticks is None or ticks.recorded == ticks.count:
            return False
        return f"{ticks.from_ms + ticks.offset_ms:012x}-{job_id}" in self.runs

    def fire_skip(self, job: Job, ticks: c.FireSkip) -> None:
        """Ticks that have a record keep it; the others share one, stored under the first of them."""
        from_ms, count = ticks.from_ms + ticks.offset_ms, ticks.count - ticks.recorded
        if count:
            run_id = f"{from_ms:012x}-{job.job_id}"
            self.fired_by[run_id] = job.version
            run = self.new_run(job, run_id, RunKind.SCHEDULED, from_ms)
            self.runs[run_id] = replace(
                run, attempts_max=1, delivery="at_least_once", commit_start=False, until_ms=ticks.until_ms, count=count
            )
            self.skip(self.runs[run_id], ticks.reason)

    # Calendars

    def put_calendar(self, command: c.PutCalendar) -> c.Reply:
        name = command.calendar.name
        version = self.calendars[name].version if name in self.calendars else 0
        if command.expected_version not in (None, version):
            return c.CalendarReply(code="version_conflict", version=version)
        self.calendars[name] = replace(command.calendar, version=version + 1, updated_ms=self.now_ms)
        return c.CalendarReply(version=version + 1)

    def delete_calendar(self, command: c.DeleteCalendar) -> c.Reply:
        if command.name not in self.calendars:
            return c.CalendarReply(code="unknown_calendar")
        version = self.calendars[command.name].version
        if command.expected_version not in (None, version):
            return c.CalendarReply(code="version_conflict", version=version)
        users = [job.job_id for job in self.jobs.values() if command.name in job.exclude_calendars]
        if users:
            return c.CalendarReply(code="calendar_in_use", detail=min(users))
        del self.calendars[command.name]
        return c.CalendarReply(version=version)

    # Backfills

    apply_overlap_policy: Any
    stop: Any

    def outstanding(self, backfill_id: str) -> list[Run]:
        runs = [run for run in self.runs.values() if run.run_id.endswith(f"-b{backfill_id}")]
        return sorted((run for run in runs if run.state not in FINAL), key=lambda run: run.run_id)

    def start_backfill(self, command: c.StartBackfill) -> c.Reply:
        job = self.jobs.get(command.job_id)
        if job is None:
            return c.BackfillReply(code="unknown_job")
        if command.to_ms > self.now_ms:
            return c.BackfillReply(code="clock_off", detail="a backfill range must be in the past")
        if command.backfill_id not in self.backfills:
            fields: dict[str, Any] = {"job_id": job.job_id, "team": job.team, "args": command.args}
            self.backfills[command.backfill_id] = Backfill(
                backfill_id=command.backfill_id,
                from_ms=command.from_ms,
                to_ms=command.to_ms,
                overlap_policy=command.overlap_policy,
                next_ms=command.from_ms,
                created_ms=self.now_ms,
                **fields,
            )
        return c.BackfillReply(backfill_id=command.backfill_id)

    def step_backfill(self, command: c.StepBackfill) -> c.Reply:
        backfill = self.backfills.get(command.backfill_id)
        if backfill is None or backfill.state != "running" or backfill.next_ms != command.expected_ms:
            return c.BackfillReply(code="not_due")
        if self.owner_of(backfill.job_id) != (command.node, command.epoch):
            return c.BackfillReply(code="stale_epoch")
        job = self.jobs.get(backfill.job_id)
        if job is None:
            self.end_backfill(backfill, "cancelled", "the job was deleted")
            return c.BackfillReply()
        if job.version != command.job_version:
            return c.BackfillReply(code="stale_version")
        if command.expected_ms is None and (command.due_ms or command.next_ms is not None):
            return c.BackfillReply(code="malformed")
        if len(command.due_ms) + len(self.outstanding(backfill.backfill_id)) > 64:
            return c.BackfillReply(code="backlog")
        for due_ms in command.due_ms:
            run_id = f"{due_ms:012x}-{job.job_id}-b{backfill.backfill_id}"
            run = self.new_run(job, run_id, RunKind.BACKFILL, due_ms)
            policy = backfill.overlap_policy or (None if job.overlap_policy == "allow" else "queue_all")
            run = replace(run, release_ms=self.now_ms, overlap_policy=policy)
            self.runs[run_id] = run
            self.apply_overlap_policy(self.runs[run_id])
        created = backfill.made + len(command.due_ms)
        self.backfills[backfill.backfill_id] = backfill = replace(backfill, next_ms=command.next_ms, made=created)
        if backfill.next_ms is None and not self.outstanding(backfill.backfill_id):
            self.end_backfill(backfill, "completed", None)
        return c.BackfillReply(backfill_id=backfill.backfill_id)

    def cancel_backfill(self, command: c.CancelBackfill) -> c.Reply:
        backfill = self.backfills.get(command.backfill_id)
        if backfill is None:
            return c.BackfillReply(code="unknown_backfill")
        if backfill.state == "completed":
            return c.BackfillReply(code="illegal_state", detail="completed")
        if backfill.state == "running":
            self.end_backfill(backfill, "cancelled", command.reason)
            for run in self.outstanding(backfill.backfill_id):
                self.stop(run, "cancelled: its backfill was cancelled")
        return c.BackfillReply(backfill_id=backfill.backfill_id)

    def end_backfill(self, backfill: Backfill, state: Any, reason: str | None) -> None:
        fields = {"state": state, "reason": reason, "finished_ms": self.now_ms}
        self.backfills[backfill.backfill_id] = replace(backfill, **fields)
        if backfill.job_id in self.jobs:
            self.maybe_remove(self.jobs[backfill.job_id])

    def maybe_remove(self, job: Job) -> bool:
        """Delete an auto-delete job that has no future ticks, running backfills, dead runs or unfinished runs."""
        has_ticks = job.job_id in self.due or job.paused_ms is not None
        fills = any(
            backfill.job_id == job.job_id and backfill.state == "running" for backfill in self.backfills.values()
        )
        is_over = not has_ticks and not fills and all(run.state in FINAL for run in self.runs_of(job.job_id))
        if job.after_completion != "delete" or not is_over:
            return False
        if not any(run.state is RunState.DEAD for run in self.runs_of(job.job_id)):
            self.remove(job, is_completed=True)
        return True

    # Ticks

    def fire(self, command: c.Fire) -> c.Reply:
        return c.FireReply(codes=tuple(self.fire_item(command.node, item) for item in command.items))

    def fire_item(self, node: str, item: c.FireItem) -> str:
        owner, epoch = self.owner_of(item.job_id)
        job = self.jobs.get(item.job_id)
        if owner != node or epoch != item.epoch:
            return "stale_epoch"
        if job is not None and job.version != item.version:
            return "stale_version"
        if any(tick.due_ms > self.clock_ms + 630 * SECOND for tick in item.runs):
            return "clock_off"
        for ticks in item.skips:
            if ticks.until_ms > self.clock_ms + (0 if ticks.reason == "misfire" else 630 * SECOND):
                return "clock_off"
        if job is None or self.due.get(item.job_id) != item.expected_ms:
            return "not_due"
        if any(self.collides(job.job_id, ticks) for ticks in item.skips):
            return "not_due"
        del self.due[job.job_id]
        if item.next_ms is not None:
            self.due[job.job_id] = item.next_ms
        if job.max_runs is not None:
            item = self.limited(job, item)
        else:
            for tick in item.runs:
                self.fire_run(job, tick, item.expected_ms)
        for ticks in item.skips:
            self.fire_skip(job, ticks)
        if not item.runs and all(ticks.recorded == ticks.count for ticks in item.skips):
            self.jobs[job.job_id] = replace(self.jobs[job.job_id], first_due_ms=item.next_ms)
        if item.next_ms is None:
            self.maybe_remove(self.jobs[job.job_id])
        for tick in item.runs if job.max_runs is not None else ():
            run = self.runs[f"{tick.due_ms:012x}-{job.job_id}"]
            is_overdue = run.state is RunState.SCHEDULED and tick.release_ms < self.now_ms
            if is_overdue and not self.follows_scheduled_tick(run):
                self.apply_overlap_policy(run)
        if job.job_id in self.jobs:
            self.clear_overdue_ticks(self.jobs[job.job_id])
        return "ok"

    def limited(self, job: Job, item: c.FireItem) -> c.FireItem:
        """Fire the ticks that fit max_runs; the schedule stops at the first that does not."""
        budget_id = self.budget_ids.setdefault(job.job_id, job.version)
        self.made.setdefault(job.job_id, 0)
        end_ms = item.next_ms
        for tick in item.runs:
            run_id = f"{tick.due_ms:012x}-{job.job_id}"
            others = self.made[job.job_id] - (run_id in self.runs and self.runs[run_id].budget_id == budget_id)
            if others >= (job.max_runs or 0):
                end_ms = tick.due_ms
                break
            self.fire_run(job, tick, item.expected_ms)
            if self.runs[run_id].state not in FINAL:
                self.set(self.runs[run_id], budget_id=budget_id)
                self.made[job.job_id] = others + 1
        if end_ms is None or self.made[job.job_id] < (job.max_runs or 0):
            return item
        self.due.pop(job.job_id, None)
        self.stopped_at[job.job_id] = end_ms
        self.jobs[job.job_id] = self.versions[job.job_id, job.version] = replace(
            job, first_due_ms=None, stopped_ms=end_ms
        )
        runs = tuple(tick for tick in item.runs if tick.due_ms < end_ms)
        skips = tuple(ticks for ticks in item.skips if ticks.until_ms < end_ms)
        return replace(item, runs=runs, skips=skips, next_ms=None)

    def fire_run(self, job: Job, tick: c.FireRun, first_ms: int) -> None:
        run_id = f"{tick.due_ms:012x}-{job.job_id}"
        before = self.runs.get(run_id)
        self.fired_by[run_id] = job.version
        is_first = before is None and tick.due_ms == first_ms
        is_early = is_first and not tick.catch_up and self.may_release_early(job, tick.due_ms, tick.release_ms)
        if before is None:
            before = self.runs[run_id] = self.new_run(job, run_id, RunKind.SCHEDULED, tick.due_ms)
        elif not self.can_rearm(before, job):
            if before.state in (RunState.CLAIMED, RunState.RUNNING) and before.lease is None:
                self.runs[run_id] = replace(before, rearm_release_ms=tick.release_ms)
            return
        self.rearm(before, job, tick.release_ms, catch_up=tick.catch_up)
        if not self.has_concurrency_limit(job) and not tick.catch_up:
            self.set(self.runs[run_id], state=RunState.QUEUED)
        elif is_early:
            self.set(self.runs[run_id], state=RunState.QUEUED, exclusive=True, rearm_release_ms=tick.release_ms)

    def may_release_early(self, job: Job, due_ms: int, release_ms: int) -> bool:
        ticks = [run for run in self.runs_of(job.job_id) if run.kind is RunKind.SCHEDULED]
        newest = sorted(ticks, key=lambda run: -run.due_ms)[:16]
        waits = next(
            (run.state is RunState.SCHEDULED for run in newest if run.token or run.state is RunState.SCHEDULED), False
        )
        is_soon = release_ms <= max(self.now_ms, due_ms) + 90 * SECOND
        return is_soon and not self.active(job) and not waits

    def is_early(self, run: Run) -> bool:
        is_unused = run.started_ms is None and not run.attempts and not run.retries
        return run.exclusive and is_unused and run.rearm_release_ms == run.release_ms > self.now_ms

    def reschedule(self, run: Run, **fields: Any) -> None:
        self.set(
            run, state=RunState.SCHEDULED, exclusive=False, rearm_release_ms=None, end_by_ms=None, **FREE, **fields
        )
        self.notify_bucket_owner(run.job_id, run.release_ms)

    def take_back(self, job: Job, other: Run) -> Run | None:
        """Take back the job's early release. Return the run if its holder has yet to withdraw it."""
        for run in [run for run in self.active(job) if run.kind is RunKind.SCHEDULED][-1:]:
            if self.is_early(run) and other.release_ms < run.release_ms:
                if run.node is not None:
                    self.events.append((run.node, ev.WithdrawRequested(run_id=run.run_id, token=run.token)))
                    return run
                self.reschedule(run)
        return None

    def run_now(self, command: c.RunNow) -> c.Reply:
        job = self.jobs.get(command.job_id)
        if job is None:
            return c.PlainReply(code="unknown_job")
        run_id = f"{command.now_ms:012x}-{job.job_id}-m{command.nonce}"
        if run_id not in self.runs:
            if self.is_clock_skewed(command.now_ms):
                return c.RunReply(code="clock_off")
            run = self.new_run(job, run_id, RunKind.MANUAL, command.now_ms)
            self.runs[run_id] = replace(
                run,
                args=command.args,
                overlap_policy=command.overlap_policy,
                created_ms=command.now_ms,
                start_by_ms=self.start_by_ms(job, command.now_ms),
            )
            self.apply_overlap_policy(self.runs[run_id])
        return c.RunReply(run_id=run_id)

    def follows_scheduled_tick(self, run: Run) -> bool:
        ticks = [one for one in self.runs.values() if (one.job_id, one.kind) == (run.job_id, RunKind.SCHEDULED)]
        earlier = [one for one in ticks if one.due_ms < run.due_ms and (one.token or one.state is RunState.SCHEDULED)]
        last = max(earlier, key=lambda one: one.due_ms, default=None)
        return last is not None and last.state is RunState.SCHEDULED and last.release_ms <= run.release_ms

    def release(self, command: c.Release) -> c.Reply:
        run = self.runs.get(command.run_id)
        if run is None:
            return c.PlainReply(code="unknown_run")
        if run.token != command.token:
            return c.PlainReply(code="fenced")
        if run.lease is not None:
            return self.expire_lease(run)
        times = {RunState.SCHEDULED: run.release_ms, RunState.RETRYING: run.retry_at_ms}
        if (times.get(run.state) or 0) > self.clock_ms + 15 * SECOND:
            return c.PlainReply(code="clock_off")
        if run.state is RunState.SCHEDULED:
            if run.kind is RunKind.SCHEDULED and self.follows_scheduled_tick(run):
                return c.PlainReply(code="out_of_order")
            self.apply_overlap_policy(run)
        elif run.state is RunState.RETRYING:
            fields = FREE | {"attempt": run.attempt + 1, "retry_at_ms": None, "finished_ms": None}
            run = self.set(run, state=RunState.QUEUED, retries=run.retries + 1, **fields)
            if run.job_id in self.jobs and self.must_supersede(run):
                self.supersede(run)
        else:
            return c.PlainReply(code="illegal_state", detail=run.state.value)
        return c.PlainReply()

    # Attempts

    def held(self, run_id: str, token: int, *states: RunState) -> Run | c.Reply:
        run = self.runs.get(run_id)
        if run is None:
            return c.PlainReply(code="unknown_run")
        lost = run.attempts[-1].outcome is AttemptOutcome.LOST if run.attempts else run.redelivered
        if run.token != token or run.state is RunState.QUEUED or (lost and run.state not in HELD) or run.ending:
            self.counts["fenced_writes"] += 1
            return c.PlainReply(code="fenced")
        return run if run.state in states else c.PlainReply(code="illegal_state", detail=run.state.value)

    def start(self, command: c.Start) -> c.Reply:
        run = self.held(command.run_id, command.token, *HELD)
        if isinstance(run, c.Reply):
            return run
        if command.intent:
            return self.commit_start(run, command)
        if run.state is RunState.CLAIMED:
            started_ms, lease = self.clamp_time(run, command.started_ms), run.attempt_lease or command.lease
            self.set(run, state=RunState.RUNNING, started_ms=started_ms, attempt_lease=lease)
        return c.PlainReply()

    def commit_start(self, run: Run, command: c.Start) -> c.Reply:
        session, job = self.sessions[run.node or ""], self.jobs.get(run.job_id)
        if session.incarnation != run.session or not session.live:
            return c.PlainReply(code="unknown_session")
        if run.stop is not None:
            return c.PlainReply(code="illegal_state", detail="stopping")
        if job is None or job.version != run.job_version:
            return c.PlainReply(code="stale_version")
        if run.started_ms is None:
            self.set(run, started_ms=self.clamp_time(run, command.started_ms), attempt_lease=command.lease)
        return c.PlainReply()

    def finish(self, command: c.Finish) -> c.Reply:
        run = self.held(command.run_id, command.token, *HELD)
        if isinstance(run, c.Reply):
            return run
        started_ms, finished_ms = (self.clamp_time(run, ms) for ms in (command.started_ms, command.finished_ms))
        job, took_ms = self.jobs.get(run.job_id), finished_ms - started_ms
        if job is not None and job.version == run.job_version:
            late = took_ms >= max(SECOND, 0.9 * job.timeout_s * SECOND)
            points = {AttemptOutcome.TIMED_OUT: 10, AttemptOutcome.SUCCEEDED: 5 if late else -5}
            self.score(job, points.get(command.outcome, 5 if late else 0))
        run = self.end_attempt(
            run, command.outcome, started_ms, finished_ms, command.status, log_bytes=command.log_bytes or 0
        )
        run = self.set(run, log_bytes=command.log_bytes)
        if isinstance(command, c.FinishFailed) and command.is_unconfirmed and self.holds_lock(run):
            self.keep_lock(run, self.retry_at(command), run.lease)
            return c.PlainReply()
        self.after_attempt(run, command.outcome, self.retry_at(command))
        if run.exclusive and job is not None:
            self.release_next_tick(job)
        return c.PlainReply()

    finish_failed = finish

    def holds_lock(self, run: Run) -> bool:
        if not run.exclusive or (job := self.jobs.get(run.job_id)) is None:
            return False
        is_limited = self.limit(job, job.overlap_policy) or run.overlap_policy not in (None, "allow")
        return job.max_concurrent in (None, 1) and (bool(is_limited) or str(run.stop).startswith("replaced"))

    def keep_lock(self, run: Run, retry_at_ms: int = 0, lease: Lease | None = None) -> None:
        """Take the run's last attempt back, and keep it in a lease. An unreported call may have just begun."""
        until_ms, attempt = self.now_ms + MINUTE, run.attempts[-1]
        if self.need_of(run).kind == "http":
            is_unknown = attempt.outcome is AttemptOutcome.LOST and run.state is RunState.CLAIMED
            started_ms = self.now_ms if is_unknown else attempt.started_ms or self.now_ms
            until_ms = max(until_ms, started_ms + round(self.definition_of(run).timeout_s * SECOND))
        lease = lease or Lease(until_ms=until_ms, ends_ms=TIME_MS_MAX, heartbeat_ms=MINUTE, backoff_ms=0)
        lease = replace(lease, ending=Ending(attempt=attempt, retry_at_ms=retry_at_ms))
        run = self.set(run, attempts=run.attempts[:-1], finished_ms=None)
        self.set(run, state=RunState.RUNNING, lease=lease, session=None, ahead=False)

    def free_lock(self, run: Run, ending: Ending, token: int | None = None) -> None:
        run = self.set(run, attempts=(*run.attempts, replace(ending.attempt, token=token)), finished_ms=self.now_ms)
        if ending.attempt.outcome is not AttemptOutcome.LOST:
            self.after_attempt(run, ending.attempt.outcome, max(ending.retry_at_ms, self.now_ms))
            return
        if run.stop is None and run.has_started and run.end_by_ms is not None and run.end_by_ms <= self.now_ms:
            run = self.set(run, stop="run_timeout")
        self.after_loss(run)

    def release_next_tick(self, job: Job) -> None:
        ticks = [run for run in self.runs_of(job.job_id) if run.kind is RunKind.SCHEDULED]
        newest = sorted(ticks, key=lambda run: -run.due_ms)[:16]
        claimed_ms = next((run.due_ms for run in newest if run.token and run.state is not RunState.SCHEDULED), -1)
        if self.active(job) or self.parked(job):
            return
        for run in [run for run in newest if run.state is RunState.SCHEDULED and run.due_ms > claimed_ms][-1:]:
            is_new = not (run.token or run.catch_up) and run.job_version == job.version
            if is_new and self.now_ms < run.release_ms <= max(self.now_ms, run.due_ms) + 90 * SECOND:
                self.set(run, state=RunState.QUEUED, exclusive=True, rearm_release_ms=run.release_ms)

    def clamp_time(self, run: Run, reported_ms: int) -> int:
        claimed_ms = self.now_ms if run.claimed_ms is None else run.claimed_ms
        if claimed_ms - 15 * SECOND <= reported_ms <= self.now_ms + 15 * SECOND:
            return reported_ms
        return claimed_ms if reported_ms < claimed_ms else self.now_ms

    def retry_at(self, command: c.Finish | c.Complete) -> int:
        assert command.retry_at_ms is not None
        delay_ms = command.retry_at_ms - command.now_ms
        return (self.now_ms if self.is_clock_skewed(command.now_ms) else command.now_ms) + delay_ms

    def after_attempt(self, run: Run, outcome: AttemptOutcome, retry_at_ms: int) -> None:
        stop_ms = run.end_by_ms if run.stop == "run_timeout" else None
        if run.stop is not None and run.stop.startswith("replaced: "):
            stop_ms = int(run.stop.split()[1].partition("-")[0], 16)
        is_last = run.attempt >= run.attempts_max or (run.end_by_ms is not None and retry_at_ms >= run.end_by_ms)
        is_final = outcome is AttemptOutcome.SUCCEEDED or is_last
        if stop_ms and outcome is not AttemptOutcome.CANCELLED and (run.attempts[-1].finished_ms or 0) < stop_ms:
            run = self.set(run, stop=None) if is_final else self.set(run, finished_ms=self.now_ms)
        if run.stop is not None:
            self.end_stopped(run)
        elif outcome is AttemptOutcome.SUCCEEDED:
            self.close(run, RunState.SUCCEEDED, None)
        elif outcome is AttemptOutcome.CANCELLED:
            self.close(run, RunState.CANCELLED, "cancelled")
        elif run.attempt >= run.attempts_max:
            self.close(run, RunState.DEAD, outcome.value)
        elif run.end_by_ms is not None and retry_at_ms >= run.end_by_ms:
            self.close(run, RunState.DEAD, "run_timeout")
        else:
            self.counts["attempts_retried"] += 1
            self.set(run, state=RunState.RETRYING, retry_at_ms=retry_at_ms, backoffs=run.backoffs + 1)
            self.notify_bucket_owner(run.job_id, retry_at_ms)

    def end_attempt(
        self,
        run: Run,
        outcome: AttemptOutcome,
        started_ms: int | None,
        finished_ms: int,
        status: int | None = None,
        **fields: Any,
    ) -> Run:
        attempt = Attempt(
            attempt=run.attempt,
            node=run.node or "",
            outcome=outcome,
            status=status,
            started_ms=started_ms,
            finished_ms=finished_ms,
            **fields,
        )
        return self.set(run, attempts=(*run.attempts, attempt), started_ms=started_ms, finished_ms=finished_ms)

    def close(self, run: Run, state: RunState, reason: str | None) -> None:
        self.set(run, state=state, reason=reason)
        self.counts[f"runs_{state.value}"] += 1

    def withdraw(self, command: c.Withdraw) -> c.Reply:
        run = self.held(command.run_id, command.token, RunState.CLAIMED)
        if isinstance(run, c.Reply):
            return run
        run = self.set(run, started_ms=None)
        if run.stop is not None:
            self.end_stopped(run, finished_ms=self.now_ms)
        elif command.reason is None or (command.reason == "deadline" and not self.must_not_start(run, command)):
            if command.reason is None:
                self.returned_by[run.run_id] = run.node
            self.requeue(run)
        elif command.reason == "superseded":
            self.supersede(run)
        else:
            self.skip(run, command.reason)
        return c.PlainReply()

    def must_not_start(self, run: Run, command: c.Withdraw) -> bool:
        late = run.start_by_ms is not None and command.now_ms >= run.start_by_ms
        return late and not run.has_started and not self.is_clock_skewed(command.now_ms)

    def requeue(self, run: Run, **fields: Any) -> None:
        if self.is_early(run):
            self.reschedule(run, **fields)
            return
        self.set(run, state=RunState.QUEUED, end_by_ms=run.end_by_ms if run.has_started else None, **FREE, **fields)

    def abandon(self, command: c.Abandon) -> c.Reply:
        run = self.held(command.run_id, command.token, *HELD)
        if isinstance(run, c.Reply):
            return run
        if run.lease is not None:
            return c.PlainReply(code="leased")
        self.revoke_claim(run, command.cause)
        return c.PlainReply()

    def revoke_claim(self, run: Run, cause: str | None = None) -> None:
        if run.stop == "run_timeout" and run.state is RunState.CLAIMED and not run.has_started:
            run = self.set(run, stop=None)
        is_locked = self.holds_lock(run) and self.need_of(run).kind == "http"
        holder_ms = max(self.now_ms, run.claimed_ms or 0) + 4 * SECOND if is_locked else self.now_ms
        if cause is None and run.started_ms is None and (run.commit_start or run.release_ms > holder_ms):
            if run.stop is not None:
                self.end_stopped(run, finished_ms=self.now_ms)
            else:
                self.requeue(run, redelivered=True)
            return
        session = self.sessions[run.node or ""]
        if cause is None and session.incarnation != run.session:
            cause = "session_replaced"
        cause = cause or ("node_shutdown" if session.draining else "session_expired")
        known_ms = run.started_ms if run.state is RunState.RUNNING or run.delivery == "at_most_once" else None
        lost = self.end_attempt(run, AttemptOutcome.LOST, known_ms, self.now_ms, detail=cause)
        run = self.set(lost, started_ms=run.started_ms)
        if self.need_of(run).kind == "http" and self.holds_lock(run):
            self.keep_lock(run)
        else:
            self.after_loss(run)

    def after_loss(self, run: Run) -> None:
        run = self.set(run, losses=run.losses + (run.attempts[-1].detail not in ("node_shutdown", "node_drained")))
        if run.stop is not None:
            self.end_stopped(run)
        elif run.delivery == "at_most_once" or run.losses == 10:
            self.close(run, RunState.DEAD, "lost")
        else:
            self.counts["attempts_retried"] += 1
            numbers = {"attempt": run.attempt + 1, "attempts_max": run.attempts_max + 1}
            self.requeue(run, redelivered=True, commit_start=True, finished_ms=None, **numbers)

    # Sessions

    def open_session(self, command: c.OpenSession) -> c.Reply:
        before = self.sessions.get(command.node)
        latest = 0 if before is None else before.incarnation
        if command.incarnation <= latest:
            return c.PlainReply(code="stale_incarnation", detail=f"latest incarnation is {latest}")
        if before is not None and before.live:
            self.end(before)
        self.sessions[command.node] = Session(
            node=command.node,
            incarnation=command.incarnation,
            http=command.http,
            raft=command.raft,
            slots=command.slots,
            ahead=command.ahead,
            wall_ms=command.now_ms,
            opened_ms=command.now_ms,
            applied_index=self.index,
            off_at_ms=self.off_at_ms(command.now_ms),
            version=command.version,
            tzdata=command.tzdata,
            kind_slots=command.kind_slots,
            tags=command.tags,
            takes_buckets=command.takes_buckets,
            down=command.down,
        )
        for run in self.claims(command.node, 0) + self.claims(command.node, latest):
            if run.attempt_lease is not None:
                self.keep_with_node(run)
        self.renewed(command, 0)
        return c.SessionReply()

    def renew_session(self, command: c.RenewSession) -> c.Reply:
        session = self.sessions.get(command.node)
        if session is not None and command.incarnation < session.incarnation:
            return c.PlainReply(code="stale_incarnation")
        if session is None or session.incarnation != command.incarnation or not session.live:
            return c.PlainReply(code="unknown_session")
        if command.renewal < session.renewal:
            return c.PlainReply(code="renewed")
        has_peers = any(other.live for node, other in self.sessions.items() if node != command.node)
        alone = 0 if has_peers else session.alone + command.renewal - session.renewal
        fields = {"alone": alone, "renewal": command.renewal, "wall_ms": command.now_ms, "draining": command.draining}
        fields["suspect"] = session.suspect and command.renewal == session.renewal
        fields["applied_index"] = command.applied_index
        fields["off_at_ms"] = self.off_at_ms(command.now_ms)
        self.sessions[command.node] = replace(session, down=command.down, **fields)
        self.roll_up()
        self.scan_late_runs()
        self.renewed(command, command.renewal)
        return c.SessionReply()

    def suspect_session(self, command: c.SuspectSession) -> c.Reply:
        session = self.sessions.get(command.node)
        if session is None or session.incarnation != command.incarnation or not session.live:
            return c.PlainReply(code="unknown_session")
        if command.renewal < session.renewal:
            return c.PlainReply(code="renewed")
        self.sessions[command.node] = replace(session, suspect=True)
        return c.SessionReply()

    def expire_session(self, command: c.ExpireSession) -> c.Reply:
        session = self.sessions.get(command.node)
        if session is None or command.incarnation > session.incarnation:
            return c.PlainReply(code="unknown_session")
        if session.incarnation == command.incarnation and session.live:
            if command.renewal < session.renewal:
                return c.PlainReply(code="renewed")
            self.counts["sessions_expired"] += not session.draining
            self.end(session)
        for run in self.claims(command.node, command.incarnation):
            if run.attempt_lease is None:
                self.revoke_claim(run)
            elif command.incarnation:
                self.keep_with_node(run)
        self.ended.discard((command.node, command.incarnation))
        return c.SessionReply()

    def keep_with_node(self, run: Run) -> None:
        session = self.sessions[run.node or ""]
        run = self.set(run, session=session.incarnation if session.live else 0)
        if session.live:
            self.announce_claim(run)

    def expire_leases(self, command: c.ExpireLeases) -> c.Reply:
        session = self.sessions.get(command.node)
        if session is None:
            return c.PlainReply(code="unknown_session")
        if session.live or session.incarnation != command.incarnation or session.renewal != command.renewal:
            return c.PlainReply(code="renewed")
        for run_id in command.run_ids:
            if (run := self.runs[run_id]) in self.claims(command.node, 0):
                self.revoke_claim(run, "node_shutdown" if session.draining else "lease_expired")
        return c.PlainReply()

    def end(self, session: Session) -> None:
        wall_ms = self.now_ms if session.suspect or session.draining else session.wall_ms
        self.sessions[session.node] = replace(session, live=False, wall_ms=wall_ms)
        if self.claims(session.node, session.incarnation):
            self.ended.add((session.node, session.incarnation))
        self.events.append(("*", ev.SessionEnded(node=session.node, incarnation=session.incarnation)))

    # Buckets

    def assign_buckets(self, command: c.AssignBuckets) -> c.Reply:
        codes = tuple(self.move(move) for move in command.moves)
        if "ok" in codes:
            self.events.append(("*", ev.BucketsMoved()))
        return c.AssignReply(codes=codes)

    def move(self, move: c.BucketMove) -> str:
        _, epoch = self.buckets.get(move.bucket, (None, 0))
        if move.expected_epoch != epoch:
            return "stale_epoch"
        if move.node is not None:
            session = self.sessions.get(move.node)
            if session is None or not session.live:
                return "unknown_session"
            if session.draining:
                return "draining"
            if not session.takes_buckets:
                return "takes_no_buckets"
        self.buckets[move.bucket] = (move.node, epoch + 1)
        return "ok"

    # Asynchronous completion

    def detach(self, command: c.Detach) -> c.Reply:
        run = self.held(command.run_id, command.token, *HELD)
        if isinstance(run, c.Reply):
            return run
        started_ms = self.clamp_time(run, command.started_ms)
        if run.lease is None:
            ends_ms = self.now_ms + command.left_ms
            lease = Lease(
                until_ms=min(self.now_ms + command.heartbeat_ms, ends_ms),
                ends_ms=ends_ms,
                heartbeat_ms=command.heartbeat_ms,
                backoff_ms=command.backoff_ms,
            )
            fields = {"started_ms": started_ms, "log_bytes": command.log_bytes}
            if run.stop is not None:
                self.stop_detached(self.set(run, **fields), lease)
            else:
                self.set(run, state=RunState.RUNNING, lease=lease, session=None, ahead=False, **fields)
        return c.PlainReply()

    def in_progress(self, command: c.Heartbeat | c.Complete) -> Run | c.Reply:
        run = self.runs.get(command.run_id)
        if run is None:
            return c.PlainReply(code="unknown_run")
        started = run.state is RunState.RUNNING or (run.state is RunState.CLAIMED and run.release_ms <= self.now_ms)
        if started and run.token == command.token:
            return run
        self.counts["fenced_writes"] += 1
        return c.PlainReply(code="fenced", detail=run.state.value)

    def heartbeat(self, command: c.Heartbeat) -> c.Reply:
        run = self.in_progress(command)
        if isinstance(run, c.Reply):
            return run
        if run.lease is None:
            return c.LeaseReply()
        if run.ending is not None:
            self.counts["fenced_writes"] += 1
            return c.PlainReply(code="fenced", detail="stopping")
        extended_ms = min(self.now_ms + run.lease.heartbeat_ms, run.lease.ends_ms)
        until_ms = max(extended_ms, run.lease.until_ms)
        self.set(run, lease=replace(run.lease, until_ms=until_ms, progress=command.progress or run.lease.progress))
        return c.LeaseReply(until_ms=until_ms)

    def complete(self, command: c.Complete) -> c.Reply:
        done = self.runs[command.run_id].attempts if command.run_id in self.runs else ()
        has_succeeded = command.outcome == "succeeded"
        if (command.token, has_succeeded) in [(item.token, item.outcome == "succeeded") for item in done]:
            return c.PlainReply()
        run = self.in_progress(command)
        if isinstance(run, c.Reply):
            return run
        if run.ending is not None and not has_succeeded:
            attempt = run.ending.attempt
            if command.log_node:
                attempt = replace(attempt, log_node=command.log_node, log_bytes=command.log_bytes)
            self.free_lock(run, replace(run.ending, attempt=attempt), command.token)
            return c.PlainReply()
        run = self.end_attempt(
            run,
            command.outcome,
            run.started_ms,
            self.now_ms,
            detail=command.detail,
            token=command.token,
            log_node=command.log_node,
            log_bytes=command.log_bytes,
        )
        if command.log_bytes is not None:
            run = self.set(run, log_bytes=command.log_bytes)
        self.after_attempt(run, command.outcome, self.retry_at(command))
        return c.PlainReply()

    def grace_ms(self, run: Run) -> int:
        _, back_ms = self.outages[-1] if self.outages else (0, 0)
        if run.lease is None or back_ms <= (run.claimed_ms or 0):
            return 0
        return max(back_ms + 30 * SECOND, min(back_ms + run.lease.heartbeat_ms, run.lease.ends_ms))

    def expire_lease(self, run: Run) -> c.Reply:
        lease = run.lease
        assert lease is not None
        if self.clock_ms < lease.until_ms:
            return c.PlainReply(code="leased")
        if self.clock_ms < (grace_ms := self.grace_ms(run)):
            self.set(run, lease=replace(lease, until_ms=grace_ms))
            return c.PlainReply()
        if lease.ending is not None:
            self.free_lock(run, lease.ending)
            return c.PlainReply()
        detail = "no heartbeat in time" if lease.until_ms < lease.ends_ms else "not completed within timeout_s"
        if not self.sessions[run.node or ""].live:
            detail += f"; node {run.node} is down, so check that the target tries every URL in Horae-Callback-Urls"
        run = self.end_attempt(run, AttemptOutcome.TIMED_OUT, run.started_ms, self.now_ms, detail=detail)
        if lease.until_ms >= lease.ends_ms and self.holds_lock(run):
            self.keep_lock(run, self.now_ms + lease.backoff_ms)
        else:
            self.after_attempt(run, AttemptOutcome.TIMED_OUT, self.now_ms + lease.backoff_ms)
        return c.PlainReply()

    # Cancellation, redrive and deadlines

    def cancel_run(self, command: c.CancelRun) -> c.Reply:
        run = self.runs.get(command.run_id)
        if run is None:
            return c.PlainReply(code="unknown_run")
        if run.state is RunState.CANCELLED:
            return c.PlainReply(detail="cancelled")
        if run.state in FINAL:
            return c.PlainReply(code="illegal_state", detail=run.state.value)
        self.stop(run, "cancelled" if command.reason is None else f"cancelled: {command.reason}")
        return c.PlainReply()

    def redrive(self, command: c.Redrive) -> c.Reply:
        run = self.runs.get(command.run_id)
        if run is None:
            return c.PlainReply(code="unknown_run")
        if run.state is not RunState.DEAD:
            return c.PlainReply(code="illegal_state", detail=run.state.value)
        job = self.jobs.get(run.job_id)
        if job is None:
            return c.PlainReply(code="unknown_job")
        free = {"node": None, "session": None, "ahead": False, "claimed_ms": None, "started_ms": None}
        gone = dict.fromkeys(("reason", "finished_ms", "retry_at_ms", "log_bytes", "start_by_ms", "end_by_ms"))
        run = self.set(
            run,
            state=RunState.SCHEDULED,
            job_version=job.version,
            priority=job.priority,
            attempt=run.attempt + 1,
            attempts_max=run.attempt + 1 + job.max_retries,
            delivery=job.delivery,
            commit_start=self.commits_start(job),
            retries=run.retries + 1,
            losses=0,
            backoffs=0,
            release_ms=max(run.release_ms, self.now_ms),
            exclusive=False,
            catch_up=False,
            inherited_ms=None,
            overlap_policy=None if job.overlap_policy == "allow" else "queue_all",
            **free,
            **gone,
        )
        self.apply_overlap_policy(run)
        return c.PlainReply()

    def deadline(self, command: c.Deadline) -> c.Reply:
        run = self.runs.get(command.run_id)
        if run is None:
            return c.PlainReply(code="unknown_run")
        if run.state is RunState.QUEUED and self.must_supersede(run):
            self.supersede(run)
            run = self.runs[run.run_id]
        waits = run.state in (RunState.SCHEDULED, RunState.QUEUED) and not run.has_started
        begins = waits and run.start_by_ms is not None
        if run.state in FINAL or run.ending or command.at_ms != (run.start_by_ms if begins else run.end_by_ms):
            return c.PlainReply(code="no_deadline")
        if self.clock_ms < command.at_ms:
            return c.PlainReply(code="clock_off")
        if begins:
            self.skip(run, "deadline")
        elif self.clock_ms < self.grace_ms(run):
            self.set(run, end_by_ms=self.grace_ms(run))
        else:
            self.stop(run, "run_timeout")
        return c.PlainReply()

    def stop(self, run: Run, why: str) -> None:
        if run.stop is None or why.startswith("cancelled") > run.stop.startswith("cancelled"):
            run = self.set(run, stop=why)
        if run.state not in HELD:
            self.end_stopped(run, finished_ms=self.now_ms)
        elif run.lease is None:
            self.events.append((run.node or "", ev.StopRequested(run_id=run.run_id, token=run.token)))
        elif run.ending is None:
            self.stop_detached(run, run.lease)

    def stop_detached(self, run: Run, lease: Lease) -> None:
        run = self.end_attempt(run, AttemptOutcome.CANCELLED, run.started_ms, self.now_ms, detail=run.stop)
        if self.holds_lock(run):
            self.keep_lock(run, lease=lease)
        else:
            self.end_stopped(run)

    def end_stopped(self, run: Run, **fields: Any) -> None:
        state = RunState.DEAD if run.stop == "run_timeout" else RunState.CANCELLED
        ended = self.set(run, stop=None, retry_at_ms=None, **fields)
        tried = [attempt.attempt for attempt in ended.attempts]
        self.close(self.set(ended, attempt=tried[-1] if tried else ended.attempt), state, run.stop)

    # Overlap

    def has_concurrency_limit(self, job: Job) -> bool:
        return job.overlap_policy != "allow" or job.max_concurrent is not None or job.misfire_policy == "catch_up"

    def apply_overlap_policy(self, run: Run) -> None:
        job = self.jobs.get(run.job_id)
        if job is None or job.version != run.job_version:
            if self.supersede(run):
                self.apply_overlap_policy(self.runs[run.run_id])
            return
        if self.is_late(run):
            self.skip(run, "deadline")
            return
        if run.kind is RunKind.SCHEDULED and not run.has_started:
            if self.is_missed(job, run) and job.misfire_policy == "skip":
                self.skip(run, INTERRUPTED)
                return
            if job.misfire_policy == "catch_up":
                run = self.set(run, catch_up=run.catch_up or self.is_missed(job, run) or self.is_behind(job))
            else:
                self.clear_stale_blockers(job)
                run = self.runs[run.run_id]
        policy = run.overlap_policy or job.overlap_policy
        if not self.has_concurrency_limit(job) and policy == "allow" and not run.catch_up:
            self.set(self.begin_backfill_deadline(run, job), state=RunState.QUEUED)
            return
        if not self.has_concurrency_limit(job):
            self.mark_active(job, until_ms=self.now_ms)
        early = self.take_back(job, run)
        active, parked = self.active(job, early), self.parked(job)
        in_a_row = run.catch_up or (any(r.catch_up for r in active + parked) and run.overlap_policy != "allow")
        is_next = self.fits(run, job, early) and (not parked or (self.limit(job, policy) is None and not in_a_row))
        if is_next and self.fits(run, job):
            self.set(self.begin_backfill_deadline(run, job), state=RunState.QUEUED, exclusive=True)
        elif is_next or in_a_row or policy in ("allow", "queue_all") or (policy == "queue_one" and not parked):
            self.set(run, state=RunState.QUEUED, parked=True)
        elif policy == "replace":
            self.replace(run, job, early)
        else:
            self.skip(run, f"overlap: {(parked if policy == 'queue_one' else active + parked)[0].run_id}")

    def replace(self, run: Run, job: Job, early: Run | None) -> None:
        kinds = set(RunKind) - {RunKind.BACKFILL} | {run.kind}
        for other in [other for other in self.parked(job) if other.kind in kinds]:
            if other.attempts:
                self.stop(other, f"replaced: {run.run_id}")
            else:
                self.skip(other, f"overlap: {run.run_id}")
        lasting = [other for other in self.active(job, early) if other.stop is None]
        limit = self.limit(job, "replace")
        assert limit is not None
        for other in [other for other in lasting if other.kind in kinds][: max(len(lasting) + 1 - limit, 0)]:
            self.stop(other, f"replaced: {run.run_id}")
        self.set(run, state=RunState.QUEUED, parked=True)

    def mark_active(self, job: Job, until_ms: int | None = None) -> None:
        for run in self.runs_of(job.job_id):
            is_released = run.state not in (*FINAL, RunState.SCHEDULED) and not run.parked
            if is_released and (until_ms is None or run.release_ms <= until_ms):
                self.set(run, exclusive=True)

    def promote(self) -> None:
        """Promote parked runs until none can start."""
        for job_id in sorted({run.job_id for run in self.runs.values() if run.parked}):
            held = [run for run in self.runs_of(job_id) if run.waits_for_resume]
            for run in sorted(held, key=lambda run: (run.release_ms, run.run_id)):
                if not self.must_supersede(run):
                    break
                self.supersede(run)
                if self.runs[run.run_id].waits_for_resume:
                    break
            self.promote_job(job_id)

    def promote_job(self, job_id: str) -> None:
        while parked := [run for run in self.runs_of(job_id) if run.parked and not run.waits_for_resume]:
            run = min(parked, key=lambda run: (run.release_ms, run.run_id))
            if self.must_supersede(run):
                self.supersede(run)
            elif self.fits(run, job := self.jobs[job_id]):
                release_ms = max(run.release_ms, self.now_ms)
                run = self.begin_backfill_deadline(run, job)
                self.set(run, state=RunState.QUEUED, parked=False, exclusive=True, release_ms=release_ms)
            else:
                return

    def fits(self, run: Run, job: Job, early: Run | None = None) -> bool:
        active = self.active(job, early)
        limit = self.limit(job, run.overlap_policy or job.overlap_policy)
        if run.catch_up:
            return not active
        if run.overlap_policy != "allow" and any(other.catch_up for other in active):
            return False
        return limit is None or len(active) < limit

    def limit(self, job: Job, policy: str) -> int | None:
        return job.max_concurrent or (None if policy == "allow" else 1)

    def active(self, job: Job, without: Run | None = None) -> list[Run]:
        active = [run for run in self.runs_of(job.job_id) if run.exclusive and run.state not in FINAL]
        return sorted([run for run in active if run is not without], key=lambda run: run.run_id)

    def parked(self, job: Job) -> list[Run]:
        parked = [run for run in self.runs_of(job.job_id) if run.parked and not run.waits_for_resume]
        return sorted(parked, key=lambda run: (run.release_ms, run.run_id))

    # Missed and overdue ticks

    def is_missed(self, job: Job, run: Run) -> bool:
        """Return whether an unstarted tick fell due in an outage that outlasted its grace."""
        grace_ms, due_ms = job.misfire_grace_s * SECOND, max(run.due_ms, run.created_ms)
        if run.kind is not RunKind.SCHEDULED or run.has_started or self.now_ms - run.due_ms <= grace_ms:
            return False
        return any(since_ms < due_ms < until_ms - grace_ms for since_ms, until_ms in self.outages)

    def is_waiting_tick(self, run: Run) -> bool:
        may_have_begun = run.has_started or any(one.outcome is AttemptOutcome.LOST for one in run.attempts)
        return run.kind is RunKind.SCHEDULED and run.state is RunState.QUEUED and not (run.parked or may_have_begun)

    def overdue_ms(self, job: Job, run: Run) -> float:
        return max(run.release_ms, run.created_ms) + job.misfire_grace_s * SECOND

    def is_overdue(self, job: Job, run: Run) -> bool:
        return self.is_waiting_tick(run) and self.overdue_ms(job, run) <= self.now_ms

    def is_behind(self, job: Job) -> bool:
        """Return whether the job's new ticks must catch up behind one of its active runs."""
        return any(
            self.is_overdue(job, run) or (run.started_ms is None and self.is_missed(job, run))
            for run in self.active(job)
        )

    def ticks_of(self, job: Job) -> list[Run]:
        """Return the runs of the job's ticks, newest first."""
        ticks = [run for run in self.runs_of(job.job_id) if run.kind is RunKind.SCHEDULED]
        return sorted(ticks, key=lambda run: -run.due_ms)

    def displaces(self, job: Job, later: Run) -> bool:
        """Return whether a due tick has run or still may."""
        if later.state not in (RunState.SCHEDULED, RunState.QUEUED):
            return later.state not in (RunState.SKIPPED, RunState.CANCELLED)
        return later.job_version == job.version and not (job.misfire_policy == "skip" and self.is_missed(job, later))

    def gives_way(self, job: Job, run: Run) -> bool:
        """Skip an overdue run if a tick has fallen due since, and pass on its place. Return whether it has ended."""
        is_kept = job.misfire_policy == "catch_up" or run.catch_up or job.overlap_policy == "queue_all"
        if is_kept or run.job_version != job.version or not self.is_overdue(job, run):
            return False
        since = [one for one in self.ticks_of(job) if self.overdue_ms(job, run) <= one.due_ms <= self.now_ms]
        successors = [one for one in since if self.displaces(job, one)]
        if not successors:
            return False
        lane = self.lane_of(run)
        self.skip(run, OVERDUE)
        heirs = [
            one
            for one in self.parked(job)[:1] or successors
            if one.state is RunState.SCHEDULED or (one.state is RunState.QUEUED and self.lane_of(one) == lane)
        ]
        heir = max(heirs, key=self.place_of, default=None)
        if heir is not None and self.place_of(run) < self.place_of(heir):
            self.set(heir, inherited_ms=self.place_of(run))
        return True

    def lane_of(self, run: Run) -> tuple[int, Need]:
        return run.priority, self.need_of(run)

    def place_of(self, run: Run) -> int:
        return min(run.release_ms, run.inherited_ms or run.release_ms)

    def clear_overdue_ticks(self, job: Job) -> None:
        """Let the newest waiting ticks give way whose due time is a grace ago."""
        old = [run for run in self.ticks_of(job) if run.due_ms <= self.now_ms - job.misfire_grace_s * SECOND]
        for run in reversed(list(takewhile(self.is_waiting_tick, old))):
            self.gives_way(job, self.runs[run.run_id])

    def clear_stale_blockers(self, job: Job) -> None:
        waiting = [run for run in self.active(job) if run.state is RunState.QUEUED and run.job_version == job.version]
        has_ended = [self.misfires(self.runs[run.run_id]) for run in waiting]
        if any(has_ended):
            self.promote_job(job.job_id)

    def is_overtaken(self, job: Job, run: Run) -> bool:
        for later in self.ticks_of(job):
            is_dropped = later.state in (RunState.SKIPPED, RunState.CANCELLED) and "misfire" not in str(later.reason)
            waits = later.parked or later.catch_up or self.is_missed(job, later)
            is_behind = is_dropped or later.state is RunState.SCHEDULED or (later.state is RunState.QUEUED and waits)
            if later.due_ms > run.due_ms and not is_behind:
                return True
        return False

    def misfires(self, run: Run) -> bool:
        """Apply the policy `skip` or `catch_up` to a queued run, and return whether it changed the run."""
        job = self.jobs[run.job_id]
        if not self.is_missed(job, run):
            return self.gives_way(job, run)
        if job.misfire_policy == "skip":
            self.skip(run, INTERRUPTED)
        elif run.catch_up or self.is_overtaken(job, run):
            return False
        else:
            run = self.set(run, state=RunState.SCHEDULED, exclusive=False, release_ms=run.due_ms)
            self.apply_overlap_policy(self.set(run, catch_up=True))
        return True

    # Teams

    def put_team(self, command: c.PutTeam) -> c.Reply:
        before = self.teams.get(command.team.team)
        version = 0 if before is None else before.version
        if command.expected_version not in (None, version):
            return c.TeamReply(code="version_conflict", version=version)
        self.teams[command.team.team] = replace(command.team, version=version + 1, updated_ms=self.now_ms)
        return c.TeamReply(version=version + 1)

    def delete_team(self, command: c.DeleteTeam) -> c.Reply:
        before = self.teams.get(command.team)
        if before is None:
            return c.TeamReply(code="unknown_team")
        if command.expected_version not in (None, before.version):
            return c.TeamReply(code="version_conflict", version=before.version)
        del self.teams[command.team]
        return c.TeamReply(version=before.version)

    def jobs_of(self, team: str) -> list[Job]:
        return [job for job in self.jobs.values() if job.team == team]

    # Dispatch

    def dispatch(self) -> None:
        if not any(self.takes_claims(session) for session in self.sessions.values()):
            return
        newest_first = sorted(self.waiting(), key=lambda run: run.run_id, reverse=True)
        for run in sorted(newest_first, key=lambda run: (run.job_id, run.kind is not RunKind.SCHEDULED)):
            if run.job_id in self.redefined and self.must_supersede(run):
                self.supersede(run)
        discarded: Counter[str] = Counter()
        teams = {run.team for run in self.waiting() if not self.is_full(run.team, due=True)}
        ranks = {team: self.rank(first, 0) for team in teams if (first := self.next_of(team))}
        while ranks:
            team = min(ranks, key=ranks.__getitem__)
            del ranks[team]
            while first := self.next_of(team):
                rank = self.rank(first, discarded[team])
                if ranks and rank > min(ranks.values()):
                    ranks[team] = rank
                    break
                discarded[team] += not self.dispatch_run(first)

    def waiting(self) -> list[Run]:
        return [run for run in self.runs.values() if run.state is RunState.QUEUED and not run.parked]

    def is_due(self, run: Run) -> bool:
        return run.release_ms <= self.now_ms

    def is_stale(self, run: Run) -> bool:
        need = self.need_of(run)
        if need.missing is not None:
            return any(need.missing in session.tags.items() for session in self.sessions.values())
        return need.placement != self.need_now(run).placement

    def next_of(self, team: str) -> Run | None:
        """Return the team's first dispatchable run. No run overtakes a blocked one with the same need."""

        def order(run: Run) -> tuple[int, int, int, str]:
            priority = min(9, run.priority + (self.place_of(run) <= self.now_ms - 300 * SECOND))
            return 2 if self.is_stale(run) else int(not self.is_due(run)), -priority, self.place_of(run), run.run_id

        blocked = set()
        for run in sorted((run for run in self.waiting() if run.team == team), key=order):
            if self.is_stale(run) or (self.need_of(run) not in blocked and self.can_dispatch(run)):
                return run
            blocked.add(self.need_of(run))
        return None

    def can_dispatch(self, run: Run) -> bool:
        slots = sum(session.slots for session in self.sessions.values() if self.takes_claims(session))
        held = [
            item for item in self.runs.values() if item.state in HELD and item.lease is None and item.team == run.team
        ]
        if self.need_of(run).slow and sum(self.need_of(item).slow for item in held) >= max(1, slots // 4):
            return False
        return not self.is_full(run.team, due=self.is_due(run)) and bool(self.capacity(run))

    def rank(self, run: Run, discarded: int) -> tuple[float, int, str]:
        sessions = [] if self.is_stale(run) else self.fitting(run)
        held = [item for session in sessions for item in self.pools(session, run, due=self.is_due(run))[-1][1]]
        load = sum(item.team == run.team for item in held) + discarded
        return load / self.weight_of(run.team), self.turns.get(run.team, (0, 0))[0], run.team

    def weight_of(self, team: str) -> int:
        return self.teams[team].weight if team in self.teams else 1

    def take_turn(self, team: str) -> None:
        turn, claims = self.turns.get(team, (0, 0))
        last = max((turn for turn, _ in self.turns.values()), default=0)
        self.turns[team] = (last + 1, 0) if claims + 1 >= self.weight_of(team) else (turn, claims + 1)

    def drop_idle_teams(self) -> None:
        busy = {job.team for job in self.jobs.values()} | {run.team for run in self.runs.values() if run.state in HELD}
        self.turns = {team: turn for team, turn in self.turns.items() if team in busy}

    def need_of(self, run: Run) -> Need:
        return self.needs[run.run_id]

    def is_full(self, team: str, *, due: bool) -> bool:
        """Return whether the quota is used up. Future runs get half of it."""
        most = self.teams[team].max_concurrent if team in self.teams else None
        if most is None:
            return False
        held = [run for run in self.runs.values() if run.state in HELD and run.team == team]  # detached ones, too
        ahead = [run for run in held if run.ahead]
        return len(held) >= most or (not due and len(ahead) >= most // 2)

    def dispatch_run(self, run: Run) -> bool:
        """Return whether the run was claimed."""
        if self.must_supersede(run):
            self.supersede(run)
        elif self.is_late(run):
            self.skip(run, "deadline")
        elif run.end_by_ms is not None and run.end_by_ms <= self.now_ms:
            self.stop(run, "run_timeout")
        elif self.misfires(run):
            pass
        elif self.need_now(run) != self.need_of(run):
            self.needs[run.run_id] = self.need_now(run)
        else:
            capacity = self.capacity(run)
            last = run.attempts[-1].node if run.attempts else None
            if run.release_ms <= self.now_ms:
                last = self.returned_by.get(run.run_id, last)
            node, _ = self.owner_of(run.job_id)
            if node is None or node == last or capacity.get(node, 0) <= 0:
                node = min(capacity, key=lambda node: (node == last, -capacity[node], node))
            self.take_turn(run.team)
            self.claim(run, node)
            return True
        return False

    def claim(self, run: Run, node: str) -> None:
        incarnation = self.sessions[node].incarnation
        job = self.jobs.get(run.job_id)
        mine = job is not None and job.version == run.job_version
        if job is not None and mine and run.end_by_ms is None and job.run_timeout_s is not None:
            begin_ms = max(run.release_ms, self.now_ms)
            run = self.set(run, end_by_ms=begin_ms + round(job.run_timeout_s * 1000))
        run = self.set(
            run,
            state=RunState.CLAIMED,
            node=node,
            session=incarnation,
            token=run.token + 1,
            ahead=run.release_ms > self.now_ms,
            claimed_ms=self.now_ms,
        )
        self.announce_claim(run)

    def announce_claim(self, run: Run) -> None:
        fields: dict[str, Any] = {name: getattr(run, name) for name in ev.RunClaimed.__struct_fields__}
        if run.has_started:
            fields["start_by_ms"] = None
        self.events.append((run.node or "", ev.RunClaimed(**fields)))

    def fitting(self, run: Run) -> list[Session]:
        kind, tags = self.need_of(run).kind, self.definition_of(run).run_on.items()
        tagged = [
            session for session in self.sessions.values() if self.takes_claims(session) and tags <= session.tags.items()
        ]
        return [item for item in tagged if kind not in item.down and item.kind_slots.get(kind) != 0]

    def pools(self, session: Session, run: Run, *, due: bool) -> list[tuple[int, list[Run]]]:
        """Return (capacity, claims) for each of the session's limits on the run, the narrowest last."""
        kind, held = self.need_of(run).kind, self.held_by(session, due=due)
        pools = [(session.slots if due else session.ahead, held)]
        if kind in session.kind_slots:
            pools.append((session.kind_slots[kind], [item for item in held if self.need_of(item).kind == kind]))
        return pools

    def capacity(self, run: Run) -> dict[str, float]:
        """Return the nodes that admit the run, with their spare capacity."""
        return {item.node: self.spare(item, run) for item in self.fitting(run) if self.admits(item, run)}

    def admits(self, session: Session, run: Run) -> bool:
        return all(
            most - len(held) > self.must_leave(run.team, most, held)
            for most, held in self.pools(session, run, due=self.is_due(run))
        )

    def must_leave(self, team: str, capacity: int, held: list[Run]) -> int:
        """Return how many slots of a pool the team must leave free."""
        own = sum(item.team == team for item in held)
        is_small = 3 * own < len(held) * self.weight_of(team)
        return min(own, (headroom(capacity) + 1) // 2 if is_small else headroom(capacity))

    def spare(self, session: Session, run: Run) -> float:
        if self.need_of(run).kind == "noop":
            return min(most - len(held) for most, held in self.pools(session, run, due=self.is_due(run)))
        both = zip(self.pools(session, run, due=True), self.pools(session, run, due=False), strict=True)
        return min((most - headroom(most) - len(due + ahead)) / max(most, 1) for (most, due), (_, ahead) in both)

    def held_by(self, session: Session, *, due: bool) -> list[Run]:
        return [run for run in self.claims(session.node, session.incarnation) if run.ahead is not due]

    # Rollup and notifications

    def roll_up(self) -> None:
        queued, rolled_up = len(self.history.notified), self.history.rolled_up
        self.history.roll_up(self.deleted | self.jobs, self.now_ms)
        self.outbox |= dict.fromkeys(range(queued, len(self.history.notified)), (self.now_ms, 0))
        reported = filter(self.history.is_reported, range(rolled_up, self.history.rolled_up))
        fresh = {self.history.changes[index].run.job_id for index in reported}
        fresh |= self.history.spent_noted
        self.history.spent_noted.clear()
        for job_id in sorted(fresh & {*self.jobs}):
            job = self.jobs[job_id]
            if not self.maybe_remove(job) and job.pause_on_failure is not None:
                self.pause_on_failures(job, job.pause_on_failure)
            elif job_id in self.jobs and job.pause_on_failure is not None:
                stats = self.history.stats_of(job_id)
                self.history.handled_failures[job_id] = (stats.last_success_run_id, stats.consecutive_failures)

    def scan_late_runs(self) -> None:
        """Record each late waiting run once, in lane order."""

        def index(run: Run) -> tuple[object, ...]:
            need = self.need_of(run)
            lane = (need.missing is not None, need.placement is not None, need.slow, TARGET_TYPES.index(need.kind))
            missing = blake2b(encode(need.missing), digest_size=8).digest()  # Each tag has its own queue.
            return (*lane, missing, run.team, -run.priority, self.place_of(run), run.run_id)

        position: tuple[object, ...] = ()
        while later := [run for run in self.waiting() if index(run) > position]:
            run = min(later, key=index)
            position = index(run)
            if self.now_ms - self.place_of(run) < SECOND:
                continue
            if self.must_supersede(run):
                self.supersede(run)
                continue
            if self.misfires(run):
                continue
            job, late_ms = self.jobs[run.job_id], self.now_ms - run.release_ms
            if job.notify is None or "late" not in job.notify.on or run.late_noted or run.has_started:
                continue
            if late_ms >= job.notify.late_s * SECOND:
                self.history.waiting[len(self.history.changes)] = late_ms
                self.history.changes.append(Change(run, self.set(run, late_noted=True)))

    def pause_on_failures(self, job: Job, failures_max: int) -> None:
        stats = self.history.stats_of(job.job_id)
        failures = stats.consecutive_failures
        too_many = failures - stats.failures_answered >= failures_max
        last = self.runs.get(stats.last_failure_run_id or "")
        failed = job if last is None else self.definition_of(last)
        if job.paused_ms is None and too_many and (failed.target, failed.args) == (job.target, job.args):
            reason = f"pause_on_failure: {failures} dead runs in a row"
            self.paused(job, c.PauseJob(now_ms=0, job_id=job.job_id, reason=reason))
        if job.paused_ms is not None or too_many:
            self.history.handled_failures[job.job_id] = (stats.last_success_run_id, failures)

    def report_notification(self, command: c.ReportNotification) -> c.Reply:
        next_ms, tries = self.outbox.get(command.number, (-1, 0))
        if next_ms != command.at_ms:
            return c.PlainReply(code="unknown_notification")
        if command.error is None:
            del self.outbox[command.number]
            self.counts["notifications_sent"] += 1
        elif tries == 14:
            del self.outbox[command.number]
            self.counts["notifications_failed"] += 1
        else:
            self.outbox[command.number] = (self.now_ms + min(5000 * 2**tries, 3_600_000), tries + 1)
        return c.PlainReply()

    # Retention

    def prune_runs(self, command: c.PruneRuns) -> c.Reply:
        pruned = []
        for item in command.items:
            job = self.jobs.get(item.job_id) or self.deleted.get(item.job_id)
            if job is None or job.version != item.version:
                continue
            going = [run for run in self.runs_of(job.job_id) if run.run_id in item.run_ids and self.is_expired(run)]
            going = [run for run in going if not self.is_needed(job, run)]
            going.sort(key=lambda run: item.run_ids.index(run.run_id))
            for run in going:
                del self.runs[run.run_id]
                self.fired_by.pop(run.run_id, None)
                if run.state is RunState.DEAD and not self.has_dead_run_like(run):
                    self.history.spent.add(job.job_id)
            pruned += [(run.run_id, run.attempt) for run in going]
            is_gone = job.job_id in self.deleted and not self.runs_of(job.job_id)
            kept_ms = MINUTE if is_gone else 30 * 24 * 60 * MINUTE
            for backfill_id in item.backfills:
                one = self.backfills.get(backfill_id)
                if one is not None and one.job_id == job.job_id and (one.finished_ms or 2**47) < self.now_ms - kept_ms:
                    del self.backfills[backfill_id]
            fills = any(backfill.job_id == job.job_id for backfill in self.backfills.values())
            was_deleted = job.deleted_ms is not None and job.deleted_ms < self.now_ms - MINUTE
            if item.job and was_deleted and not self.runs_of(job.job_id) and not fills:
                del self.deleted[job.job_id]
                self.history.expire(job.job_id)
        self.counts["runs_pruned"] += len(pruned)
        if pruned:
            self.events.append(("*", ev.RunsPruned(runs=tuple(pruned), by=self.proposer)))
        return c.PlainReply()

    def has_dead_run_like(self, run: Run) -> bool:
        others = self.runs_of(run.job_id)
        return any(other.state is RunState.DEAD and cause_of(other) == cause_of(run) for other in others)

    def is_expired(self, run: Run) -> bool:
        ended_ms = max(run.finished_ms or 0, run.until_ms or run.due_ms)
        return run.state in FINAL and ended_ms < self.now_ms - MINUTE

    def is_needed(self, job: Job, run: Run) -> bool:
        """Return whether the run is a live job's last fired tick or a later one."""
        if job.job_id in self.jobs and run.kind is RunKind.SCHEDULED and run.due_ms >= (job.paused_ms or float("inf")):
            return True
        if job.job_id not in self.jobs or job.first_due_ms is None or run.kind is not RunKind.SCHEDULED:
            return False
        passed = [run_id for run_id, version in self.fired_by.items() if version == job.version]
        dues = [int(run_id[:12], 16) for run_id in passed if run_id[13:] == job.job_id]
        return run.due_ms >= max([due_ms for due_ms in dues if due_ms >= job.first_due_ms], default=job.first_due_ms)
