"""The notification outbox: limits, retries and numbering."""

from typing import Any

import pytest
from msgspec.structs import replace

from statemachine.history import notifications
from statemachine.model.job_spec import Notify
from statemachine.model.limits import NOTIFICATION_TRIES_MAX
from statemachine.model.records import AttemptOutcome, Notification, Team
from statemachine.protocol import commands as c
from statemachine.store.tables import OUTBOX_KEY
from tests.support.statemachine.driver import NOW_MS, Driver
from tests.support.statemachine.runs import die, finish, manual, run_now

HOUR_MS = 3_600_000
SUCCEEDED, FAILED = AttemptOutcome.SUCCEEDED, AttemptOutcome.FAILED


def pending(driver: Driver) -> list[Notification]:
    with driver.read_view() as view:
        return list(view.notifications_until(2**47 - 1))


def report(driver: Driver, notification: Notification, error: str | None = None) -> str:
    """Report a delivery attempt at the time that it was due."""
    at_ms = notification.next_ms
    reply = driver.apply(
        c.RenewSession(now_ms=at_ms, node="n1", incarnation=1, renewal=1),
        c.ReportNotification(now_ms=at_ms, at_ms=at_ms, number=notification.number, error=error),
    ).replies[1]
    return str(reply.code)


def test_delivery_backs_off_for_hours_and_then_gives_up(owned: Driver) -> None:
    die(owned, "A")
    owned.renew(renewal=1)
    waits_ms, before_ms = [], NOW_MS
    for _ in range(NOTIFICATION_TRIES_MAX):
        [notification] = pending(owned)
        waits_ms.append(notification.next_ms - before_ms)
        before_ms = notification.next_ms
        with owned.read_view() as view:
            assert list(view.notifications_until(notification.next_ms - 1)) == []
        assert report(owned, notification, "connection refused") == "ok"
    assert waits_ms == sorted(waits_ms)
    assert (waits_ms[0], waits_ms[1], waits_ms[-1]) == (0, 5_000, HOUR_MS)
    assert 5 * HOUR_MS < sum(waits_ms) < 8 * HOUR_MS
    assert pending(owned) == []
    with owned.read_view() as view:
        assert view.counters().notifications_failed == 1
        assert view.notifications_pending() == 0
    assert report(owned, notification) == "unknown_notification"


def test_a_final_failure_is_not_retried(owned: Driver) -> None:
    die(owned, "A")
    owned.renew(renewal=1)
    [notification] = pending(owned)
    key = {"at_ms": notification.next_ms, "number": notification.number}
    owned.apply(c.ReportNotification(now_ms=NOW_MS, **key, error="stalled", is_final=True))
    assert pending(owned) == []
    with owned.read_view() as view:
        assert view.counters().notifications_failed == 1


