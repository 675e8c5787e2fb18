"""The backfill service."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Unpack

from node.cron.schedule import instant_text
from node.interface.errors import Conflict, FieldError, Invalid, NotFound
from node.interface.paging import Page, PageOptions
from node.policy.excluded_days import ExcludedDays
from node.policy.plans import excluded_days_of
from node.policy.timeline import schedule_of, without_edits
from node.policy.validation import parse_args
from node.service.core.base import BaseService
from node.service.core.idempotency import request_digest
from node.service.core.paging import in_turns
from node.service.core.proposer import expect_ok, read_after_commit
from node.service.core.reads import live_job
from statemachine.model.job_spec import OverlapPolicy
from statemachine.model.limits import BACKFILLS_ACTIVE_MAX
from statemachine.model.records import (
    Backfill,
)
from statemachine.protocol.commands import BackfillReply, CancelBackfill, StartBackfill
from statemachine.queries.read_view import ReadView

PLAN_PART_MS = 366 * 86_400_000
"""Length of the time range whose ticks a dry run counts before yielding to the event loop."""


@dataclass(frozen=True, kw_only=True, slots=True)
class BackfillPlan:
    """The number of ticks that a backfill would run, and the first and last of them."""

    count: int
    first_ms: int | None
    last_ms: int | None


@dataclass(frozen=True, kw_only=True, slots=True)
class BackfillView:
    """A backfill and the number of its unfinished runs."""

    backfill: Backfill
    outstanding: int


class Backfills(BaseService):
    """Backfills, which run a job for its ticks in the past range [from_ms, to_ms)."""

    async def plan(self, job_id: str, *, from_ms: int, to_ms: int) -> BackfillPlan:
        """Count the ticks that `start` would run, without changing anything."""
        _check_range(from_ms, to_ms, self._clock.wall_ms())
        with await self._reads.open() as (view, _):
            job = without_edits(live_job(view, job_id))
            excluded = excluded_days_of(view, job)
        ticks = schedule_of(job)
        count, first_ms, last_part = 0, None, None
        async for start_ms, end_ms in in_turns(_allowed_parts(excluded, from_ms, to_ms)):
            if found := ticks.count_between(start_ms - 1, end_ms - 1):
                first_ms = first_ms if count else ticks.next(start_ms - 1)
                last_part = (start_ms - 1, end_ms - 1)
                count += found
        last_ms = None if last_part is None else ticks.last_between(*last_part)
        return BackfillPlan(count=count, first_ms=first_ms, last_ms=last_ms)

    async def start(
        self,
        job_id: str,
        *,
        from_ms: int,
        to_ms: int,
        args: Any = None,
        overlap_policy: OverlapPolicy | None = None,
        idempotency_key: str | None = None,
    ) -> BackfillView:
        """Start a backfill. `overlap_policy` defaults to `allow` if the job uses `allow`, otherwise to `queue_all`."""
        own_args = None if args is None else parse_args(args)
        now_ms = self._clock.wall_ms()
        _check_range(from_ms, to_ms, now_ms)
        command = StartBackfill(
            now_ms=now_ms,
            backfill_id=self._deps.new_id(),
            job_id=job_id,
            from_ms=from_ms,
            to_ms=to_ms,
            args=own_args,
            overlap_policy=overlap_policy,
            idempotency_key=idempotency_key,
            body_digest=request_digest(
                "backfill", job_id=job_id, from_ms=from_ms, to_ms=to_ms, overlap_policy=overlap_policy, args=own_args
            ),
        )
        reply = await self._proposer.propose(command)
        if reply.code == "unknown_job":
            raise NotFound.of("job", job_id)
        if reply.code == "backfills_limit":
            raise Conflict(
                f"The team has used its share of the cluster's {BACKFILLS_ACTIVE_MAX} running backfills. "
                "Wait for one to finish, or cancel one."
            )
        if reply.code != "existing":
            expect_ok(reply)
        assert isinstance(reply, BackfillReply) and reply.backfill_id is not None
        return await read_after_commit("The backfill was started", self.get(reply.backfill_id), may_expire=True)

    async def get(self, backfill_id: str) -> BackfillView:
        """Return a backfill, or raise NotFound."""
        with await self._reads.open() as (view, _):
            found = view.backfill(backfill_id)
            if found is None:
                raise NotFound.of("backfill", backfill_id)
            return _backfill_view(view, found)

    async def list(self, job_id: str, **page: Unpack[PageOptions]) -> Page[BackfillView]:
        """List a job's backfills, oldest first."""

        def items_after(view: ReadView, after: str | None) -> Iterator[BackfillView]:
            if view.job(job_id) is None:
                raise NotFound.of("job", job_id)
            return (_backfill_view(view, backfill) for backfill in view.backfills_of(job_id, after))

        return await self._reads.page(
            f"backfills of {job_id}", items_after, lambda item: item.backfill.backfill_id, page
        )

    async def cancel(self, backfill_id: str, *, reason: str | None = None) -> BackfillView:
        """Stop a backfill and cancel its unfinished runs. Raise Conflict if it has completed."""
        command = CancelBackfill(now_ms=self._clock.wall_ms(), backfill_id=backfill_id, reason=reason)
        reply = await self._proposer.propose(command)
        if reply.code in ("unknown_backfill", "malformed"):
            raise NotFound.of("backfill", backfill_id)
        if reply.code == "illegal_state":
            raise Conflict(f"Backfill {backfill_id} is {reply.detail} and cannot be cancelled.")
        expect_ok(reply)
        return await read_after_commit("The backfill was cancelled", self.get(backfill_id))


def _backfill_view(view: ReadView, backfill: Backfill) -> BackfillView:
    return BackfillView(backfill=backfill, outstanding=view.backfill_outstanding(backfill.backfill_id))


def _allowed_parts(excluded: ExcludedDays | None, from_ms: int, to_ms: int) -> Iterator[tuple[int, int]]:
    """Split a range into half-open parts of at most PLAN_PART_MS that contain no excluded day."""
    spans = [] if excluded is None else excluded.spans(from_ms, to_ms)
    for span_start_ms, span_end_ms in (*spans, (to_ms, to_ms)):
        for start_ms in range(from_ms, span_start_ms, PLAN_PART_MS):
            yield start_ms, min(start_ms + PLAN_PART_MS, span_start_ms)
        from_ms = span_end_ms


def _check_range(from_ms: int, to_ms: int, now_ms: int) -> None:
    if from_ms >= to_ms:
        raise Invalid(errors=[FieldError(path="to", message="must be later than `from`")])
    if to_ms > now_ms:
        message = f"is in the future; a backfill must end by {instant_text(now_ms)}"
        raise Invalid(errors=[FieldError(path="to", message=message)])
