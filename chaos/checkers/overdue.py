"""When a tick's run is overdue, and which ticks displace it. See "Overdue runs" in docs/concepts/policies.md.

The history does not say when an overlap policy let a run through. Each question therefore takes the earliest or the
latest possible time, whichever favours Horae.
"""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checkers.obstacles import Obstacles
from chaos.checkers.ticks import WITHDRAWN
from chaos.history.allowances import JITTER_S, PROMPT_S
from chaos.history.conditions import LINGERING_FAULTS
from chaos.history.events import History, Violation
from chaos.history.lifetimes import Attempt, Lifetime
from chaos.history.periods import NEVER, Periods, at_least, during
from chaos.history.windows import CLOCK_ERROR_MAX_S, clock_lag_s, clock_lead_s, clock_spread_s
from statemachine.model.records import RunState


def displaced_runs_never_start(history: History) -> Iterator[Violation]:
    """Check that no node or worker takes an overdue run once a newer tick of its job has fallen due."""
    obstacles = Obstacles(history)
    for life in obstacles.lifetimes:
        for attempt in life.attempts:
            if attempt.call and (newer := _displacing_tick(obstacles, life, attempt.claim.at_s)):
                message = f"run {life.run.run_id} of {life.job.name} was taken at {attempt.claim.at_s:.1f} s"
                yield Violation("no-silent-skips", f"{message}, although {newer.run.run_id} had displaced it")


def _displacing_tick(obstacles: Obstacles, life: Lifetime, at_s: float) -> Lifetime | None:
    """Return a tick to which the run certainly had to give way before `at_s`."""
    if at_s <= life.due_s:
        return None
    seen_s = at_s - _claim_lag_s(obstacles.history, at_s) - life.job.jitter_s
    ticks = [one for one in _later_ticks(obstacles, life) if one.due_s <= seen_s and one.created_s < at_s]
    live = (one for one in ticks if not _was_dropped(one) or (one.has_given_way and at_s < one.end_s))
    newest = max(live, key=lambda one: one.due_s, default=None)
    return newest if newest and was_overdue(obstacles, life, newest.due_s, until_s=at_s) else None


def _claim_lag_s(history: History, at_s: float) -> float:
    """Return the most by which the time of a claim's command was behind. A command is dated when it is sent."""
    lag_s = clock_lag_s(history, at_s)
    has_slow_commits = any(one.kind in LINGERING_FAULTS and one.at_s <= at_s for one in history.faults)
    has_wrong_clock = clock_spread_s(history, at_s, at_s) > JITTER_S
    return lag_s if has_slow_commits or has_wrong_clock else min(lag_s, CLOCK_ERROR_MAX_S)


def was_overdue(obstacles: Obstacles, life: Lifetime, at_s: float, *, until_s: float) -> bool:
    """Return whether a run that may give way was certainly overdue from `at_s` until `until_s`."""
    earlier_attempts = (one for one in life.attempts if one.claim.at_s < until_s)
    if not _may_give_way(life) or not all(_has_left_it_waiting(one, until_s) for one in earlier_attempts):
        return False
    grace_s = max(_graces_s(obstacles, life))
    held = _may_be_parked(obstacles, life) | obstacles.not_scheduled(life) | during(0.0, life.created_s)
    held_s = (held & during(0.0, until_s)).last_s
    let_through_s = max(life.due_s + life.job.jitter_s, held_s + clock_lead_s(obstacles.history, held_s))
    return let_through_s + grace_s <= at_s


def may_have_given_way(obstacles: Obstacles, life: Lifetime, error_s: float) -> bool:
    """Return whether a run may have been overdue when a newer tick fell due, which was still live when the run ended.

    `error_s` is the most by which the cluster's times may differ from those of the history.
    """
    if not _may_give_way(life):
        return False
    let_through_s = (during(life.due_s) - _is_parked(obstacles, life)).first_s
    overdue_s = max(life.due_s, let_through_s - life.job.jitter_s - error_s) + min(_graces_s(obstacles, life))
    return any(
        round(overdue_s, 3) <= later.due_s <= life.end_s + error_s and _was_live_at_end(later, life)
        for later in _later_ticks(obstacles, life)
    )


def _may_give_way(life: Lifetime) -> bool:
    return life.is_tick and life.job.misfire_policy != "catch_up" and life.job.overlap_policy != "queue_all"


def _has_left_it_waiting(attempt: Attempt, at_s: float) -> bool:
    """Return whether the attempt was refused or unsent before `at_s`. After any other, the run is not overdue."""
    return attempt.freed_s < at_s and (attempt.is_refused or attempt.is_unsent)


def _graces_s(obstacles: Obstacles, life: Lifetime) -> list[float]:
    period = during(min(life.created_s, life.due_s), life.end_s + obstacles.history.commit_s)
    return [one.misfire_grace_s for one in obstacles.conditions.definitions(life.job.job_id, period)]


def _later_ticks(obstacles: Obstacles, life: Lifetime) -> Iterator[Lifetime]:
    return (one for one in obstacles.by_job[life.job.job_id] if one.is_tick and one.due_s > life.due_s)


def _was_dropped(life: Lifetime) -> bool:
    return life.end is not None and life.end.state in (RunState.SKIPPED, RunState.CANCELLED)


def _was_live_at_end(later: Lifetime, life: Lifetime) -> bool:
    """Return whether a later tick had a run that could start, or had started, when `life` ended."""
    if later.created_s > life.end_s:
        return False
    if later.end is None or not _was_dropped(later) or later.end_s > life.end_s:
        return True
    # A tick displaces a run before its own overlap policy applies, and may itself give way in the same step.
    was_judged_next = later.has_given_way or (later.end.reason or "").startswith(("overlap", "replaced"))
    return later.end_s == life.end_s and was_judged_next


def _is_parked(obstacles: Obstacles, life: Lifetime) -> Periods:
    """Return when earlier ticks certainly kept the overlap policy from letting the run through.

    A fault can delay the policy until they have ended. The grace then starts when the run is due.
    """
    released = during(life.due_s, life.due_s + life.job.jitter_s + PROMPT_S)
    if life.concurrency_limit is None or released & obstacles.conditions.disturbed:
        return NEVER
    earlier = (one for one in obstacles.by_job[life.job.job_id] if one.is_tick and one.due_s < life.due_s)
    blockers = (one for one in earlier if one.end is None or one.end.reason not in WITHDRAWN)
    return at_least(life.concurrency_limit, (one.unfinished for one in blockers))


def _may_be_parked(obstacles: Obstacles, life: Lifetime) -> Periods:
    """Return when the job's other runs may have done so. A later tick counts only while it is claimed."""
    if life.concurrency_limit is None:
        return NEVER
    others = (one for one in obstacles.by_job[life.job.job_id] if one is not life)
    active = (one.claimed if one.is_tick and one.due_s > life.due_s else one.unfinished for one in others)
    return at_least(life.concurrency_limit, active)
