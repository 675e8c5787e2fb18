"""Backfill operations: dry run, start and cancel."""

from __future__ import annotations

from chaos.history.events import BackfillRange
from chaos.history.tick_oracle import period_ms_of
from chaos.workload.client_state import ClientState
from chaos.workload.requests import Requests, as_json
from statemachine.model.job_spec import JobRequest, OverlapPolicy
from statemachine.model.targets import HttpTarget

CANCELLED_AT_ONCE = 0.3
"""Fraction of backfills that are cancelled immediately. Most would finish before a later cancellation."""
POLICIES: tuple[OverlapPolicy | None, ...] = (None, None, "allow", "skip", "queue_all", "replace")
TICKS_MAX, LASTING_TICKS_MAX = 8, 2
MANY, MANY_TICKS = 0.15, 90
"""Fraction of noop jobs' backfills that are large, and their tick count, which exceeds the outstanding run limit."""
SINCE_S = (1.5, 20.0)
"""Bounds on how long ago a backfill's range ended. Some ranges overlap the job's lifetime."""


class Backfills:
    """One client's backfill operations. `epoch_ms` is the Unix time at 0 s on the test clock."""

    def __init__(self, requests: Requests, known: ClientState, epoch_ms: int) -> None:
        self._requests = requests
        self._dice = requests.rng
        self._state = known
        self._epoch_ms = epoch_ms

    async def plan(self) -> None:
        """Request a dry run."""
        requested = self._range()
        if requested is not None:
            job_id, from_ms, to_ms = requested.job_id, requested.from_ms, requested.to_ms
            call = lambda scheduler: scheduler.backfills.plan(job_id, from_ms=from_ms, to_ms=to_ms)  # noqa: E731
            await self._requests.repeat("plan", call, backfill_range=requested)

    async def start(self) -> None:
        requested = self._range()
        if requested is None:
            return
        key, policy = self._requests.key(), self._dice.choice(POLICIES)
        args = self._requests.maybe_args()
        started = await self._requests.repeat(
            "backfill",
            lambda scheduler: scheduler.backfills.start(
                requested.job_id,
                from_ms=requested.from_ms,
                to_ms=requested.to_ms,
                args=args,
                overlap_policy=policy,
                idempotency_key=key,
            ),
            backfill_range=requested,
            job_id=requested.job_id,
            args=as_json(args),
            overlap_policy=policy,
        )
        if started is not None:
            self._state.backfills.append(started.backfill.backfill_id)
            if self._dice.random() < CANCELLED_AT_ONCE:
                await self._cancel(self._state.backfills.pop())

    async def cancel(self) -> None:
        if self._state.backfills:
            await self._cancel(self._state.backfills.pop(self._dice.randrange(len(self._state.backfills))))

    async def _cancel(self, backfill_id: str) -> None:
        call = lambda scheduler: scheduler.backfills.cancel(backfill_id, reason="chaos")  # noqa: E731
        await self._requests.repeat("cancel_backfill", call, subject=backfill_id)

    def _range(self) -> BackfillRange | None:
        """Choose a recent range of ticks of one of the client's jobs, or return None if it has no jobs."""
        known = [(definition, job_id) for definition, _, job_id in self._state.created if job_id in self._state.jobs]
        if not known:
            return None
        definition, job_id = self._dice.choice(known)
        schedule = [definition.schedule] if isinstance(definition.schedule, str) else definition.schedule or []
        period_ms = period_ms_of(schedule) or 60_000
        to_ms = self._epoch_ms + round(1000 * (self._requests.now() - self._dice.uniform(*SINCE_S)))
        return BackfillRange(job_id=job_id, from_ms=to_ms - self._ticks(definition) * period_ms, to_ms=to_ms)

    def _ticks(self, definition: JobRequest) -> int:
        """Choose the number of ticks to backfill: the faster the target, the more."""
        if isinstance(definition.target, HttpTarget):
            return self._dice.randint(1, TICKS_MAX if definition.target.url.endswith("/quick") else LASTING_TICKS_MAX)
        many = definition.overlap_policy == "allow" and self._dice.random() < MANY
        return MANY_TICKS if many else self._dice.randint(1, TICKS_MAX)
