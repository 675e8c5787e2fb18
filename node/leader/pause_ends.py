"""Resume the jobs whose pause has run out. Active on the leader only.

The times are in the replicated state and each resume is a compare-and-set, so a new leader simply continues.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from itertools import islice, takewhile

from executor.base import watchdog
from executor.base.fair_queue import FairQueue
from node.base.clock import Clock
from node.base.isolation import contain
from node.policy.resume_point import resume_point, timed_resume_from
from statemachine.protocol.commands import AnyReply, Command, ResumeJob
from statemachine.queries.read_view import ReadView
from statemachine.reader import StateReader

RESUMES_MAX = 100
"""Resumes in flight."""
READ_AHEAD = 100
"""Index rows read for each resume, so that a pass soon finds the teams behind another team's backlog."""
RETRY_EVERY_S = 1.0
"""Pause after a pass that left a job paused, such as a quarantined one."""


class PauseEnds:
    """Passes over the pauses that have run out. `commit` proposes a command for a purpose, and may return None."""

    def __init__(
        self, reader: StateReader, clock: Clock, commit: Callable[[Command, str], Awaitable[AnyReply | None]]
    ) -> None:
        self._reader = reader
        self._clock = clock
        self._commit = commit
        self._is_busy = False

    def is_due(self, view: ReadView, now_ms: int) -> bool:
        """Return whether a pass should start. This is one seek, whatever the number of jobs."""
        first = None if self._is_busy else next(view.job_index().pause_ends(), None)
        return first is not None and first[0] <= now_ms

    async def resume_all(self) -> None:
        """Make one pass, in which teams take turns. A job that cannot be resumed does not hold up the others."""
        self._is_busy, is_complete = True, True
        ends = self._in_turns()
        try:
            while batch := list(islice(ends, RESUMES_MAX)):
                is_complete &= all(await asyncio.gather(*(self._resume(*end) for end in batch)))
            if not is_complete:
                await asyncio.sleep(RETRY_EVERY_S)
        finally:
            self._is_busy = False

    def _in_turns(self) -> Iterator[tuple[int, str, str]]:
        """Yield (end, job id, team) for the pauses that have run out, from each team in turn."""
        queue: FairQueue[str, tuple[int, str, str]] = FairQueue()
        after = (0, "")
        while True:
            for until_ms, job_id, team in self._ended_after(after):
                queue.push(team, (until_ms, job_id, team))
                after = until_ms, job_id
            if not queue:
                return
            yield queue.pop()

    def _ended_after(self, after: tuple[int, str]) -> Sequence[tuple[int, str, str]]:
        now_ms = self._clock.wall_ms()
        with self._reader.read_view() as view:
            return list(islice(takewhile(lambda end: end[0] <= now_ms, view.job_index().pause_ends(after)), READ_AHEAD))

    async def _resume(self, until_ms: int, job_id: str, team: str) -> bool:
        await watchdog.wait(team)
        try:
            command = watchdog.call(team, job_id, self._command, until_ms, job_id)
        except Exception as error:
            contain("schedule", f"job {job_id}", error)
            return False
        if command is None or (reply := await self._commit(command, f"resume job {job_id}")) is None:
            return False
        return reply.code == "ok"

    def _command(self, until_ms: int, job_id: str) -> ResumeJob | None:
        now_ms = self._clock.wall_ms()
        with self._reader.read_view() as view:
            job = view.job(job_id)
            if job is None or job.paused_until_ms != until_ms or job.quarantine is not None:
                return None
            first_ms, skip = resume_point(view, job, timed_resume_from(job), now_ms)
        return ResumeJob(
            now_ms=now_ms,
            job_id=job_id,
            expected_version=job.version,
            first_due_ms=first_ms,
            skip=skip,
        )
