"""The checker for dead runs. The model judges those that are skipped or cancelled.

The reason that Horae records only selects the rule. The evidence must come from the faults, the clients' requests and
the target. The rules are those of docs/concepts/delivery.md.
"""

from collections.abc import Iterator
from math import inf

from chaos.checkers.obstacles import Obstacles
from chaos.checkers.progress import IDLE_S, lag_s
from chaos.history.allowances import JITTER_S, OBSERVATION_LAG_S, Allowance
from chaos.history.events import Finished, History, Started, Violation
from chaos.history.lifetimes import Attempt, Lifetime
from chaos.history.periods import during
from chaos.history.queries import backfill_id_of, is_recorded, requested_outage_retries, requested_retries
from chaos.history.windows import CLOCK_ERROR_MAX_S
from chaos.model import backoff
from chaos.model.overdue import may_have_given_way
from statemachine.model.records import RunState

LOSSES_MAX = Allowance(10)


def dead_runs_have_a_cause(history: History) -> Iterator[Violation]:
    """Check that a run is dead only for a cause that the test contained at that time."""
    obstacles = Obstacles(history)
    for life in obstacles.lifetimes:
        # A live test stops its nodes after `end_s`, which loses their attempts.
        is_dead = life.end is not None and life.end_s <= history.end_s and life.end.state is RunState.DEAD
        if is_dead and not _Ending(obstacles, life).may_die():
            message = f"run {life.run.run_id} of {life.job.name} was dead ({life.reason}) at {life.end_s:.1f} s"
            yield Violation("at-least-once", f"{message}, but nothing in the test justifies that")


