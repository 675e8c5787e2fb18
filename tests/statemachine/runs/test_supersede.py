"""An edit changes how waiting work runs, never whether it runs."""

from collections.abc import Iterator
from typing import Any

import pytest
from msgspec.structs import replace

from chaos.fuzz import invariants
from node.policy.change_effects import dropped_runs
from statemachine.model.limits import JOB_VERSIONS_KEPT_MAX, OLDER_EDITS_KEPT_MAX, RECENT_RUNS_MAX
from statemachine.model.records import AttemptOutcome, Run, WaitsFor
from statemachine.model.targets import HttpTarget
from statemachine.protocol import commands as c
from statemachine.store.keys import run_id_of
from tests.support.statemachine.damage import find_stuck
from tests.support.statemachine.driver import NOW_MS, Driver, fire, put_job, tick
from tests.support.statemachine.runs import finish, manual, run_now

FIRST_MS = NOW_MS - 5000
FIRST = run_id_of("A", FIRST_MS)
FAILED = AttemptOutcome.FAILED
PAUSE = c.PauseJob(now_ms=NOW_MS, job_id="A")


class Backlog:
    """A job with due ticks, and a node that reports as a real one would."""

    def __init__(self, driver: Driver) -> None:
        self.driver = driver
        self.most_at_once = 0

    def fill(self, count: int, *, catch_up: bool = False, **fields: Any) -> list[int]:
        self.driver.put("A", first_due_ms=FIRST_MS, **fields)
        ticks = list(range(FIRST_MS, FIRST_MS + count))
        for due_ms in ticks:
            run = c.FireRun(due_ms=due_ms, release_ms=due_ms, catch_up=catch_up)
            release = c.Release(now_ms=NOW_MS, run_id=run_id_of("A", due_ms), token=0)
            self.driver.apply(fire(tick(due_ms, due_ms + 1 if due_ms < ticks[-1] else None, runs=(run,))), release)
        return ticks

    def runs(self, *states: str) -> list[Run]:
        with self.driver.read_view() as view:
            return [run for run in view.stored_runs_of_job("A") if run.state in states][::-1]

    def change(self, command: c.Command, *, withdraws: bool = True) -> None:
        held = self.runs("claimed") if withdraws else ()
        assert self.driver.apply(command).reply.code == "ok"
        self.driver.apply(
            *(c.Withdraw(now_ms=NOW_MS, run_id=r.run_id, token=r.token, reason="superseded") for r in held)
        )

    def edit(self, *, withdraws: bool = True, **fields: Any) -> None:
        with self.driver.read_view() as view:
            old = view.job("A")
        job = replace(old, version=old.version + 1, first_due_ms=None, **fields)
        job = replace(job, paused_ms=None, change=None)
        self.change(c.PutJob(now_ms=NOW_MS, job=job, expected_version=old.version), withdraws=withdraws)

    def resume(self, version: int = 2) -> None:
        self.change(c.ResumeJob(now_ms=NOW_MS, job_id="A", expected_version=version, first_due_ms=None))

    def drain(self, outcome: AttemptOutcome = AttemptOutcome.SUCCEEDED) -> list[tuple[int, int]]:
        """Return the due time and the job version of each attempt, in order."""
        attempts: list[tuple[int, int]] = []
        while True:
            timers = self.runs("scheduled", "retrying")
            self.driver.apply(
                c.WakeGroups(now_ms=NOW_MS), *(c.Release(now_ms=NOW_MS, run_id=r.run_id, token=r.token) for r in timers)
            )
            if not (held := self.runs("claimed")) and not timers:
                return attempts
            self.most_at_once = max(self.most_at_once, len(held))
            attempts += [(run.due_ms, run.job_version) for run in held]
            self.driver.apply(*(finish(run.run_id, outcome, token=run.token) for run in held))


@pytest.fixture
def backlog(owned: Driver) -> Iterator[Backlog]:
    yield Backlog(owned)
    invariants.check(owned)
    with owned.read_view() as view:
        assert not view.counters().commands_failed and not list(find_stuck(view))


