"""What clients do about ticks that are past: plan backfills, begin them, cancel them."""

from __future__ import annotations

from chaos.history.events import BackfillRange
from chaos.history.tick_oracle import period_ms_of
from chaos.workload.client_state import Known
from chaos.workload.requests import Requests, as_json
from node.interface import HttpTarget, JobRequest, OverlapPolicy

CANCELLED_AT_ONCE = 0.3
"""Fraction of the backfills that are cancelled right after their start: most are over before a later cancel."""
POLICIES: tuple[OverlapPolicy | None, ...] = (None, None, "allow", "skip", "queue_all", "replace")
TICKS_MAX, LASTING_TICKS_MAX = 8, 2
MANY, MANY_TICKS = 0.15, 90
"""Part of the backfills of instant jobs that make more runs than may be outstanding at once, and how many."""
SINCE_S = (1.5, 20.0)
"""How long ago the range of a backfill ended; sometimes it is within what the job was there for."""


class Backfills:
    """Of one client. `epoch_ms`: the right unix time when its clock was 0."""

    def __init__(self, requests: Requests, known: Known, epoch_ms: int) -> None:
        self._requests = requests
        self._dice = requests.rng
        self._known = known
        self._epoch_ms = epoch_ms

    async def plan(self) -> None:
        """A dry run: it says what would be run, and runs nothing."""
        asked = self._range()
        if asked is not None:
            job_id, from_ms, to_ms = asked.job_id, asked.from_ms, asked.to_ms
            call = lambda scheduler: scheduler.backfills.plan(job_id, from_ms=from_ms, to_ms=to_ms)  # noqa: E731
            await self._requests.repeat("plan", call, backfill_range=asked)

    async def start(self) -> None:
        asked = self._range()
        if asked is None:
            return
        key, policy = self._requests.key(), self._dice.choice(POLICIES)
        args = self._requests.maybe_args()
        begun = await self._requests.repeat(
            "backfill",
            lambda scheduler: scheduler.backfills.start(
                asked.job_id,
                from_ms=asked.from_ms,
                to_ms=asked.to_ms,
                args=args,
                overlap_policy=policy,
                idempotency_key=key,
            ),
            backfill_range=asked,
            job_id=asked.job_id,
            args=as_json(args),
            overlap_policy=policy,
        )
        if begun is not None:
            self._known.backfills.append(begun.backfill.backfill_id)
            if self._dice.random() < CANCELLED_AT_ONCE:
                await self._cancel(self._known.backfills.pop())

    async def cancel(self) -> None:
        if self._known.backfills:
            await self._cancel(self._known.backfills.pop(self._dice.randrange(len(self._known.backfills))))

    async def _cancel(self, backfill_id: str) -> None:
        call = lambda scheduler: scheduler.backfills.cancel(backfill_id, reason="chaos")  # noqa: E731
        await self._requests.repeat("cancel_backfill", call, subject=backfill_id)

    def _range(self) -> BackfillRange | None:
        """Of one of the jobs that it made: a few of its ticks, some seconds or minutes ago."""
        known = [(draft, job_id) for draft, _, job_id in self._known.made if job_id in self._known.jobs]
        if not known:
            return None
        draft, job_id = self._dice.choice(known)
        schedule = [draft.schedule] if isinstance(draft.schedule, str) else draft.schedule or []
        period_ms = period_ms_of(schedule) or 60_000
        to_ms = self._epoch_ms + round(1000 * (self._requests.now() - self._dice.uniform(*SINCE_S)))
        return BackfillRange(job_id=job_id, from_ms=to_ms - self._ticks(draft) * period_ms, to_ms=to_ms)

    def _ticks(self, draft: JobRequest) -> int:
        """What is soon done may be many."""
        if isinstance(draft.target, HttpTarget):
            return self._dice.randint(1, TICKS_MAX if draft.target.url.endswith("/quick") else LASTING_TICKS_MAX)
        many = draft.overlap_policy == "allow" and self._dice.random() < MANY
        return MANY_TICKS if many else self._dice.randint(1, TICKS_MAX)
