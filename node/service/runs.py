"""The run service: history, cancellation, redrive, and reports from asynchronous targets."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import (
    closing,
)
from io import BytesIO
from typing import Unpack

import msgspec

from executor.base.masking import MaskedOutput, masked_paced
from executor.base.pacing import CURRENT_TEAM, write_paced
from node.interface import (
    REASON_LENGTH_MAX,
    Completion,
    Conflict,
    Consistency,
    Fenced,
    FieldError,
    Heartbeat,
    HoraeError,
    Invalid,
    NotFound,
    Page,
    PageOptions,
    Read,
    Redriven,
    RunCancelled,
)
from node.interface.runs import COMPLETION_TEXT_LENGTH_MAX
from node.policy.pending_reasons import with_pending_reason
from node.policy.retry import retry_at_ms
from node.runlogs.store import RunLogs
from node.service.core.base import BaseService, Dependencies
from node.service.core.cursors import decode_cursor, encode_cursor
from node.service.core.proposer import expect_ok, read_after_commit
from node.service.core.reads import Reads
from node.service.core.scans import take_page
from node.worker.target_secrets import TargetSecrets
from raftlog.base.interface import Lane
from statemachine.model.limits import INT_MAX
from statemachine.model.records import (
    FINAL_STATES,
    AttemptOutcome,
    Run,
    RunState,
)
from statemachine.protocol import commands
from statemachine.protocol.commands import AnyReply, CancelRun, Complete, LeaseReply, Redrive
from statemachine.queries.read_view import RunsPage

CANCELLED_WITHIN_S = 3.0
"""Time to wait for a cancelled run to stop. A command that uses its `kill_grace_s` can take longer."""
CANCELLED_POLL_S = 0.02
CANCELLED_POLL_GROWTH = 1.5
REDRIVE_MAX = 1_000
"""Dead runs handled per request."""
SLICE = 100
"""Redrives proposed at once."""


class Runs(BaseService):
    """Implements RunService."""

    def __init__(self, deps: Dependencies, *, logs: RunLogs, secrets: TargetSecrets) -> None:
        super().__init__(deps)
        self._logs = logs
        self._secrets = secrets

    async def get(self, run_id: str, *, consistency: Consistency = "linearizable") -> tuple[Run, Read]:
        return await read_run(self._reads, run_id, consistency)

    async def list(
        self,
        job_id: str,
        *,
        states: Sequence[RunState] = (),
        from_ms: int | None = None,
        to_ms: int | None = None,
        **page: Unpack[PageOptions],
    ) -> Page[Run]:
        listing = f"runs of {job_id}"
        index, before, limit = await self._reads.start_page(listing, page)
        with self._reads.open_at(index) as (view, read):
            if view.job(job_id) is None:
                raise NotFound.of("job", job_id)
            runs, cursor = _size_limited(listing, view.runs_of_job(job_id, states, from_ms, to_ms, before, limit))
            return Page(items=[with_pending_reason(view, run) for run in runs], next_cursor=cursor, read=read)

    async def list_dead(self, *, team: str | None = None, **page: Unpack[PageOptions]) -> Page[Run]:
        listing = "dead runs" if team is None else f"dead runs of {team}"
        index, before, limit = await self._reads.start_page(listing, page)
        with self._reads.open_at(index) as (view, read):
            runs, cursor = _size_limited(listing, view.dead_runs(team, before_key=before, limit=limit))
        return Page(items=runs, next_cursor=cursor, read=read)

    # --- Cancellation

    async def cancel(self, run_id: str, *, reason: str | None = None) -> RunCancelled:
        if reason is not None and len(reason) > REASON_LENGTH_MAX:
            raise Invalid(errors=[FieldError(path="reason", message=f"must be at most {REASON_LENGTH_MAX} characters")])
        reply = await self._proposer.propose(CancelRun(now_ms=self._clock.wall_ms(), run_id=run_id, reason=reason))
        _check_found(reply, run_id)
        if reply.code == "illegal_state":
            raise Conflict(f"Run {run_id} has already finished: it is {reply.detail}.")
        run = await read_after_commit("The run is being cancelled", self._wait_finished(run_id))
        return RunCancelled(run=run, effective=run.state in FINAL_STATES)

    async def _wait_finished(self, run_id: str) -> Run:
        """Return the run once it has finished, or as it is after CANCELLED_WITHIN_S."""
        deadline_s = self._clock.monotonic() + CANCELLED_WITHIN_S
        pause_s = CANCELLED_POLL_S
        run, _ = await self.get(run_id)
        while run.state not in FINAL_STATES and self._clock.monotonic() < deadline_s:
            await asyncio.sleep(pause_s)
            pause_s *= CANCELLED_POLL_GROWTH
            run, _ = await self.get(run_id, consistency="local")
        return run

    # --- Redrive

    async def redrive(self, run_id: str) -> Run:
        reply = await self._propose_redrive(run_id)
        _check_found(reply, run_id)
        if reply.code == "unknown_job":
            raise Conflict(f"Run {run_id} cannot be redriven: its job is deleted.")
        if reply.code == "backlog":
            raise Conflict(f"Run {run_id} cannot be redriven now: its job has too many waiting runs. Retry later.")
        if reply.code == "illegal_state":
            raise Conflict(f"Run {run_id} is {reply.detail}; only dead runs can be redriven.")
        expect_ok(reply)
        return (await read_after_commit("The run was redriven", self.get(run_id)))[0]

    async def redrive_dead(
        self, *, team: str | None = None, job_id: str | None = None, cursor: str | None = None
    ) -> Redriven:
        if (team is None) == (job_id is None):
            raise Invalid(errors=[FieldError(path="team", message="set exactly one of team and job_id")])
        with await self._reads.open() as (view, _):
            if job_id is not None:
                if (job := view.job(job_id)) is None:
                    raise NotFound.of("job", job_id)
                team = job.team
            listing = f"dead runs of {job_id or team} to redrive"
            dead = view.dead_runs(team, job_id, before_key=decode_cursor(listing, cursor), limit=REDRIVE_MAX)
        run_ids, next_cursor = (
            [run.run_id for run in dead.items],
            dead.next_key and encode_cursor(listing, dead.next_key),
        )
        del dead  # the records can be large, and the proposals take a while
        redriven = 0
        for start in range(0, len(run_ids), SLICE):
            replies = await asyncio.gather(*map(self._propose_redrive, run_ids[start : start + SLICE]))
            redriven += sum(reply.code == "ok" for reply in replies)
        rejected = len(run_ids) - redriven
        return Redriven(redriven=redriven, refused=rejected, remaining=next_cursor is not None, next_cursor=next_cursor)

    async def _propose_redrive(self, run_id: str) -> AnyReply:
        return await self._proposer.propose(Redrive(now_ms=self._clock.wall_ms(), run_id=run_id))

    # --- Reports from targets. Secrets are masked before anything is replicated or stored.

    async def complete(self, run_id: str, *, token: int, completion: Completion) -> Run:
        output = await self._masked_output(run_id, completion.output)
        detail = await self._masked_text(run_id, completion.detail)
        now_ms, node = self._clock.wall_ms(), self._deps.identity.node
        command = Complete(
            now_ms=now_ms,
            run_id=run_id,
            token=_clamped(token),
            outcome=AttemptOutcome(completion.outcome),
            detail=detail,
            retry_at_ms=await self._retry_at_ms(run_id, now_ms) if completion.outcome == "failed" else None,
            log_node=None if output is None else node,
            log_bytes=None if output is None else len(output),
        )
        await self._report(command, token)
        run, _ = await read_after_commit("The attempt was completed", self.get(run_id))
        for attempt in run.attempts:
            # Store the output only if this node received the report first. Otherwise another node has the log.
            if output is not None and (attempt.token, attempt.log_node) == (token, node):
                log = self._logs.open(run_id, attempt.attempt, run.team)
                log.write(output)
                self._logs.close(log)
        return run

    async def heartbeat(self, run_id: str, *, token: int, progress: str | None = None) -> Heartbeat:
        progress = await self._masked_text(run_id, progress)
        now_ms = self._clock.wall_ms()
        command = commands.Heartbeat(now_ms=now_ms, run_id=run_id, token=_clamped(token), progress=progress)
        reply = await self._report(command, token)
        assert isinstance(reply, LeaseReply)
        return Heartbeat(until_ms=reply.until_ms)

    async def _report(self, command: Complete | commands.Heartbeat, token: int) -> AnyReply:
        reply = await self._proposer.propose(command, lane=Lane.WORK)  # as urgent as a worker's own reports
        _check_found(reply, command.run_id)
        if reply.code == "fenced":
            raise Fenced(
                f"Report rejected: fencing token {token} does not match an active attempt. The run is {reply.detail}."
            )
        if reply.code != "ok":
            raise HoraeError(f"The cluster rejected the report: {reply.code}.")
        return reply

    async def _retry_at_ms(self, run_id: str, now_ms: int) -> int | None:
        """Return the retry time under the run's job version, or None (retry at once) if that version is gone."""
        with await self._reads.open() as (view, _):
            run = view.run(run_id)
            job = None if run is None else view.job_version(run.job_id, run.job_version)
        if run is None or job is None:
            return None
        return retry_at_ms(job, run.retries + 1, now_ms=now_ms, retry_after_s=None, random=self._deps.random)

    async def _masked_text(self, run_id: str, text: str | None) -> str | None:
        if not text:
            return text
        masked = await masked_paced(text[:COMPLETION_TEXT_LENGTH_MAX], await self._secret_values(run_id))
        return masked[:COMPLETION_TEXT_LENGTH_MAX]

    async def _masked_output(self, run_id: str, output: bytes | None) -> bytes | None:
        if not output or not (values := await self._secret_values(run_id)):
            return output
        buffer = BytesIO()
        with closing(MaskedOutput(buffer, values)) as sink:
            await write_paced(output, sink.write)
        return buffer.getvalue()

    async def _secret_values(self, run_id: str) -> tuple[str, ...]:
        with await self._reads.open() as (view, _):
            run = view.run(run_id)
            job = None if run is None else view.job_version(run.job_id, run.job_version) or view.job(run.job_id)
        if job is None:
            return ()
        CURRENT_TEAM.set(job.team)
        return self._secrets.values(job.team, msgspec.to_builtins(job.target))


async def read_run(reads: Reads, run_id: str, consistency: Consistency = "linearizable") -> tuple[Run, Read]:
    """Return a run, with the reason why it is waiting if it is. Raise NotFound."""
    with await reads.open(consistency) as (view, read):
        run = view.run(run_id)
        if run is None:
            raise NotFound.of("run", run_id)
        return with_pending_reason(view, run), read


def _size_limited(listing: str, page: RunsPage) -> tuple[list[Run], str | None]:
    """Cut a page to the size limit, and return its runs and next cursor."""
    runs, is_cut = take_page(page.items, len(page.items))
    key = runs[-1].run_id if is_cut else page.next_key
    return runs, None if key is None else encode_cursor(listing, key)


def _clamped(token: int) -> int:
    """Clamp a client's fencing token to the range that a command can encode. No attempt has either limit as token."""
    return min(max(token, 0), INT_MAX)


def _check_found(reply: AnyReply, run_id: str) -> None:
    if reply.code in ("unknown_run", "malformed"):
        raise NotFound.of("run", run_id)
