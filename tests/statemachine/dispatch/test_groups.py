"""Concurrency groups. testdata/groups.txt covers their commands, locks and fencing tokens."""

from collections.abc import Iterator
from typing import Any

import pytest
from msgspec.structs import replace

from chaos.fuzz.invariants import check
from statemachine.model.groups import Group, GroupSpec
from statemachine.model.job_spec import Notify
from statemachine.model.limits import GROUP_RUNS_MAX, GROUP_TOKENS_SKIPPED, GROUP_VISITS_MAX, GROUP_WINDOW_MS
from statemachine.model.records import AttemptOutcome, RunState
from statemachine.protocol import commands as c
from statemachine.protocol.codec import decode_notification
from statemachine.protocol.events import RunClaimed
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, Outcome, fire, put_job, tick
from tests.support.statemachine.notation import parse_command
from tests.support.statemachine.runs import finish, manual, open_node, run_now


@pytest.fixture(autouse=True)
def checked(driver: Driver) -> Iterator[None]:
    open_node(driver, slots=1000)
    driver.own_all()
    yield
    check(driver)


def put(name: str = "g", now_ms: int = NOW_MS, team: str = "t", **spec: Any) -> c.PutGroup:
    return c.PutGroup(now_ms=now_ms, team=team, name=name, spec=GroupSpec(**spec))


def group(driver: Driver, name: str = "g") -> Group:
    with driver.read_view() as view:
        found = view.group("t", name)
    assert found is not None
    return found


def claimed(outcome: Outcome) -> list[RunClaimed]:
    return [event for _, event in outcome.sent(RunClaimed)]


def submit(driver: Driver, job_id: str, count: int = 1, group: str | None = "g", **fields: Any) -> list[RunClaimed]:
    runs = [run_now(job_id, f"{number:04}") for number in range(count)]
    return claimed(driver.apply(put_job(job_id, group=group, first_due_ms=None, **fields), *runs))


def wake(driver: Driver, after_ms: int = 0) -> list[RunClaimed]:
    return claimed(driver.apply(c.WakeGroups(now_ms=NOW_MS + after_ms)))


def test_a_backlog_stays_out_of_the_ready_queue_and_blocks_nobody(driver: Driver) -> None:
    driver.apply(put(paused=True), put("h"))
    assert not submit(driver, "A", 300)
    assert len(submit(driver, "B", group="h") + submit(driver, "C", group=None)) == 2
    with driver.read_view() as view:
        assert view.next_group_timer_ms() is None and not view.renewals().has_maintenance(NOW_MS)
        assert len(set(view.run_index().unfinished([RunState.QUEUED]))) == 300


@pytest.mark.parametrize("groups", [1, GROUP_VISITS_MAX + 2])
def test_the_due_runs_of_groups_count_as_queued(driver: Driver, groups: int) -> None:
    for name in map("G{:03}".format, range(groups)):
        driver.apply(put(name, paused=True))
        submit(driver, name, 2, group=name)
    with driver.read_view() as view:
        assert [view.queued_runs(team, NOW_MS) for team in (None, "t", "u")] == [2 * groups, 2 * groups, 0]
        assert view.queued_runs("t", NOW_MS - 1) == 2 * max(groups - GROUP_VISITS_MAX, 0)


@pytest.mark.slow
def test_groups_take_turns_within_the_budget_of_an_apply(driver: Driver) -> None:
    for name in "ABC":
        driver.apply(put(name, paused=True))
        submit(driver, name, 300, group=name)
    assert len(claimed(driver.apply(*map(put, "ABC")))) == GROUP_RUNS_MAX
    assert "C" in {claim.job_id for claim in wake(driver, 1) + wake(driver, 2)}