LINES = [{"overlap_policy": "queue_all"}, {"misfire_policy": "catch_up", "catch_up": True}, {}]


@pytest.mark.each_value_once
@pytest.mark.parametrize("line", LINES, ids=str)
@pytest.mark.parametrize(
    "edit",
    [
        {"labels": {"a": "b"}},
        {"target": HttpTarget(url="http://b")},
        {"overlap_policy": "skip"},
        {"overlap_policy": "allow", "misfire_policy": "skip"},
        {"expressions": ("@daily",), "jitter_s": 9, "max_runs": 1},
        {"run_at_ms": NOW_MS + 9000},
        {"start_deadline_s": 1, "run_timeout_s": 1},
    ],
    ids=",".join,
)
def test_due_ticks_run_in_order_under_the_new_version(backlog: Backlog, line: Any, edit: Any) -> None:
    ticks = backlog.fill(4, **line)
    backlog.edit(**edit)
    assert backlog.drain() == [(due_ms, 2) for due_ms in ticks]
    assert backlog.most_at_once == 1 or edit.get("overlap_policy") != "skip"


def test_a_long_queue_changes_its_lane_together(backlog: Backlog) -> None:
    ticks = backlog.fill(RECENT_RUNS_MAX + 9, run_on={"zone": "typo"})
    backlog.edit(run_on={}, priority=9)
    assert backlog.drain() == [(due_ms, 2) for due_ms in ticks]
    backlog.edit(run_on={"zone": "typo"})
    backlog.driver.apply(run_now("A", "x"))
    backlog.edit(run_on={})
    assert backlog.drain() == [(NOW_MS, 4)]


def test_a_removed_deadline_ends_no_parked_run(backlog: Backlog) -> None:
    ticks = backlog.fill(3, overlap_policy="queue_all", start_deadline_s=6)
    backlog.edit(start_deadline_s=None)
    at_ms = ticks[2] + 6000
    backlog.driver.apply(c.Deadline(now_ms=at_ms, run_id=run_id_of("A", ticks[2]), at_ms=at_ms))
    assert backlog.drain() == [(due_ms, 2) for due_ms in ticks]


def test_an_edit_passes_over_archived_ticks(owned: Driver) -> None:
    backlog = Backlog(owned)
    ticks = backlog.fill(2, run_on={"zone": "typo"})
    owned.apply(c.CancelRun(now_ms=NOW_MS, run_id=FIRST))
    with owned.machine.begin(write=True) as transaction:
        transaction.delete(FIRST.encode(), db=transaction.tables.runs)
    backlog.edit(run_on={})
    assert backlog.drain() == [(ticks[1], 2)]


@pytest.mark.parametrize("is_fired_late", [False, True])
def test_ticks_of_a_short_cluster_pause_catch_up(backlog: Backlog, is_fired_late: bool) -> None:
    ticks, pause, resume = [FIRST_MS, FIRST_MS + 1], c.PauseCluster(now_ms=NOW_MS), c.ResumeCluster(now_ms=NOW_MS)
    fires = [fire(tick(due_ms, due_ms + 1)) for due_ms in ticks]
    releases = [c.Release(now_ms=NOW_MS, run_id=run_id_of("A", due_ms), token=0) for due_ms in ticks]
    backlog.driver.put("A", first_due_ms=FIRST_MS, misfire_policy="catch_up", overlap_policy="skip")
    for command in (pause, resume, *fires, *releases) if is_fired_late else (*fires, pause, *releases, resume):
        backlog.driver.apply(command)
    assert [due_ms for due_ms, _ in backlog.drain()] == ticks


def test_waiting_ticks_follow_all_nodes(backlog: Backlog) -> None:
    ticks = backlog.fill(2)
    backlog.edit(all_nodes=True)
    assert backlog.drain() == [(due_ms, 2) for due_ms in ticks]
    assert sum(run.kind == "node" for run in backlog.runs("succeeded")) == 2


