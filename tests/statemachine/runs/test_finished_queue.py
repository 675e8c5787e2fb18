"""Every way in which a late run ends its wait sends one `late` notification, with the delay."""

import pytest

from statemachine.model.job_spec import Notify
from statemachine.model.records import AttemptOutcome
from statemachine.protocol import commands as c
from statemachine.protocol.codec import decode_notification
from tests.support.statemachine.driver import Driver
from tests.support.statemachine.timeline import Timeline

LATE = Notify(url="http://u", on=("late",), late_s=10)


def notified_delays_ms(line: Timeline) -> list[int | None]:
    line.status()
    return [decode_notification(value).late_ms for value in line.driver.table("outbox").values()]


@pytest.mark.each_value_once
@pytest.mark.parametrize(("delay_ms", "expected"), [(9_999, []), (10_000, [10_000])])
@pytest.mark.parametrize("outcome", [AttemptOutcome.SUCCEEDED, AttemptOutcome.FAILED])
@pytest.mark.parametrize("reports_start", [False, True])
def test_a_late_start_is_notified_once(
    owned: Driver, reports_start: bool, outcome: AttemptOutcome, delay_ms: int, expected: list[int]
) -> None:
    (line := Timeline(owned)).create(notify=LATE)
    run_id = line.tick()
    line.now_ms += delay_ms
    if reports_start:
        line.start(run_id)
    times = dict.fromkeys(("started_ms", "finished_ms", "retry_at_ms"), line.now_ms)
    line.send(c.Finish, run_id=run_id, token=1, outcome=outcome, **times)
    assert notified_delays_ms(line) == expected


@pytest.mark.parametrize("limit", ["start_deadline_s", "misfire_grace_s"])
def test_a_run_that_gives_up_before_late_s_is_late(owned: Driver, limit: str) -> None:
    (line := Timeline(owned)).create(notify=LATE, run_on={"no": "node"}, misfire_policy="skip", **{limit: 2})
    line.period_ms = 8000
    run_id = line.tick()
    line.tick()
    if at_ms := owned.run(run_id).start_by_ms:
        owned.apply(c.Deadline(now_ms=line.now_ms, run_id=run_id, at_ms=at_ms))
    assert (owned.run(run_id).state, notified_delays_ms(line)) == ("skipped", [10_000])
