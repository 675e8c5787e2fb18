"""The ticker: turns the ticks in this node's buckets into runs a few seconds before they are due.

Each step continues reading the `due` index up to the look-ahead, so its cost depends on the ticks that are due and not
on the number of jobs. A burst beyond the look-ahead is read separately, in large parts, whenever the queue runs low.
A tick that was deferred or rejected, or follows an overdue one, is looked up by its key, without a new scan.

Each Fire item is a compare-and-set on the job's next tick. Two tickers that both believe they own a job therefore
cannot create duplicate runs, and a tick with an unknown result can simply be read again.
"""

import heapq
import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from math import inf

from msgspec.structs import replace

from executor.base import watchdog
from node.base.config import COVER_MS, NodeConfig
from node.base.isolation import contain
from node.cron.schedule import Schedule
from node.policy.accounts import Account, account_ticks, held_until_ms
from node.policy.backlogged import is_only_backlogged
from node.policy.excluded_days import ExcludedDays
from node.policy.plans import Plan, PlanCache, with_grace_at
from node.policy.skipped_ranges import skip_range, without_recorded
from node.scheduling.due_queue import (
    FIRE_RECORDS_MAX,
    REREAD_DELAY_MAX_MS,
    REREAD_ROWS_PER_MS,
    RETRY_MS,
    SCAN_ROWS_MAX,
    TEAM_TICKS_MAX,
    TickQueue,
    settle_ms,
)
from node.scheduling.look_ahead import LookAhead
from node.scheduling.releases import ReleaseResult, Releases
from raftlog.base.load import BATCHES_MAX, Load
from statemachine.model.clock import is_clock_skewed
from statemachine.model.grace import BELATED_AFTER_MS, grace_ms
from statemachine.model.limits import OUTAGE_MIN_MS
from statemachine.model.records import BUCKETS, Downtime, Interruption, Job, Scheduling, SkipReason
from statemachine.protocol.commands import FIRE_ITEMS_MAX, FIRE_RUNS_MAX, Fire, FireItem, Release
from statemachine.queries.due_index import DuePlace, DueTick, end_of
from statemachine.queries.read_view import ReadView

STEP_S = 0.02
"""Computation after which a step ends."""
FIRES_MAX = 3
"""Full Fires in flight, unless the load allows fewer. A renewal may wait for those of all nodes: 0.15 s of CPU."""
TURNS_WITHIN_MS = 2_500
"""Time before a tick from which it is urgent, and teams take turns: half of the default look-ahead."""
RUN_COST_S = 0.000_05
"""Seconds of computation that use up as much of a team's turn as creating one run."""
RECHECK_EACH_MS = 2
"""Time per waiting tick between two checks of a backlog, so that their cost per second does not grow with its size."""
BACKLOG_RUNS = 10_000
"""Queued and claimed runs in the cluster from which ticks may be deferred."""
WAITED_MS = 10_000
"""Time after its release at which an unstarted run defers its job's ticks. Longer than a failover takes."""
DEFERRED_GAP_S = 3_600
"""Time between ticks from which a job is never deferred. It adds few runs, and the check would read cold pages."""
BACKLOG_FIRE_RUNS_MAX = 8
"""Runs that one Fire creates for a job during a backlog."""
BACKLOG_MS = 1_000
"""The least delay before firing more ticks of a job that already has enough runs waiting."""
LATE_SLOT_SHARE = 0.5
"""The share of the node's slots above which late ticks wait. The Fires in flight take most of the others."""
SLOT_WAIT_MS, SLOT_WAIT_EVERY_MS = 4_000, 5_000
"""The longest wait of late ticks for free slots while the log keeps up, and the time from one wait to the next. One
team's attempts can fill the slots for hours.
"""
ERROR_DELAY_MS = 60_000
"""Delay for a job whose schedule cannot be computed. It stays in the index and counts as overdue."""
CLOCK_STEP_MS = 1_000
"""A wall clock that moves back by more than this is treated as reset, not as gradually adjusted."""

logger = logging.getLogger(__name__)

TickKey = tuple[str, int, int]
"""The job id, job version and due time of a tick."""


@dataclass(frozen=True, kw_only=True, slots=True)
class FireResult:
    """The result of a Fire: one code per item, or None if there was no response."""

    fire: Fire
    codes: Sequence[str] | None