@pytest.mark.parametrize("line", [*LINES, {"all_nodes": True, "overlap_policy": "queue_all"}], ids=str)
def test_due_ticks_wait_for_the_resume_and_block_no_manual_run(backlog: Backlog, line: Any) -> None:
    ticks = backlog.fill(3, **line)
    backlog.change(PAUSE)
    backlog.driver.apply(replace(run_now("A", "x"), args=b"7"))
    backlog.edit(args=b"8")
    assert backlog.drain() == [(NOW_MS, 3)] and backlog.driver.run(manual("A", "x")).args == b"7"
    with backlog.driver.read_view() as view:
        assert not list(find_stuck(view))
    backlog.resume(3)
    assert backlog.drain() == [(due_ms, 4) for due_ms in ticks]


def test_a_resume_moves_a_bounded_number_of_runs(backlog: Backlog, monkeypatch: pytest.MonkeyPatch) -> None:
    ticks = backlog.fill(8, overlap_policy="queue_all")
    backlog.change(PAUSE)
    monkeypatch.setattr("statemachine.store.apply_context.BULK_RUNS_MAX", 5)
    backlog.resume()
    assert sum(run.waits_for is WaitsFor.RESUME for run in backlog.runs("queued")) == 3
    backlog.driver.renew(renewal=1)
    assert backlog.drain() == [(due_ms, 3) for due_ms in ticks]


@pytest.mark.parametrize("edit", [{"overlap_policy": "replace"}, {"max_concurrent": 1}, {"overlap_policy": "skip"}])
def test_new_limits_let_no_run_in_between_two_attempts(backlog: Backlog, edit: Any) -> None:
    """The manual run is younger than the parked tick, and has been let through first."""
    backlog.driver.put("A", first_due_ms=FIRST_MS, overlap_policy="queue_all", max_retries=1)
    backlog.driver.apply(c.RunNow(now_ms=NOW_MS, job_id="A", nonce="x"))
    [manual] = backlog.runs("claimed")
    release = c.Release(now_ms=NOW_MS, run_id=FIRST, token=0)
    backlog.driver.apply(fire(tick(FIRST_MS, None)), release, finish(manual.run_id, FAILED))
    backlog.driver.apply(c.Release(now_ms=NOW_MS, run_id=manual.run_id, token=manual.token))
    backlog.edit(**edit)
    assert backlog.drain() == [(NOW_MS, 2), (FIRST_MS, 2)]


def test_retries_take_turns_under_a_new_lock(backlog: Backlog) -> None:
    ticks = backlog.fill(3, max_retries=1)
    while held := backlog.runs("claimed"):
        backlog.driver.apply(*(finish(run.run_id, FAILED, token=run.token) for run in held))
    backlog.edit(max_concurrent=1)
    assert sorted(backlog.drain()) == [(due_ms, 2) for due_ms in ticks]
    assert backlog.most_at_once == 1


@pytest.mark.parametrize("limit", [1, 2])
def test_the_earliest_retries_keep_their_turn_under_a_lower_limit(backlog: Backlog, limit: int) -> None:
    ticks = backlog.fill(3, max_retries=1, max_concurrent=3)
    while held := backlog.runs("claimed"):
        backlog.driver.apply(*(finish(run.run_id, FAILED, token=run.token) for run in held))
    backlog.edit(max_concurrent=limit)
    assert backlog.drain() == [(due_ms, 2) for due_ms in ticks]
    assert backlog.most_at_once == limit


@pytest.mark.parametrize(("max_retries", "left"), [(0, 1), (2, 2), (4, 4)])
def test_retries_use_the_new_definition(backlog: Backlog, max_retries: int, left: int) -> None:
    backlog.fill(1, max_retries=2)
    backlog.driver.apply(finish(FIRST, FAILED))
    backlog.edit(max_retries=max_retries)
    assert backlog.drain(FAILED) == [(FIRST_MS, 2)] * left
    assert backlog.driver.run(FIRST).earlier_claims[0].job_version == 1