def test_future_and_unplaceable_runs_do_not_hold_the_lock(driver: Driver) -> None:
    driver.apply(put(max_concurrent=1), put_job("A", group="g", priority=9))
    assert not claimed(driver.apply(fire(tick(NOW_MS + 1000))))
    assert group(driver).wake_ms == NOW_MS + 1000
    assert not submit(driver, "B", run_on={"gpu": "yes"})
    [holder] = submit(driver, "C")
    assert not claimed(open_node(driver, "n2", tags={"gpu": "yes"})) + wake(driver, 1000)
    order = []
    for _ in range(2):
        [holder] = claimed(driver.apply(replace(finish(holder.run_id, token=holder.token), now_ms=NOW_MS + 1000)))
        order.append(holder.job_id)
    assert order == ["A", "B"]


def test_runs_that_waited_for_a_node_do_not_start_together(driver: Driver) -> None:
    driver.apply(put(max_per_s=1))
    submit(driver, "A", 6, run_on={"gpu": "yes"})
    assert not [claim for second in range(5) for claim in wake(driver, second * 1000)]
    claims = claimed(open_node(driver, "n2", tags={"gpu": "yes"}, now_ms=NOW_MS + 5000))
    assert [claim.release_ms - NOW_MS for claim in claims] == [5000, 6000]


def test_runs_that_waited_for_a_node_start_in_order(driver: Driver) -> None:
    """Without room for claims ahead, the last offer stays in the ready queue while the earlier ones are put back."""
    driver.apply(put(max_per_s=1))
    submit(driver, "A", 9, run_on={"gpu": "yes"})
    assert not [claim for second in range(6) for claim in wake(driver, second * 1000)]
    claims = claimed(open_node(driver, "n2", tags={"gpu": "yes"}, slots=99, ahead=0, now_ms=NOW_MS + 5500))
    claims += [claim for after_ms in range(6000, 15_000, 500) for claim in wake(driver, after_ms)]
    assert [claim.run_id[-4:] for claim in claims] == [f"{number:04}" for number in range(9)]


def test_node_runs_share_the_lock(driver: Driver) -> None:
    open_node(driver, "n2")
    driver.apply(put(max_concurrent=1))
    [first] = submit(driver, "A", all_nodes=True)
    [second] = claimed(driver.apply(finish(first.run_id)))
    assert {driver.run(claim.run_id).node for claim in (first, second)} == {"n1", "n2"}


def test_a_new_rate_applies_at_once(driver: Driver) -> None:
    driver.apply(put(max_per_s=0.001))
    assert len(submit(driver, "A", 5)) == 1
    assert [claim.release_ms - NOW_MS for claim in claimed(driver.apply(put(max_per_s=2)))] == [500, 1000]


def test_a_run_that_keeps_missing_gets_longer_windows_that_the_next_run_waits_for(driver: Driver) -> None:
    driver.apply(put(max_per_s=0.01))
    [claim], windows = submit(driver, "A"), []
    for _ in range(4):
        late = c.Withdraw(now_ms=claim.turn.until_ms, run_id=claim.run_id, token=claim.token, reason="deadline")
        [claim] = claimed(driver.apply(late))
        windows.append(claim.turn.until_ms - claim.release_ms)
    assert windows == [500, 500, 1000, 2000]
    assert group(driver).next_offer_us // 1000 == claim.turn.until_ms - GROUP_WINDOW_MS + 100_000


def miss(claim: RunClaimed, reason: str | None = None) -> c.Withdraw:
    return c.Withdraw(now_ms=claim.turn.until_ms, run_id=claim.run_id, token=claim.token, reason=reason)


@pytest.mark.parametrize(("late_ms", "is_forgotten"), [(GROUP_WINDOW_MS - 1, True), (GROUP_WINDOW_MS, False)])
def test_misses_are_forgotten_once_a_longer_window_was_not_needed(
    driver: Driver, late_ms: int, is_forgotten: bool
) -> None:
    driver.apply(put(max_per_s=1000, max_concurrent=1))
    [claim] = submit(driver, "A", 2)
    for _ in range(6):
        [claim] = claimed(driver.apply(miss(claim)))
    times = dict.fromkeys(("now_ms", "started_ms", "finished_ms"), claim.release_ms + late_ms)
    [other] = claimed(driver.apply(replace(finish(claim.run_id, token=claim.token), **times)))
    assert other.turn.until_ms - other.release_ms == (500 if is_forgotten else 1000)


