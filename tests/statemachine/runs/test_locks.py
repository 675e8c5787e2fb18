"""The state of a run whose target has not confirmed the end of its attempt."""

from typing import Any
from unittest.mock import patch

import pytest
from msgspec.structs import asdict, replace

from chaos.fuzz.invariants import check
from statemachine.model.groups import GroupSpec
from statemachine.model.records import AttemptLease, AttemptOutcome, Run, WaitsFor
from statemachine.model.targets import CommandTarget, HttpTarget
from statemachine.protocol import commands as c
from statemachine.runs.misdated import is_misdated
from statemachine.store.apply_context import ApplyContext
from tests.support.statemachine.driver import NOW_MS, Driver, fire, open_session, tick
from tests.support.statemachine.runs import claims, finish, manual, run_now

RUN, NEXT = manual("A", "1"), manual("A", "2")
ABOUT: dict[str, Any] = {"now_ms": NOW_MS, "run_id": RUN, "token": 1}
FAILED = asdict(finish(RUN, AttemptOutcome.FAILED))
TIMEOUT = c.FinishFailed(**asdict(finish(RUN, AttemptOutcome.TIMED_OUT)), is_unconfirmed=True)
BROKEN = c.FinishFailed(**FAILED, answer="outage", is_unconfirmed=True)
LOSS = c.Abandon(**ABOUT, cause="node_shutdown")
DETACH = c.Detach(**ABOUT, started_ms=NOW_MS, left_ms=7_200_000, heartbeat_ms=10_000, backoff_ms=0)
CANCEL = c.CancelRun(now_ms=NOW_MS, run_id=RUN)
LEASED = c.Start(**ABOUT, started_ms=NOW_MS, lease=AttemptLease(length_ms=10_000, host="h"))
SESSION: dict[str, Any] = {"now_ms": NOW_MS, "node": "n1", "incarnation": 1, "renewal": 0}
STALL = c.ReportStall(now_ms=NOW_MS, run_id=RUN, reason="stalled")


def begin(driver: Driver, limit: int | None = 1, **fields: Any) -> None:
    """Start RUN, with NEXT behind it in their group."""
    driver.apply(c.SetClock(now_ms=NOW_MS, epoch=0))
    driver.apply(c.PutGroup(now_ms=NOW_MS, team="t", name="g", spec=GroupSpec(max_concurrent=limit)))
    usual = {"group": "g", "target": HttpTarget(url="http://a"), "lease_s": 10, "timeout_s": 5, "first_due_ms": None}
    driver.put(**usual | fields)
    driver.apply(run_now("A", "1"), run_now("A", "2"))


def release(driver: Driver, after_ms: int) -> Run:
    driver.apply(c.SetClock(now_ms=NOW_MS + after_ms, epoch=0), c.Release(**ABOUT | {"now_ms": NOW_MS + after_ms}))
    check(driver)
    return driver.run(RUN)


@pytest.mark.parametrize(
    ("commands", "state", "outcome"),
    [
        ([TIMEOUT], "retrying", "timed_out"),
        ([replace(TIMEOUT, answer="no_retry_header")], "dead", "timed_out"),
        ([BROKEN], "retrying", "failed"),
        ([TIMEOUT, CANCEL], "cancelled", "timed_out"),
        ([DETACH, CANCEL], "cancelled", "cancelled"),
        ([CANCEL, DETACH], "cancelled", "cancelled"),
        ([replace(DETACH, left_ms=0), c.Release(**ABOUT)], "retrying", "timed_out"),
        ([LEASED, c.ExpireSession(**SESSION), c.ExpireLeases(**SESSION, run_ids=(RUN,))], "queued", "lost"),
        ([LOSS], "claimed", "lost"),
        ([c.DeleteJob(now_ms=NOW_MS, job_id="A"), TIMEOUT], "skipped", "timed_out"),
    ],
)
def test_the_result_waits_for_the_lease(owned: Driver, commands: list[c.Command], state: str, outcome: str) -> None:
    begin(owned)
    assert not claims(owned.apply(*commands))
    assert [reply.code for reply in owned.apply(c.Heartbeat(**ABOUT), finish(RUN), DETACH).replies] == 3 * ["fenced"]
    assert release(owned, 9_999).state == "running"
    run = release(owned, 10_000)
    assert (run.state, [one.outcome for one in run.attempts], run.retries) == (state, [outcome], 0)


@pytest.mark.parametrize(
    "report", [c.Finish(**FAILED), c.FinishUnsent(**FAILED), c.FinishFailed(**FAILED, answer="rate_limit")]
)
def test_an_answered_or_unsent_call_frees_the_lock_at_once(owned: Driver, report: c.Finish) -> None:
    begin(owned)
    owned.put("B", group="g")  # NEXT would wait for the same destination.
    owned.apply(replace(CANCEL, run_id=NEXT), run_now("B", "1"))
    assert claims(owned.apply(report)) == [("n1", manual("B", "1"))]