@pytest.mark.parametrize(("values", "left"), [((0, 3), 2), ((1, 3), 2), ((0, 3, 0, 3), 2), ((0, 2), 1), ((9, 0, 4), 3)])
def test_only_the_last_of_several_edits_decides_the_retries(backlog: Backlog, values: Any, left: int) -> None:
    backlog.fill(1, max_retries=3)
    for token in (1, 2):
        backlog.driver.apply(finish(FIRST, FAILED, token=token), c.Release(now_ms=NOW_MS, run_id=FIRST, token=token))
    for max_retries in values:
        backlog.edit(max_retries=max_retries)
    assert len(backlog.drain(FAILED)) == left


@pytest.mark.parametrize(("edit", "pauses"), [({"args": b"1"}, False), ({"priority": 1}, True)])
def test_the_failure_of_a_corrected_definition_pauses_nothing(backlog: Backlog, edit: Any, pauses: bool) -> None:
    backlog.fill(1, max_retries=0, pause_on_failure=1)
    backlog.edit(withdraws=False, **edit)
    backlog.drain(FAILED)
    backlog.driver.renew(renewal=1)
    with backlog.driver.read_view() as view:
        assert (view.job("A").paused_ms is not None) is pauses


@pytest.mark.parametrize("state", ["claimed", "started", "retrying", "dead"])
def test_a_moved_one_off_does_not_start_again_at_its_old_time(backlog: Backlog, state: str) -> None:
    backlog.fill(1, run_at_ms=FIRST_MS, max_retries=int(state != "dead"))
    if state in ("retrying", "dead"):
        backlog.driver.apply(finish(FIRST, FAILED))
    backlog.edit(withdraws=state == "claimed", run_at_ms=NOW_MS + 9000)
    backlog.driver.apply(finish(FIRST, FAILED))
    assert backlog.driver.apply(c.Redrive(now_ms=NOW_MS, run_id=FIRST)).reply.code == "illegal_state"
    assert backlog.drain() == []


def test_a_dead_run_stays_moved_once_its_version_is_no_longer_kept(backlog: Backlog) -> None:
    backlog.fill(1, run_at_ms=FIRST_MS, max_retries=0)
    backlog.driver.apply(finish(FIRST, FAILED))
    for number in range(JOB_VERSIONS_KEPT_MAX + OLDER_EDITS_KEPT_MAX + 2):
        backlog.edit(run_at_ms=NOW_MS + 9000 + number)
    assert backlog.driver.apply(c.Redrive(now_ms=NOW_MS, run_id=FIRST)).reply.detail == "moved"


@pytest.mark.parametrize("state", ["started", "retrying"])
def test_a_one_off_that_had_a_schedule_meanwhile_keeps_its_retry(backlog: Backlog, state: str) -> None:
    backlog.fill(1, run_at_ms=FIRST_MS, max_retries=1)
    if state == "retrying":
        backlog.driver.apply(finish(FIRST, FAILED))
    backlog.edit(withdraws=False, run_at_ms=None, expressions=("@daily",))
    backlog.edit(withdraws=False, run_at_ms=NOW_MS + 9000, expressions=())
    backlog.driver.apply(finish(FIRST, FAILED))
    assert backlog.drain() == [(FIRST_MS, 3)]


@pytest.mark.parametrize("state", ["unfired", "queued", "retrying", "claimed", "succeeded", "archived"])
def test_a_conditional_move_changes_nothing_once_the_run_may_have_started(owned: Driver, state: str) -> None:
    if state == "unfired":
        owned.put("A", run_at_ms=NOW_MS + 1000, first_due_ms=NOW_MS + 1000)
    else:
        Backlog(owned).fill(1, run_at_ms=FIRST_MS, max_retries=1, run_on={"zone": "none"} if state == "queued" else {})
    if state in ("retrying", "succeeded", "archived"):
        owned.apply(finish(FIRST, FAILED if state == "retrying" else AttemptOutcome.SUCCEEDED))
    if state == "archived":
        owned.renew(renewal=1)  # rolls up the result
        with owned.machine.begin(write=True) as transaction:
            transaction.delete(FIRST.encode(), db=transaction.tables.runs)
    move = put_job("A", version=2, run_at_ms=NOW_MS + 9000, first_due_ms=NOW_MS + 9000)
    code = owned.apply(replace(move, unless_started=True)).reply.code
    is_waiting = state in ("unfired", "queued", "retrying")
    with owned.read_view() as view:
        assert (code, view.job("A").version) == (("ok", 2) if is_waiting else ("already_started", 1))


