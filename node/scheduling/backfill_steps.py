"""Advance the backfills in this node's buckets by proposing their next runs.

As in the ticker, each proposal is a compare-and-set, so after a lost response it is enough to reread the state.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping

from executor.base import watchdog
from executor.base.fair_queue import FairQueue
from node.base.isolation import contain
from node.policy.excluded_days import next_allowed
from node.policy.plans import Plan, make_plan
from node.policy.timeline import without_edits
from node.scheduling.ticker import BACKLOG_MS, ERROR_DELAY_MS, STEP_S
from statemachine.model.limits import BACKFILL_OUTSTANDING_MAX, BACKFILL_SLICE_MAX
from statemachine.model.records import Backfill, Job
from statemachine.protocol.commands import StepBackfill
from statemachine.queries.read_view import ReadView
from statemachine.store.keys import bucket_of

POLL_EVERY_MS = 200
"""Interval at which active backfills are read."""
STEPS_IN_FLIGHT_MAX = 16
"""Maximum backfill steps in flight, so that they do not crowd out the ticker's commands."""


class BackfillSteps:
    """Proposer of steps for the backfills in this node's buckets. Call `on_result` for each."""

    def __init__(self, *, node: str, monotonic: Callable[[], float] = lambda: 0.0) -> None:
        self._monotonic = monotonic
        self._turns: dict[str, int] = {}
        """The turn in which each backfill was last served."""
        self._turn = 0
        self._node = node
        self._next_poll_ms = 0
        self._last_ms = 0
        self._waits: dict[str, int | None] = {}
        """Time until which each backfill is skipped, or None while its step is in flight."""

    def on_result(self, now_ms: int, backfill_id: str, code: str | None) -> None:
        """Record the result code of a backfill's step, or None if there was no response."""
        self._waits[backfill_id] = now_ms + (0 if code == "ok" else BACKLOG_MS)

    def step(self, now_ms: int, view: ReadView, owned: Mapping[int, int]) -> list[StepBackfill]:
        """Return the steps to propose. `owned` maps this node's buckets to their epochs."""
        if self._last_ms <= now_ms < self._next_poll_ms or not owned:
            return []
        self._waits = {
            key: until
            for key, until in self._waits.items()
            if until is None or now_ms < until <= now_ms + ERROR_DELAY_MS
        }
        self._last_ms, self._next_poll_ms = now_ms, now_ms + POLL_EVERY_MS
        steps: list[StepBackfill] = []
        capacity = STEPS_IN_FLIGHT_MAX - sum(until is None for until in self._waits.values())
        backfills = self._in_fair_order(view.active_backfills())
        deadline_s = self._monotonic() + STEP_S
        for backfill in backfills:
            if len(steps) >= capacity or self._monotonic() >= deadline_s:
                break
            self._turns[backfill.backfill_id] = self._turn = self._turn + 1
            if (step := self._maybe_step(now_ms, view, backfill, owned)) is not None:
                steps.append(step)
        return steps

    def _in_fair_order(self, active: Iterable[Backfill]) -> list[Backfill]:
        """Interleave the teams; the least recently served team and backfill go first."""
        backfills = list(active)
        self._turns = {backfill.backfill_id: self._turns.get(backfill.backfill_id, 0) for backfill in backfills}
        by_team: dict[str, list[Backfill]] = {}
        for backfill in sorted(backfills, key=lambda candidate: self._turns[candidate.backfill_id]):
            by_team.setdefault(backfill.team, []).append(backfill)
        queue: FairQueue[str, Backfill] = FairQueue()
        for team in sorted(by_team, key=lambda team: self._turns[by_team[team][-1].backfill_id]):
            queue.extend(team, by_team[team])
        return queue.take(len(queue))

    def _maybe_step(
        self, now_ms: int, view: ReadView, backfill: Backfill, owned: Mapping[int, int]
    ) -> StepBackfill | None:
        epoch = owned.get(bucket_of(backfill.job_id))
        if epoch is None or backfill.backfill_id in self._waits or watchdog.pause_s(backfill.team):
            return None
        try:
            due_ms, next_ms, version, previous_ms = watchdog.call(
                backfill.team, backfill.job_id, self._next, view, backfill
            )
        except Exception as error:
            contain("backfill", f"backfill {backfill.backfill_id}", error)
            self._waits[backfill.backfill_id] = now_ms + ERROR_DELAY_MS
            return None
        if next_ms == backfill.next_ms and not (
            next_ms is None and not view.backfill_outstanding(backfill.backfill_id)
        ):
            return None
        self._waits[backfill.backfill_id] = None
        return StepBackfill(
            now_ms=now_ms,
            node=self._node,
            epoch=epoch,
            backfill_id=backfill.backfill_id,
            job_version=version,
            expected_ms=backfill.next_ms,
            due_ms=due_ms,
            next_ms=next_ms,
            previous_ms=previous_ms,
        )

    def _next(self, view: ReadView, backfill: Backfill) -> tuple[tuple[int, ...], int | None, int, int]:
        """Return the ticks to create runs for, the tick after them, the job version and `StepBackfill.previous_ms`."""
        job = view.job(backfill.job_id)
        if job is None or job.deleted_ms is not None:
            return (), None, 0, 0  # The job was deleted, so any step ends the backfill.
        if backfill.next_ms is None:
            return (), None, job.version, 0
        plan = backfill_plan(view, job)
        capacity = BACKFILL_OUTSTANDING_MAX - view.backfill_outstanding(backfill.backfill_id)
        ticks_ms, next_ms = ticks_of(plan, backfill.next_ms, backfill.to_ms, min(capacity, BACKFILL_SLICE_MAX))
        previous_ms = tick_before(plan, ticks_ms[0]) if ticks_ms and job.uses_previous_success else 0
        return tuple(ticks_ms), next_ms, job.version, previous_ms


def backfill_plan(view: ReadView, job: Job) -> Plan:
    """Return a plan in which the job's current schedule and calendars apply at all times."""
    return make_plan(view, without_edits(job))


def tick_before(plan: Plan, tick_ms: int) -> int:
    """Return the last allowed tick before the allowed tick `tick_ms`, or 0 if there is none."""
    return bisect_left(
        range(tick_ms), tick_ms, key=lambda at_ms: next_allowed(plan.timeline.ticks, plan.excluded, at_ms) or tick_ms
    )


def ticks_of(plan: Plan, from_ms: int, to_ms: int, count_max: int) -> tuple[list[int], int | None]:
    """Return up to `count_max` allowed ticks in [from_ms, to_ms), and the next one in that range if there is one."""
    ticks_ms: list[int] = []
    tick_ms = next_allowed(plan.timeline.ticks, plan.excluded, from_ms - 1)
    while tick_ms is not None and tick_ms < to_ms and len(ticks_ms) < count_max:
        ticks_ms.append(tick_ms)
        tick_ms = next_allowed(plan.timeline.ticks, plan.excluded, tick_ms)
    return ticks_ms, tick_ms if tick_ms is not None and tick_ms < to_ms else None
