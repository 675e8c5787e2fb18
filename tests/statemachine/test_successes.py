"""The value of `${run:previous_success_due_at}`. Times are given in seconds after NOW_MS."""

from typing import Any

import pytest
from msgspec.structs import replace

from chaos.fuzz import invariants
from statemachine.model.records import AttemptOutcome, RunKind, RunState
from statemachine.model.targets import HttpTarget
from statemachine.protocol import commands as c
from statemachine.protocol.events import RunClaimed
from statemachine.store.keys import U64, node_run_id, run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, fire, put_job, tick
from tests.support.statemachine.runs import finish, manual, open_node, run_now
from tests.support.statemachine.workers import expire, open_worker, worker_token

NEVER = -NOW_MS // 1000
FAILED = AttemptOutcome.FAILED
JOB = {"target": HttpTarget(url="http://a"), "has_run_values": True, "uses_previous_success": True, "max_retries": 0}


def ms(second: int) -> int:
    return NOW_MS + 1000 * second


class History:
    """The job A, with a tick every second. `given` has the value in each run's latest claim."""

    def __init__(self, driver: Driver) -> None:
        self.driver, self.now_s, self.version = driver, 0, 0
        self.given: dict[str, int | None] = {}

    def apply(self, *commands: c.Command) -> None:
        outcome = self.driver.apply(*(replace(command, now_ms=ms(self.now_s)) for command in commands))
        assert {reply.code for reply in outcome.replies} == {"ok"}
        invariants.check(self.driver)
        for _, claim in outcome.sent(RunClaimed):
            value_ms = claim.previous_success_ms
            self.given[claim.run_id] = None if value_ms is None else (value_ms - NOW_MS) // 1000

    def put(self, **fields: Any) -> None:
        self.version += 1
        self.apply(put_job(version=self.version, first_due_ms=ms(self.now_s + 1), **JOB | fields))

    def fire(self, second: int) -> str:
        self.apply(fire(tick(ms(second), ms(second + 1), version=self.version)))
        return run_id_of("A", ms(second))

    def release(self, run_id: str) -> None:
        self.apply(c.Release(now_ms=0, run_id=run_id, token=self.driver.run(run_id).token))

    def tick(self) -> str:
        self.now_s += 1
        run_id = self.fire(self.now_s)
        if self.driver.run(run_id).state is RunState.SCHEDULED:
            self.release(run_id)
        return run_id

    def finish(self, run_id: str, outcome: AttemptOutcome = AttemptOutcome.SUCCEEDED) -> int | None:
        """End the run's attempt, and return the value that it had."""
        given = self.given[run_id]
        self.apply(finish(run_id, outcome, self.driver.run(run_id).token))
        return given

    def backfill(self, previous_s: int, *seconds: int) -> list[str]:
        due_ms = tuple(map(ms, seconds))
        start = c.StartBackfill(now_ms=0, backfill_id="b", job_id="A", from_ms=due_ms[0], to_ms=due_ms[-1] + 1)
        place = {"expected_ms": due_ms[0], "due_ms": due_ms, "previous_ms": ms(previous_s)}
        self.apply(start, c.StepBackfill(now_ms=0, node="n1", epoch=1, backfill_id="b", job_version=1, **place))
        return [run_id_of("A", at_ms, RunKind.BACKFILL, "b") for at_ms in due_ms]


@pytest.fixture
def job(owned: Driver) -> History:
    return History(owned)


def test_a_run_covers_the_failures_before_it(job: History) -> None:
    job.put()
    outcomes = [FAILED, AttemptOutcome.SUCCEEDED, FAILED, FAILED, AttemptOutcome.SUCCEEDED, FAILED]
    assert [job.finish(job.tick(), outcome) for outcome in outcomes] == [NEVER, NEVER, 2, 2, 2, 5]


def test_a_job_from_elsewhere_starts_at_its_position(job: History) -> None:
    job.version = 1
    job.apply(replace(put_job(first_due_ms=ms(1), **JOB), previous_success_ms=ms(-60)))
    assert [job.finish(job.tick(), FAILED), job.finish(job.tick()), job.finish(job.tick())] == [-60, -60, 2]


def test_the_position_can_be_read_unless_each_node_has_its_own(job: History) -> None:
    job.put()
    job.finish(job.tick())
    with job.driver.reader.read_view() as view:
        stored = view.job("A")
        assert view.previous_success_ms(stored) == ms(1)
        assert view.previous_success_ms(replace(stored, all_nodes=True)) is None