def test_a_moved_one_off_is_not_skipped_for_its_old_run(backlog: Backlog) -> None:
    backlog.fill(1, run_at_ms=FIRST_MS, overlap_policy="skip")
    backlog.driver.put("A", version=2, run_at_ms=NOW_MS, first_due_ms=NOW_MS, overlap_policy="skip")
    backlog.driver.apply(
        fire(tick(NOW_MS, version=2)), c.Release(now_ms=NOW_MS, run_id=run_id_of("A", NOW_MS), token=0)
    )
    backlog.driver.apply(finish(FIRST, FAILED))
    assert backlog.drain() == [(NOW_MS, 2)]


def test_a_delete_counts_a_node_run_that_was_requeued_after_it(backlog: Backlog) -> None:
    backlog.fill(1, all_nodes=True)
    [run] = backlog.runs("claimed")
    backlog.change(c.DeleteJob(now_ms=NOW_MS, job_id="A"), withdraws=False)
    backlog.driver.apply(c.Withdraw(now_ms=NOW_MS + 5, run_id=run.run_id, token=run.token, reason=None))
    with backlog.driver.read_view() as view:
        assert sum(dropped_runs(view, view.job("A"))) == 1


@pytest.mark.parametrize("edit", [{"priority": 9}, {"target": HttpTarget(url="http://target/")}])
def test_a_returned_run_that_changes_its_lane_is_claimed_in_the_same_apply(backlog: Backlog, edit: Any) -> None:
    backlog.fill(1)
    backlog.edit(withdraws=False, **edit)
    backlog.driver.apply(c.Withdraw(now_ms=NOW_MS, run_id=FIRST, token=1))
    assert [(run.token, run.job_version) for run in backlog.runs("claimed")] == [(2, 2)]


def test_a_new_limit_keeps_the_jitter_out_of_the_misfire_grace(backlog: Backlog) -> None:
    due_ms, driver = NOW_MS + 1000, backlog.driver
    driver.put("A", first_due_ms=due_ms, jitter_s=4, misfire_grace_s=4, max_concurrent=2, run_on={"zone": "none"})
    now_ms = due_ms + 3000
    driver.apply(
        fire(tick(due_ms, release_ms=now_ms)), c.Release(now_ms=now_ms, run_id=run_id_of("A", due_ms), token=0)
    )
    with driver.read_view() as view:
        job = replace(view.job("A"), version=2, first_due_ms=None, max_concurrent=3)
    driver.apply(c.PutJob(now_ms=now_ms + 2000, job=job, expected_version=1))
    assert [run.job_version for run in backlog.runs("queued")] == [2]


def test_a_tick_that_queues_again_is_released_after_its_jitter(backlog: Backlog) -> None:
    due_ms, driver = NOW_MS + 1000, backlog.driver
    driver.put("A", first_due_ms=due_ms, jitter_s=4, run_on={"zone": "none"})
    driver.apply(fire(tick(due_ms, release_ms=due_ms + 3000)))
    with driver.read_view() as view:
        job = replace(view.job("A"), version=2, first_due_ms=None, max_concurrent=1, all_nodes=True)
    driver.apply(c.PutJob(now_ms=due_ms + 5000, job=job, expected_version=1))
    assert [run.release_ms for run in backlog.runs("scheduled")] == [due_ms + 3000]


