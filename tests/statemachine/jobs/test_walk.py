"""A change reaches every unfinished run of its job, however old the run is and however many there are."""

from collections.abc import Iterator

import pytest
from msgspec.structs import replace

from chaos.fuzz import invariants
from statemachine.model.groups import GroupSpec
from statemachine.model.limits import RECENT_RUNS_MAX
from statemachine.model.records import AttemptOutcome
from statemachine.model.targets import HttpTarget
from statemachine.protocol import commands as c
from statemachine.store.keys import run_id_of
from tests.support.statemachine import damage
from tests.support.statemachine.driver import NOW_MS, Driver, fire, put_job, scratch_driver, set_version, tick
from tests.support.statemachine.runs import claims, finish, manual, open_node, run_now

FIRST_MS = NOW_MS - 5000
OLDEST = run_id_of("A", FIRST_MS)
MANY = 3 * RECENT_RUNS_MAX
CORRECTED = HttpTarget(url="http://corrected/")
NOWHERE = {"zone": "typo"}
DELETE = c.DeleteJob(now_ms=NOW_MS, job_id="A")
STALL = c.ReportStall(now_ms=NOW_MS, run_id="A", reason="stalled")
WALK = c.WalkRuns(now_ms=NOW_MS, job_ids=("A",))


def start(driver):
    driver.open(slots=2000, ahead=0)
    driver.own_all()
    driver.apply(c.PutGroup(now_ms=NOW_MS, team="t", name="g", spec=GroupSpec(max_concurrent=1)))


@pytest.fixture
def cluster(driver) -> Iterator[Driver]:
    start(driver)
    yield driver
    invariants.check(driver)
    with driver.read_view() as view:
        assert not view.counters().commands_failed and not list(damage.find_stuck(view))


@pytest.fixture
def short_steps(monkeypatch):
    monkeypatch.setattr("statemachine.store.unfinished.HISTORY_READS_MAX", 40)


def fill(driver, count=MANY, **fields):
    """Create the job A with `count` due ticks, which are all that it has, and return the IDs of their runs."""
    driver.put("A", first_due_ms=FIRST_MS, **fields)
    times = range(FIRST_MS, FIRST_MS + count)
    driver.apply(*(fire(tick(due_ms, None if due_ms == times[-1] else due_ms + 1)) for due_ms in times))
    return [run_id_of("A", due_ms) for due_ms in times]


def leave_one_open(driver, count=MANY, position=0, **fields):
    run_ids = fill(driver, count, **fields)
    open_id = run_ids.pop(position)
    driver.apply(*map(finish, run_ids))
    return open_id


def back_off(driver, run_ids, token=1):
    failures = (finish(run_id, AttemptOutcome.FAILED, token) for run_id in run_ids)
    driver.apply(*(replace(failure, retry_at_ms=NOW_MS + 3_600_000) for failure in failures))


def edit(driver, **fields):
    with driver.read_view() as view:
        job = view.job("A")
    job = replace(job, change=None, **{"version": job.version + 1, "first_due_ms": None, "quarantine": None} | fields)
    assert driver.apply(c.PutJob(now_ms=NOW_MS, job=job, expected_version=job.version - 1)).reply.code == "ok"


def walk_to_the_end(driver):
    """Do as the leader does, and return the number of steps."""
    steps = 0
    while driver.table("walks"):
        driver.apply(WALK)
        steps += 1
    return steps


def roll_up(driver, times=1):
    for _ in range(times):
        driver.renew(renewal=driver.index)


def states(driver, run_ids):
    return {driver.run(run_id).state for run_id in run_ids}


def state_of_new_run(driver, job_id="A", nonce="new", **fields):
    return driver.run(driver.apply(replace(run_now(job_id, nonce), **fields)).reply.run_id).state


# An old run behind 1,100 newer ones


@pytest.mark.slow
@pytest.mark.parametrize("is_indexed", [False, True])
def test_a_new_lock_counts_an_old_call(cluster, is_indexed):
    leave_one_open(cluster, 1101)
    roll_up(cluster, is_indexed)
    assert list(cluster.table("unfinished_runs")) == [b"A\0" + OLDEST.encode()] * is_indexed
    edit(cluster, overlap_policy="skip")
    assert state_of_new_run(cluster) == "skipped"


@pytest.mark.slow
def test_a_job_is_not_deleted_under_an_old_retry(cluster):
    back_off(cluster, [leave_one_open(cluster, 1101, after_completion="delete")])
    roll_up(cluster, 2)
    assert cluster.table("jobs")
    cluster.apply(c.CancelRun(now_ms=NOW_MS, run_id=OLDEST))
    roll_up(cluster)
    assert not cluster.table("jobs")


@pytest.mark.slow
def test_a_corrected_url_ends_every_backoff(cluster):
    back_off(cluster, run_ids := fill(cluster, 1100))
    edit(cluster, target=CORRECTED)
    assert walk_to_the_end(cluster) == 1
    assert states(cluster, run_ids) == {"claimed"}


