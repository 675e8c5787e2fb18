"""The ticker: every tick becomes one run or part of one skip, despite lost, late or rejected proposals."""

from collections.abc import Iterator

import msgspec
import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule
from msgspec.structs import replace

from node.base.config import COVER_MS
from node.cron.schedule import ScheduleSpec, compile_schedule
from node.policy.plans import Plan, make_plan
from node.scheduling.backfill_steps import STEPS_IN_FLIGHT_MAX, BackfillSteps
from node.scheduling.due_queue import RETRY_MS, SETTLE_MS, TURN_COST
from node.scheduling.releases import ReleaseResult
from node.scheduling.ticker import (
    BACKLOG_RUNS,
    FIRES_MAX,
    SLOT_WAIT_MS,
    BucketsReassigned,
    DueAdded,
    FireResult,
    Ticker,
    TickerStep,
)
from raftlog.base.load import Load
from statemachine.model.limits import CLOCK_SKEW_MAX_MS
from statemachine.model.records import Backfill, Job
from statemachine.model.targets import NoopTarget
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import FIRE_ITEMS_MAX, Fire
from statemachine.queries.read_view import TimerDue
from statemachine.store.keys import bucket_of, run_id_of
from tests.support.marks import example_count
from tests.support.node.ticker import BEGIN_MS, CLUSTER, State, ticker

AHEAD_MS = round(CLUSTER.look_ahead_s * 1000)


def job_of(job_id: str, expression: str, *, version: int = 1, grace_s: float = 60.0) -> Job:
    return Job(
        job_id=job_id,
        name=job_id,
        team="default",
        expressions=(expression,),
        target=NoopTarget(),
        misfire_grace_s=grace_s,
        version=version,
        created_ms=0,
        updated_ms=0,
    )


def items_of(step: TickerStep) -> list[tuple[str, int]]:
    return [(item.job_id, item.expected_ms) for fire in step.fires for item in fire.items]


def apply_fires(state: State, step: TickerStep) -> list[FireResult]:
    return [FireResult(fire=fire, codes=state.apply(fire)) for fire in step.fires]


@pytest.fixture
def state() -> State:
    """An every-second job and an hourly job, both due at BEGIN_MS."""
    created = State()
    created.add(job_of("a", "@every 1s"), BEGIN_MS)
    created.add(job_of("b", "@every 1h"), BEGIN_MS)
    return created


OWNED = {0: 1}


