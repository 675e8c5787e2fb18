"""The one way in which pauses, resumes and deletes reach the log, for one job or for many."""

from collections.abc import Sequence
from itertools import batched, chain
from typing import NamedTuple

from node.interface.errors import HoraeError, PreconditionFailed, Quarantined
from node.interface.jobs import JobName
from node.service.core.paging import in_turns
from node.service.core.proposer import expect_ok, in_slices
from node.service.core.reads import live_job
from node.service.jobs.creates import SHARED_ERRORS
from node.service.jobs.writes import RETRY_CODES, JobWriter, contended, new_version, or_error, require_waiting_client
from node.service.state_changes import Delete, StateChange
from raftlog.base.interface import Lane
from statemachine.protocol.commands import (
    CHANGED_JOBS_MAX,
    AnyReply,
    ChangeJobs,
    ChangeJobsReply,
    DeleteJob,
    PauseJob,
    ResumeJob,
)
from statemachine.queries.read_view import ReadView

READS_PER_VIEW = 32
"""Jobs that are read without yielding. One view for all would be a scan, and a pause must not wait for other scans."""

type _Command = PauseJob | ResumeJob | DeleteJob


class Committed(NamedTuple):
    """A job and its version after a change, and whether the change has made that version."""

    job_id: str
    version: int
    is_news: bool


class _Prepared(NamedTuple):
    """The command of a change, and the version of the job from which it was built."""

    command: _Command
    version: int


class JobCommits(JobWriter):
    """The part of the job service that commits changes of state, without waiting until they are effective."""

    async def commit_changes(self, changes: Sequence[StateChange]) -> Sequence[Committed | HoraeError]:
        """Pause, resume or delete different jobs independently of each other. Return the result or error of each.

        Commands depend on what was read, so the state machine rejects them if the job has changed or fired since. They
        are then rebuilt.
        """
        results: dict[int, Committed | HoraeError] = {}
        waiting = dict(enumerate(changes))
        async for _ in self._tries():
            try:
                results |= await self._try_changes(waiting)
            except HoraeError as error:
                results |= dict.fromkeys(waiting, error)
            waiting = {number: change for number, change in waiting.items() if number not in results}
            if not waiting:
                break
        return [results.get(number) or contended() for number in range(len(changes))]

    async def _try_changes(self, changes: dict[int, StateChange]) -> dict[int, Committed | HoraeError]:
        """Return the results by the keys of `changes`, without those whose commands must be rebuilt."""
        results: dict[int, Committed | HoraeError] = {}
        prepared: dict[int, _Prepared] = {}
        index = await self._reads.read_index()
        with self._reads.open_at(index) as (view, _):
            group_size = CHANGED_JOBS_MAX if view.cluster_version() >= 8 else 1
        now_ms = self._clock.wall_ms()
        async for part in in_turns(batched(changes.items(), READS_PER_VIEW, strict=False)):
            with self._reads.open_at(index) as (view, _):
                for number, change in part:
                    try:
                        prepared[number] = _prepare(view, change, now_ms)
                    except HoraeError as error:
                        results[number] = error.with_traceback(None)
        require_waiting_client()
        groups = list(batched((one.command for one in prepared.values()), group_size, strict=False))
        replies = chain.from_iterable(await in_slices(self._propose_group, groups))
        for (number, one), reply in zip(prepared.items(), replies, strict=True):
            try:
                if committed := _committed(changes[number], one, reply):
                    results[number] = committed
            except HoraeError as error:
                results[number] = error.with_traceback(None)
        return results

    async def _propose_group(self, commands: Sequence[_Command]) -> Sequence[AnyReply | HoraeError]:
        """Propose the commands as one. Return the reply or the error of each."""
        if len(commands) == 1:
            return [await self._propose_alone(commands[0])]
        try:
            group = ChangeJobs(now_ms=commands[0].now_ms, changes=tuple(commands))
            reply = await self._proposer.propose(group, lane=self._lane_of(*commands))
            expect_ok(reply)
        except HoraeError as error:
            if not error.definite or isinstance(error, SHARED_ERRORS):
                return [error] * len(commands)
            return await in_slices(self._propose_alone, commands)  # One job may be the cause of the error.
        assert isinstance(reply, ChangeJobsReply)
        return reply.replies

    async def _propose_alone(self, command: _Command) -> AnyReply | HoraeError:
        return await or_error(self._proposer.propose(command, lane=self._lane_of(command)))

    def _lane_of(self, *commands: _Command) -> Lane:
        # Deleting frees disk space, so it must work while client writes are rejected for lack of it.
        is_delete = all(type(command) is DeleteJob for command in commands)
        return Lane.WORK if is_delete and self._deps.log.status.rejects_clients else Lane.CLIENT


def _prepare(view: ReadView, change: StateChange, now_ms: int) -> _Prepared:
    job = live_job(view, change.job_id)
    if job.quarantine is not None and type(change) is not Delete:
        raise Quarantined
    return _Prepared(change.command(view, job, now_ms), job.version)


def _committed(change: StateChange, prepared: _Prepared, reply: AnyReply | HoraeError) -> Committed | None:
    """Return the result of a command, or None if it must be rebuilt. Raise the error for its rejection."""
    if isinstance(reply, HoraeError):
        raise reply
    if reply.code == "version_conflict" and change.expected_version is not None:
        raise PreconditionFailed
    if reply.code in RETRY_CODES or (reply.code == "unknown_job" and isinstance(change.job_id, JobName)):
        return None
    job_id = prepared.command.job_id
    version = new_version(job_id, reply)
    return Committed(job_id, version, is_news=version != prepared.version or reply.code == "existing")