@pytest.mark.slow
@pytest.mark.parametrize(("reason", "first_ms"), [("deadline", 1500), (None, 1000)])
def test_missed_windows_slow_a_group_down_for_a_while(driver: Driver, reason: str | None, first_ms: int) -> None:
    """Only a claim that reached its node late makes the next ones earlier."""
    driver.apply(put(max_per_s=1000))
    missed = [replace(miss(one, reason), now_ms=NOW_MS + 1000) for one in submit(driver, "A", 300)]
    assert [claim.release_ms - NOW_MS for claim in claimed(driver.apply(*missed))[:2]] == [first_ms, first_ms + 2]
    assert [claim.release_ms - NOW_MS for claim in wake(driver, 11_000)[:2]] == [11_000, 11_001]


@pytest.mark.parametrize(("ahead", "lead"), [(10, 3), (0, 1)])
def test_offers_become_earlier_only_while_their_claims_do(driver: Driver, ahead: int, lead: int) -> None:
    driver.open(incarnation=2, ahead=ahead)
    driver.apply(put(max_per_s=1000))
    [claim] = submit(driver, "A")
    for _ in range(3):
        now_ms = claim.turn.until_ms
        [claim] = claimed(driver.apply(miss(claim, "deadline"))) or wake(driver, now_ms + 1000 - NOW_MS)
    assert group(driver).lead_at(now_ms) == lead


def test_a_waiting_backfill_makes_no_job_late(driver: Driver) -> None:
    driver.apply(c.SetClock(now_ms=NOW_MS, epoch=0), put(paused=True), put_job("A", group="g", first_due_ms=None))
    for line in (
        "start_backfill b job_id=A from_ms=1000 to_ms=2000",
        "step_backfill b node=n1 epoch=1 job_version=1 expected_ms=1000 due_ms=1000",
    ):
        driver.apply(parse_command(line, NOW_MS))
    for now_ms in range(NOW_MS, NOW_MS + 90_000, 10_000):
        driver.apply(c.SetClock(now_ms=now_ms, epoch=0))
    assert group(driver).waiting == 1 and not driver.table("late_jobs")


@pytest.mark.parametrize("step_ms", [-600_000, 600_000])
def test_the_rate_follows_a_step_of_the_clock(driver: Driver, step_ms: int) -> None:
    driver.apply(c.SetClock(now_ms=NOW_MS, epoch=0), put(max_per_s=0.1))
    submit(driver, "A", 2)
    assert not claimed(driver.apply(c.SetClock(now_ms=NOW_MS + step_ms, epoch=0, step_ms=step_ms)))
    assert group(driver).next_offer_us // 1000 == NOW_MS + step_ms + 10_000


@pytest.mark.parametrize(
    ("change", "state"),
    [
        (put_job("A", version=2, run_on={"gpu": "yes"}), RunState.QUEUED),
        (c.DeleteJob(now_ms=NOW_MS, job_id="A"), RunState.SKIPPED),
        (c.ReportStall(now_ms=NOW_MS, run_id=manual("A", "0000"), reason="stalled"), RunState.DEAD),
    ],
)
def test_a_job_change_reaches_all_runs_in_a_paused_group(driver: Driver, change: c.Command, state: RunState) -> None:
    driver.apply(put(paused=True))
    submit(driver, "A", GROUP_RUNS_MAX + 10)
    driver.apply(change)
    assert group(driver).waiting >= 10 or state is not RunState.DEAD  # The job's walk moves further runs.
    wake(driver)
    wake(driver)
    assert not group(driver).waiting and not driver.table("group_timers")
    assert driver.run(manual("A", f"{GROUP_RUNS_MAX + 9:04}")).state is state


