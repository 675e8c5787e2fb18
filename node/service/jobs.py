"""What users change: each a command through the log, repeatable, and honest about whether it may have happened."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from hashlib import blake2b
from typing import Any

import msgspec

from node.base.clock import Clock
from node.interface import (
    Conflict,
    Invalid,
    JobChanged,
    JobCreated,
    JobRequest,
    JobView,
    NotFound,
    OverlapPolicy,
    PreconditionFailed,
    Quarantined,
    ResumeFrom,
    RunCancelled,
    Unavailable,
)
from node.policy.resume_point import ResumePoint, resume_from_now, resume_from_pause, skipped_range
from node.policy.validation import Before, admit, has_same_ticks, make_plan, parse_args, spec_of
from node.service.core.proposer import (
    Proposing,
    WriteDependencies,
    expect_ok,
    other_body,
    seen_afterwards,
    unknown_calendar,
)
from node.service.core.reads import Reads, live_job
from node.service.runs import Cancelling, Completions, Redriving
from raftlog.base.interface import Lane, Log
from statemachine.model.limits import IDEMPOTENCY_KEPT_MS, INT_MAX
from statemachine.model.records import Job, Run, RunState, SkipReason
from statemachine.protocol.commands import (
    AnyReply,
    Command,
    DeleteJob,
    FireSkip,
    JobReply,
    PauseJob,
    PutJob,
    ReleaseQuarantine,
    ResumeJob,
    RunNow,
    RunReply,
)

# When a change of a job is effective: once nobody holds a claim of the job that an earlier definition made and that
# has not started (a pause, an update, a delete: I8).

EFFECTIVE_TIMEOUT_S = 12.0
"""How long a change waits for those that hold the job's claims: a session that does not answer is over by then."""
EFFECTIVE_POLL_S = 0.02
EFFECTIVE_POLL_GROWTH = 1.5
EFFECTIVE_POLL_MAX_S = 0.25
"""It looks again after so long, and after longer each time: many changes under load must not add to it."""
SLICE_MAX = 2_000
"""Claims of the cluster that are looked at between two turns of the loop."""
EVERY_VERSION = INT_MAX

Held = Mapping[str, int]
"""Run ids of claims, and the token of each."""


class Effect:
    """Looks at the state until a change is effective."""

    def __init__(self, *, reads: Reads, clock: Clock) -> None:
        self._reads = reads
        self._clock = clock

    async def wait(self, job_id: str, before_version: int) -> bool:
        """Until no claim of a version before this one waits for its start; False: some still does after a while.

        Runs of earlier versions are handed out no more, so what is claimed now is all that there is to wait for. A
        `claimed` run may have started a moment ago; it ends, or says so within a second."""
        deadline_s = self._clock.monotonic() + EFFECTIVE_TIMEOUT_S
        pause_s = EFFECTIVE_POLL_S
        index = await self._reads.stand_at()
        held = await self._held(job_id, before_version, index)
        while held := self._still_held(held, index):
            if self._clock.monotonic() > deadline_s:
                return False
            await asyncio.sleep(pause_s)
            pause_s = min(pause_s * EFFECTIVE_POLL_GROWTH, EFFECTIVE_POLL_MAX_S)
        return True

    async def _held(self, job_id: str, before_version: int, index: int) -> Held:
        held: dict[str, int] = {}
        async with self._reads.scan_at(index) as (snapshot, _):
            for number, run_id in enumerate(snapshot.claims_of_job(job_id), start=1):
                run = None if run_id is None else snapshot.run(run_id)
                if run is not None and _is_unstarted(run) and _is_affected(run, before_version):
                    held[run.run_id] = run.token
                if number % SLICE_MAX == 0:
                    await asyncio.sleep(0)
        return held

    def _still_held(self, held: Held, index: int) -> Held:
        """A run that was given back and made anew has another token by the time it is claimed again."""
        with self._reads.open_at(index) as (snapshot, _):
            now = [snapshot.run(run_id) for run_id in held]
        return {run.run_id: run.token for run in now if run and _is_unstarted(run) and run.token == held[run.run_id]}


def _is_unstarted(run: Run) -> bool:
    return run.state is RunState.CLAIMED


def _is_affected(run: Run, before_version: int) -> bool:
    """A retry continues under the version that made it, unless the job is deleted."""
    return before_version == EVERY_VERSION or (run.job_version < before_version and not run.retries)