class _Ending:
    """The evidence about the end of one run."""

    def __init__(self, obstacles: Obstacles, life: Lifetime) -> None:
        self._obstacles, self._conditions, self._history = obstacles, obstacles.conditions, obstacles.history
        self._life, self._job = life, life.job
        self._reason = life.reason
        self._is_disturbed = bool(
            during(min(life.due_s, life.created_s) - OBSERVATION_LAG_S, life.end_s) & self._conditions.disturbed
        )
        self._error_s = CLOCK_ERROR_MAX_S if self._is_disturbed else lag_s(self._history, life.due_s) + JITTER_S
        self._period = during(min(life.due_s, life.end_s) - self._error_s, life.end_s + self._error_s)
        self._definitions = self._conditions.definitions(life.job.job_id, self._period)

    def _was_requested(self, *kinds: str) -> bool:
        run_id = self._life.run.run_id
        subjects = filter(None, (self._job.job_id, run_id, backfill_id_of(run_id)))
        return any(
            op.invoked_s <= self._life.end_s for one in subjects for op in self._conditions.requests(one, *kinds)
        )

    def _has_lasted(self, limit_s: float | None) -> bool:
        return self._life.end_s - self._requested_s(self._life) + self._error_s >= (limit_s or inf)

    def _requested_s(self, life: Lifetime) -> float:
        """Return when the run became due. A command is dated when it is sent, and a fault can delay its commit."""
        if life.is_tick:
            return life.due_s
        return min(
            [life.due_s - IDLE_S, *(op.invoked_s for op in self._conditions.requests(life.run.run_id, "run_now"))]
        )

    def may_die(self) -> bool:
        job, attempts = self._job, self._life.attempts
        if self._reason == "run_timeout":
            return self._has_lasted(job.run_timeout_s)
        if self._reason == "timed_out" and self._has_lasted(job.run_timeout_s) and self._ended_in_attempt():
            return True  # The run's timeout cut its last attempt short.
        if self._reason == "unavailable":
            limit_s = min(job.start_deadline_s or inf, job.run_timeout_s or inf)  # No test lasts a day.
            has_given_way = self._has_failed_in_a_wait() and may_have_given_way(
                self._obstacles.model_of(self._life), self._life
            )
            return has_given_way or (self._has_lasted(limit_s - self._next_backoff_s()) and self._has_waited())
        if not attempts or not is_recorded(self._history, job):
            return bool(attempts)
        if self._reason == "lost":
            losses = sum(map(self._may_be_lost, attempts))
            is_last = job.delivery == "at_most_once" and self._has_committed_start(attempts[-1])
            return self._may_be_lost(attempts[-1]) and (is_last or losses >= LOSSES_MAX)
        return self._has_used_its_retries() or self._refused_retry(attempts[-1])

    def _next_backoff_s(self) -> float:
        """Return the longest backoff after a last answer. A run does not wait for one that reaches its deadline."""
        job, attempts = self._job, self._life.attempts
        if not attempts or attempts[-1].answer is None:
            return 0.0
        return backoff.delay(job, len(attempts)).latest_s

    def _has_used_its_retries(self) -> bool:
        last, limit = self._life.attempts[-1].answer, min(map(requested_retries, self._definitions))
        if last is not None and last.is_outage and not self._was_requested("delete"):
            limit += min(map(requested_outage_retries, self._definitions))
        return sum(map(self._has_failed, self._life.attempts)) > limit

    def _may_repeat(self) -> bool:
        return self._job.delivery == "at_least_once" and not self._was_requested("delete")

    def _has_waited(self) -> bool:
        """Return whether the run may have waited for its destination: for a connection, or after its own call."""
        is_refused = any(one.is_refused or self._could_not_connect(one) for one in self._life.attempts)
        return is_refused or bool(self._obstacles.unavailable(self._life) & self._period)

    def _could_not_connect(self, attempt: Attempt) -> bool:
        held = during(attempt.claim.at_s - self._history.observation_lag_s, attempt.freed_s)
        return attempt.is_unsent and bool(held & self._conditions.without_egress(attempt.claim.node))

    def _has_failed_in_a_wait(self) -> bool:
        """Return whether the run has used one of its `outage_retries`."""
        return any(one.is_refused and one.answer and one.answer.is_outage for one in self._life.attempts)

    def _ended_in_attempt(self) -> bool:
        return any(one.freed_s >= self._life.end_s for one in self._life.attempts)

    def _may_be_lost(self, attempt: Attempt) -> bool:
        is_broken = attempt.call_end is not None and attempt.call_end.outcome == "lost"
        return is_broken or bool(
            during(attempt.claim.at_s - OBSERVATION_LAG_S, attempt.freed_s) & self._conditions.disturbed
        )

    def _has_committed_start(self, attempt: Attempt) -> bool:
        key = attempt.claim.run_id, attempt.claim.token
        return any(isinstance(entry, Started) and (entry.run_id, entry.token) == key for entry in self._history.truth)

    def _refused_retry(self, attempt: Attempt) -> bool:
        completions = self._conditions.requests(attempt.claim.run_id, "complete")
        is_refused = any(op.refuses_retry and op.token == attempt.claim.token for op in completions)
        return is_refused or bool(attempt.call_end and attempt.call_end.refuses_retry)

    def _has_failed(self, attempt: Attempt) -> bool:
        """Return whether the attempt counts against `max_retries`. attempts.py checks asynchronous results."""
        call, end, report = attempt.call, attempt.call_end, attempt.report
        if report is None:  # A fault can lose the report of a timeout, which the cluster then finds for itself.
            return (end is not None and end.outcome == "timed_out") or self._is_silent_task(attempt)
        if getattr(report, "outcome", None) == "lost":
            return False
        if isinstance(report, Finished) and report.outcome == "timed_out" and self._was_suspended(attempt):
            return True
        if call is None or not isinstance(report, Finished):
            return call is not None
        if end is None or end.outcome == "succeeded" or (end.is_rate_limit and self._may_repeat()):
            return False
        return end.outcome != "killed" or end.at_s - call.at_s >= self._job.timeout_s - OBSERVATION_LAG_S

    def _is_silent_task(self, attempt: Attempt) -> bool:
        """The cluster cannot tell a task whose worker is gone from a slow one, if its timeout precedes its lease."""
        has_timed_out = attempt.freed_s - attempt.claim.at_s >= self._job.timeout_s
        return attempt.claim.is_pulled and has_timed_out and self._may_be_lost(attempt)

    def _was_suspended(self, attempt: Attempt) -> bool:
        """A real process that is suspended can time out although its target responded in time."""
        held = during(attempt.claim.at_s, attempt.reported_s)
        return self._history.preemptive_pauses and bool(held - self._conditions.present(attempt.claim.node))