# The index


def test_runs_that_end_while_they_are_recent_are_not_indexed(cluster):
    cluster.apply(*map(finish, fill(cluster, RECENT_RUNS_MAX)))
    roll_up(cluster)
    assert not cluster.table("run_marks") and not cluster.table("unfinished_runs")


def test_a_run_that_begins_behind_the_mark_is_indexed(cluster):
    cluster.apply(finish(leave_one_open(cluster, max_retries=0), AttemptOutcome.FAILED))
    roll_up(cluster)
    assert cluster.table("run_marks") and not cluster.table("unfinished_runs")
    cluster.apply(c.Redrive(now_ms=NOW_MS, run_id=OLDEST), run_now("A", "late", FIRST_MS))
    edit(cluster, overlap_policy="skip")
    assert len(cluster.table("unfinished_runs")) == len(cluster.table("active_by_job")) == 2


def test_a_run_that_a_quarantine_ends_leaves_the_index(cluster):
    leave_one_open(cluster)
    roll_up(cluster)
    cluster.apply(STALL)
    cluster.apply(c.Withdraw(now_ms=NOW_MS, run_id=OLDEST, token=1))
    assert cluster.run(OLDEST).reason == "quarantined" and not cluster.table("unfinished_runs")


def test_a_long_history_is_indexed_in_steps_before_its_job_is_deleted(cluster, short_steps):
    cluster.apply(*map(finish, fill(cluster, after_completion="delete")))
    roll_up(cluster)
    assert cluster.table("jobs")
    roll_up(cluster, 4)
    assert not cluster.table("jobs")


def test_repair_restores_a_missing_row_and_removes_a_stray_one(cluster):
    leave_one_open(cluster, after_completion="delete")
    roll_up(cluster)
    rows = cluster.table("unfinished_runs")
    damage.drop(cluster, "unfinished_runs", OLDEST)
    cluster.apply(*damage.repair_everything(cluster, NOW_MS))
    assert cluster.table("unfinished_runs") == rows
    cluster.apply(finish(OLDEST))
    damage.put(cluster, "unfinished_runs", *rows.popitem())
    roll_up(cluster)
    cluster.apply(*damage.repair_everything(cluster, NOW_MS))
    roll_up(cluster)
    assert not cluster.table("jobs")


@pytest.mark.parametrize("position", [0, -1])
def test_the_runs_of_version_7_are_found_after_the_upgrade(position):
    with scratch_driver(7) as driver:
        start(driver)
        leave_one_open(driver, position=position)
        roll_up(driver)
        assert not driver.table("run_marks")
        set_version(driver.machine, 8)
        edit(driver, overlap_policy="skip")
        assert state_of_new_run(driver) == "skipped"
        invariants.check(driver)


# A walk of several steps


@pytest.mark.parametrize("change", [{"run_on": {}}, {"run_on": {}, "priority": 9}])
def test_a_queue_that_no_node_serves_moves_in_order(cluster, short_steps, change):
    run_ids = fill(cluster, 70, run_on=NOWHERE)
    edit(cluster, **change)
    claimed = [run_id for run_id in run_ids if cluster.run(run_id).state == "claimed"]
    while cluster.table("walks"):
        claimed += [run_id for _, run_id in claims(cluster.apply(WALK))]
    assert claimed == run_ids


@pytest.mark.parametrize("is_quarantined", [False, True])
def test_a_delete_skips_every_waiting_run(cluster, short_steps, is_quarantined):
    back_off(cluster, run_ids := fill(cluster, 20))
    cluster.apply(*[STALL] * is_quarantined, DELETE)
    assert walk_to_the_end(cluster) > 1
    assert states(cluster, run_ids) == {"skipped"}


def test_no_tick_starts_after_a_pause_that_the_walk_has_not_brought_to_it(cluster, short_steps):
    run_ids = fill(cluster, 20, run_on=NOWHERE)
    cluster.apply(c.PauseJob(now_ms=NOW_MS, job_id="A"))
    assert cluster.table("walks") and not claims(open_node(cluster, "n2", tags=NOWHERE))
    walk_to_the_end(cluster)
    assert {cluster.run(run_id).waits_for for run_id in run_ids} == {"resume"}


@pytest.mark.parametrize("limit", [{"overlap_policy": "skip"}, {"overlap_policy": "replace"}, {"max_concurrent": 1}])
def test_a_new_limit_admits_nothing_until_it_has_counted(cluster, short_steps, limit):
    open_id = leave_one_open(cluster, position=-1)
    edit(cluster, **limit)
    edit(cluster, description="starts the walk again")
    assert state_of_new_run(cluster) == "queued"
    invariants.check(cluster)
    with cluster.read_view() as view:
        assert not list(damage.find_stuck(view))
    assert cluster.apply(put_job("A", version=4, all_nodes=True, **limit)).reply.code == "runs_active"
    walk_to_the_end(cluster)
    assert cluster.run(manual("A", "new")).waits_for == "earlier_run"
    assert claims(cluster.apply(finish(open_id))) == [("n1", manual("A", "new"))]


