"""The run service: history, cancellation, redrive, and reports from asynchronous targets."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import (
    closing,
    suppress,
)
from dataclasses import replace
from io import BytesIO
from typing import Unpack

from executor.base.masking import MaskedOutput, masked_paced
from executor.base.pacing import CURRENT_TEAM, write_paced
from node.archive.selection import END, Newest, Selection, bound_at
from node.explain.requests import RunRequestResponse, request_of
from node.interface.dead_runs import DeadFilter
from node.interface.errors import Conflict, Fenced, FieldError, HoraeError, Invalid, NotFound, Unavailable
from node.interface.paging import Consistency, Page, PageOptions, Read
from node.interface.responses import RedrivenResponse
from node.interface.runs import COMPLETION_TEXT_LENGTH_MAX, Completion, Heartbeat, RunCancelled, RunFilter
from node.policy.retry import retry_at_ms
from node.runlogs.store import RunLogs
from node.runner.target_secrets import TargetSecrets
from node.service.core.base import BaseService, Dependencies
from node.service.core.paging import decode_cursor, encode_cursor
from node.service.core.proposer import expect_ok, in_slices, read_after_commit
from node.service.dead_runs import DEAD, listed_runs
from node.service.search.history import RunHistory, before_cursor, node_runs_of
from raftlog.base.interface import Lane
from statemachine.dead.causes import dead_run_of
from statemachine.model.limits import INT_MAX, STAMP_MAX
from statemachine.model.records import (
    FINAL_STATES,
    AttemptOutcome,
    Run,
    RunKind,
    RunState,
)
from statemachine.protocol import commands
from statemachine.protocol.commands import AnyReply, CancelRun, Complete, LeaseReply, PlainReply, Redrive, RestoreRun
from statemachine.runs.attempts.reports import is_repeated_completion
from statemachine.runs.redrive import MOVED, PARENT_ENDED
from statemachine.store.keys import parent_id_of

CANCELLED_WITHIN_S = 3.0
"""Time to wait for a cancelled run to stop. A command that uses its `kill_grace_s` can take longer."""
CANCELLED_POLL_S = 0.02
CANCELLED_POLL_GROWTH = 1.5
REDRIVE_MAX = 1_000
"""Dead runs handled per request."""
RESTORE_TRIES_MAX = 5
ASKED_AHEAD = frozenset({RunState.SCHEDULED, RunState.CLAIMED})
"""Most runs in these states are not due yet, so a filter by one of them asks for such runs."""
NEVER_AHEAD = frozenset({RunState.RUNNING, RunState.RETRYING, RunState.SUCCEEDED, RunState.DEAD})
"""A list of these states needs no end, so it is complete even if this node's clock is behind."""