def test_a_claim_that_is_withdrawn_within_its_window_keeps_its_start_time(driver: Driver) -> None:
    driver.apply(put(max_per_s=1))
    [claim] = submit(driver, "A")
    driver.put("A", version=2, group="g", first_due_ms=None, timeout_s=5)
    withdrawal = c.Withdraw(now_ms=NOW_MS, run_id=claim.run_id, token=claim.token, reason="superseded")
    [again] = claimed(driver.apply(withdrawal))
    assert (again.release_ms, again.turn.misses, group(driver).backoff) == (claim.release_ms, 0, 0)


@pytest.mark.each_value_once
@pytest.mark.parametrize("first", ["waits for the group", "waits for a node", "is claimed"])
@pytest.mark.parametrize("edit", [{"description": "new"}, {"group": "h"}, {"group": None}])
def test_a_jobs_line_keeps_its_order_through_an_edit(driver: Driver, edit: dict[str, Any], first: str) -> None:
    fields: dict[str, Any] = {"group": "g", "overlap_policy": "queue_all", "run_on": {"gpu": "yes"}}
    driver.apply(put(paused=first == "waits for the group"), put("h"))
    if first == "is claimed":
        open_node(driver, "n2", tags=fields["run_on"])
    held = submit(driver, "A", 3, **fields)
    driver.put("A", version=2, first_due_ms=None, **fields | edit)
    withdrawals = [c.Withdraw(now_ms=NOW_MS, run_id=one.run_id, token=one.token, reason="superseded") for one in held]
    claims = claimed(driver.apply(put(), *withdrawals)) or claimed(open_node(driver, "n2", tags=fields["run_on"]))
    for number in range(3):
        assert [claim.run_id for claim in claims] == [manual("A", f"{number:04}")]
        claims = claimed(driver.apply(finish(claims[0].run_id, token=claims[0].token)))


def test_a_group_offers_no_run_of_a_deleted_job(driver: Driver) -> None:
    driver.apply(put(paused=True))
    submit(driver, "A", GROUP_RUNS_MAX + 10)
    submit(driver, "B")
    [claim] = claimed(driver.apply(c.DeleteJob(now_ms=NOW_MS, job_id="A"), put(max_concurrent=1)))
    assert claim.job_id == "B"


@pytest.mark.slow
@pytest.mark.parametrize("is_offered", [False, True])
@pytest.mark.parametrize(("before", "after"), [("g", "h"), ("g", None), (None, "h")])
def test_a_waiting_retry_follows_its_job_to_another_group(
    driver: Driver, before: str | None, after: str | None, is_offered: bool
) -> None:
    tags = {"gpu": "yes"}
    open_node(driver, "n2", tags=tags)
    driver.apply(put(), put("h", paused=True))
    [claim] = submit(driver, "A", group=before, run_on=tags)
    driver.apply(finish(claim.run_id, AttemptOutcome.FAILED), put(paused=not is_offered))
    open_node(driver, "n2", incarnation=2, slots=0, tags=tags)
    driver.apply(c.Release(now_ms=NOW_MS, run_id=claim.run_id, token=1))
    driver.put("A", version=2, group=after, run_on=tags)
    assert len(claimed(open_node(driver, "n2", incarnation=3, tags=tags))) == (after is None)
    assert (group(driver).waiting, group(driver).running, group(driver, "h").waiting) == (0, 0, after == "h")


@pytest.mark.parametrize("notify", [None, Notify(url="http://a", on=("late",))])
def test_a_waiting_tick_makes_its_job_late_and_survives_an_outage(driver: Driver, notify: Notify | None) -> None:
    run_id, later_ms = run_id_of("A", NOW_MS + 1000), NOW_MS + 600_000
    driver.apply(c.SetClock(now_ms=NOW_MS, epoch=0), put(paused=True), put_job("A", group="g", notify=notify))
    driver.apply(fire(tick(NOW_MS + 1000)), c.SetClock(now_ms=NOW_MS + 1000, epoch=0))  # It is due before the outage.
    for now_ms in range(later_ms, later_ms + 90_000, 10_000):
        driver.apply(c.SetClock(now_ms=now_ms, epoch=0))
    with driver.read_view() as view:
        assert view.job_health(view.job("A")) == "late"
        assert not view.is_tick_waiting("A", now_ms)
    notifications = list(map(decode_notification, driver.table("outbox").values()))
    assert [600_000 < one.late_ms < 690_000 for one in notifications] == [True] * (notify is not None)
    assert [claim.run_id for claim in claimed(driver.apply(put(now_ms=now_ms)))] == [run_id]
    assert [(wait.cause, wait.about) for wait in driver.run(run_id).waits] == [("group_paused", "g")]