def test_new_time_limits_count_from_their_own_edit(backlog: Backlog) -> None:
    """The holder returns the run only after a second edit, which changes no limit."""
    backlog.fill(1)
    [held] = backlog.runs("claimed")
    for at_ms, fields in ((1000, {"misfire_grace_s": 30, "start_deadline_s": 50}), (4000, {"labels": {"a": "b"}})):
        with backlog.driver.read_view() as view:
            old = view.job("A")
        job = replace(old, version=old.version + 1, first_due_ms=None, updated_ms=NOW_MS + at_ms, change=None, **fields)
        backlog.change(c.PutJob(now_ms=NOW_MS + at_ms, job=job, expected_version=old.version), withdraws=False)
    backlog.driver.apply(c.Withdraw(now_ms=NOW_MS + 4000, run_id=FIRST, token=held.token, reason="superseded"))
    run = backlog.driver.run(FIRST)
    assert (run.job_version, run.grace_from_ms, run.start_by_ms) == (3, NOW_MS + 1000, NOW_MS + 51_000)


@pytest.mark.parametrize(("edited_after_ms", "start_by_after_ms"), [(4000, 5000), (500, 2000)])
def test_a_new_start_deadline_counts_from_the_edit_for_an_unfired_tick_too(
    backlog: Backlog, edited_after_ms: int, start_by_after_ms: int
) -> None:
    due_ms, driver = NOW_MS + 1000, backlog.driver
    driver.put("A", first_due_ms=due_ms, run_on={"zone": "none"})
    for after_ms, fields in ((edited_after_ms, {"start_deadline_s": 1}), (4500, {"labels": {"a": "b"}})):
        with driver.read_view() as view:
            old = view.job("A")
        job = replace(old, version=old.version + 1, updated_ms=NOW_MS + after_ms, change=None, **fields)
        driver.apply(c.PutJob(now_ms=NOW_MS + after_ms, job=job, expected_version=old.version))
    driver.apply(fire(tick(due_ms, version=3)))
    assert driver.run(run_id_of("A", due_ms)).start_by_ms == NOW_MS + start_by_after_ms


# Runs that wait for a timer

DELETE = c.DeleteJob(now_ms=NOW_MS, job_id="A")
MOVE = put_job(version=2, run_at_ms=NOW_MS + 99_000, first_due_ms=NOW_MS + 99_000)


@pytest.mark.parametrize("change", [DELETE, MOVE], ids=["delete", "move"])
@pytest.mark.parametrize("fails_first", [True, False])
def test_a_run_does_not_wait_for_a_retry_that_is_ruled_out(owned: Driver, change: c.Command, fails_first: bool) -> None:
    Backlog(owned).fill(1, run_at_ms=FIRST_MS, max_retries=3)
    failure = replace(finish(FIRST, FAILED), retry_at_ms=NOW_MS + 3_600_000)
    for command in (failure, change) if fails_first else (change, failure):
        assert owned.apply(command).reply.code == "ok"
    run = owned.run(FIRST)
    assert (run.state, run.reason, run.retry_at_ms, len(run.attempts)) == ("skipped", "superseded", None, 1)
    invariants.check(owned)


def test_a_delete_ends_the_retry_of_a_manual_run_and_reports_it(owned: Driver) -> None:
    owned.put(max_retries=3, first_due_ms=None)
    run_id = owned.apply(run_now("A", "x")).reply.run_id
    owned.apply(replace(finish(run_id, FAILED), retry_at_ms=NOW_MS + 3_600_000))
    owned.apply(DELETE)
    assert owned.run(run_id).reason == "superseded"
    with owned.read_view() as view:
        assert sum(dropped_runs(view, view.job("A"))) == 1


def test_a_delete_ends_a_tick_that_waits_for_its_jitter(owned: Driver) -> None:
    owned.put(first_due_ms=FIRST_MS, jitter_s=3600)
    owned.apply(fire(tick(FIRST_MS, release_ms=NOW_MS + 3_000_000)))
    assert owned.run(FIRST).state == "scheduled"
    owned.apply(DELETE)
    assert owned.run(FIRST).reason == "superseded"
