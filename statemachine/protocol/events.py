"""The events of applying commands: hints for the node processes, which can rebuild what they need from the state."""

from __future__ import annotations

import msgspec

from statemachine.model.records import Run, RunKind, RunState

REASON_LENGTH_TOLD = 200
"""Of a run's reason, in what watchers are told; the run has all of it."""


class RunClaimed(msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag="run_claimed"):
    """To the holder's node: start this at release_ms."""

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
    """Until when the whole run may last: an attempt must not go beyond it."""
    start_by_ms: int | None = None
    """Of a run that was never attempted: from then on it must not begin any more."""
    commit_start: bool = False
    retries: int = 0
    losses: int = 0
    has_started: bool = False
    """These four are copied from the Run."""


class StopRequested(msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag="stop_requested"):
    """To the holder's node: end this claim now, and report what became of it."""

    run_id: str
    token: int


class JobDeleted(msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag="job_deleted"):
    """To every node: withdraw unstarted claims of this job."""

    job_id: str


class JobUpdated(msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag="job_updated"):
    """To every node: withdraw unstarted claims of this job that an earlier version made."""

    job_id: str
    version: int


class SessionEnded(msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag="session_ended"):
    """To every node (the ended one stops what it holds of that incarnation)."""

    node: str
    incarnation: int


class SessionRenewed(msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag="session_renewed"):
    """To every node: an open or renewal was applied, sent when the node's wall clock showed `wall_ms`."""

    node: str
    incarnation: int
    renewal: int
    wall_ms: int


class BucketsMoved(msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag="buckets_moved"):
    """To every node: the assignment changed; read it anew."""


class DueChanged(msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag="due_changed"):
    """To the owner of the bucket: a tick or timer at `at_ms` appeared outside the usual course (a new job, a retry)."""

    at_ms: int


class RunsPruned(msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag="runs_pruned"):
    """To every node: forget the logs of these runs; each with its last attempt's number."""

    runs: tuple[tuple[str, int], ...]
    by: str = ""
    """The node that asked for it, and that is to see to what the nodes share: an object store is asked once."""


class RunChange(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """A run that came to be or moved on, as it is behind the apply."""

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
    """To whoever watches runs: all that one apply changed."""

    changes: tuple[RunChange, ...]


def change_of(run: Run) -> RunChange:
    """What watchers are told of a run."""
    return RunChange(
        run_id=run.run_id,
        job_id=run.job_id,
        team=run.team,
        kind=run.kind,
        state=run.state,
        attempt=run.attempt,
        node=run.node,
        token=run.token,
        reason=None if run.reason is None else run.reason[:REASON_LENGTH_TOLD],
    )