@pytest.mark.parametrize("target", [HttpTarget(url="http://a"), CommandTarget(argv=("true",))])
def test_a_quarantined_run_keeps_its_lock_without_its_node(owned: Driver, target: object) -> None:
    begin(owned, target=target)
    owned.put("B", group="g")
    owned.apply(LEASED, run_now("B", "1"), STALL)
    assert not claims(owned.apply(open_session("n1", 2, slots=8, ahead=0)))
    assert {release(owned, after_ms).state for after_ms in range(999, 10_000, 1000)} == {"running"}
    assert release(owned, 10_000).attempts[0].outcome == "lost"
    other = owned.run(manual("B", "1"))
    assert owned.apply(finish(other.run_id, token=other.token)).reply.code == "ok"
    assert owned.run(RUN).reason == "quarantined"


def test_a_quarantined_run_is_aborted_if_its_lock_cannot_be_read(owned: Driver) -> None:
    begin(owned)
    owned.apply(STALL)
    with patch.object(ApplyContext, "listed_run", side_effect=KeyError):
        owned.apply(c.ExpireSession(**SESSION))
    assert owned.run(RUN).reason == "quarantined"


def test_a_run_timeout_is_extended_once_after_an_outage(owned: Driver) -> None:
    begin(owned, None, run_timeout_s=5)
    owned.apply(DETACH)
    for after_ms, state in (3_600_000, "running"), (3_615_000, "running"), (3_630_000, "dead"):
        now_ms, at_ms = NOW_MS + after_ms, owned.run(RUN).end_by_ms or 0
        owned.apply(c.SetClock(now_ms=now_ms, epoch=0), c.Deadline(now_ms=now_ms, run_id=RUN, at_ms=at_ms))
        assert owned.run(RUN).state == state
        assert state == "dead" or owned.run(RUN).end_by_ms == NOW_MS + 3_630_000
        check(owned)


def test_a_killed_command_frees_the_lock_at_once(owned: Driver) -> None:
    begin(owned, target=CommandTarget(argv=("true",)))
    assert claims(owned.apply(LOSS))


@pytest.mark.each_value_once
@pytest.mark.parametrize(
    ("limit", "fields"),
    [
        (None, {}),
        (None, {"misfire_policy": "catch_up"}),
        (2, {}),
        (None, {"overlap_policy": "skip", "max_concurrent": 2}),
    ],
)
@pytest.mark.parametrize(("report", "state"), [(TIMEOUT, "retrying"), (BROKEN, "retrying"), (LOSS, "claimed")])
def test_a_run_without_a_lock_does_not_wait(
    owned: Driver, limit: int | None, fields: dict[str, Any], report: c.Command, state: str
) -> None:
    begin(owned, limit, **fields)
    owned.apply(report)
    assert owned.run(RUN).state == state


STARTED_EARLIER = replace(LEASED, started_ms=NOW_MS - 500)


@pytest.mark.parametrize(
    ("commands", "free_ms"),
    [
        ([BROKEN], 30_000),
        ([LOSS], 30_000),
        ([STARTED_EARLIER, LOSS], 29_500),
        ([replace(STARTED_EARLIER, intent=True), LOSS], 30_000),
        ([CANCEL, replace(TIMEOUT, outcome=AttemptOutcome.CANCELLED)], 30_000),
    ],
    ids=["broken", "lost", "lost after its start", "lost after its committed start", "cancelled"],
)
def test_a_call_keeps_its_lock_until_its_timeout(owned: Driver, commands: list[c.Command], free_ms: int) -> None:
    begin(owned, timeout_s=30)
    owned.apply(*commands)
    owned.put(version=2, group="g", timeout_s=1, lease_s=10, first_due_ms=None)
    for after_ms in [*range(1000, free_ms, 7000), free_ms - 1]:
        assert release(owned, after_ms).ending is not None
    assert release(owned, free_ms).ending is None


def test_a_long_lock_is_not_taken_for_a_wrong_clock(owned: Driver) -> None:
    begin(owned, timeout_s=86_400)
    owned.apply(BROKEN)
    assert [is_misdated(owned.run(RUN), NOW_MS - back_ms) for back_ms in (0, 3_600_000)] == [False, True]


def test_an_outage_retry_begins_when_the_lock_is_free(owned: Driver) -> None:
    begin(owned, max_retries=0, outage_retries=1)
    owned.apply(BROKEN)
    assert release(owned, 9_999).state == "running"
    run = release(owned, 10_000)
    assert (run.waits_for is WaitsFor.DESTINATION, run.outage_retries, run.lease) == (True, 1, None)
    assert owned.run(NEXT).state == "claimed"


