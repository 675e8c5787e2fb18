"""Run results, events, logs, and the reports of asynchronous targets."""

from dataclasses import dataclass
from typing import Literal, NamedTuple

from statemachine.model.records import Run, RunState
from statemachine.protocol.events import RunChange

CompletionOutcome = Literal["succeeded", "failed"]
COMPLETION_TEXT_LENGTH_MAX = 1000
"""A completion's detail and a heartbeat's progress are truncated to this length."""
ENTRY_END = 2**62
"""An `EventPlace.number` above all real ones, which marks the position after a whole Raft log entry."""


@dataclass(frozen=True, kw_only=True, slots=True)
class RunFilter:
    """Criteria for listing the runs of all jobs. A run must match all that are set."""

    states: tuple[RunState, ...] = ()
    team: str | None = None
    labels: tuple[tuple[str, str | None], ...] = ()
    """Current labels of the run's job, as in `JobFilter`. A deleted job has none."""
    application: str | None = None
    task: str | None = None
    """The target of the run's job, even if that is deleted. `task` requires `application`."""
    node: str | None = None
    """The node of any attempt."""
    only_retried: bool = False
    job_id: str | None = None
    from_ms: int | None = None
    to_ms: int | None = None
    """The range of due times, [from_ms, to_ms). By default it ends now, unless `states` has scheduled or claimed."""


@dataclass(frozen=True, kw_only=True, slots=True)
class RunCancelled:
    """A cancelled run. `effective` is False until the node running it confirms that the attempt has stopped."""

    run: Run
    effective: bool


class EventPlace(NamedTuple):
    """A position in the event stream: after change `number` of a Raft log entry. It is the same on every node."""

    applied_index: int
    number: int


@dataclass(frozen=True, kw_only=True, slots=True)
class RunEvent:
    """A run's state change and the position after it."""

    place: EventPlace
    change: RunChange


@dataclass(frozen=True, kw_only=True, slots=True)
class EventGap:
    """A notice that the events between `after` and `place` are unavailable. The stream continues from `place`.

    `after` is None at the start of a stream that was opened without a position.
    """

    after: EventPlace | None
    place: EventPlace


@dataclass(frozen=True, kw_only=True, slots=True)
class Completion:
    """An attempt's result, reported by its target. The receiving node stores `output` as the attempt's log."""

    outcome: CompletionOutcome
    detail: str | None = None
    output: bytes | None = None
    retry: bool = True
    """False if a failure ends the run, although it may have retries left."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Heartbeat:
    """The deadline for the next heartbeat, after which the attempt times out.

    `until_ms` is None if the lease has not started, because the target's 202 response is not recorded yet.
    """

    until_ms: int | None


@dataclass(frozen=True, kw_only=True, slots=True)
class RunLog:
    """The stored output of one attempt. A marker line shows where it was truncated."""

    attempt: int
    output: bytes
    cut_bytes: int = 0
    """Bytes of output that were dropped."""


@dataclass(frozen=True, kw_only=True, slots=True)
class LogPiece:
    """A chunk of an attempt's output, starting at byte `offset`. A gap between chunks is output that was dropped."""

    offset: int
    data: bytes
