"""Corruption alarms in the replicated state."""

from statemachine.model.limits import ALARMS_MAX
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import Audited, ClearAlarm, RaiseAlarm
from tests.support.statemachine.driver import NOW_MS, Driver


def raised(node: str, raised_ms: int = 1, *, rebuilt: bool) -> RaiseAlarm:
    return RaiseAlarm(now_ms=NOW_MS, node=node, raised_ms=raised_ms, reason="checksum mismatch", rebuilt=rebuilt)


def alarms(driver: Driver) -> list[tuple[str, int, bool]]:
    with driver.read_view() as view:
        return [(alarm.node, alarm.raised_ms, alarm.rebuilt) for alarm in view.alarms()]


def test_alarm_follows_the_rebuild_and_stays_until_it_is_cleared(driver: Driver) -> None:
    driver.apply(raised("n1", rebuilt=False), raised("n2", rebuilt=False), raised("n1", rebuilt=True))
    driver.apply(raised("n1", rebuilt=False))  # the leader's report arrives late
    assert alarms(driver) == [("n2", 1, False), ("n1", 1, True)]
    driver.apply(raised("n1", 2, rebuilt=False))
    clear = encode_command(ClearAlarm(now_ms=NOW_MS, node="n2"))
    driver.apply(Audited(now_ms=NOW_MS, caller_id="T", caller="ops", address="::1", command=clear))
    assert alarms(driver) == [("n1", 2, False)]


def test_oldest_alarm_is_dropped_at_the_limit(driver: Driver) -> None:
    driver.apply(*(raised(f"w{number}", rebuilt=True) for number in range(ALARMS_MAX + 1)))
    assert [node for node, _, _ in alarms(driver)] == [f"w{number}" for number in range(1, ALARMS_MAX + 1)]