@pytest.mark.parametrize(("reported", "recorded"), [("succeeded", "succeeded"), ("failed", "timed_out")])
def test_a_report_from_the_target_frees_the_lock(owned: Driver, reported: str, recorded: str) -> None:
    begin(owned)
    report = c.Complete(**ABOUT, outcome=AttemptOutcome(reported))
    assert claims(owned.apply(TIMEOUT, report)) == [("n1", NEXT)]
    assert owned.apply(report).reply.code == "ok"
    assert [one.outcome for one in owned.run(RUN).attempts] == [recorded]


def test_a_lost_call_is_not_redelivered_after_its_run_timeout(owned: Driver) -> None:
    begin(owned, run_timeout_s=5)
    owned.apply(c.Start(**ABOUT, started_ms=NOW_MS), LOSS)
    assert release(owned, 10_000).reason == "run_timeout"


@pytest.mark.parametrize("report", [DETACH, TIMEOUT])
def test_a_lease_is_extended_once_after_an_outage_or_restore(owned: Driver, report: c.Command) -> None:
    begin(owned)
    owned.apply(report)
    states = [release(owned, after_ms).state for after_ms in (3_600_000, 3_615_000, 3_629_999, 3_630_000)]
    assert states == ["running", "running", "running", "retrying"]


@pytest.mark.parametrize(
    ("started_until_ms", "is_kept"),
    [(None, True), (NOW_MS, True), (NOW_MS - 1, False)],
    ids=["crash", "begun", "unused"],
)
def test_a_claim_that_its_node_never_started_keeps_no_lock(
    owned: Driver, started_until_ms: int | None, is_kept: bool
) -> None:
    begin(owned)
    owned.apply(replace(open_session("n1", 2, slots=8, ahead=0), started_until_ms=started_until_ms))
    assert claims(owned.apply(c.ExpireSession(**SESSION))) == ([] if is_kept else [("n1", RUN)])
    assert not owned.run(RUN).attempts


@pytest.mark.parametrize(
    ("early_ms", "policy", "started_until_ms", "is_kept"),
    [
        (1, "replace", None, True),
        (4000, "skip", None, True),
        (4001, "skip", None, False),
        (1, "allow", None, False),
        (1, "skip", NOW_MS, False),
    ],
)
def test_a_restarted_node_may_have_started_a_call_early(
    owned: Driver, early_ms: int, policy: str, started_until_ms: int | None, is_kept: bool
) -> None:
    owned.put(target=HttpTarget(url="http://a"), overlap_policy=policy, first_due_ms=NOW_MS + early_ms)
    ((_, run_id),) = claims(owned.apply(fire(tick(NOW_MS + early_ms))))
    owned.apply(replace(open_session("n1", 2, slots=8, ahead=0), started_until_ms=started_until_ms))
    owned.apply(c.ExpireSession(**SESSION))
    check(owned)
    assert (owned.run(run_id).ending is not None) is is_kept


@pytest.mark.each_value_once
@pytest.mark.parametrize("commands", [[], [STALL], [CANCEL]], ids=["expired", "quarantined", "cancelled"])
@pytest.mark.parametrize(("early_ms", "is_kept"), [(1, True), (4000, True), (4001, False)])
def test_a_silent_node_may_have_started_a_call_early(
    owned: Driver, commands: list[Any], early_ms: int, is_kept: bool
) -> None:
    owned.put(target=HttpTarget(url="http://a"), overlap_policy="skip", first_due_ms=NOW_MS + early_ms)
    ((_, run_id),) = claims(owned.apply(fire(tick(NOW_MS + early_ms))))
    owned.apply(*(replace(command, run_id=run_id) for command in commands), c.ExpireSession(**SESSION))
    assert (owned.run(run_id).ending is not None) is is_kept


@pytest.mark.parametrize("back_ms", [2_000, 600_000])
def test_a_lost_call_keeps_its_group_slot_after_the_clock_is_set_back(owned: Driver, back_ms: int) -> None:
    begin(owned)
    owned.apply(c.SetClock(now_ms=NOW_MS - back_ms, step_ms=-back_ms))
    owned.apply(c.ExpireSession(**SESSION | {"now_ms": NOW_MS - back_ms}))
    check(owned)
    assert owned.run(RUN).ending is not None


@pytest.mark.parametrize("reports", [[], [LEASED], [DETACH]])
def test_an_attempt_counts_in_the_group_that_its_job_joins(owned: Driver, reports: list[c.Command]) -> None:
    begin(owned, group=None)
    owned.apply(finish(NEXT), *reports)
    owned.put(version=2, group="g", first_due_ms=None)
    owned.put("B", group="g")
    assert not claims(owned.apply(run_now("B", "1")))
    check(owned)
    assert claims(owned.apply(finish(RUN))) == [("n1", manual("B", "1"))]