# Changes of what a job is: update, pause, resume, delete. Each answers when it is effective, or that it is not yet.
# What a change passes over is computed from what was read; the state machine refuses it if the job has moved since,
# and then it is computed anew.

TRIES_MAX = 5
"""How often a change is computed anew because the job moved under it: it does so at its own ticks only."""
MOVED = ("version_conflict", "not_due")


class JobChanges(Proposing):
    """Update, pause, resume and delete."""

    def __init__(self, *, log: Log, reads: Reads, sources: WriteDependencies) -> None:
        super().__init__(log=log, reads=reads, sources=sources)
        self._effect = Effect(reads=reads, clock=sources.clock)

    async def update_job(self, job_id: str, draft: JobRequest, *, expected_version: int | None = None) -> JobChanged:
        def command(before: Before) -> PutJob | None:
            if expected_version not in (None, before.job.version):
                raise PreconditionFailed
            return self._put(draft, before)

        return await self._change(job_id, expected_version, command, "The job is updated")

    async def pause_job(
        self,
        job_id: str,
        *,
        reason: str | None = None,
        expected_version: int | None = None,
        idempotency_key: str | None = None,
    ) -> JobChanged:
        def command(before: Before) -> PauseJob:
            return PauseJob(
                now_ms=self._sources.clock.wall_ms(),
                job_id=job_id,
                reason=reason,
                expected_version=expected_version,
                idempotency_key=idempotency_key,
                body_digest=_digest("pause", job_id, reason or ""),
            )

        return await self._change(job_id, expected_version, command, "The job is paused")

    async def resume_job(
        self,
        job_id: str,
        *,
        since: ResumeFrom = "now",
        expected_version: int | None = None,
        idempotency_key: str | None = None,
    ) -> JobChanged:
        def command(before: Before) -> ResumeJob:
            now_ms = self._sources.clock.wall_ms()
            goes_on = _goes_on(before, since, now_ms)
            return ResumeJob(
                now_ms=now_ms,
                job_id=job_id,
                expected_version=before.job.version if expected_version is None else expected_version,
                first_due_ms=goes_on.first_due_ms,
                skip=goes_on.skip,
                idempotency_key=idempotency_key,
                body_digest=_digest("resume", job_id, since),
            )

        return await self._change(job_id, expected_version, command, "The job is resumed")

    async def release_quarantine(self, job_id: str) -> JobView:
        command = ReleaseQuarantine(now_ms=self._sources.clock.wall_ms(), job_id=job_id)
        _version_of(job_id, await self.propose(command))
        return await seen_afterwards("The job is released", self._reads.job_as_last(job_id))

    async def delete_job(self, job_id: str, *, expected_version: int | None = None) -> bool:
        command = DeleteJob(now_ms=self._sources.clock.wall_ms(), job_id=job_id, expected_version=expected_version)
        reply = await self.propose(command, lane=self._lane_of_what_makes_room())
        if reply.code == "unknown_job":
            raise _no_job(job_id)
        if reply.code == "version_conflict":
            raise PreconditionFailed
        expect_ok(reply)
        return await seen_afterwards("The job is deleted", self._effect.wait(job_id, EVERY_VERSION))

    async def _change(
        self, job_id: str, expected_version: int | None, make: Callable[[Before], Command | None], done: str
    ) -> JobChanged:
        """Read the job, propose what `make` makes of it (None: nothing is to be changed), again if it moved meanwhile;
        then wait until that is effective."""
        refused_ms: int | None = None
        for _ in range(TRIES_MAX):
            before = await self._before(job_id, refused_ms)
            command = make(before)
            if command is None:
                return await seen_afterwards(done, self._changed(job_id, before.job.version))
            reply = await self.propose(command)
            if reply.code == "version_conflict" and expected_version is not None:
                raise PreconditionFailed
            if reply.code not in MOVED:
                return await seen_afterwards(done, self._changed(job_id, _version_of(job_id, reply)))
            refused_ms = _goes_on_at(command)
        raise Unavailable("Nothing was done: the job changed again and again meanwhile.")

    async def _before(self, job_id: str, refused_ms: int | None) -> Before:
        """The job as it is; `refused_ms` is where it was refused to go on."""
        index = await self._reads.stand_at()
        with self._reads.open_at(index) as (snapshot, _):
            job = live_job(snapshot, job_id)
            if job.quarantine is not None:
                raise Quarantined
            first_ms = snapshot.first_unrecorded_ms(job_id)
            return Before(
                job=job,
                unrecorded_ms=first_ms,
                recorded_ms=frozenset() if first_ms is None else snapshot.recorded_ticks(job_id, first_ms),
                settled_ms=None if refused_ms is None else snapshot.skipped_until_ms(job_id, refused_ms),
            )

    async def _changed(self, job_id: str, version: int) -> JobChanged:
        effective = await self._effect.wait(job_id, version)
        view = await self._reads.job_as_last(job_id)  # the change may have ended a job that goes when it is over
        return JobChanged(view=view, effective=effective)

    def _put(self, draft: JobRequest, before: Before) -> PutJob | None:
        now_ms = self._sources.clock.wall_ms()
        job = admit(
            draft,
            job_id=before.job.job_id,
            now_ms=now_ms,
            allow_link_local=self._sources.allow_link_local,
            before=before,
        )
        if _is_same(job, before.job):
            return None
        return PutJob(now_ms=now_ms, job=job, expected_version=before.job.version, skip=_passed_by(job, before, now_ms))