def test_an_unreachable_receiver_fills_only_its_teams_share(owned: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(notifications, "OUTBOX_TEAM_MAX", 2)
    for job_id in "ABC":
        die(owned, job_id)
    die(owned, "D", team="u")
    owned.renew(renewal=1)
    assert [item.job_id for item in pending(owned)] == ["A", "B", "D"]
    with owned.read_view() as view:
        assert view.counters().notifications_failed == 1
        # A dropped notification is not recorded as sent.
        assert [view.job_stats(job_id).told_failing for job_id in "ABCD"] == [True, True, False, True]
    for notification in pending(owned):
        report(owned, notification)
    assert owned.table("outbox_counts") == {}


def test_the_outbox_size_is_limited(owned: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(notifications, "OUTBOX_MAX", 2)
    for number, job_id in enumerate("ABC"):
        die(owned, job_id, team=f"t{number}")
    owned.renew(renewal=1)
    assert len(pending(owned)) == 2


def test_numbers_are_not_reused_after_the_outbox_empties(owned: Driver) -> None:
    for number, job_id in enumerate("AB"):
        die(owned, job_id)
        owned.renew(renewal=number + 1)
        [notification] = pending(owned)
        assert notification.number == number
        report(owned, notification)
    assert owned.table("meta")[OUTBOX_KEY] == bytes(7) + b"\x02" + bytes(8)


def test_job_settings_override_team_settings(owned: Driver) -> None:
    owned.apply(c.PutTeam(now_ms=NOW_MS, team=Team(team="t", notify=Notify(url="http://team"))))
    for job_id, notify in (("A", None), ("B", Notify(url="http://b")), ("C", Notify(on=()))):
        die(owned, job_id, notify=notify)
    owned.renew(renewal=1)
    assert [(item.job_id, item.url) for item in pending(owned)] == [("A", "http://team"), ("B", "http://b")]


@pytest.mark.parametrize(
    "fields", [{"notify": Notify(url="u" * 5000)}, {"keep_runs": -1}, {"keep_days": 1e9}, {"keep_days": float("nan")}]
)
def test_team_defaults_out_of_range_are_rejected(owned: Driver, fields: dict[str, Any]) -> None:
    assert owned.apply(c.PutTeam(now_ms=NOW_MS, team=Team(team="t", **fields))).reply.code == "malformed"


TO = ("ops@example.com", "slack://a/b/c")


def failures(driver: Driver) -> list[tuple[str, str, bool]]:
    with driver.read_view() as view:
        return [(item.destination, item.error, item.retry_ms is None) for item in view.notification_failures("A")]


def test_each_destination_is_retried_and_reported_on_its_own(owned: Driver) -> None:
    die(owned, "A", notify=Notify(url="http://a", to=TO, signing_secret="s"))
    owned.renew(renewal=1)
    webhook, mail, slack = pending(owned)
    assert (webhook.to, mail.to, slack.to) == (None, *TO)
    assert (slack.url, slack.signing_secret, slack.node) == ("", None, "n1")
    report(owned, webhook)
    report(owned, mail, "refused")
    report(owned, slack, "HTTP 500")
    assert failures(owned) == [(TO[1], "HTTP 500", False), (TO[0], "refused", False)]
    with owned.read_view() as view:
        assert TO[1] not in repr((pending(owned), view.notification_failures("A")))
    report(owned, pending(owned)[0])
    while pending(owned):
        report(owned, pending(owned)[0], "HTTP 404")
    assert failures(owned) == [(TO[1], "HTTP 404", True)]


def test_a_full_outbox_is_reported_to_the_job(owned: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(notifications, "OUTBOX_TEAM_MAX", 1)
    die(owned, "A", notify=Notify(to=TO))
    owned.renew(renewal=1)
    assert failures(owned) == [(TO[1], "too many notifications are pending", True)]


def test_a_failing_destination_leaves_room_for_the_others(owned: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(notifications, "OUTBOX_TEAM_MAX", 4)
    owned.put("A", max_retries=0, notify=Notify(to=TO[::-1], on=("dead",)))
    for number in range(1, 7):
        owned.apply(run_now("A", f"x{number}"))
        owned.apply(finish(manual("A", f"x{number}"), FAILED))
        owned.renew(renewal=number)
        new = [notification for notification in pending(owned) if not notification.tries]
        assert new[-1].to == TO[0]
        for notification in new:
            report(owned, notification, None if notification.to == TO[0] else "HTTP 404")
    assert [notification.to for notification in pending(owned)] == [TO[1]] * 2


def test_a_deleted_job_gets_no_failure_record(owned: Driver) -> None:
    die(owned, "A", notify=Notify(to=TO))
    owned.renew(renewal=1)
    owned.apply(c.DeleteJob(now_ms=NOW_MS, job_id="A"))
    report(owned, pending(owned)[0], "refused")
    assert owned.table("notification_failures") == {}


@pytest.mark.parametrize(
    ("on", "attempts", "expected"),
    [
        (("output",), [(SUCCEEDED, 5)], [("output", 1)]),
        (("output",), [(SUCCEEDED, 0)], []),
        (("output",), [(FAILED, 5), (FAILED, 0)], [("output", 1)]),
        (("output",), [(FAILED, 0), (SUCCEEDED, 5)], [("output", 2)]),
        (("output", "dead"), [(FAILED, 5), (FAILED, 5)], [("output", 1), ("dead", 2)]),
        (("output", "late"), [(SUCCEEDED, 5)], [("late", 1), ("output", 1)]),
        (("dead",), [(SUCCEEDED, 5)], []),
    ],
)
def test_output_is_notified_once_for_each_attempt_that_wrote_any(
    owned: Driver, on: Any, attempts: list[tuple[AttemptOutcome, int]], expected: list[tuple[str, int]]
) -> None:
    owned.put("A", max_retries=1, notify=Notify(on=on, to=TO[:1], late_s=0))
    owned.apply(run_now("A", "x"))
    for token, (outcome, log_bytes) in enumerate(attempts, start=1):
        if token > 1:
            owned.apply(c.Release(now_ms=NOW_MS + 1, run_id=manual("A", "x"), token=1))
        result = finish(manual("A", "x"), outcome, token)
        assert owned.apply(replace(result, log_bytes=log_bytes)).reply.code == "ok"
    owned.renew(renewal=1)
    assert [(item.event, item.attempt) for item in pending(owned)] == expected


def test_a_skipped_run_is_notified_without_a_node(owned: Driver) -> None:
    owned.put("A", overlap_policy="skip", notify=Notify(on=("skipped", "output"), to=TO[:1]))
    owned.apply(run_now("A", "x"), run_now("A", "y"))
    owned.renew(renewal=1)
    assert [(item.event, item.node) for item in pending(owned)] == [("skipped", None)]
