"""One notification when a job stops for any reason, one when it recovers, and the `overdue` event."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from msgspec.structs import replace

from statemachine.dead.causes import dead_run_of
from statemachine.history import notifications
from statemachine.history.missed_ticks import joined
from statemachine.model.groups import GroupSpec
from statemachine.model.history_files import DAY_MS
from statemachine.model.job_spec import Notify
from statemachine.model.limits import ALERT_RETRY_MS, MISSED_GATHER_MS
from statemachine.model.records import AttemptOutcome, MissedTicks, Notification, TickSpan
from statemachine.protocol import commands as c
from statemachine.recovery.quarantine import quarantine_job, unschedule
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, fire, skipped, tick
from tests.support.statemachine.runs import manual, open_node, set_team
from tests.support.statemachine.timeline import Timeline

FAILED = AttemptOutcome.FAILED
DEFAULT = Notify(url="http://u")
QUICK = Notify(url="http://u", late_s=4)
GPU = {"gpu": "a100"}


@pytest.fixture
def line(owned: Driver) -> Timeline:
    return Timeline(owned)


def outbox(line: Timeline) -> list[Notification]:
    line.status()
    with line.driver.read_view() as view:
        return sorted(view.notifications_until(2**47 - 1), key=lambda notification: notification.number)


def sent(line: Timeline) -> list[str]:
    return [notification.event for notification in outbox(line)]


def succeed(line: Timeline) -> None:
    line.finish(line.tick())


# Each function stops the job, and returns a function that repairs it.


def no_node(line: Timeline) -> Callable[[], None]:
    line.create(run_on=GPU, misfire_grace_s=3600)
    runs = [line.tick() for _ in range(5)]

    def repair() -> None:
        open_node(line.driver, "n2", tags=GPU, now_ms=line.now_ms)
        line.nodes.append("n2")
        for run_id in runs:
            line.finish(run_id)

    return repair


def hung_run(line: Timeline) -> Callable[[], None]:
    line.create(overlap_policy="skip", timeout_s=3600)
    hung = line.start(line.tick())
    for _ in range(5):
        line.tick()
    return lambda: line.finish(hung)


def hung_run_before_the_only_tick(line: Timeline) -> Callable[[], None]:
    line.create(overlap_policy="queue_one", timeout_s=3600)
    line.send(c.RunNow, job_id="A", nonce="x")
    hung = line.start(manual("A", "x"))
    line.period_ms = 86_400_000
    line.tick()
    line.wait(70)
    return lambda: line.finish(hung)


def misfires(line: Timeline) -> Callable[[], None]:
    line.create()
    for _ in range(3):
        line.tick(runs=(), skips=(skipped(line.due_ms, line.due_ms, 1),))
    return lambda: succeed(line)


def deadlines(line: Timeline) -> Callable[[], None]:
    line.create(start_deadline_s=4)
    for _ in range(3):
        run_id = line.tick()
        line.wait(6)
        line.send(c.Withdraw, run_id=run_id, token=1, reason="deadline")
    return lambda: succeed(line)


def endless_retries(line: Timeline) -> Callable[[], None]:
    line.period_ms = 86_400_000
    line.create(max_retries=100)
    run_id = line.tick()
    for token in range(1, 13):
        assert sent(line) == ["unhealthy"] * (token > 10)
        line.finish(run_id, FAILED)
        line.wait(0)
        line.send(c.Release, run_id=run_id, token=token)
        line.wait(30)
    return lambda: line.finish(run_id)


def unfired_tick(line: Timeline) -> Callable[[], None]:
    line.create()
    line.wait(58)
    assert line.health() == "new"
    line.wait(10)
    line.period_ms = 86_400_000
    return lambda: succeed(line)


def unreleased_run(line: Timeline) -> Callable[[], None]:
    line.period_ms = 86_400_000
    line.create(overlap_policy="skip")
    first = line.tick()
    line.send(c.RunNow, job_id="A", nonce="x", overlap_policy="allow")
    line.finish(first, FAILED)  # Nobody releases its retry.
    line.finish(manual("A", "x"))
    line.wait(70)

    def repair() -> None:
        line.send(c.Release, run_id=first, token=1)
        line.finish(first)

    return repair


def unreported_start(line: Timeline) -> Callable[[], None]:
    line.period_ms = 86_400_000
    line.create(timeout_s=3600)
    run_id = line.tick()
    line.wait(70)
    return lambda: line.finish(run_id)


def unreported_result(line: Timeline) -> Callable[[], None]:
    line.period_ms = 86_400_000
    line.create(timeout_s=30)
    run_id = line.start(line.tick())
    line.wait(96)
    assert line.health() == "new"
    line.wait(10)
    return lambda: line.finish(run_id)


def quarantine(line: Timeline) -> Callable[[], None]:
    line.create()
    line.in_apply(lambda ctx: quarantine_job(ctx, "A", "a bug"))
    line.in_apply(lambda ctx: unschedule(ctx, "A"))
    line.wait(10)

    def repair() -> None:
        line.send(c.ReleaseQuarantine, job_id="A")
        assert sent(line) == ["unhealthy"]
        succeed(line)

    return repair


@pytest.mark.slow
@pytest.mark.parametrize(
    ("stop", "reason"),
    [
        (no_node, "waiting"),
        (hung_run, "overlap"),
        (hung_run_before_the_only_tick, "overlap"),
        (misfires, "misfire"),
        (deadlines, "deadline"),
        (endless_retries, "failed"),
        (unfired_tick, "unfired"),
        (unreleased_run, "unfired"),
        (unreported_start, "unreported"),
        (unreported_result, "unreported"),
        (quarantine, "quarantined"),
    ],
)
def test_a_stop_and_its_recovery_are_each_notified_once(
    line: Timeline, stop: Callable[[Timeline], Callable[[], None]], reason: str
) -> None:
    set_team(line.driver, notify=DEFAULT)
    repair = stop(line)
    assert line.health() in ("late", "failing", "quarantined")
    assert [(item.event, item.reason) for item in outbox(line)] == [("unhealthy", reason)]
    repair()
    assert (line.health(), sent(line)) == ("healthy", ["unhealthy", "recovered"])
    assert not line.driver.table("incidents") and not line.driver.table("alert_timers")


@pytest.mark.slow
def test_the_message_of_a_waiting_run_names_the_obstacle(line: Timeline) -> None:
    set_team(line.driver, notify=DEFAULT)
    no_node(line)
    assert "no_matching_node gpu=a100" in str(outbox(line)[0].detail)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("on", "expected"),
    [
        (DEFAULT.on, ["dead", "recovered"]),
        (("unhealthy", "recovered"), ["unhealthy", "recovered"]),
        (("unhealthy",), ["unhealthy"]),
        (("unhealthy", "dead", "recovered"), ["dead", "dead", "dead", "recovered"]),
        (("dead",), ["dead", "dead", "dead"]),
    ],
)
def test_dead_runs_and_an_automatic_pause_are_one_outage(line: Timeline, on: Any, expected: list[str]) -> None:
    line.create(max_retries=0, pause_on_failure=3, notify=replace(DEFAULT, on=on))
    for _ in range(3):
        line.finish(line.tick(), FAILED)
    line.wait(2)
    line.send(c.ResumeJob, job_id="A", expected_version=2, first_due_ms=line.due_ms)
    line.finish(line.tick(version=3))
    assert sent(line) == expected


def test_an_automatic_pause_is_notified_below_the_threshold(line: Timeline) -> None:
    line.create(max_retries=0, pause_on_failure=2, notify=replace(QUICK, threshold=5))
    line.finish(line.tick(), FAILED)
    assert sent(line) == []
    line.finish(line.tick(), FAILED)
    assert [(item.event, item.reason) for item in outbox(line)] == [("unhealthy", "paused")]


def test_failures_that_retries_overcome_are_not_notified(line: Timeline) -> None:
    line.create(notify=QUICK)
    line.period_ms = 10_000
    earlier = None
    for _ in range(6):  # The job is failing at every rollup, but a run succeeds in between.
        run_id = line.tick()
        if earlier is not None:
            line.send(c.Release, run_id=earlier, token=1)
            line.finish(earlier)
        line.finish(earlier := run_id, FAILED)
        assert line.health() == "failing"
    assert sent(line) == []


@pytest.mark.slow
def test_a_flapping_job_recovers_once_it_has_settled(line: Timeline) -> None:
    line.create(max_retries=0, notify=DEFAULT)
    for _ in range(8):
        line.finish(line.tick(), FAILED)
        succeed(line)
    for _ in range(9):
        succeed(line)
    assert sent(line) == ["dead", "recovered", "dead"]
    succeed(line)
    line.wait(2)
    assert sent(line) == ["dead", "recovered", "dead", "recovered"]


def test_a_silence_delays_the_next_stop_but_does_not_hide_it(line: Timeline) -> None:
    line.create(max_retries=0, notify=replace(DEFAULT, silence_s=100))
    line.finish(line.tick(), FAILED)
    succeed(line)
    line.finish(line.tick(), FAILED)
    assert sent(line) == ["dead", "recovered"]
    line.wait(44)
    assert sent(line) == ["dead", "recovered", "unhealthy"]


def test_a_manual_pause_neither_stops_nor_recovers_a_job(line: Timeline) -> None:
    line.create(run_on=GPU, notify=QUICK)
    line.tick()
    line.wait(6)
    line.send(c.PauseJob, job_id="A")
    line.wait(10)
    line.send(c.ResumeJob, job_id="A", expected_version=2, first_due_ms=line.due_ms)
    assert (line.health(), sent(line)) == ("late", ["unhealthy"])
    line.send(c.DeleteJob, job_id="A")
    line.wait(2)
    assert not line.driver.table("incidents")


def miss(line: Timeline, count: int = 1, **fields: Any) -> tuple[int, int]:
    """Record the next ticks as missed, and return the first and the last."""
    first_ms, last_ms = line.due_ms, line.due_ms + (count - 1) * line.period_ms
    line.wait(max(last_ms - line.now_ms, 0) // 1000)
    line.due_ms = last_ms + line.period_ms
    item = tick(first_ms, line.due_ms, runs=(), skips=(skipped(first_ms, last_ms, count),), **fields)
    assert line.driver.apply(fire(item, now_ms=line.now_ms)).reply.codes == ("ok",)
    return first_ms, last_ms


def reported(line: Timeline) -> list[tuple[str, Any]]:
    return [(item.event, item.missed and list(item.missed.spans)) for item in outbox(line)]


def test_ticks_missed_in_a_pause_of_the_job_are_not_reported(line: Timeline) -> None:
    line.create(notify=QUICK)
    succeed(line)
    line.send(c.PauseJob, job_id="A")
    line.wait(40)
    line.send(c.ResumeJob, job_id="A", expected_version=2, first_due_ms=line.due_ms)
    miss(line, version=3)
    assert (line.health(), sent(line)) == ("healthy", [])


@pytest.mark.parametrize("skip_missed", [False, True])
def test_ticks_missed_in_a_cluster_pause_are_reported_unless_the_resume_asks_to_skip_them(
    line: Timeline, skip_missed: bool
) -> None:
    line.create(notify=QUICK)
    line.send(c.PauseCluster)
    line.wait(40)
    line.send(c.ResumeCluster, skip_missed=skip_missed)
    span = miss(line, 2)
    assert (line.health(), reported(line)) == (("new", []) if skip_missed else ("late", [("unhealthy", [span])]))


def test_a_start_deadline_that_passes_in_a_cluster_pause_is_reported(line: Timeline) -> None:
    line.create(notify=QUICK, start_deadline_s=20)
    run_id = line.tick()
    line.send(c.PauseCluster)
    line.wait(22)
    line.send(c.Withdraw, run_id=run_id, token=1, reason="deadline")
    assert (line.cause(), sent(line)) == (("late", "deadline", run_id), ["unhealthy"])


def test_a_missed_tick_is_reported_although_a_run_has_succeeded_since(line: Timeline) -> None:
    line.create(notify=DEFAULT)
    span = miss(line)
    run_by_hand(line, "m")
    assert line.health() == "healthy"
    assert reported(line) == [("unhealthy", [span]), ("recovered", None)]


def test_missed_ticks_wait_for_room_in_the_outbox(line: Timeline, monkeypatch: pytest.MonkeyPatch) -> None:
    line.create(notify=DEFAULT)
    with monkeypatch.context() as full:
        full.setattr(notifications, "OUTBOX_TEAM_MAX", 0)
        first = miss(line)
        succeed(line)
        second = miss(line)
        succeed(line)
        assert sent(line) == []
    line.wait(ALERT_RETRY_MS // 1000 + 4)
    assert reported(line) == [("unhealthy", [first, second]), ("recovered", None)]


def test_the_recovery_reports_the_ticks_that_were_missed_after_the_alert(line: Timeline) -> None:
    line.create(notify=DEFAULT)
    first = miss(line)
    assert sent(line) == ["unhealthy"]
    second, third = miss(line), miss(line, 2)
    assert line.status()[1].missed == MissedTicks(count=4, spans=(TickSpan(first[0], third[1]),))
    succeed(line)
    assert reported(line) == [("unhealthy", [first]), ("recovered", [(second[0], third[1])])]


def test_an_alert_waits_briefly_for_missed_ticks_that_have_no_record_yet(line: Timeline) -> None:
    line.create(notify=DEFAULT)
    line.send(c.PauseCluster)
    line.wait(100)
    line.send(c.ResumeCluster)
    span = miss(line)
    assert sent(line) == []
    line.wait(MISSED_GATHER_MS // 1000 + 2)
    assert reported(line) == [("unhealthy", [span])]


def test_a_missed_tick_that_was_fired_ahead_joins_the_span_around_it(line: Timeline) -> None:
    line.create()
    around, within = MissedTicks(count=2, spans=(TickSpan(1, 3),)), MissedTicks(count=1, spans=(TickSpan(2, 2),))
    results: list[MissedTicks | None] = []
    line.in_apply(lambda ctx: results.append(joined(ctx, ctx.job("A"), around, within)))
    assert results == [MissedTicks(count=3, spans=(TickSpan(1, 3),))]


def test_a_subscriber_to_skips_gets_the_missed_ticks(line: Timeline) -> None:
    line.create(notify=Notify(url="http://u", on=("skipped",)))
    span = miss(line, 2)
    assert reported(line) == [("skipped", [span])]


def test_a_run_gets_its_time_again_after_a_cluster_pause(line: Timeline) -> None:
    line.create(run_on=GPU, notify=QUICK)
    line.tick()
    line.send(c.PauseCluster)
    line.wait(20)
    line.send(c.ResumeCluster)
    line.wait(2)
    assert sent(line) == []
    line.wait(2)
    assert sent(line) == ["unhealthy"]


def test_settings_added_during_an_outage_get_its_notification(line: Timeline) -> None:
    no_node(line)
    set_team(line.driver, notify=DEFAULT)
    assert sent(line) == ["unhealthy"]
    line.send(c.DeleteTeam, team="t")
    line.send(c.DeleteJob, job_id="A")
    line.wait(2)
    assert not line.driver.table("incidents")


def test_a_one_off_that_is_missed_and_deletes_itself_is_notified(line: Timeline) -> None:
    line.create(notify=DEFAULT, after_completion="delete")
    line.tick(runs=(), skips=(skipped(NOW_MS, NOW_MS, 1),), is_last=True)
    line.wait(2)
    with line.driver.read_view() as view:
        assert not list(view.jobs())
        assert [(item.event, item.reason) for item in view.notifications_until(line.now_ms)] == [
            ("unhealthy", "misfire")
        ]


def test_a_one_off_that_succeeds_and_deletes_itself_is_not_notified(line: Timeline) -> None:
    line.create(notify=DEFAULT, after_completion="delete")
    line.finish(line.tick(is_last=True))
    line.wait(2)
    with line.driver.read_view() as view:
        assert not list(view.jobs()) and not list(view.notifications_until(line.now_ms))


def test_alerts_wait_for_room_in_the_outbox(line: Timeline, monkeypatch: pytest.MonkeyPatch) -> None:
    set_team(line.driver, notify=DEFAULT)
    monkeypatch.setattr(notifications, "OUTBOX_TEAM_MAX", 0)
    repair = misfires(line)
    assert sent(line) == []
    monkeypatch.setattr(notifications, "OUTBOX_TEAM_MAX", 1)
    line.wait(10)
    repair()
    [first] = outbox(line)
    line.send(c.ReportNotification, at_ms=first.next_ms, number=first.number, error=None)
    line.wait(10)
    assert (first.event, sent(line)) == ("unhealthy", ["recovered"])


def test_the_scan_reaches_every_claim(line: Timeline, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachine.history.stalls.STALL_ROWS_MAX", 1)
    line.period_ms = 86_400_000
    line.create(notify=QUICK, timeout_s=3600)
    line.start(line.tick())
    line.send(c.RunNow, job_id="A", nonce="x")
    line.wait(20)
    assert line.cause() == ("late", "unreported", manual("A", "x"))


def test_tick_whose_claims_are_all_lost_makes_its_job_late(line: Timeline) -> None:
    line.period_ms = 86_400_000
    line.create(notify=QUICK)
    run_id = line.tick()
    line.wait(8)
    line.send(c.Abandon, run_id=run_id, token=1, cause="lease_expired")
    line.wait(6)
    assert line.cause() == ("late", "unreported", run_id)


@pytest.mark.parametrize(("takes_s", "is_overdue"), [(8, False), (10, False), (11, True), (20, True)])
def test_a_run_that_is_unfinished_at_its_deadline_is_overdue(line: Timeline, takes_s: int, is_overdue: bool) -> None:
    line.create(notify=replace(DEFAULT, overdue_s=10))
    run_id = line.start(line.tick())
    line.wait(8 if takes_s < 12 else takes_s)
    line.now_ms = NOW_MS + takes_s * 1000
    line.finish(run_id)
    line.wait(6)
    assert [(item.event, item.run_id) for item in outbox(line)] == [("overdue", run_id)] * is_overdue
    assert not line.driver.table("alert_timers")


def test_overdue_covers_waiting_and_manual_runs_and_obeys_the_silence(line: Timeline) -> None:
    line.create(run_on=GPU, notify=Notify(url="http://u", on=("overdue",), overdue_s=10, silence_s=20))
    line.send(c.RunNow, job_id="A", nonce="x")
    line.wait(4)
    line.send(c.RunNow, job_id="A", nonce="y")
    line.wait(20)
    assert [(item.run_id, item.reason) for item in outbox(line)] == [(manual("A", "x"), "queued")]


@pytest.mark.parametrize("change", ["removed", "lowered", "raised"])
def test_overdue_follows_a_change_of_the_settings(line: Timeline, change: str) -> None:
    set_team(line.driver, notify=replace(DEFAULT, overdue_s=10))
    line.create()
    run_id = line.start(line.tick())
    overdue_s = {"removed": None, "lowered": 5, "raised": 20}[change]
    set_team(line.driver, notify=replace(DEFAULT, overdue_s=overdue_s))
    line.wait(2)
    if change == "lowered":
        line.finish(run_id)
    line.wait(12)
    assert sent(line) == []
    line.wait(8)
    assert sent(line) == ["overdue"] * (change == "raised")


@pytest.mark.parametrize("is_told", [False, True])
def test_a_deleted_job_leaves_no_incident(line: Timeline, is_told: bool) -> None:
    line.create(notify=QUICK)
    succeed(line)
    line.finish(line.tick(), FAILED)
    line.wait(24 if is_told else 2)
    assert line.driver.table("incidents")
    line.send(c.DeleteJob, job_id="A")
    line.wait(2)
    assert not line.driver.table("incidents") and not line.driver.table("alert_timers")


def test_a_delayed_alert_is_dropped_with_its_settings(line: Timeline) -> None:
    set_team(line.driver, notify=QUICK)
    line.create()
    line.finish(line.tick(), FAILED)
    line.wait(2)
    set_team(line.driver)
    line.wait(24)
    assert sent(line) == [] and not line.driver.table("incidents")


@pytest.mark.parametrize("missing", [0, 1], ids=["claimed", "waiting"])
@pytest.mark.parametrize("fields", [{"overlap_policy": "queue_all"}, {"group": "g"}])
def test_the_scan_leaves_a_row_without_a_run_to_repair(line: Timeline, fields: dict[str, str], missing: int) -> None:
    line.send(c.PutGroup, team="t", name="g", spec=GroupSpec(max_concurrent=1))
    line.create(**fields)
    runs = line.tick(), line.tick()
    line.in_apply(lambda ctx: ctx.transaction.delete(runs[missing].encode(), db=ctx.tables.runs))
    line.wait(2)
    assert not line.driver.table("quarantine")


def test_a_due_alert_needs_maintenance_unless_the_cluster_is_paused(line: Timeline) -> None:
    def has_maintenance(after_ms: int) -> bool:
        with line.driver.read_view() as view:
            return view.renewals().has_maintenance(NOW_MS + after_ms)

    line.create(notify=replace(DEFAULT, overdue_s=10))
    line.tick()
    assert (has_maintenance(9_999), has_maintenance(10_000)) == (False, True)
    line.send(c.PauseCluster)
    assert not has_maintenance(10_000)


def test_overdue_covers_a_tick_that_a_resume_has_rearmed(line: Timeline) -> None:
    due_ms = NOW_MS + 2000
    line.create(first_due_ms=due_ms, notify=replace(DEFAULT, overdue_s=10))
    line.driver.apply(fire(tick(due_ms, due_ms + DAY_MS)))
    line.send(c.PauseJob, job_id="A")
    line.send(c.Withdraw, run_id=run_id_of("A", due_ms), token=1, reason="paused")
    assert line.driver.run(run_id_of("A", due_ms)).state == "skipped"
    line.send(c.ResumeJob, job_id="A", expected_version=2, first_due_ms=due_ms)
    line.driver.apply(fire(tick(due_ms, due_ms + DAY_MS, version=3)))  # before the skip is rolled up
    line.wait(14)
    assert sent(line) == ["overdue"]


def test_a_completion_check_does_not_hide_a_wrong_next_tick(line: Timeline) -> None:
    line.create(max_retries=0)
    line.finish(dead := line.tick(), FAILED)
    succeed(line)
    line.send(c.Reschedule, items=(c.RescheduleItem(job_id="A", version=1, action="report"),))
    line.send(c.DismissRun, run=dead_run_of(line.driver.run(dead)), sequence=0)
    assert line.cause()[:2] == ("late", "wrong_next_tick")


@contextmanager
def a_day_ahead(line: Timeline) -> Iterator[None]:
    """Step the cluster's time forward, and back again."""
    line.send(c.SetClock)
    line.now_ms += DAY_MS
    line.send(c.SetClock, step_ms=DAY_MS)
    yield
    line.now_ms -= DAY_MS
    line.send(c.SetClock, epoch=1, step_ms=-DAY_MS)