def _goes_on(before: Before, since: ResumeFrom, now_ms: int) -> ResumePoint:
    if before.job.paused_ms is None:
        return ResumePoint(first_due_ms=None, skip=None)
    plan = make_plan(before.job)
    if since == "now":
        released_ms = now_ms - plan.jitter_ms
        return resume_from_now(plan.ticks, before, released_ms)
    return resume_from_pause(plan.ticks, before.unrecorded_ms, before.since_ms(now_ms, plan.jitter_ms))


def _goes_on_at(command: Command) -> int | None:
    """The tick at which a changed job was to go on."""
    if isinstance(command, PutJob):
        return command.job.first_due_ms
    return command.first_due_ms if isinstance(command, ResumeJob) else None


def _passed_by(job: Job, before: Before, now_ms: int) -> FireSkip | None:
    """The ticks of the definition before whose time is past and that have no run, unless the new one stands at them."""
    first_ms = before.unrecorded_ms
    if first_ms is None or has_same_ticks(spec_of(job), before.job):
        return None
    plan = make_plan(before.job)
    paused_ms = before.job.paused_ms
    until_ms = (now_ms if paused_ms is None else paused_ms) - plan.jitter_ms
    # A one-off may lie in the past, on one of these ticks. It gets a record of its own.
    recorded_ms = before.recorded_ms if job.run_at_ms is None else before.recorded_ms | {job.run_at_ms}
    return skipped_range(plan.ticks, first_ms, until_ms, SkipReason.SUPERSEDED, recorded_ms)


def _is_same(job: Job, before: Job) -> bool:
    """Whether the new definition says what the one before says."""
    told = {name: getattr(before, name) for name in _NOT_TOLD}
    return msgspec.structs.replace(job, **told) == before


_NOT_TOLD = ("version", "created_ms", "updated_ms", "first_due_ms", "ticks_after_ms", "paused_ms", "pause_reason")
"""Fields of a job that no draft says."""


def _version_of(job_id: str, reply: AnyReply) -> int:
    """The version that a change came to. Raises what the refusal means."""
    if reply.code == "unknown_job":
        raise _no_job(job_id)
    if reply.code == "name_taken":
        raise Conflict.of_field("name", "another job of the team has this name")
    if reply.code == "unknown_calendar":
        raise unknown_calendar(reply)
    if reply.code == "idempotency_conflict":
        raise other_body()
    if reply.code != "existing":
        expect_ok(reply)
    assert isinstance(reply, JobReply)
    if reply.version is None:
        raise _no_job(job_id)
    return reply.version


def _no_job(job_id: str) -> NotFound:
    return NotFound(f"There is no job {job_id}.")


def _digest(*parts: str) -> bytes:
    return blake2b("\0".join(parts).encode(), digest_size=16).digest()


__all__ = ["WriteDependencies", "Writes"]