def test_a_position_is_not_stored_for_a_job_that_does_not_use_it(job: History) -> None:
    job.version = 1
    job.apply(replace(put_job(first_due_ms=ms(1)), previous_success_ms=ms(-60)))
    job.put()
    assert job.finish(job.tick()) == NEVER


def test_runs_that_finish_out_of_order_never_lower_the_value(job: History) -> None:
    job.put()
    job.finish(job.tick())
    slow, fast = job.tick(), job.tick()
    assert [job.finish(fast), job.finish(slow), job.finish(job.tick())] == [1, 1, 3]


def test_a_retry_a_redrive_and_a_redelivery_keep_the_value(job: History) -> None:
    job.put(max_retries=1)
    job.finish(job.tick())
    first = job.tick()
    job.finish(first, FAILED)
    job.finish(job.tick())
    job.put(max_retries=1, timeout_s=5)
    job.release(first)
    assert job.finish(first, FAILED) == 1
    job.apply(c.Redrive(now_ms=0, run_id=first))
    assert (job.driver.run(first).attempt, job.given.pop(first)) == (3, 1)
    open_node(job.driver, "n2")
    job.apply(expire("n1", renewal=10))
    assert (job.driver.run(first).node, job.given[first]) == ("n2", 1)


def test_a_tick_is_claimed_ahead_only_once_the_run_before_it_has_ended(job: History) -> None:
    job.put()
    first, second = job.fire(1), job.fire(2)
    assert list(job.given) == [first]
    job.now_s = 1
    job.finish(first)
    assert job.driver.run(second).ahead and job.given[second] == 1


def test_the_value_is_at_most_the_due_time(job: History) -> None:
    job.put()
    blocker, late = job.fire(1), job.fire(2)
    job.now_s = 5
    job.apply(run_now("A", "m"))
    job.finish(manual("A", "m", ms(5)))
    job.release(late)
    assert (job.given[blocker], job.given[late]) == (NEVER, 2)


@pytest.mark.parametrize(("args", "expected"), [(None, 1), (b'"dry run"', NEVER)])
def test_a_manual_run_counts_unless_it_has_its_own_args(job: History, args: bytes | None, expected: int) -> None:
    job.put()
    job.finish(job.tick(), FAILED)
    job.apply(replace(run_now("A", "m"), args=args))
    job.finish(manual("A", "m", ms(1)))
    assert job.finish(job.tick()) == expected


def test_a_backfill_repeats_each_interval_and_does_not_count(job: History) -> None:
    job.put()
    assert [job.finish(run_id) for run_id in job.backfill(-9, -6, -3)] == [-9, -6]
    assert job.finish(job.tick()) == NEVER


def test_each_node_has_its_own_value(job: History) -> None:
    open_node(job.driver, "n2")
    job.put(all_nodes=True)
    first = job.tick()
    job.finish(node_run_id(first, "n1"))
    job.finish(node_run_id(first, "n2"), FAILED)
    [backfill] = job.backfill(-6, -3)
    assert [job.finish(node_run_id(backfill, node)) for node in ("n1", "n2")] == [-6, -6]
    second = job.tick()
    assert [job.finish(node_run_id(second, node)) for node in ("n1", "n2")] == [1, NEVER]
    job.apply(c.DeleteJob(now_ms=0, job_id="A"))
    assert not job.driver.table("success_marks")


@pytest.mark.slow
def test_the_marks_of_forgotten_workers_do_not_accumulate(job: History) -> None:
    job.apply(worker_token())
    job.put(all_nodes=True)
    for number in range(10):
        job.apply(open_worker(node := f"w{number}", now_ms=ms(job.now_s)))
        parent = job.tick()
        assert [job.finish(node_run_id(parent, one)) for one in ("n1", node)] == [number or NEVER, NEVER]
        job.apply(expire(node))
        job.apply(c.ForgetWorkers(now_ms=0, sessions=((node, 1),)))
    assert len(job.driver.table("success_marks")) == 2


def test_a_mark_from_a_wrong_clock_is_replaced(job: History) -> None:
    job.put()
    with job.driver.machine.begin(write=True) as transaction:
        transaction.put(b"A", U64.pack(ms(3600)), db=transaction.tables.success_marks)
    assert [job.finish(job.tick()), job.finish(job.tick())] == [NEVER, 1]


def test_only_a_job_that_uses_the_value_has_a_mark(job: History) -> None:
    job.put()
    job.finish(job.tick())
    running = job.tick()
    job.put(uses_previous_success=False)
    assert [job.finish(running), job.finish(job.tick())] == [1, None]
    assert not job.driver.table("success_marks")
