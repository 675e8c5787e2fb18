"""Backfills as the API knows them: planned, started, listed, cancelled."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from hashlib import blake2b
from typing import Any

from node.base.clock import Clock
from node.cron.schedule import instant_text
from node.interface import (
    REASON_LENGTH_MAX,
    BackfillPage,
    BackfillPlan,
    BackfillView,
    Conflict,
    Consistency,
    FieldError,
    Invalid,
    NotFound,
)
from node.policy.excluded_days import ExcludedDays
from node.policy.plans import excluded_days_of
from node.policy.validation import make_plan, parse_args
from node.service.core.cursors import backfills_of
from node.service.core.pages import page_of
from node.service.core.proposer import Proposing, expect_ok, other_body, seen_afterwards
from node.service.core.reads import Reads, live_job
from node.service.core.scans import in_turns
from statemachine.model.job_spec import OverlapPolicy
from statemachine.model.limits import BACKFILLS_ACTIVE_MAX
from statemachine.protocol.commands import BackfillReply, CancelBackfill, StartBackfill
from statemachine.queries.read_view import ReadView

PLAN_PART_MS = 366 * 86_400_000
"""The time span that a dry run counts without yielding."""


class Backfills:
    """Reads and changes of backfills."""

    def __init__(self, *, reads: Reads, writes: Proposing, clock: Clock, make_id: Callable[[], str]) -> None:
        self._reads = reads
        self._writes = writes
        self._clock = clock
        self._make_id = make_id

    async def plan(self, job_id: str, *, from_ms: int, to_ms: int) -> BackfillPlan:
        """Count the ticks on open days, yielding to the event loop between parts of the range."""
        _check_range(from_ms, to_ms, self._clock.wall_ms())
        index = await self._reads.stand_at()
        with self._reads.open_at(index) as (snapshot, _):
            job = live_job(snapshot, job_id)
            closed = excluded_days_of(snapshot, job)
        ticks = make_plan(job).ticks
        count, first_ms, last_part = 0, None, None
        async for begin_ms, end_ms in in_turns(_open_parts(closed, from_ms, to_ms)):
            if found := ticks.count_between(begin_ms - 1, end_ms - 1):
                first_ms = first_ms if count else ticks.next(begin_ms - 1)
                last_part = (begin_ms - 1, end_ms - 1)
                count += found
        last_ms = None if last_part is None else ticks.last_between(*last_part)
        return BackfillPlan(count=count, first_ms=first_ms, last_ms=last_ms)

    async def start(
        self,
        job_id: str,
        *,
        from_ms: int,
        to_ms: int,
        args: Any,
        overlap_policy: OverlapPolicy | None,
        idempotency_key: str | None,
    ) -> BackfillView:
        own_args = None if args is None else parse_args(args)
        now_ms = self._clock.wall_ms()
        _check_range(from_ms, to_ms, now_ms)
        body = f"backfill\0{job_id}\0{from_ms}\0{to_ms}\0{overlap_policy}\0".encode() + (own_args or b"")
        command = StartBackfill(
            now_ms=now_ms,
            backfill_id=self._make_id(),
            job_id=job_id,
            from_ms=from_ms,
            to_ms=to_ms,
            args=own_args,
            overlap_policy=overlap_policy,
            idempotency_key=idempotency_key,
            body_digest=blake2b(body, digest_size=16).digest(),
        )
        reply = await self._writes.propose(command)
        if reply.code == "unknown_job":
            raise NotFound(f"There is no job {job_id}.")
        if reply.code == "idempotency_conflict":
            raise other_body()
        if reply.code == "backfills_limit":
            raise Conflict(
                f"The team has used its share of {BACKFILLS_ACTIVE_MAX} running backfills; wait for one, or cancel it."
            )
        if reply.code != "existing":
            expect_ok(reply)
        assert isinstance(reply, BackfillReply) and reply.backfill_id is not None
        return await seen_afterwards("The backfill was started", self._backfill(reply.backfill_id))

    async def cancel(self, backfill_id: str, *, reason: str | None) -> BackfillView:
        if len(reason or "") > REASON_LENGTH_MAX or not (reason or "").isprintable():
            message = f"must be at most {REASON_LENGTH_MAX} printable characters"
            raise Invalid(errors=[FieldError(path="reason", message=message)])
        command = CancelBackfill(now_ms=self._clock.wall_ms(), backfill_id=backfill_id, reason=reason)
        reply = await self._writes.propose(command)
        if reply.code in ("unknown_backfill", "malformed"):
            raise NotFound(f"There is no backfill {backfill_id}.")
        if reply.code == "illegal_state":
            raise Conflict(f"Backfill {backfill_id} is {reply.detail}.")
        expect_ok(reply)
        return await seen_afterwards("The backfill is cancelled", self._backfill(backfill_id))

    async def of_job(self, job_id: str, *, limit: int, cursor: str | None, consistency: Consistency) -> BackfillPage:
        def views_after(snapshot: ReadView, after: str | None) -> Iterator[BackfillView]:
            if snapshot.job(job_id) is None:
                raise NotFound(f"There is no job {job_id}.")
            for one in snapshot.backfills_of(job_id, after):
                yield BackfillView(backfill=one, outstanding=_outstanding(snapshot, one.backfill_id))

        page = await page_of(
            self._reads,
            backfills_of(job_id),
            views_after,
            lambda view: view.backfill.backfill_id,
            limit=limit,
            cursor=cursor,
            consistency=consistency,
        )
        return BackfillPage(items=page.items, next_cursor=page.next_cursor, read=page.read)

    async def one(self, backfill_id: str) -> BackfillView:
        index = await self._reads.stand_at()
        with self._reads.open_at(index) as (snapshot, _):
            found = snapshot.backfill(backfill_id)
            if found is None:
                raise NotFound(f"There is no backfill {backfill_id}.")
            return BackfillView(backfill=found, outstanding=_outstanding(snapshot, backfill_id))

    async def _backfill(self, backfill_id: str) -> BackfillView:
        index = await self._reads.stand_at()
        with self._reads.open_at(index) as (snapshot, _):
            found = snapshot.backfill(backfill_id)
            assert found is not None, "a backfill that was answered exists"
            return BackfillView(backfill=found, outstanding=_outstanding(snapshot, backfill_id))


def _open_parts(closed: ExcludedDays | None, from_ms: int, to_ms: int) -> Iterator[tuple[int, int]]:
    """Split a range into half-open parts of at most PLAN_PART_MS that contain no excluded day."""
    excluded = [] if closed is None else closed.spans(from_ms, to_ms)
    for closed_ms, reopened_ms in (*excluded, (to_ms, to_ms)):
        for begin_ms in range(from_ms, closed_ms, PLAN_PART_MS):
            yield begin_ms, min(begin_ms + PLAN_PART_MS, closed_ms)
        from_ms = reopened_ms


def _outstanding(snapshot: ReadView, backfill_id: str) -> int:
    return snapshot.backfill_outstanding(backfill_id)


def _check_range(from_ms: int, to_ms: int, now_ms: int) -> None:
    if from_ms >= to_ms:
        raise Invalid(errors=[FieldError(path="to", message="must be after from; it is exclusive")])
    if to_ms > now_ms:
        message = f"is to come; a backfill is for what is past, at most to {instant_text(now_ms)}"
        raise Invalid(errors=[FieldError(path="to", message=message)])
