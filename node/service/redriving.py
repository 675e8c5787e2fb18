"""Dead runs tried anew: one, or those of a job or a team, a slice at a time."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from node.base.clock import Clock
from node.interface import Conflict, FieldError, Invalid, NotFound, Redriven, Run
from node.service.core.afterwards import seen_afterwards
from node.service.core.cursors import decode_cursor, encode_cursor, redrivable_of
from node.service.core.proposer import expect_ok
from node.service.core.reads import Reads
from statemachine.protocol.commands import AnyReply, Redrive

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