def test_only_ticks_within_the_look_ahead_are_fired(state: State) -> None:
    one = ticker()
    assert items_of(one.step(BEGIN_MS - AHEAD_MS - 1, state, OWNED)) == []
    step = one.step(BEGIN_MS - AHEAD_MS, state, OWNED)
    assert items_of(step) == [("a", BEGIN_MS), ("b", BEGIN_MS)]
    runs = step.fires[0].items[0].runs
    assert [run.due_ms for run in runs] == [BEGIN_MS + 1000 * number for number in range(COVER_MS // 1000 + 1)]


def test_tick_in_flight_is_not_proposed_twice(state: State) -> None:
    one = ticker()
    step = one.step(BEGIN_MS, state, OWNED)
    for later_ms in (0, 1500, 3000, 60_000):
        assert items_of(one.step(BEGIN_MS + later_ms, state, OWNED)) == []
    next_ms = step.fires[0].items[0].next_ms
    assert items_of(one.step(BEGIN_MS + 60_001, state, OWNED, apply_fires(state, step))) == [("a", next_ms)]


def backlog_of(jobs: int, expression: str, due_ms: int) -> State:
    state = State()
    for number in range(jobs):
        state.add(job_of(f"job{number}", expression), due_ms)
    return state


@pytest.mark.parametrize(
    ("load", "sizes"),
    [
        (Load(), [256] * 3),
        (Load(commit_s=0.3), [256] * 2),
        (Load(commit_s=5), [512]),
        (Load(apply_lag_s=0.6), [512]),
    ],
)
def test_fires_are_fewer_and_larger_under_load(load: Load, sizes: list[int]) -> None:
    one = ticker()
    one.load = load
    step = one.step(BEGIN_MS, backlog_of(800, "0 * * * *", BEGIN_MS), OWNED)
    assert ([len(fire.items) for fire in step.fires], step.more) == (sizes, False)


def fire_for(one: Ticker, state: State, duration_ms: int) -> int:
    """Step four times a second, apply the Fires, and return the number of their items."""
    results: list[FireResult] = []
    items = 0
    for passed_ms in range(0, duration_ms, 250):
        step = one.step(BEGIN_MS + passed_ms, state, OWNED, results)
        results, items = apply_fires(state, step), items + len(items_of(step))
    return items


@pytest.mark.parametrize(("held_due", "late_ms", "fired"), [(1025, 6_000, 1), (1024, 6_000, 101), (2048, 4_000, 101)])
def test_a_late_backlog_leaves_slots_for_other_teams(held_due: int, late_ms: int, fired: int) -> None:
    state, one = backlog_of(100, "0 * * * *", BEGIN_MS - late_ms), ticker()
    state.add(replace(job_of("small", "0 * * * *"), team="blue"), BEGIN_MS - late_ms)
    state.held_due = held_due
    step = one.step(BEGIN_MS, state, OWNED)
    assert (len(items_of(step)), step.more) == (fired, False)
    assert ("small", BEGIN_MS - late_ms) in items_of(step)


@pytest.mark.parametrize(("load", "fired"), [(Load(), 100), (Load(commit_s=5), 0)])
def test_slots_that_stay_full_hold_a_backlog_only_while_the_log_lags(load: Load, fired: int) -> None:
    state, one = backlog_of(100, "0 * * * *", BEGIN_MS - 3_600_000), ticker()
    state.held_due, one.load = 2048, load
    passed_ms = (0, SLOT_WAIT_MS - 1, SLOT_WAIT_MS)
    assert [len(items_of(one.step(BEGIN_MS + ms, state, OWNED))) for ms in passed_ms] == [0, 0, fired]


def test_a_backlog_is_not_read_again_while_it_is_fired() -> None:
    state = backlog_of(2_000, "@every 1s", BEGIN_MS - 59_000)
    state.add(replace(job_of("other", "@every 1s"), team="blue"), BEGIN_MS + AHEAD_MS)
    assert fire_for(ticker(), state, 1_000) > 40
    assert state.reads < 2_200


def test_deferred_ticks_are_checked_at_a_bounded_rate() -> None:
    state, one = backlog_of(3_000, "@every 1s", BEGIN_MS), ticker()
    vars(state).update(outstanding_runs=lambda: BACKLOG_RUNS, is_tick_waiting=lambda *_, **__: True)
    assert fire_for(one, state, 5_000) == 0
    assert state.reads < 3_000 + 5 * 500
    del state.is_tick_waiting
    assert one.step(BEGIN_MS + 5_000, state, OWNED).fires


@pytest.mark.parametrize(("expression", "fired"), [("*/30 * * * *", 0), ("0 * * * *", 1), ("0 2 * * *", 1)])
def test_only_frequent_jobs_are_deferred(expression: str, fired: int) -> None:
    state = backlog_of(1, expression, BEGIN_MS)
    vars(state).update(outstanding_runs=lambda: BACKLOG_RUNS, is_tick_waiting=lambda *_, **__: True)
    assert fire_for(ticker(), state, 250) == fired


def test_ticks_that_overflowed_do_not_wait_for_deferred_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.scheduling.due_queue.TEAM_TICKS_MAX", 1_000)
    state = backlog_of(1_000, "@every 1s", BEGIN_MS)
    state.add(job_of("last", "@every 1h"), BEGIN_MS)
    vars(state).update(outstanding_runs=lambda: BACKLOG_RUNS, is_tick_waiting=lambda job_id, *_, **__: job_id != "last")
    assert fire_for(ticker(), state, 1_500) == 1


def test_refused_ticks_are_repeated_at_a_bounded_rate() -> None:
    state = backlog_of(3_000, "0 * * * *", BEGIN_MS)
    vars(state).update(apply=lambda fire: ["backlog"] * len(fire.items))
    assert 3_000 < fire_for(ticker(), state, 5_000) < 3_000 + 5 * 700


def test_a_lagging_replica_repeats_no_fire_and_continues_when_it_has_caught_up() -> None:
    state, one = backlog_of(1, "@every 1s", BEGIN_MS), ticker()
    state.add(job_of("of another node", "@every 1h"), BEGIN_MS + 10_000, bucket=1)
    [fire] = one.step(BEGIN_MS, state, OWNED).fires
    one.step(BEGIN_MS, state, OWNED, [FireResult(fire=fire, codes=("ok",))])
    one.load = Load(apply_lag_s=5)
    assert not one.step(BEGIN_MS + 6_000, state, OWNED).fires
    state.apply(fire)
    assert items_of(one.step(BEGIN_MS + 6_001, state, OWNED)) == [("job0", fire.items[0].next_ms)]


def test_frequent_jobs_are_fired_in_different_seconds() -> None:
    state, one, owned, fired = State(), ticker(), {0: 1, 1: 1, 2: 1}, []
    state.epochs = dict(owned)
    for bucket in owned:
        state.add(job_of(f"job{bucket}", "@every 1s"), BEGIN_MS, bucket)
    for second in range(7):
        step = one.step(BEGIN_MS - AHEAD_MS + 1000 * second, state, owned)
        one.step(BEGIN_MS - AHEAD_MS + 1000 * second, state, owned, apply_fires(state, step))
        fired.append([len(item.runs) for fire in step.fires for item in fire.items])
    assert fired[1:] == [[3]] * 6


def test_accepted_tick_is_ignored_while_the_replica_lags(state: State) -> None:
    one = ticker()
    step = one.step(BEGIN_MS, state, OWNED)
    ok = FireResult(fire=step.fires[0], codes=("ok", "ok"))
    assert items_of(one.step(BEGIN_MS + 10, state, OWNED, [ok])) == []
    assert items_of(one.step(BEGIN_MS + 10 + SETTLE_MS - 1, state, OWNED)) == []
    assert items_of(one.step(BEGIN_MS + 10 + SETTLE_MS + 1000, state, OWNED)) == [("a", BEGIN_MS), ("b", BEGIN_MS)]


@pytest.mark.parametrize("codes", [("stale_epoch", "not_due"), ("stale_version", "stale_version"), None])
def test_rejected_or_lost_fire_is_retried_soon(state: State, codes: tuple[str, str] | None) -> None:
    one = ticker()
    step = one.step(BEGIN_MS, state, OWNED)
    assert items_of(one.step(BEGIN_MS + 10, state, OWNED, [FireResult(fire=step.fires[0], codes=codes)])) == []
    again = one.step(BEGIN_MS + 10 + RETRY_MS, state, OWNED)
    assert items_of(again) == [("a", BEGIN_MS), ("b", BEGIN_MS)]


def test_ticks_are_fired_only_in_owned_buckets(state: State) -> None:
    state.add(job_of("c", "@every 1h"), BEGIN_MS, bucket=1)
    one = ticker()
    assert ("c", BEGIN_MS) not in items_of(one.step(BEGIN_MS, state, OWNED))
    assert items_of(one.step(BEGIN_MS + 1, state, {0: 1, 1: 1}, [BucketsReassigned()])) == [("c", BEGIN_MS)]


def test_ticker_without_buckets_is_idle(state: State) -> None:
    step = ticker().step(BEGIN_MS, state, {})
    assert (step.fires, step.more) == ([], False)


def test_tick_behind_the_scan_is_found_by_its_event_or_the_next_rescan(state: State) -> None:
    """See dkron#605."""
    state.add(job_of("d", "@every 1h"), BEGIN_MS + 4000)
    for events in ([DueAdded(at_ms=BEGIN_MS + 100)], []):
        one = ticker()
        one.step(BEGIN_MS, state, OWNED)
        state.add(job_of("c", "@every 1h"), BEGIN_MS + 100)
        found = items_of(one.step(BEGIN_MS + 200, state, OWNED, events))
        assert found == ([("c", BEGIN_MS + 100)] if events else [])
        if not events:
            assert ("c", BEGIN_MS + 100) in items_of(one.step(BEGIN_MS + 1200, state, OWNED))
        del state.due["c"]


def test_scan_can_be_rewound_to_the_epoch(state: State) -> None:
    state.add(job_of("d", "@every 1h"), BEGIN_MS + 4000)
    one = ticker()
    one.step(BEGIN_MS, state, OWNED)
    state.add(job_of("c", "@every 1h"), BEGIN_MS + 100)
    assert items_of(one.step(BEGIN_MS + 200, state, OWNED, [DueAdded(at_ms=0)])) == [("c", BEGIN_MS + 100)]


def test_step_reads_no_jobs_that_are_not_due(state: State) -> None:
    for number in range(2000):
        state.add(job_of(f"far{number}", "@every 1h"), BEGIN_MS + 3_600_000)
    one = ticker()
    one.step(BEGIN_MS, state, OWNED)
    state.reads = 0
    for later_ms in range(0, 900, 100):
        one.step(BEGIN_MS + later_ms, state, OWNED)
    assert state.reads == 0


def test_burst_is_split_into_bounded_commands() -> None:
    """See quartz#432 and dkron#1322."""
    state = State()
    for number in range(10 * FIRE_ITEMS_MAX):
        state.add(job_of(f"j{number:05}", "@every 1h"), BEGIN_MS)
    one = ticker()
    fires: list[Fire] = []
    step = one.step(BEGIN_MS, state, OWNED)
    while step.fires:
        assert all(len(fire.items) <= FIRE_ITEMS_MAX for fire in step.fires)
        fires += step.fires
        step = one.step(BEGIN_MS, state, OWNED)
    assert len(fires) == FIRES_MAX and not step.more
    assert one.step(BEGIN_MS, state, OWNED, [FireResult(fire=fires[0], codes=state.apply(fires[0]))]).fires


@pytest.mark.plants_bug
def test_invalid_schedule_does_not_affect_other_jobs(state: State, caplog: pytest.LogCaptureFixture) -> None:
    state.add(job_of("a0", "this is no schedule"), BEGIN_MS)
    one = ticker()
    assert items_of(one.step(BEGIN_MS, state, OWNED)) == [("a", BEGIN_MS), ("b", BEGIN_MS)]
    assert "job a0" in caplog.text


def test_clock_set_back_does_not_stall_the_ticker(state: State) -> None:
    """See pg_cron#105."""
    one = ticker()
    step = one.step(BEGIN_MS, state, OWNED)
    one.step(BEGIN_MS + 10, state, OWNED, [FireResult(fire=step.fires[0], codes=("stale_epoch", "stale_epoch"))])
    back_ms = BEGIN_MS - 3_600_000
    state.add(job_of("c", "@every 1h"), back_ms)
    assert items_of(one.step(back_ms, state, OWNED)) == [("c", back_ms)]
    later = one.step(back_ms + 3_600_000, state, OWNED)
    assert {job_id for job_id, _ in items_of(later)} >= {"a", "b"}


@pytest.mark.parametrize("off_ms", [CLOCK_SKEW_MAX_MS + 1, -CLOCK_SKEW_MAX_MS - 1, 31_536_000_000])
def test_ticker_proposes_nothing_while_its_clock_is_skewed(state: State, off_ms: int) -> None:
    """The cluster would reject every proposal."""
    state.timers = [TimerDue(BEGIN_MS, 0, "r1", 1)]
    one = ticker()
    for passed_ms in range(0, 2000, 100):
        state.clock = BEGIN_MS + passed_ms
        step = one.step(BEGIN_MS + off_ms + passed_ms, state, OWNED)
        assert (step.fires, step.releases, step.wake_ms, step.more) == ((), (), None, False)
    state.clock = BEGIN_MS + 2000
    step = one.step(BEGIN_MS + 2000, state, OWNED)
    assert items_of(step) == [("a", BEGIN_MS), ("b", BEGIN_MS)]
    assert [release.run_id for release in step.releases] == ["r1"]


def test_misfires_use_the_earlier_of_the_local_and_cluster_clocks() -> None:
    for own_ms, cluster_ms in ((10_000, 4_000), (4_000, 10_000)):
        state = State()
        state.add(job_of("a", "@every 1s", grace_s=0.0), BEGIN_MS)
        state.clock = BEGIN_MS + cluster_ms
        state.add_outage(BEGIN_MS - 5_000, BEGIN_MS + 4_000)
        ((fire,), *_) = (ticker().step(BEGIN_MS + own_ms, state, OWNED).fires,)
        (skip,) = fire.items[0].skips
        assert skip.until_ms == BEGIN_MS + 3_000
        assert fire.items[0].runs[0].due_ms == BEGIN_MS + 4_000


def test_fire_rejected_for_clock_skew_is_retried_soon(state: State) -> None:
    """After an outage, the cluster clock is stale until the other nodes renew."""
    one = ticker()
    (rejected,) = one.step(BEGIN_MS, state, OWNED).fires
    assert (
        items_of(one.step(BEGIN_MS + 1, state, OWNED, [FireResult(fire=rejected, codes=("clock_off", "clock_off"))]))
        == []
    )
    assert items_of(one.step(BEGIN_MS + 1 + RETRY_MS, state, OWNED)) == [("a", BEGIN_MS), ("b", BEGIN_MS)]


def test_timers_are_released_once_at_their_time() -> None:
    state = State()
    state.timers = [
        TimerDue(BEGIN_MS, 0, "r1", 1),
        TimerDue(BEGIN_MS, 7, "other", 1),
        TimerDue(BEGIN_MS + 150, 0, "r2", 0),
    ]
    one = ticker()
    early = one.step(BEGIN_MS - 100, state, OWNED)
    assert (early.releases, early.wake_ms) == ([], BEGIN_MS)
    step = one.step(BEGIN_MS, state, OWNED)
    assert [(release.run_id, release.token) for release in step.releases] == [("r1", 1)]
    assert step.wake_ms == BEGIN_MS + 150
    assert one.step(BEGIN_MS + 5000, state, {}).releases == []
    again = one.step(BEGIN_MS + 6000, state, OWNED, [ReleaseResult(run_id="r1", token=1, resolved=False)])
    assert [release.run_id for release in again.releases] == ["r2"]
    assert [release.run_id for release in one.step(BEGIN_MS + 6000 + RETRY_MS, state, OWNED).releases] == ["r1"]


def test_releases_in_flight_are_bounded() -> None:
    state = State()
    state.timers = [TimerDue(BEGIN_MS, 0, f"r{number:03}", 1) for number in range(100)]
    one = ticker()
    assert len(one.step(BEGIN_MS, state, OWNED).releases) == 16
    assert len(one.step(BEGIN_MS, state, OWNED).releases) == 0
    freed = [ReleaseResult(run_id="r000", token=1, resolved=True)]
    assert [release.run_id for release in one.step(BEGIN_MS, state, OWNED, freed).releases] == ["r016"]


def test_overdue_timers_of_other_nodes_are_not_read_in_every_step() -> None:
    state, one = State(), ticker()
    state.timers = [TimerDue(BEGIN_MS, 7, f"r{number}", 1) for number in range(2_500)]
    one.step(BEGIN_MS, state, OWNED)
    state.timers.append(TimerDue(BEGIN_MS, 0, "own", 1))
    state.timers.append(TimerDue(BEGIN_MS + 1, 0, "next", 1))
    assert released(one.step(BEGIN_MS + 1, state, OWNED)) == ["next"]
    assert released(one.step(BEGIN_MS + 100, state, OWNED)) == ["own"]


@pytest.mark.parametrize("change", [{"at_ms": BEGIN_MS + 5_000}, {"token": 2, "at_ms": BEGIN_MS + 1}, {"bucket": 7}])
def test_timer_that_changes_while_it_is_queued_is_not_released(change: dict[str, int]) -> None:
    state, one = State(), ticker()
    state.timers = [TimerDue(BEGIN_MS, 0, f"r{number:03}", 1) for number in range(17)]
    one.step(BEGIN_MS, state, OWNED)
    state.timers[16] = state.timers[16]._replace(**change)
    assert not one.step(BEGIN_MS, state, OWNED, [ReleaseResult(run_id="r000", token=1, resolved=True)]).releases


def test_a_burst_is_fired_in_order_of_job_id_and_yields_to_earlier_ticks() -> None:
    state, one, owned = State(), ticker(), {0: 1, 1: 1}
    for number in range(3000):
        state.add(job_of(f"j{number:04}", "@every 1h"), BEGIN_MS + 10_000, bucket=number % 2)
    step = one.step(BEGIN_MS, state, owned)
    assert items_of(step)[:3] == [(f"j000{n}", BEGIN_MS + 10_000) for n in range(3)]
    state.add(job_of("ordinary", "@every 1h"), BEGIN_MS + 5_000)
    assert items_of(one.step(BEGIN_MS, state, owned, apply_fires(state, step)))[0] == ("ordinary", BEGIN_MS + 5_000)


def test_a_later_burst_waits_while_the_node_yields_to_a_due_one() -> None:
    state, one = State(), ticker()
    one._look_ahead.rate.observe(0, 10_000)
    for number in range(3000):
        state.add(job_of(f"j{number:05}", "@every 1h"), BEGIN_MS + 20_000)
    events = apply_fires(state, one.step(BEGIN_MS, state, OWNED))
    state.add(job_of("ordinary", "@every 1h"), BEGIN_MS + 5_000)
    one.is_yielding = True
    step = one.step(BEGIN_MS, state, OWNED, events)
    assert (items_of(step), step.more) == ([("ordinary", BEGIN_MS + 5_000)], False)
    one.is_yielding = False
    assert one.step(BEGIN_MS + 1000, state, OWNED, apply_fires(state, step)).fires


class Outages(RuleBasedStateMachine):
    """Two tickers that both own every bucket, with lost, late and rejected responses and jumps in time."""

    def __init__(self) -> None:
        super().__init__()
        self.now_ms = BEGIN_MS
        self.state = State()
        for job_id, expression, grace_s in (("a", "@every 1s", 60), ("b", "@every 7s", 0), ("c", "*/2 * * * *", 5)):
            job = job_of(job_id, expression, grace_s=grace_s)
            first_ms = self.schedule(job).next(BEGIN_MS)
            assert first_ms is not None
            self.state.add(job, first_ms)
        self.first = {job_id: tick.due_ms for job_id, tick in self.state.due.items()}
        self.tickers = [ticker(), ticker()]
        self.in_flight: list[tuple[int, Fire]] = []

    @staticmethod
    def schedule(job: Job):  # type: ignore[no-untyped-def]
        return compile_schedule(ScheduleSpec(expressions=job.expressions, tz="UTC"), job.job_id)

    @rule(which=st.integers(0, 1), ms=st.sampled_from((0, 50, 300, 1000, 2500)))
    def step(self, which: int, ms: int) -> None:
        self.now_ms += ms
        step = self.tickers[which].step(self.now_ms, self.state, OWNED)
        self.in_flight += [(which, fire) for fire in step.fires]

    @rule(data=st.data(), disposition=st.sampled_from(("resolved", "applied and lost", "lost")))
    def resolve(self, data: st.DataObject, disposition: str) -> None:
        if not self.in_flight:
            return
        which, fire = self.in_flight.pop(data.draw(st.integers(0, len(self.in_flight) - 1)))
        codes = self.state.apply(fire) if disposition != "lost" else None
        fired = FireResult(fire=fire, codes=codes if disposition == "resolved" else None)
        step = self.tickers[which].step(self.now_ms, self.state, OWNED, [fired])
        self.in_flight += [(which, fire) for fire in step.fires]

    @rule(s=st.integers(5, 7200))
    def outage(self, s: int) -> None:
        self.state.add_outage(self.now_ms, self.now_ms + s * 1000)
        self.now_ms += s * 1000

    @invariant()
    def every_tick_up_to_the_next_is_accounted_for_once(self) -> None:
        for job_id, job in self.state.jobs.items():
            schedule = self.schedule(job)
            covered = [run.due_ms for run in self.state.runs.get(job_id, [])]
            for skip in self.state.skips.get(job_id, []):
                covered += schedule.between(skip.from_ms - 1, skip.until_ms, 10**9)
            ticks = schedule.between(self.first[job_id] - 1, self.state.due[job_id].due_ms - 1, 10**9)
            assert sorted(covered) == list(ticks)

    def teardown(self) -> None:
        """Check that every job catches up once the faults stop."""
        for _ in range(100):
            self.now_ms += 100
            for which, item in enumerate(self.tickers):
                fires = [fire for owner, fire in self.in_flight if owner == which]
                fired = [FireResult(fire=fire, codes=self.state.apply(fire)) for fire in fires]
                self.in_flight = [(owner, fire) for owner, fire in self.in_flight if owner != which]
                self.in_flight += [(which, fire) for fire in item.step(self.now_ms, self.state, OWNED, fired).fires]
        assert min(tick.due_ms for tick in self.state.due.values()) > self.now_ms + AHEAD_MS - 200


TestOutages = pytest.mark.slow(Outages.TestCase)
TestOutages.settings = settings(max_examples=example_count(60), stateful_step_count=30, deadline=None)


def test_a_backlog_of_one_team_does_not_delay_another_team() -> None:
    state = State()
    for number in range(6_000):
        state.add(job_of(f"j{number}", "@every 1s"), BEGIN_MS - 50_000)
    state.add(replace(job_of("other", "@every 1s"), team="blue"), BEGIN_MS)
    one = ticker()
    first = one.step(BEGIN_MS, state, OWNED)
    second = one.step(BEGIN_MS, state, OWNED, [DueAdded(at_ms=0), *apply_fires(state, first)[:1]])
    assert ("other", BEGIN_MS) in items_of(second)
    assert all(len(encode_command(fire)) < 64 * 1024 for fire in first.fires), "the log rejects oversized commands"


def test_expensive_schedules_end_the_turn_and_the_step(monkeypatch: pytest.MonkeyPatch) -> None:
    state, compiled = State(), []
    for number in range(100):
        state.add(job_of(f"j{number}", "H * * * *"), BEGIN_MS)
        state.add(replace(job_of(f"other{number}", "H * * * *"), team="blue"), BEGIN_MS)

    def plan(view: State, job: Job) -> Plan:
        compiled.append(job.job_id[:1])
        return make_plan(view, job)

    monkeypatch.setattr("node.policy.plans.make_plan", plan)
    one = ticker(monotonic=lambda: 0.008 * compiled.count("j"))
    assert one.step(BEGIN_MS, state, OWNED).more
    assert (compiled.count("j"), compiled.count("o")) == (3, 100)


def test_a_backlog_of_timers_does_not_delay_another_team() -> None:
    state = State()
    state.timers = [TimerDue(BEGIN_MS - 1, 0, f"r{number}", 1, "red") for number in range(6_000)]
    state.timers.append(TimerDue(BEGIN_MS, 0, "other", 1, "blue"))
    one = ticker()
    order: list[str] = []
    while "other" not in order:
        results = [ReleaseResult(run_id=run_id, token=1, resolved=True) for run_id in order[-16:]]
        order += released(one.step(BEGIN_MS, state, OWNED, results))
    assert order.index("other") <= 16 + TURN_COST


def test_backfill_steps_are_bounded_and_alternate_between_teams() -> None:
    class Backfilling(State):
        def active_backfills(self) -> Iterator[Backfill]:
            for number, team in enumerate([*["red"] * 100, "blue"]):
                yield Backfill(
                    backfill_id=f"{team}{number}",
                    job_id="a",
                    team=team,
                    from_ms=0,
                    to_ms=BEGIN_MS,
                    next_ms=0,
                    created_ms=0,
                )

        def backfill_outstanding(self, backfill_id: str) -> int:
            return 0

    state = Backfilling()
    state.add(job_of("a", "@every 1s"), BEGIN_MS)
    steps = BackfillSteps(node="n1").step(BEGIN_MS, state, {bucket_of("a"): 1})
    assert (len(steps), steps[1].backfill_id) == (STEPS_IN_FLIGHT_MAX, "blue100")


A, B = "01JDAAAAAAAAAAAAAAAAAAAAAA", "01JDBBBBBBBBBBBBBBBBBBBBBB"


def test_rejected_release_holds_back_only_later_runs_of_its_job() -> None:
    first, second, other = (run_id_of(job_id, BEGIN_MS + at) for job_id, at in ((A, 0), (A, 10), (B, 10)))
    state = State()
    state.timers = [TimerDue(BEGIN_MS, 0, first, 0)]
    one = ticker()
    assert released(one.step(BEGIN_MS, state, OWNED)) == [first]
    state.timers += [TimerDue(BEGIN_MS + 10, 0, second, 0), TimerDue(BEGIN_MS + 10, 0, other, 0)]
    rejected = [ReleaseResult(run_id=first, token=0, resolved=False)]
    assert released(one.step(BEGIN_MS + 10, state, OWNED, rejected)) == [other]
    assert released(one.step(BEGIN_MS + 10 + RETRY_MS, state, OWNED)) == [first]
    accepted = [ReleaseResult(run_id=first, token=0, resolved=True)]
    assert released(one.step(BEGIN_MS + 10 + RETRY_MS, state, OWNED, accepted)) == [second]


def test_catch_up_fire_holds_back_the_existing_runs_of_its_job() -> None:
    """A job is resumed while runs that were created ahead of time are still unreleased."""
    created, other = run_id_of(A, BEGIN_MS + 1000), run_id_of(B, BEGIN_MS + 1000)
    state = State()
    job = job_of(A, "@every 1s", grace_s=1.0)
    state.add(msgspec.structs.replace(job, misfire_policy="catch_up", updated_ms=BEGIN_MS + 5000), BEGIN_MS)
    state.timers = [TimerDue(BEGIN_MS + 1000, 0, created, 0), TimerDue(BEGIN_MS + 1000, 0, other, 0)]
    one = ticker()
    step = one.step(BEGIN_MS + 5000, state, OWNED)
    assert step.fires[0].items[0].runs[0].catch_up
    assert released(step) == [other]
    assert released(one.step(BEGIN_MS + 5001, state, OWNED, apply_fires(state, step))) == [created]


def released(step: TickerStep) -> list[str]:
    return [release.run_id for release in step.releases]