def test_no_tick_is_released_early_until_a_new_limit_has_counted(cluster, short_steps):
    leave_one_open(cluster, position=-1)
    edit(cluster, overlap_policy="skip", first_due_ms=NOW_MS + 1000)
    cluster.apply(fire(tick(NOW_MS + 1000, version=2)))
    assert cluster.run(run_id_of("A", NOW_MS + 1000)).state == "scheduled"


def test_the_end_of_a_walk_lets_the_waiting_run_through(cluster, short_steps):
    cluster.apply(*map(finish, fill(cluster)))
    edit(cluster, overlap_policy="skip")
    assert state_of_new_run(cluster) == "queued"
    walk_to_the_end(cluster)
    assert cluster.run(manual("A", "new")).state == "claimed"


def test_a_run_with_its_own_limit_waits_for_the_count(cluster, short_steps):
    open_id = leave_one_open(cluster, position=-1)
    assert state_of_new_run(cluster, overlap_policy="queue_all") == "queued"
    cluster.apply(WALK)
    assert state_of_new_run(cluster, nonce="passed", now_ms=FIRST_MS) == "claimed"
    assert state_of_new_run(cluster, nonce="second", overlap_policy="queue_all") == "queued"
    walk_to_the_end(cluster)
    assert not claims(cluster.apply(finish(open_id)))
    assert claims(cluster.apply(finish(manual("A", "passed", FIRST_MS)))) == [("n1", manual("A", "new"))]


def test_a_group_starts_nothing_until_it_has_counted_a_joining_job(cluster, short_steps):
    open_id = leave_one_open(cluster, position=-1)
    cluster.put("B", group="g")
    edit(cluster, group="g")
    assert state_of_new_run(cluster, "B") == "queued"
    invariants.check(cluster)
    walk_to_the_end(cluster)
    assert cluster.run(manual("B", "new")).state == "queued"
    assert claims(cluster.apply(finish(open_id))) == [("n1", manual("B", "new"))]


@pytest.mark.parametrize("leave", [[DELETE], [put_job("A", version=3, first_due_ms=None)], [STALL, WALK]])
def test_a_job_that_leaves_its_group_during_the_walk_opens_it(cluster, short_steps, leave):
    leave_one_open(cluster, position=-1)
    cluster.put("B", group="g")
    edit(cluster, group="g")
    for command in leave:
        cluster.apply(command)
    assert state_of_new_run(cluster, "B") == "claimed"


def test_a_group_outlives_the_walk_of_a_job_that_has_completed(cluster, short_steps):
    cluster.apply(*map(finish, fill(cluster, 50, after_completion="delete")))
    edit(cluster, group="g")
    roll_up(cluster)
    delete = c.DeleteGroup(now_ms=NOW_MS, team="t", name="g")
    assert not cluster.table("jobs") and cluster.apply(delete).reply.code == "group_in_use"
    assert [reply.code for reply in cluster.apply(WALK, delete).replies] == ["ok", "ok"]


def test_the_release_from_a_quarantine_counts_again(cluster, short_steps):
    leave_one_open(cluster, position=-1)
    edit(cluster, overlap_policy="skip")
    cluster.apply(STALL)
    cluster.apply(WALK, WALK)
    assert not cluster.table("walks")
    cluster.apply(c.ReleaseQuarantine(now_ms=NOW_MS, job_id="A"))
    walk_to_the_end(cluster)
    assert state_of_new_run(cluster) == "skipped"


@pytest.mark.parametrize(("change", "state"), [({"target": CORRECTED}, "claimed"), ({"priority": 9}, "retrying")])
def test_a_target_that_is_corrected_in_quarantine_ends_the_backoffs_at_the_release(cluster, change, state):
    back_off(cluster, run_ids := fill(cluster, 2))
    cluster.apply(STALL)
    edit(cluster, **change)
    edit(cluster, description="a later edit")
    cluster.apply(c.ReleaseQuarantine(now_ms=NOW_MS, job_id="A"))
    assert states(cluster, run_ids) == {state}


def test_a_tick_that_is_not_due_does_not_count_against_a_run_s_own_limit(cluster):
    cluster.put("A")
    cluster.apply(fire(tick(NOW_MS + 1000)))
    assert state_of_new_run(cluster, overlap_policy="skip") == "claimed"


def test_a_backoff_for_the_new_target_outlasts_a_second_edit(cluster, short_steps):
    back_off(cluster, run_ids := fill(cluster, 20))
    edit(cluster, target=CORRECTED)
    back_off(cluster, [OLDEST], token=2)
    edit(cluster, description="starts the walk again")
    walk_to_the_end(cluster)
    assert (cluster.run(OLDEST).state, states(cluster, run_ids[1:])) == ("retrying", {"claimed"})