def run_by_hand(line: Timeline, nonce: str, outcome: AttemptOutcome = AttemptOutcome.SUCCEEDED) -> None:
    line.send(c.RunNow, job_id="A", nonce=nonce)
    line.finish(manual("A", nonce, line.now_ms), outcome)
    line.wait(2)


def test_an_alert_at_a_wrong_time_does_not_silence_or_date_later_ones(line: Timeline) -> None:
    line.create(first_due_ms=None, max_retries=0, notify=replace(QUICK, on=("unhealthy", "recovered"), silence_s=100))
    with a_day_ahead(line):
        run_by_hand(line, "a", FAILED)
        run_by_hand(line, "b")
    run_by_hand(line, "c", FAILED)
    run_by_hand(line, "d")
    assert sent(line) == ["unhealthy", "recovered"] * 2
    assert all(item.at_ms <= line.now_ms for item in outbox(line)[2:])


@pytest.mark.parametrize("paused", ["job", "cluster"])
def test_a_resume_at_a_wrong_time_does_not_excuse_later_losses(line: Timeline, paused: str) -> None:
    line.due_ms += 4000
    line.create(notify=QUICK, first_due_ms=line.due_ms)
    if paused == "job":
        line.send(c.PauseJob, job_id="A")
    else:
        line.send(c.PauseCluster)
    with a_day_ahead(line):
        if paused == "job":
            line.send(c.ResumeJob, job_id="A", expected_version=2, first_due_ms=line.due_ms)
        else:
            line.send(c.ResumeCluster, skip_missed=True)
    line.tick(runs=(), skips=(skipped(line.due_ms, line.due_ms, 1),), version=3 if paused == "job" else 1)
    assert [(item.event, item.reason) for item in outbox(line)] == [("unhealthy", "misfire")]