def test_a_new_claim_does_not_restart_the_wait_of_a_run_that_makes_its_job_late(driver: Driver) -> None:
    driver.apply(c.SetClock(now_ms=NOW_MS, epoch=0), put(paused=True))
    submit(driver, "A")
    for now_ms in range(NOW_MS, NOW_MS + 60_000, 10_000):
        driver.apply(c.SetClock(now_ms=now_ms, epoch=0))
    [claim] = claimed(driver.apply(put(now_ms=now_ms)))
    assert claim.release_ms == now_ms and not driver.table("late_jobs")
    for now_ms in (NOW_MS + 60_000, NOW_MS + 70_000):
        driver.apply(c.SetClock(now_ms=now_ms, epoch=0))
    assert driver.run(claim.run_id).state is RunState.CLAIMED
    with driver.read_view() as view:
        assert view.job_health(view.job("A")) == "late"


def test_tokens_rise_after_a_restore(driver: Driver) -> None:
    driver.apply(put())
    [before] = submit(driver, "A")
    with driver.environment.begin(write=True) as transaction:
        driver.machine.skip_fencing_tokens(transaction)
    assert submit(driver, "B")[0].token > before.token + GROUP_TOKENS_SKIPPED


def test_groups_are_bounded_listed_and_separate_by_team(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachine.jobs.groups.TEAM_GROUPS_MAX", 2)
    monkeypatch.setattr("statemachine.jobs.groups.GROUPS_MAX", 3)
    outcome = driver.apply(put("a"), put("b"), put("c"), put("a", team="u"), put("b", team="u"), put("a"))
    assert [reply.code for reply in outcome.replies] == ["ok", "ok", "groups_limit", "ok", "groups_limit", "ok"]
    assert [driver.put(team=team, group="b").code for team in "ut"] == ["unknown_group", "ok"]
    with driver.read_view() as view:
        assert [(one.team, one.name) for one in view.groups(after=("t", "a"))] == [("t", "b"), ("u", "a")]
        assert [one.team for one in view.groups("u")] == ["u"]


def test_claims_are_never_further_ahead_than_documented(driver: Driver) -> None:
    driver.apply(put(max_per_s=5))
    claims, now_ms, ahead_ms = submit(driver, "A", 80), NOW_MS, []
    for _ in range(8):
        last = driver.run(claims[-1].run_id)
        ahead_ms.append(last.release_ms - now_ms)
        now_ms = last.turn.until_ms
        claims = claimed(driver.apply(miss(claims[-1], "deadline")))
    assert ahead_ms[0] <= 1500 < max(ahead_ms) <= 4000


@pytest.mark.slow
@pytest.mark.parametrize(("due", "future", "count"), [(0, 0, 0), (0, 5, 0), (5, 0, 5), (2, 5, 2), (5, 2, 5), (4, 4, 5)])
def test_future_ticks_are_not_counted_as_due_within_the_limit(
    driver: Driver, monkeypatch: pytest.MonkeyPatch, due: int, future: int, count: int
) -> None:
    monkeypatch.setattr("statemachine.store.groups.GROUP_COUNTED_MAX", 3)
    driver.apply(put(paused=True))
    submit(driver, "A", due)
    for number in range(future):
        driver.apply(put_job(f"F{number}", group="g", priority=number * 9 % 10))
        driver.apply(fire(tick(NOW_MS + 1000, job_id=f"F{number}")))
    stored = group(driver)
    with driver.read_view() as view:
        assert [view.due_in_group(stored, NOW_MS + after_ms) for after_ms in (999, 1000)] == [count, due + future]
