"""Backpressure: while the cluster has a large backlog, a job whose earlier run still waits gets no further runs.

Its ticks stay in the `due` index, where they cost nothing, and its misfire policy applies when they are fired. The
backlog is therefore bounded by a few runs per job. A job without a waiting run is never deferred, so a single burst of
any size runs completely, and so do the jobs of teams that the backlog does not affect.
"""

from __future__ import annotations

from node.policy.plans import Plan
from statemachine.queries.read_view import ReadView

BACKLOG_RUNS = 10_000
"""Queued and claimed runs in the cluster from which ticks may be deferred."""
WAITED_MS = 10_000
"""Time after its release at which an unstarted run defers its job's ticks. Longer than a failover takes."""
BACKLOG_FIRE_RUNS_MAX = 8
"""Runs that one Fire creates for a job during a backlog."""


def has_backlog(view: ReadView) -> bool:
    """Return whether the cluster has enough unfinished runs for ticks to be deferred."""
    return view.outstanding_runs() >= BACKLOG_RUNS


def is_behind(view: ReadView, plan: Plan, now_ms: int) -> bool:
    """Return whether the job has a run that should have started WAITED_MS ago."""
    return view.is_tick_waiting(plan.job.job_id, now_ms - WAITED_MS - plan.jitter_ms)