def test_a_pause_that_began_at_a_wrong_time_can_skip_the_ticks_that_it_missed(line: Timeline) -> None:
    line.create(notify=QUICK)
    with a_day_ahead(line):
        line.send(c.PauseCluster)
    line.wait(20)
    line.send(c.ResumeCluster, skip_missed=True)
    line.tick(runs=(), skips=(skipped(line.due_ms, line.due_ms, 1),))
    assert (line.health(), sent(line)) == ("new", [])


@pytest.mark.parametrize(("threshold", "expected"), [(1, ["unhealthy"]), (2, [])])
def test_a_long_retry_is_notified_only_from_the_threshold(line: Timeline, threshold: int, expected: list[str]) -> None:
    line.period_ms = DAY_MS
    line.create(notify=replace(QUICK, threshold=threshold))
    line.finish(run_id := line.tick(), FAILED)
    line.send(c.Release, run_id=run_id, token=1)
    line.start(run_id)
    line.wait(30)
    assert sent(line) == expected


@pytest.mark.parametrize(("before_s", "after_s", "health"), [(3600, 1, "new"), (1, 3600, "late")])
def test_an_attempt_is_judged_by_the_timeout_that_it_started_with(
    line: Timeline, before_s: int, after_s: int, health: str
) -> None:
    line.period_ms = DAY_MS
    line.create(notify=QUICK, timeout_s=before_s, kill_grace_s=1)
    line.start(line.tick())
    line.create(notify=QUICK, timeout_s=after_s, kill_grace_s=1, version=2, first_due_ms=line.due_ms)
    line.wait(30)
    assert line.health() == health