@dataclass(frozen=True, kw_only=True, slots=True)
class DueAdded:
    """Event: a tick or timer was added at a time that the scan may have passed."""

    at_ms: int


@dataclass(frozen=True, kw_only=True, slots=True)
class BucketsReassigned:
    """Event: buckets were reassigned, so ticks that the scan skipped may now belong to this node."""


Memo = dict[tuple[object, ...], tuple[Schedule, ExcludedDays | None, Account]]
"""Cache of `account_ticks` results for one Fire. Keys contain object ids, so the values keep those objects alive."""

TickerEvent = FireResult | ReleaseResult | DueAdded | BucketsReassigned


@dataclass(frozen=True, kw_only=True, slots=True)
class TickerStep:
    """The commands to propose, the time of the next timer, and whether another step should follow at once."""

    fires: Sequence[Fire]
    releases: Sequence[Release]
    wake_ms: int | None
    more: bool


class Ticker:
    """One node's ticker. `on_deferred` is called each time that backpressure defers a job's tick."""

    def __init__(
        self,
        config: NodeConfig,
        plans: PlanCache,
        *,
        monotonic: Callable[[], float] = lambda: 0.0,
        on_deferred: Callable[[], None] = lambda: None,
    ) -> None:
        self._on_deferred = on_deferred
        self._has_backlog = False
        self._monotonic = monotonic
        self._queue = TickQueue()
        self.scheduling = Scheduling()
        """The cluster-wide pause state, which the caller sets before each step."""
        self.load = Load()
        """The load, which the caller sets before each step."""
        self.has_quorum = True
        self.is_yielding = False
        """True while later bursts must wait for the calls and results of a due one. The caller sets it each step."""
        self.expires_leases = True
        """False while targets may not have been able to report. The caller sets it before each step."""
        self._rewind_ms: int | None = None
        self._next_reread_ms = 0
        self._rows_read = 0
        self._node = config.node
        self._plans = plans
        self._look_ahead = LookAhead(config.cluster)
        self._releases = Releases(config.releases_in_flight_max)
        self._rescan_every_ms = round(config.rescan_every_s * 1000)
        self._read_to: DuePlace | None = None
        self._read_all = False
        self._burst_cursors: dict[int, tuple[DuePlace | None, int]] = {}
        """For each open burst: the place up to which it was read, or None at its end, and its probe at that time."""
        self._is_reading_burst = False
        self._timed_from_ms: int | None = None
        """The start of the current sample of the rate. Sampling lasts from when ticks queue until all are fired."""
        self._interruptions: Sequence[Interruption] | None = None
        """The cluster's outages and pauses, read at most once per step."""
        self._rescanned_ms = 0
        self._scan_rows = 0
        """The most rows that a scan has read since the last rescan began."""
        self._last_ms = 0
        self._past_ms = 0
        """The time against which misfires are detected: the earlier of this node's clock and the cluster clock, so that
        one wrong clock cannot cause a misfire.
        """
        self._short_of_slots_ms: int | None = None
        """The time since which late ticks have been waiting for slots."""
        self._records_in_flight = 0
        self._pending: set[TickKey] = set()
        """The ticks that scans ignore: those in flight, in `_unapplied` and in `_postponed`."""
        self._unapplied: list[tuple[int, list[FireItem]]] = []
        """The accepted items of each Fire that the local replica has yet to show, and the time of its result."""
        self._postponed: list[tuple[int, TickKey]] = []
        """A heap of the ticks to look up again, by the time for that."""
        self._catching_up: set[str] = set()
        """Jobs with a catch-up Fire in flight."""

    @property
    def is_caught_up(self) -> bool:
        """True if no tick is waiting for a Fire, and the rate is not being measured."""
        return not self._queue and not self._is_reading_burst and self._timed_from_ms is None

    def step(
        self, now_ms: int, view: ReadView, owned: Mapping[int, int], events: Sequence[TickerEvent] = ()
    ) -> TickerStep:
        """Process `events` and return the commands to propose. `owned` maps this node's buckets to their epochs."""
        if now_ms < self._last_ms - CLOCK_STEP_MS:
            self._on_clock_set_back()
        self._last_ms, self._interruptions = now_ms, None
        self._measure_rate(now_ms, events, len(owned))
        for event in events:
            self._handle(now_ms, event)
        clock_ms = view.clock_at_ms(now_ms)
        if is_clock_skewed(now_ms, clock_ms):
            # This clock is wrong or the state predates an outage. The cluster would reject any command.
            return TickerStep(fires=(), releases=(), wake_ms=None, more=False)
        self._past_ms = now_ms if clock_ms is None else min(now_ms, clock_ms)
        self._maybe_rescan(now_ms)
        firing = owned if self.scheduling.pause is None else {}
        fires = self._fires(now_ms, view, firing)
        self._releases.expires_leases = self.expires_leases
        self._releases.releases_ticks = self.scheduling.pause is None
        # Without a quorum, a Release would commit late, but with a time that makes it look punctual.
        releasing = owned if self.has_quorum else {}
        releases, wake_ms = self._releases.step(now_ms, view, releasing, self._catching_up, self.load)
        is_reading = not self._read_all or (self._is_reading_burst and not self.is_yielding)
        can_fire = self._has_tick_to_fire() and self._may_fire()
        more = bool(firing) and (is_reading or can_fire)
        return TickerStep(fires=fires, releases=releases, wake_ms=wake_ms, more=more)

    def _has_tick_to_fire(self) -> bool:
        return self._queue.can_take(self._firing_until_ms())

    def _firing_until_ms(self) -> float:
        """Firing a later burst would take most of the CPU from the calls of the one that is due, or its results."""
        return self._look_ahead.horizon_ms if self.is_yielding else inf

    def _may_fire(self) -> bool:
        """Count records instead of commands, because a node that is short of CPU time fills less of a Fire per step."""
        return self._records_in_flight < min(self.load.batches(), FIRES_MAX) * self._fire_records_max()

    def _fire_records_max(self) -> int:
        """Return the size of a Fire. Once only one may be in flight, it grows, so that a lagging log gets cheaper."""
        return FIRE_RECORDS_MAX if self.load.batches() > 1 else 2 * FIRE_RECORDS_MAX

    def _measure_rate(self, now_ms: int, events: Sequence[TickerEvent], buckets: int) -> None:
        """Measure the cluster's rate from this node's share. A Fire without a response indicates an outage instead."""
        results = [event.codes for event in events if isinstance(event, FireResult)]
        if results and self._timed_from_ms is not None:
            if buckets and all(results):
                fired = sum(codes.count("ok") for codes in results if codes)
                self._look_ahead.rate.observe(fired * BUCKETS / buckets, max(now_ms - self._timed_from_ms, 0))
            self._timed_from_ms = now_ms

    def _handle(self, now_ms: int, event: TickerEvent) -> None:
        match event:
            case FireResult():
                self._on_fired(now_ms, event)
            case ReleaseResult():
                self._releases.on_result(now_ms, event, self.load)
            case DueAdded():
                self._read_from(event.at_ms)
                self._releases.on_added(event.at_ms)
            case BucketsReassigned():
                self._read_to = None

    def _on_fired(self, now_ms: int, event: FireResult) -> None:
        self._records_in_flight -= _records(event.fire)
        self._catching_up -= {item.job_id for item in event.fire.items}
        codes = event.codes if event.codes is not None else ("no_answer",) * len(event.fire.items)
        accepted = []
        for item, code in zip(event.fire.items, codes, strict=True):
            if code == "ok":
                accepted.append(item)
                continue
            delay_ms = self._backlog_delay_ms() if code == "backlog" else _retry_ms(item, code)
            self._postpone((item.job_id, item.version, item.expected_ms), now_ms + delay_ms)
            if code in ("no_answer", "not_due"):  # It may have been fired, and only a scan finds the next tick.
                self._read_from(item.next_ms or item.expected_ms)
        if accepted:
            self._unapplied.append((now_ms, accepted))

    def _recheck_ms(self, ticks: int) -> int:
        """Return the time between two checks of this many waiting ticks. It grows with the load."""
        return ticks and ticks * RECHECK_EACH_MS * BATCHES_MAX // self.load.batches()

    def _backlog_delay_ms(self) -> int:
        """Return the delay for a job that has enough runs waiting. It grows with the number of such jobs."""
        return min(BACKLOG_MS + self._recheck_ms(len(self._postponed)), WAITED_MS)

    def _postpone(self, key: TickKey, until_ms: int) -> None:
        heapq.heappush(self._postponed, (until_ms, key))

    def _revisit(self, now_ms: int, view: ReadView) -> None:
        """Queue the postponed ticks whose time has come, and the successors of fired ticks that the scan has passed."""
        wanted: list[tuple[str, int]] = []
        while self._postponed and self._postponed[0][0] <= now_ms and len(wanted) < SCAN_ROWS_MAX:
            job_id, _, due_ms = key = heapq.heappop(self._postponed)[1]
            self._pending.discard(key)
            wanted.append((job_id, due_ms))
        passed_ms = -1 if self._read_to is None else self._read_to[0]
        fires, self._unapplied = self._unapplied, []
        for at_ms, items in fires:
            if abs(now_ms - at_ms) < settle_ms(self.load) and view.due_tick(items[0].job_id, items[0].expected_ms):
                self._unapplied.append((at_ms, items))
            else:
                self._pending -= {(item.job_id, item.version, item.expected_ms) for item in items}
                wanted += [(item.job_id, item.next_ms) for item in items if item.next_ms and item.next_ms <= passed_ms]
        for job_id, due_ms in wanted:
            if (tick := view.due_tick(job_id, due_ms)) is not None:
                self._queue.add(tick)

    def _on_clock_set_back(self) -> None:
        """Drop all stored wake-up times. Waiting for them would stall jobs for as long as the clock jumped."""
        self._rescanned_ms = self._next_reread_ms = 0
        self._postponed = sorted((0, key) for _, key in self._postponed)
        self._releases.on_clock_set_back()
        self._look_ahead.reset()

    def _read_from(self, at_ms: int) -> None:
        """Make the next scan go back to `at_ms`, if scanning has already passed that time."""
        if self._read_to is not None and at_ms <= self._read_to[0]:
            self._rewind_ms = at_ms if self._rewind_ms is None else min(at_ms, self._rewind_ms)

    def _maybe_rescan(self, now_ms: int) -> None:
        """Rewind the index scan if needed. A scan finishes first, or the ticks after a backlog would never be read."""
        if self._read_to is not None and (not self._read_all or now_ms < self._next_reread_ms):
            return
        if self._read_to is not None and self._rewind_ms is not None:
            self._read_to = (self._rewind_ms, 0, "")  # before the first tick at that time
        self._rewind_ms = None
        # The rescan only makes up for lost events and full queues. In a backlog, it mostly reads known ticks.
        known = min(
            len(self._queue) + (0 if self._queue.urgent.has_overflowed else len(self._pending)), self._scan_rows
        )
        if now_ms >= self._rescanned_ms + max(self._rescan_every_ms, self._recheck_ms(known)):
            self._rescanned_ms, self._read_to, self._scan_rows = now_ms, None, 0
            self._queue.urgent.forget_overflow()

    def _fires(self, now_ms: int, view: ReadView, owned: Mapping[int, int]) -> list[Fire]:
        self._look_ahead.advance(now_ms, view, owned, self.load.extra_delay_s)
        if not owned:
            self._timed_from_ms = None
            return []
        horizon_ms = self._look_ahead.horizon_ms
        self._queue.urgent_until_ms = now_ms + TURNS_WITHIN_MS
        self._queue.urgent.advance(now_ms)
        if self._pending:
            self._revisit(now_ms, view)
        self._scan(now_ms, horizon_ms, view, owned)
        if not self.is_yielding:
            self._scan_bursts(view, owned)
        self._has_backlog = bool(self._queue) and view.outstanding_runs() >= BACKLOG_RUNS
        self._queue.urgent.hold_late(is_held=self._waits_for_slots(now_ms, view))
        fires: list[Fire] = []
        deadline_s = self._monotonic() + STEP_S
        while self._has_tick_to_fire() and self._may_fire():
            items = self._next_items(now_ms, horizon_ms, view, owned, deadline_s)
            if not items:
                break
            fires.append(Fire(now_ms=now_ms, node=self._node, items=tuple(items)))
            self._records_in_flight += _records(fires[-1])
        if not self._records_in_flight:
            self._timed_from_ms = None
        elif self._queue and self._timed_from_ms is None:
            self._timed_from_ms = now_ms
        return fires

    def _waits_for_slots(self, now_ms: int, view: ReadView) -> bool:
        """Return whether late ticks should stay unfired, because their runs would fill the slots.

        Teams then take turns for each slot. A punctual team would get no more than each team with a backlog, and the
        ready queue would be claimed and finished out of its order on disk.
        """
        if not self._queue.urgent or not _is_short_of_slots(view, self._node):
            self._short_of_slots_ms = None
            return False
        if self._short_of_slots_ms is None:
            self._short_of_slots_ms = now_ms
        if self.load.batches() == 1:  # The slots wait for results, which further Fires would delay.
            return True
        return (now_ms - self._short_of_slots_ms) % SLOT_WAIT_EVERY_MS < SLOT_WAIT_MS

    def _scan(self, now_ms: int, horizon_ms: int, view: ReadView, owned: Mapping[int, int]) -> None:
        """Queue this node's ticks from the next rows of the index."""
        ticks = self._queue_rows(view, horizon_ms, self._read_to, owned)
        if ticks:
            self._read_to = ticks[-1][:3]
        self._read_all = len(ticks) < SCAN_ROWS_MAX
        self._rows_read += len(ticks)
        if self._read_all and self._rows_read:
            if now_ms >= self._next_reread_ms:
                self._next_reread_ms = now_ms + min(self._rows_read // REREAD_ROWS_PER_MS, REREAD_DELAY_MAX_MS)
            self._scan_rows, self._rows_read = max(self._scan_rows, self._rows_read), 0

    def _scan_bursts(self, view: ReadView, owned: Mapping[int, int]) -> None:
        """Queue this node's ticks from the next rows of the earliest open burst that has unread ones."""
        bursts, was_reading, self._is_reading_burst = self._look_ahead.bursts, self._is_reading_burst, False
        cursors = self._burst_cursors = {at_ms: one for at_ms, one in self._burst_cursors.items() if at_ms in bursts}
        queued = self._queue.early_count  # A backlog must not keep bursts from being read.
        is_low = queued <= FIRES_MAX * FIRE_RECORDS_MAX
        for second_ms, probed_ms in bursts.items():
            place, read_for_ms = cursors.get(second_ms, (None, None))
            if place is None and read_for_ms is not None and (read_for_ms == probed_ms or not is_low):
                continue
            # A burst that has just opened may be due before those in the queue. Reading stops before any overflows.
            if is_low or read_for_ms is None or (was_reading and queued + SCAN_ROWS_MAX < TEAM_TICKS_MAX):
                ticks = self._queue_rows(view, second_ms + 999, place or end_of(second_ms - 1), owned)
                cursors[second_ms] = (ticks[-1][:3] if len(ticks) == SCAN_ROWS_MAX else None, probed_ms)
                self._is_reading_burst = True
            return

    def _queue_rows(
        self, view: ReadView, until_ms: int, after: DuePlace | None, owned: Mapping[int, int]
    ) -> list[DueTick]:
        """Read the next rows of the index and queue this node's ticks. Return all the rows."""
        ticks = list(view.due_until(until_ms, SCAN_ROWS_MAX, after))
        for tick in ticks:
            if tick.bucket in owned and (tick.job_id, tick.version, tick.due_ms) not in self._pending:
                self._queue.add(tick)
        return ticks

    def _next_items(
        self, now_ms: int, horizon_ms: int, view: ReadView, owned: Mapping[int, int], deadline_s: float
    ) -> list[FireItem]:
        """Take ticks from the queue until one Fire is full or the step's time is up."""
        items: list[FireItem] = []
        memo: Memo = {}
        records, records_max = 0, self._fire_records_max()
        while self._has_tick_to_fire() and len(items) < FIRE_ITEMS_MAX and records < records_max:
            started_s = self._monotonic()
            if started_s >= deadline_s:
                break
            tick = self._queue.take(self._firing_until_ms())
            if (
                tick.bucket not in owned
                or not self._look_ahead.covers(tick.due_ms)
                or (tick.job_id, tick.version, tick.due_ms) in self._pending
            ):
                continue  # changed while it was queued; a later scan finds it again
            self._look_ahead.begin(tick.due_ms)
            item = self._maybe_item(now_ms, horizon_ms, view, tick, owned[tick.bucket], memo)
            size = 1 if item is None else len(item.runs) + len(item.skips)
            self._queue.charge(tick.team, size + (self._monotonic() - started_s) / RUN_COST_S)
            records += size
            if item is not None:
                items.append(item)
        return items

    def _maybe_item(
        self, now_ms: int, horizon_ms: int, view: ReadView, tick: DueTick, epoch: int, memo: Memo
    ) -> FireItem | None:
        """Return the tick's item. After an error, or while its team is paused, the tick is tried again later."""
        key = tick.job_id, tick.version, tick.due_ms
        self._pending.add(key)
        if pause_s := watchdog.pause_s(tick.team):
            self._postpone(key, now_ms + round(pause_s * 1000))
            return None
        try:
            return watchdog.call(tick.team, tick.job_id, self._item, now_ms, horizon_ms, view, tick, epoch, memo)
        except Exception as error:
            contain("schedule", f"job {tick.job_id}", error)
            self._postpone(key, now_ms + ERROR_DELAY_MS)
            return None

    def _item(
        self, now_ms: int, horizon_ms: int, view: ReadView, tick: DueTick, epoch: int, memo: Memo
    ) -> FireItem | None:
        plan = self._plans.plan(view, tick)
        if plan is None:
            # A newer version may have the same next tick.
            self._pending.remove((tick.job_id, tick.version, tick.due_ms))
            return None
        if tick.due_ms < self._past_ms - BELATED_AFTER_MS:
            plan = with_grace_at(plan, self._past_ms)
        if _is_skipped_by_resume(view, plan, tick, self.scheduling.skip_until_ms):
            account = _skip_missed(plan, tick.due_ms, self.scheduling.skip_until_ms)
        elif self._must_defer(view, plan, tick.job_id):
            self._postpone((tick.job_id, tick.version, tick.due_ms), now_ms + self._backlog_delay_ms())
            self._on_deferred()
            return None
        elif self._is_excused(view, plan, tick):
            # Fire only this tick, as if it were on time. The job's later ticks then have a run before them.
            account = _account(plan, tick.due_ms, tick.due_ms, tick.due_ms, 1, memo)
        else:
            runs_max = BACKLOG_FIRE_RUNS_MAX if self._has_backlog else FIRE_RUNS_MAX
            account = _account(plan, tick.due_ms, self._past_ms, _cover_until_ms(tick, horizon_ms), runs_max, memo)
        skips = account.skips
        if skips and tick.version > 1:
            recorded_ms = view.recorded_ticks(tick.job_id, tick.due_ms)
            skips = tuple([without_recorded(plan.timeline.ticks, skip, recorded_ms) for skip in skips])
        if any(run.catch_up for run in account.runs):
            self._catching_up.add(tick.job_id)
        return FireItem(
            job_id=tick.job_id,
            expected_ms=tick.due_ms,
            version=tick.version,
            epoch=epoch,
            runs=account.runs,
            skips=skips,
            next_ms=account.next_ms,
        )

    def _must_defer(self, view: ReadView, plan: Plan, job_id: str) -> bool:
        """Apply backpressure: during a large backlog, a job whose earlier run still waits gets no further runs.

        Its ticks stay in the `due` index, where they cost nothing, and its misfire policy applies when they are fired.
        The backlog is therefore bounded by a few runs per job. A job without a waiting run is never deferred, so a
        single burst of any size runs completely, and so do the jobs of teams that the backlog does not affect.
        """
        if not self._has_backlog or (plan.timeline.ticks.shortest_gap_s or inf) >= DEFERRED_GAP_S:
            return False
        since_ms = self._past_ms - WAITED_MS
        return view.is_tick_waiting(job_id, plan.timeline.due_until_ms(since_ms), claimed_by_ms=since_ms)

    def _is_excused(self, view: ReadView, plan: Plan, tick: DueTick) -> bool:
        """Return whether a tick is beyond its grace period, but must run because only Horae has delayed it."""
        due_ms, now_ms, grace_s = tick.due_ms, self._past_ms, plan.job.misfire_grace_s
        if due_ms >= now_ms:
            return False
        release_ms = plan.timeline.due_ms(due_ms)
        if now_ms - release_ms <= grace_s * 1000 or (job := view.job(tick.job_id)) is None:
            return False
        job = replace(job, misfire_grace_s=grace_s)
        if _is_excused_by_conversion(job, release_ms, now_ms, self.scheduling.downtime):
            return True
        if self._interruptions is None:
            self._interruptions = _interruptions(view, now_ms)
        previous = view.last_tick_run(job.job_id, due_ms - 1)
        return is_only_backlogged(
            job, release_ms=release_ms, now_ms=now_ms, interruptions=self._interruptions, previous=previous
        )


def _is_short_of_slots(view: ReadView, node: str) -> bool:
    session = view.session(node)
    return session is not None and session.held_due > session.slots * LATE_SLOT_SHARE


def _is_excused_by_conversion(job: Job, release_ms: int, now_ms: int, downtime: Downtime | None) -> bool:
    """Return whether a conversion extends a tick's grace until now, and the job's own pause has not used it up."""
    if now_ms - release_ms > grace_ms(job, release_ms, downtime):
        return False
    missed_ms = release_ms + job.misfire_grace_s * 1000
    return not any(one.since_ms <= release_ms and missed_ms < (one.until_ms or now_ms) for one in job.interruptions)


def _cover_until_ms(tick: DueTick, horizon_ms: int) -> int:
    """Return the time up to which a job's ticks are fired together.

    It depends on the bucket, or all jobs that run every second would be fired in the same one of every three seconds.
    """
    from_ms = max(horizon_ms, tick.due_ms)
    return from_ms + COVER_MS - (from_ms // 1000 + tick.bucket) % (COVER_MS // 1000 + 1) * 1000


def _interruptions(view: ReadView, now_ms: int) -> list[Interruption]:
    """Return the cluster's recent pauses and outages, including an outage that the next command will record."""
    found, clock_ms = [*view.cluster_pauses(), *view.outages()], view.clock_ms()
    if clock_ms is not None and now_ms - clock_ms >= OUTAGE_MIN_MS:
        found.append(Interruption(kind="outage", since_ms=clock_ms))
    return found


def _account(plan: Plan, due_ms: int, now_ms: int, until_ms: int, runs_max: int, memo: Memo) -> Account:
    """Return a job's runs and skips up to `until_ms`. Jobs with equal schedules and settings share one result."""
    job = plan.job
    ticks = plan.timeline.ticks
    rules = (job.misfire_policy, job.misfire_grace_s, job.misfire_window_s, held_until_ms(job))
    key = (id(ticks), id(plan.excluded), due_ms, until_ms, runs_max, *rules, plan.timeline.current.offset_ms)
    known = memo.get(key)
    if known is not None:
        return known[2]
    account = account_ticks(plan, expected_ms=due_ms, now_ms=now_ms, until_ms=until_ms, runs_max=runs_max)
    memo[key] = (ticks, plan.excluded, account)
    return account


def _is_skipped_by_resume(view: ReadView, plan: Plan, tick: DueTick, resumed_ms: int) -> bool:
    """Return whether the tick was due when the cluster was resumed with `skip_missed`."""
    if tick.due_ms > resumed_ms or plan.timeline.due_ms(tick.due_ms) > resumed_ms:
        return False
    job = view.job(tick.job_id)
    return job is not None and job.updated_ms <= resumed_ms


def _skip_missed(plan: Plan, tick_ms: int, resumed_ms: int) -> Account:
    """Skip the job's ticks from `tick_ms` on that were due when the cluster was resumed."""
    skip = skip_range(plan.timeline.ticks, tick_ms, plan.timeline.due_until_ms(resumed_ms), SkipReason.PAUSED)
    return Account(runs=(), skips=(skip,), next_ms=plan.timeline.ticks.next(skip.until_ms))


def _records(fire: Fire) -> int:
    return sum([len(item.runs + item.skips) for item in fire.items])


def _retry_ms(item: FireItem, code: str) -> int:
    if code == "malformed":
        logger.error("tick of job %s at %d was rejected as malformed", item.job_id, item.expected_ms)
        return ERROR_DELAY_MS
    return RETRY_MS
