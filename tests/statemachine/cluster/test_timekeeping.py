"""Queries about the time that the leader keeps, beyond the transcript `timekeeping.txt`."""

from statemachine.model.job_spec import Notify
from statemachine.model.limits import CLOCK_SKEW_MAX_MS
from statemachine.model.records import AttemptOutcome
from statemachine.model.timekeeping import ClockJump
from statemachine.protocol import commands as c
from tests.support.statemachine.driver import NOW_MS, Driver
from tests.support.statemachine.timeline import Timeline

DAY_MS = 86_400_000


def test_reader_sees_the_clock_as_the_next_command_would(owned: Driver) -> None:
    def clocks_ms() -> list[int | None]:
        with owned.read_view() as view:
            return [view.clock_at_ms(NOW_MS + ahead_ms) for ahead_ms in (-1, 5000, CLOCK_SKEW_MAX_MS + 1)]

    assert clocks_ms() == [NOW_MS] * 3
    owned.apply(c.SetClock(now_ms=NOW_MS))
    assert clocks_ms() == [NOW_MS, NOW_MS + 5000, NOW_MS]


def test_accepted_jump_becomes_a_gap(owned: Driver) -> None:
    def jump_and_gaps() -> tuple[object, object]:
        with owned.read_view() as view:
            return view.clock_jump(), view.clock_gaps()

    assert jump_and_gaps() == (None, ())
    jump = ClockJump(offset_ms=DAY_MS, since_ms=NOW_MS, accept_ms=NOW_MS + 1000)
    owned.apply(c.SetClock(now_ms=NOW_MS, jump=jump))
    assert jump_and_gaps() == (jump, ())
    owned.apply(c.AcceptClock(now_ms=NOW_MS))
    assert jump_and_gaps() == (None, ((NOW_MS, NOW_MS + DAY_MS),))


def test_notification_is_due_after_a_long_step_back_but_not_in_its_backoff(owned: Driver) -> None:
    line = Timeline(owned)
    line.now_ms = line.due_ms = NOW_MS + DAY_MS
    line.create(first_due_ms=line.due_ms, max_retries=0, notify=Notify(url="http://u"))
    line.send(c.SetClock)
    line.finish(line.tick(), AttemptOutcome.FAILED)
    line.wait(2)
    with owned.read_view() as view:
        [first] = view.notifications_due(line.now_ms)
    line.send(c.ReportNotification, at_ms=first.next_ms, number=first.number, error="refused")
    with owned.read_view() as view:
        assert [job.job_id for job in view.jobs_with_notification_failures()] == ["A"]
        assert list(view.notifications_due(line.now_ms)) == []
        assert [item.event for item in view.notifications_due(NOW_MS)] == ["dead"]
