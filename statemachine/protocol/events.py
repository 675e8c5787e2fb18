"""Events emitted by apply. They are hints: a node that misses one can recover from the state."""

import msgspec

from statemachine.model.records import AttemptLease, GroupTurn, Run, RunKind, RunState

EVENT_REASON_LENGTH_MAX = 200
"""Longer reasons are truncated in `RunChange`. The run keeps the full text."""


class RunClaimed(msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag="run_claimed"):
    """Sent to the holder: start the run at `release_ms` or, with `attempt_lease`, take over its started attempt."""

    run_id: str
    job_id: str
    job_version: int
    session: int
    token: int
    attempt: int
    attempts_max: int
    priority: int
    due_ms: int
    release_ms: int
    team: str = ""
    end_by_ms: int | None = None
    """Deadline of the whole run, which also limits each attempt."""
    start_by_ms: int | None = None
    """Start deadline, set only if the run has never started."""
    commit_start: bool = False
    backoffs: int = 0
    losses: int = 0
    has_started: bool = False
    attempt_lease: AttemptLease | None = None
    previous_success_ms: int | None = None
    turn: GroupTurn | None = None


class StopRequested(msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag="stop_requested"):
    """Sent to the holder: stop the attempt and report its result."""

    run_id: str
    token: int


class WithdrawRequested(msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag="withdraw_requested"):
    """Sent to the holder: withdraw the claim, unless its attempt has started."""

    run_id: str
    token: int


class JobDeleted(msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag="job_deleted"):
    """Sent to every node: withdraw unstarted claims of this job."""

    job_id: str


class JobUpdated(msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag="job_updated"):
    """Sent to every node: withdraw unstarted claims of this job's earlier versions."""

    job_id: str
    version: int


class SessionEnded(msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag="session_ended"):
    """Sent to every node. The session's own node stops that incarnation's attempts that have no lease."""

    node: str
    incarnation: int


class SessionRenewed(msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag="session_renewed"):
    """Sent to every node: a session was opened or renewed."""

    node: str
    incarnation: int
    renewal: int


class ClockSet(msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag="clock_set"):
    """Sent to every node: the `Timekeeping` record has changed, and the cluster time has stepped by `step_ms`."""

    step_ms: int = 0


class BucketsMoved(msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag="buckets_moved"):
    """Sent to every node: reload the bucket assignment."""


class ClusterPaused(msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag="cluster_paused"):
    """Sent to every node: withdraw all unstarted claims."""


class DueChanged(msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag="due_changed"):
    """Sent to the bucket owner: a tick or timer was added at `at_ms`, for example by a new job or a retry."""

    at_ms: int


class RunsPruned(msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag="runs_pruned"):
    """Sent to every node: delete the logs of these runs, given as (run id, last attempt number)."""

    runs: tuple[tuple[str, int], ...]
    by: str = ""
    """The proposing node. Only this node deletes from shared storage, so the object store is called once."""


class TasksReady(msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag="tasks_ready"):
    """Sent to the nodes that serve polls: the tasks with these keys have changed, and have queued runs and room."""

    tasks: tuple[bytes, ...]


class PollLogged(msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag="poll_logged"):
    """Sent to the nodes that serve polls: the worker's polls up to `sequence` take no further runs."""

    application: bytes
    worker: str
    sequence: int


class RunChange(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """A run that was created or changed, as of the end of the apply."""

    run_id: str
    job_id: str
    team: str
    kind: RunKind
    state: RunState
    attempt: int
    node: str | None
    token: int
    reason: str | None


class RunsChanged(msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag="runs_changed"):
    """Sent to watchers: all runs that one apply changed."""

    changes: tuple[RunChange, ...]


def change_of(run: Run) -> RunChange:
    """Return the summary of a run that is sent to watchers."""
    return RunChange(
        run_id=run.run_id,
        job_id=run.job_id,
        team=run.team,
        kind=run.kind,
        state=run.state,
        attempt=run.attempt,
        node=run.node,
        token=run.token,
        reason=None if run.reason is None else run.reason[:EVENT_REASON_LENGTH_MAX],
    )
