"""Cancelling a run: the command, and the wait until the attempt under way is gone."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing
from dataclasses import replace
from io import BytesIO

import msgspec

from executor.base.masking import MaskedOutput, masked_paced
from executor.base.pacing import CURRENT_TEAM, write_paced
from node.base.clock import Clock
from node.interface import (
    REASON_LENGTH_MAX,
    Completion,
    Conflict,
    Fenced,
    FieldError,
    Heartbeat,
    HoraeError,
    Invalid,
    NotFound,
    Redriven,
    Run,
    RunCancelled,
)
from node.interface.runs import COMPLETION_TEXT_LENGTH_MAX
from node.policy.retry import retry_at_ms
from node.runlogs.store import RunLogs
from node.service.core.cursors import decode_cursor, encode_cursor, redrivable_of
from node.service.core.proposer import expect_ok, seen_afterwards
from node.service.core.reads import Reads
from node.worker.target_secrets import TargetSecrets
from statemachine.model.limits import INT_MAX
from statemachine.model.records import FINAL_STATES, AttemptOutcome
from statemachine.protocol.commands import AnyReply, CancelRun, Complete, LeaseReply, Redrive
from statemachine.protocol.commands import Heartbeat as Beat

CANCELLED_WITHIN_S = 3.0
"""How long a cancel waits for its end: a worker kills the attempt within two seconds."""
CANCELLED_POLL_S = 0.02
CANCELLED_POLL_GROWTH = 1.5


class Cancelling:
    """`propose` sends a command through the log and answers its reply; it raises HoraeErrors."""

    def __init__(self, *, propose: Callable[[CancelRun], Awaitable[AnyReply]], reads: Reads, clock: Clock) -> None:
        self._propose = propose
        self._reads = reads
        self._clock = clock

    async def cancel(self, run_id: str, reason: str | None) -> RunCancelled:
        """Raises NotFound, Conflict (it has ended otherwise) or Invalid."""
        _check_reason(reason)
        reply = await self._propose(CancelRun(now_ms=self._clock.wall_ms(), run_id=run_id, reason=reason))
        if reply.code in ("unknown_run", "malformed"):
            raise NotFound(f"There is no run {run_id}.")
        if reply.code == "illegal_state":
            raise Conflict(f"Run {run_id} has ended already: it is {reply.detail}.")
        run = await seen_afterwards("The run is being cancelled", self._wait_ended(run_id))
        return RunCancelled(run=run, effective=run.state in FINAL_STATES)

    async def _wait_ended(self, run_id: str) -> Run:
        """The run as it is in the end, or when the time is up."""
        deadline_s = self._clock.monotonic() + CANCELLED_WITHIN_S
        pause_s = CANCELLED_POLL_S
        run = (await self._reads.run(run_id))[0]
        while run.state not in FINAL_STATES and self._clock.monotonic() < deadline_s:
            await asyncio.sleep(pause_s)
            pause_s *= CANCELLED_POLL_GROWTH
            run = (await self._reads.run(run_id, consistency="local"))[0]
        return run


def _check_reason(reason: str | None) -> None:
    if reason is not None and len(reason) > REASON_LENGTH_MAX:
        message = f"is longer than {REASON_LENGTH_MAX} characters; say it shorter"
        raise Invalid(errors=[FieldError(path="reason", message=message)])


REDRIVE_MAX = 1_000
"""Runs that one request looks at; the answer says where to go on."""
SLICE = 100
"""Redrives proposed at once."""


class Redriving:
    """`propose` sends a command through the log and answers its reply; it raises HoraeErrors."""

    def __init__(self, *, propose: Callable[[Redrive], Awaitable[AnyReply]], reads: Reads, clock: Clock) -> None:
        self._propose = propose
        self._reads = reads
        self._clock = clock

    async def one(self, run_id: str) -> Run:
        """Raises NotFound, or Conflict when the run cannot be redriven."""
        reply = await self._redrive(run_id)
        if reply.code in ("unknown_run", "malformed"):
            raise NotFound(f"There is no run {run_id}.")
        if reply.code == "unknown_job":
            raise Conflict(f"Run {run_id} cannot be redriven: its job is deleted.")
        if reply.code == "backlog":
            raise Conflict(f"Run {run_id} cannot be redriven now: too many runs of its job wait already.")
        if reply.code == "illegal_state":
            raise Conflict(f"Run {run_id} is {reply.detail}; only dead runs are redriven.")
        expect_ok(reply)
        return (await seen_afterwards("The run is redriven", self._reads.run(run_id)))[0]

    async def many(self, *, team: str | None, job_id: str | None, cursor: str | None = None) -> Redriven:
        """The newest dead runs of the job or the team behind the cursor. Those that cannot be redriven are counted and
        left: they do not stand in the way of older ones."""
        if (team is None) == (job_id is None):
            message = "say which dead runs: give either team or job_id"
            raise Invalid(errors=[FieldError(path="team", message=message)])
        run_ids, next_cursor = await self._dead(team, job_id, cursor)
        redriven = refused = 0
        for start in range(0, len(run_ids), SLICE):
            replies = await asyncio.gather(*map(self._redrive, run_ids[start : start + SLICE]))
            redriven += sum(reply.code == "ok" for reply in replies)
            refused += sum(reply.code != "ok" for reply in replies)
        return Redriven(redriven=redriven, refused=refused, remaining=next_cursor is not None, next_cursor=next_cursor)

    async def _dead(self, team: str | None, job_id: str | None, cursor: str | None) -> tuple[Sequence[str], str | None]:
        index = await self._reads.stand_at()
        with self._reads.open_at(index) as (snapshot, _):
            job = None if job_id is None else snapshot.job(job_id)
            if job_id is not None and job is None:
                raise NotFound(f"There is no job {job_id}.")
            owner = team if job is None else job.team
            assert owner is not None, "one of the two is given"
            listing = redrivable_of(owner, job_id)
            page = snapshot.dead_runs(owner, job_id, before_key=decode_cursor(listing, cursor), limit=REDRIVE_MAX)
        behind = None if page.next_key is None else encode_cursor(listing, page.next_key)
        return [run.run_id for run in page.items], behind

    async def _redrive(self, run_id: str) -> AnyReply:
        return await self._propose(Redrive(now_ms=self._clock.wall_ms(), run_id=run_id))


class Completions:
    """`propose` sends a command through the log and answers its reply; it raises HoraeErrors, as all of this does."""

    def __init__(
        self,
        *,
        propose: Callable[[Complete | Beat], Awaitable[AnyReply]],
        reads: Reads,
        clock: Clock,
        random: Callable[[], float],
    ) -> None:
        self._propose = propose
        self._reads = reads
        self._clock = clock
        self._random = random

    async def complete(self, run_id: str, token: int, completion: Completion, *, log_node: str) -> Run:
        """The run, as it is after that. `log_node` will keep the output, if there is any. Raises NotFound or Fenced."""
        now_ms = self._clock.wall_ms()
        command = Complete(
            now_ms=now_ms,
            run_id=run_id,
            token=_token(token),
            outcome=AttemptOutcome(completion.outcome),
            detail=_cut(completion.detail),
            retry_at_ms=await self._retry_at_ms(run_id, now_ms) if completion.outcome == "failed" else None,
            log_node=None if completion.output is None else log_node,
            log_bytes=None if completion.output is None else len(completion.output),
        )
        _check(await self._propose(command), run_id, token)
        return await seen_afterwards("The attempt is completed", self._run(run_id))

    async def heartbeat(self, run_id: str, token: int, progress: str | None) -> Heartbeat:
        """Raises NotFound or Fenced."""
        command = Beat(now_ms=self._clock.wall_ms(), run_id=run_id, token=_token(token), progress=_cut(progress))
        reply = await self._propose(command)
        _check(reply, run_id, token)
        assert isinstance(reply, LeaseReply)
        return Heartbeat(until_ms=reply.until_ms)

    async def _run(self, run_id: str) -> Run:
        return (await self._reads.run(run_id))[0]

    async def _retry_at_ms(self, run_id: str, now_ms: int) -> int | None:
        """When to try again, by the rules of the definition that made the run; None (at once) if it is not kept."""
        index = await self._reads.stand_at()
        with self._reads.open_at(index) as (snapshot, _):
            run = snapshot.run(run_id)
            job = None if run is None else snapshot.job_version(run.job_id, run.job_version)
        if run is None or job is None:
            return None
        return retry_at_ms(job, run.retries + 1, now_ms=now_ms, retry_after_s=None, random=self._random)


class ReportMasking:
    """Masks a run's secrets in what its target reports through the API, before that is replicated or stored."""

    def __init__(self, reads: Reads, secrets: TargetSecrets) -> None:
        self._reads = reads
        self._secrets = secrets

    async def text(self, run_id: str, text: str | None) -> str | None:
        """Return a detail or progress line with the secrets masked."""
        return text and await masked_paced(text[:COMPLETION_TEXT_LENGTH_MAX], await self._values(run_id))

    async def completion(self, run_id: str, completion: Completion) -> Completion:
        """Return the completion with the secrets masked in its detail and output."""
        output = completion.output
        if output and (values := await self._values(run_id)):
            buffer = BytesIO()
            with closing(MaskedOutput(buffer, values)) as sink:
                await write_paced(output, sink.write)
            output = buffer.getvalue()
        return replace(completion, detail=await self.text(run_id, completion.detail), output=output)

    async def _values(self, run_id: str) -> tuple[str, ...]:
        with self._reads.open_at(await self._reads.stand_at()) as (snapshot, _):
            run = snapshot.run(run_id)
            job = None if run is None else snapshot.job_version(run.job_id, run.job_version) or snapshot.job(run.job_id)
        if job is None:
            return ()
        CURRENT_TEAM.set(job.team)
        return self._secrets.values(job.team, msgspec.to_builtins(job.target))


def keep_completion(logs: RunLogs, run: Run, token: int, output: bytes, node: str) -> None:
    """Keep what the target of an attempt put out. Not if another node does: this is a repeat then."""
    for attempt in run.attempts:
        if (attempt.token, attempt.log_node) == (token, node):
            log = logs.open(run.run_id, attempt.attempt, run.team)
            log.write(output)
            logs.close(log)


def _token(token: int) -> int:
    """As a command can carry it; what cannot be a token is nobody's."""
    return min(max(token, 0), INT_MAX)


def _cut(text: str | None) -> str | None:
    return None if text is None else text[:COMPLETION_TEXT_LENGTH_MAX]


def _check(reply: AnyReply, run_id: str, token: int) -> None:
    if reply.code in ("unknown_run", "malformed"):
        raise NotFound(f"There is no run {run_id}.")
    if reply.code == "fenced":
        raise Fenced(
            f"Fencing token {token} is of no attempt under way: the run is {reply.detail}. Nothing was changed."
        )
    if reply.code != "ok":
        raise HoraeError(f"The cluster refused the report: {reply.code}.")
