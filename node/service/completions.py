"""What targets say of attempts that they complete themselves."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import closing
from dataclasses import replace
from io import BytesIO

import msgspec

from executor.base.masking import MaskedOutput, masked_paced
from executor.base.pacing import CURRENT_TEAM, write_paced
from node.base.clock import Clock
from node.interface import Completion, Fenced, Heartbeat, HoraeError, NotFound, Run
from node.interface.completion_values import COMPLETION_TEXT_LENGTH_MAX
from node.policy.retry import retry_at_ms
from node.runlogs.store import RunLogs
from node.service.core.afterwards import seen_afterwards
from node.service.core.reads import Reads
from node.worker.target_secrets import TargetSecrets
from statemachine.model.limits import INT_MAX
from statemachine.model.records import AttemptOutcome
from statemachine.protocol.commands import AnyReply, Complete, LeaseReply
from statemachine.protocol.commands import Heartbeat as Beat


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