class Runs(BaseService):
    """Runs, and the reports of asynchronous targets."""

    def __init__(self, deps: Dependencies, *, history: RunHistory, logs: RunLogs, secrets: TargetSecrets) -> None:
        super().__init__(deps)
        self._history = history
        self._logs = logs
        self._secrets = secrets

    async def get(self, run_id: str, *, consistency: Consistency = "linearizable") -> tuple[Run, Read]:
        """Return a run, or raise NotFound."""
        return await self._history.get(run_id, consistency)

    async def request(self, run: Run, attempt: int | None = None) -> RunRequestResponse:
        """Return the masked request of an attempt, by default the latest. Raise NotFound if it is not known."""
        origin = None if run.kind is RunKind.NODE else run
        if origin is None:
            with suppress(NotFound):
                origin, _ = await self.get(parent_id_of(run.run_id), consistency="local")
        with self._reads.open_at(0) as (view, _):
            return request_of(view, run, origin, attempt)

    async def list(
        self,
        job_id: str,
        *,
        states: Sequence[RunState] = (),
        from_ms: int | None = None,
        to_ms: int | None = None,
        **page: Unpack[PageOptions],
    ) -> Page[Run]:
        """List a job's runs that are due in [from_ms, to_ms), newest first. The job may have been deleted."""
        from_id, before_id = bound_at(from_ms or 0), END if to_ms is None else bound_at(to_ms)
        selection = Selection(job_id=job_id, states=frozenset(states), from_id=from_id, before_id=before_id)
        return await self._page(f"runs of {job_id}", selection, page)

    async def list_nodes(self, parent: Run, **page: Unpack[PageOptions]) -> Page[Run]:
        """List the node runs of a run of an `all_nodes` job. Any other run has none."""
        return await self._page(f"node runs of {parent.run_id}", node_runs_of(parent), page)

    async def search(self, where: RunFilter, **page: Unpack[PageOptions]) -> Page[Run]:
        """List the runs of all jobs, newest first. A slow search returns a short page that still has a cursor."""
        if where.task is not None and where.application is None:
            raise Invalid.of_field("task", "requires application")
        index, before_id, limit = await self._reads.start_page("runs", page)
        selection = Selection(
            job_id=where.job_id,
            team=where.team,
            states=frozenset(where.states),
            node=where.node,
            only_retried=where.only_retried,
            labels=where.labels,
            application=where.application,
            task=where.task,
            from_id=bound_at(where.from_ms or 0),
            before_id=self._end_of(where),
        )
        (runs, cut_at), read = await self._history.fill_page(before_cursor(selection, before_id), limit, index)
        return Page(items=runs, next_cursor=self._reads.scan_cursor("runs", cut_at), read=read)

    def _end_of(self, where: RunFilter) -> str:
        """Return the id that a list ends before. Runs that were created ahead of time would fill its first pages."""
        if where.to_ms is not None:
            return bound_at(where.to_ms)
        if where.states and (ASKED_AHEAD.intersection(where.states) or NEVER_AHEAD.issuperset(where.states)):
            return END
        with self._reads.open_at(0) as (view, _):
            return bound_at(max(self._clock.wall_ms(), view.clock_ms() or 0) + 1)

    def job_names(self, runs: Iterable[Run]) -> dict[str, str]:
        """Return the names of the runs' jobs by job id. A deleted job is missing once its history is gone."""
        with self._reads.open_at(0) as (view, _):
            return {job.job_id: job.name for job in map(view.job, {run.job_id for run in runs}) if job is not None}

    async def _page(self, listing: str, selection: Selection, page: PageOptions) -> Page[Run]:
        index, before_id, limit = await self._reads.start_page(listing, page)
        (runs, cut_at), read = await self._history.newest(before_cursor(selection, before_id), limit, index)
        return Page(items=runs, next_cursor=encode_cursor(listing, cut_at), read=read)

    # --- Cancellation

    async def cancel(self, run_id: str, *, reason: str | None = None) -> RunCancelled:
        """Cancel a run and wait briefly for it to stop. Idempotent. Raise Conflict if it has finished otherwise."""
        reply = await self._proposer.propose(CancelRun(now_ms=self._clock.wall_ms(), run_id=run_id, reason=reason))
        if reply.code == "unknown_run":
            run, _ = await self.get(run_id)
            if run.state is RunState.CANCELLED:
                return RunCancelled(run=run, effective=True)
            if run.state in FINAL_STATES:
                reply = PlainReply(code="illegal_state", detail=run.state.value)
        _check_found(reply, run_id)
        if reply.code == "illegal_state":
            raise Conflict(f"Run {run_id} has already finished: it is {reply.detail}.")
        run = await read_after_commit("The run is being cancelled", self._wait_finished(run_id))
        return RunCancelled(run=run, effective=run.state in FINAL_STATES)

    async def _wait_finished(self, run_id: str) -> Run:
        """Return the run once it has finished or only keeps its lock, or as it is after CANCELLED_WITHIN_S."""
        deadline_s = self._clock.monotonic() + CANCELLED_WITHIN_S
        pause_s = CANCELLED_POLL_S
        run, _ = await self.get(run_id)
        while run.state not in FINAL_STATES and run.ending is None and self._clock.monotonic() < deadline_s:
            await asyncio.sleep(pause_s)
            pause_s *= CANCELLED_POLL_GROWTH
            run, _ = await self.get(run_id, consistency="local")
        return run

    # --- Redrive

    async def redrive(self, run_id: str) -> Run:
        """Retry a dead run with the job's current definition. Raise Conflict if that is not possible."""

        async def read() -> Newest:
            return Newest([(await self.get(run_id))[0]])

        with self._reads.open_at(0) as (view, _):
            stored = view.run(run_id)
        if stored is not None:
            await self._restore_relatives(stored)
        reply = await self._propose_redrive(run_id)
        if reply.code == "unknown_run":
            (run,), _ = await self._restore(read)
            if run.state is not RunState.DEAD:
                reply = PlainReply(code="illegal_state", detail=run.state.value)
            else:
                await self._restore_relatives(run)
                reply = await self._propose_redrive(run_id)
        if reply.code == "unknown_run":
            raise Conflict(f"Run {run_id} cannot be redriven: its job is deleted, or its backfill has expired.")
        _check_found(reply, run_id)
        if reply.code == "unknown_job":
            raise Conflict(f"Run {run_id} cannot be redriven: its job is deleted.")
        if reply.code == "backlog":
            raise Conflict(f"Run {run_id} cannot be redriven now: its job has too many waiting runs. Retry later.")
        if reply.detail == MOVED:
            raise Conflict(f"Run {run_id} cannot be redriven: its job was moved to another time. Dismiss the run.")
        if reply.detail == PARENT_ENDED:
            raise Conflict(
                f"Run {run_id} cannot be redriven: its parent was cancelled or has expired. Run the job again."
            )
        if reply.code == "illegal_state":
            raise Conflict(f"Run {run_id} is {reply.detail}; only dead runs can be redriven.")
        expect_ok(reply)
        return (await read_after_commit("The run was redriven", self.get(run_id)))[0]

    async def redrive_dead(
        self,
        *,
        team: str | None = None,
        job_id: str | None = None,
        cause: str | None = None,
        application: str | None = None,
        task: str | None = None,
        as_of: int = STAMP_MAX,
        cursor: str | None = None,
    ) -> RedrivenResponse:
        """Redrive up to 1,000 listed runs that were dead at `as_of`, newest first. Count those that are rejected.

        An `at_most_once` run that may have done its work is counted and left out. Only `redrive` repeats it.
        """
        if (team is None) == (job_id is None):
            raise Invalid(errors=[FieldError(path="team", message="set exactly one of team and job_id")])
        listing = f"dead runs of {job_id or team} to redrive"
        where = DeadFilter(team=team, job_id=job_id, cause=cause, application=application, task=task)
        before_id = before_cursor(Selection(), decode_cursor(listing, cursor)).before_id

        async def read() -> Newest:
            return (await listed_runs(self._deps, self._history, where, before_id, REDRIVE_MAX, 0, as_of))[0]

        dead, cut_at = await self._restore(read)
        chosen = [run for run in dead if not _is_lost_at_most_once(run)]
        for run in {parent_id_of(run.run_id): run for run in chosen if run.kind is RunKind.NODE}.values():
            await self._restore_relatives(run)

        async def propose(run: Run) -> AnyReply:
            # Someone else may have redriven the run since it was read, and that attempt may have been lost.
            return await self._propose_redrive(run.run_id, as_of=dead_run_of(run).stamp)

        redriven = sum(reply.code == "ok" for reply in await in_slices(propose, chosen))
        return RedrivenResponse(
            redriven=redriven,
            refused=len(chosen) - redriven,
            left_out=len(dead) - len(chosen),
            remaining=bool(cut_at),
            next_cursor=encode_cursor(listing, cut_at),
        )

    async def _restore_relatives(self, run: Run) -> None:
        """Restore the archived runs that a redrive changes too: a node run's parent, or a parent's dead node runs."""
        before_id: str | None = None

        async def read() -> Newest:
            if run.kind is RunKind.NODE:
                return Newest([(await self.get(parent_id_of(run.run_id)))[0]])
            selection = before_cursor(replace(node_runs_of(run), states=DEAD), before_id)
            return (await self._history.newest(selection, REDRIVE_MAX, 0))[0]

        if run.kind is RunKind.NODE or run.fan_out is not None:
            with suppress(NotFound):  # The parent has expired, which the redrive reports.
                while cut_at := (await self._restore(read)).cut_at:
                    before_id = cut_at

    async def _restore(self, read: Callable[[], Awaitable[Newest]]) -> Newest:
        """Read runs, and copy the dead ones that are archived back to LMDB, where they can be redriven."""
        for _ in range(RESTORE_TRIES_MAX):
            with await self._reads.open() as (view, _read):
                sequence = view.history_status().sequence
            found = await read()
            with self._reads.open_at(0) as (view, _read):
                archived = [run for run in found.runs if run.state is RunState.DEAD and view.run(run.run_id) is None]
            restores = [RestoreRun(now_ms=self._clock.wall_ms(), run=run, sequence=sequence) for run in archived]
            if all(reply.code != "version_conflict" for reply in await in_slices(self._proposer.propose, restores)):
                return found
        raise Unavailable("The history archive kept changing during the redrive. Nothing was redriven; retry.")

    async def _propose_redrive(self, run_id: str, as_of: int | None = None) -> AnyReply:
        return await self._proposer.propose(Redrive(now_ms=self._clock.wall_ms(), run_id=run_id, as_of=as_of))

    # --- Reports from targets. Secrets are masked before anything is replicated or stored.

    async def complete(self, run_id: str, *, token: int, completion: Completion) -> Run:
        """Record an attempt's result. Idempotent. Raise Fenced if `token` is not the active attempt's."""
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
            retry=completion.retry or completion.outcome != "failed",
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

    async def heartbeat(
        self, run_id: str, *, token: int, progress: str | None = None, holder: str | None = None
    ) -> Heartbeat:
        """Report that an asynchronous attempt is still running, which resets its heartbeat timeout.

        Raise Fenced if the attempt has ended, or if an earlier heartbeat named another `holder`.
        """
        progress = await self._masked_text(run_id, progress)
        now_ms = self._clock.wall_ms()
        command = commands.Heartbeat(
            now_ms=now_ms, run_id=run_id, token=_clamped(token), progress=progress, holder=holder
        )
        reply = await self._report(command, token)
        assert isinstance(reply, LeaseReply)
        return Heartbeat(until_ms=reply.until_ms)

    async def _report(self, command: Complete | commands.Heartbeat, token: int) -> AnyReply:
        reply = await self._proposer.propose(command, lane=Lane.WORK)  # as urgent as a worker's own reports
        if reply.code == "unknown_run":
            run, _ = await self.get(command.run_id)  # it may be archived
            is_repeat = isinstance(command, Complete) and is_repeated_completion(run, command)
            reply = PlainReply() if is_repeat else PlainReply(code="fenced", detail=run.state.value)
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
        return retry_at_ms(job, run.backoffs + 1, now_ms=now_ms, retry_after_s=None, random=self._deps.random)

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
        return self._secrets.values(job)


def _clamped(token: int) -> int:
    """Clamp a client's fencing token to the range that a command can encode. No attempt has either limit as token."""
    return min(max(token, 0), INT_MAX)


def _check_found(reply: AnyReply, run_id: str) -> None:
    if reply.code in ("unknown_run", "malformed"):
        raise NotFound.of("run", run_id)


def _is_lost_at_most_once(run: Run) -> bool:
    """Return whether a dead `at_most_once` run started an attempt whose result is not known.

    Its reason does not tell: a lost attempt can also end in `run_timeout`, and a quarantine records no attempt.
    """
    if run.delivery != "at_most_once":
        return False
    if run.attempts and run.attempts[-1].attempt == run.attempt:
        return run.attempts[-1].outcome in (AttemptOutcome.LOST, AttemptOutcome.TIMED_OUT)
    return run.started_ms is not None