class Writes(JobChanges):
    """The writing half of the scheduler."""

    def __init__(self, *, log: Log, reads: Reads, sources: WriteDependencies) -> None:
        super().__init__(log=log, reads=reads, sources=sources)
        self.redriving = Redriving(propose=self.propose, reads=reads, clock=sources.clock)
        self._cancelling = Cancelling(propose=self.propose, reads=reads, clock=sources.clock)
        # As urgent as the results that nodes report: they are no less.
        propose = partial(self.propose, lane=Lane.WORK)
        self.completions = Completions(propose=propose, reads=reads, clock=sources.clock, random=sources.random)

    @property
    def allow_link_local(self) -> bool:
        """Whether jobs may call link-local addresses."""
        return self._sources.allow_link_local

    async def create_job(self, draft: JobRequest, *, idempotency_key: str | None = None) -> JobCreated:
        """The same key and body answer the first job, however late the repeat."""
        key = idempotency_key or draft.idempotency_key
        digest = digest_of(draft)
        now_ms = self._sources.clock.wall_ms()
        try:
            job = admit(
                draft,
                job_id=self._sources.make_id(),
                now_ms=now_ms,
                allow_link_local=self._sources.allow_link_local,
            )
        except Invalid:
            # A repeat may come when the run_at that was accepted is past: the first answer stands.
            made = None if key is None else await self._made_by(draft.team, key, digest)
            if made is None:
                raise
            return made
        reply = await self.propose(PutJob(now_ms=now_ms, job=job, idempotency_key=key, body_digest=digest))
        created = _created(draft, reply)
        return await self._as_calendars_say(created) if draft.exclude_calendars else created

    async def _as_calendars_say(self, created: JobCreated) -> JobCreated:
        """The tick that the job stands at may be on an excluded day."""
        view = await seen_afterwards("The job was created", self._reads.job_as_last(created.job_id))
        return replace(created, next_run_ms=view.next_run_ms)

    async def _made_by(self, team: str, key: str, digest: bytes) -> JobCreated | None:
        index = await self._reads.stand_at()
        with self._reads.open_at(index) as (snapshot, _):
            entry = snapshot.idempotency_entry(team, key)
            if entry is None or entry.digest != digest:
                return None
            if entry.created_ms + IDEMPOTENCY_KEPT_MS <= self._sources.clock.wall_ms():
                return None
            job = snapshot.job(entry.job_id)
            next_run_ms = snapshot.next_run_ms(entry.job_id)
        version = 1 if job is None else job.version
        return JobCreated(job_id=entry.job_id, version=version, next_run_ms=next_run_ms, created=False)

    async def run_now(
        self,
        job_id: str,
        *,
        args: Any = None,
        overlap_policy: OverlapPolicy | None = None,
        idempotency_key: str | None = None,
    ) -> Run:
        """A manual run. The same key answers the same run."""
        own_args = None if args is None else parse_args(args)
        command = RunNow(
            now_ms=self._sources.clock.wall_ms(),
            job_id=job_id,
            nonce=self._sources.make_id(),
            args=own_args,
            overlap_policy=overlap_policy,
            idempotency_key=idempotency_key,
            body_digest=_digest_of_run(job_id, own_args, overlap_policy),
        )
        reply = await self.propose(command)
        if reply.code == "unknown_job":
            raise NotFound(f"There is no job {job_id}.")
        if reply.code == "idempotency_conflict":
            raise other_body()
        if reply.code != "existing":
            expect_ok(reply)
        assert isinstance(reply, RunReply) and reply.run_id is not None
        return (await seen_afterwards("The run was made", self._reads.run(reply.run_id)))[0]

    async def cancel_run(self, run_id: str, *, reason: str | None = None) -> RunCancelled:
        """A run that is not over ends `cancelled`."""
        return await self._cancelling.cancel(run_id, reason)


def digest_of(draft: JobRequest) -> bytes:
    """A fingerprint of what a create asks for; the same for the same fields in any order and spelling of JSON."""
    body = msgspec.structs.replace(draft, idempotency_key=None)
    return blake2b(msgspec.json.encode(body, order="deterministic"), digest_size=16).digest()


def _digest_of_run(job_id: str, args: bytes | None, overlap_policy: OverlapPolicy | None) -> bytes:
    text = b"\0".join((b"run" + job_id.encode(), args or b"", (overlap_policy or "").encode()))
    return blake2b(text, digest_size=16).digest()


def _created(draft: JobRequest, reply: AnyReply) -> JobCreated:
    if reply.code == "name_taken":
        raise Conflict.of_field("name", f"another job of team {draft.team} has this name")
    if reply.code == "jobs_limit":
        message = f"team {draft.team} has reached its job limit (max_jobs). Delete a job or raise the limit"
        raise Conflict.of_field("team", message)
    if reply.code == "unknown_calendar":
        raise unknown_calendar(reply)
    if reply.code == "idempotency_conflict":
        raise other_body()
    if reply.code != "existing":
        expect_ok(reply)
    assert isinstance(reply, JobReply) and reply.job_id is not None
    return JobCreated(
        job_id=reply.job_id,
        version=reply.version or 1,
        next_run_ms=reply.next_ms,
        created=reply.code == "ok",
    )
