"""The executor interface: an Assignment goes in and an Outcome comes out."""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, Protocol, runtime_checkable

import msgspec

from executor.base.text import one_line


class OutcomeKind(StrEnum):
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    TIMED_OUT = "timed_out"
    CANCELLED = "cancelled"
    ACCEPTED = "accepted"
    """The target accepted the attempt and will complete it later through the API."""
    LOST = "lost"
    """The attempt's lease expired, its supervisor exited or its connection was stale. The target is not at fault."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Remote:
    """The part of an assignment that only a RemoteExecutor gets."""

    handle: str
    """The result of `RemoteExecutor.new_handle`, which the cluster has committed."""
    is_takeover: bool = False
    """True if an earlier claim has started the attempt. The assignment's `timeout_s` is then the time that is left."""
    may_create: bool = True
    """False if an attempt that cannot be found must not be started. Its outcome is then `lost`."""
    may_repeat: bool = True
    """False if the other system must not retry the work, unless the target asks for that."""
    stop: asyncio.Event = field(default_factory=asyncio.Event)
    """Set to stop the attempt. Its outcome is `cancelled` once it has exited."""


class Assignment(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The input of one attempt."""

    run_id: str
    job_id: str
    attempt: int
    fence_token: int
    due_at: str
    """RFC 3339 UTC with milliseconds, identical to the run's `due_at` in the API."""
    target: Mapping[str, Any]
    """The job's target as plain values, with secret references already expanded."""
    args: bytes
    """JSON text."""
    timeout_s: float
    started_ms: int
    """Start time by the node's clock, in Unix milliseconds."""
    api_urls: tuple[str, ...] = ()
    """The base URLs at which an asynchronous target can report, in order of preference."""
    completion_token: str | None = None
    """The bearer token for those reports."""
    traceparent: str | None = None
    """The attempt's W3C Trace Context header, if tracing is enabled."""
    may_redeliver: bool = True
    """True if the outcome `lost` makes the run start again. Other attempts avoid used connections."""
    tolerates_loss: bool = True
    """False if a call that gets no answer would end its run or keep a lock. It then avoids long idle connections."""
    lease_s: float = 30.0
    """A DurableExecutor's attempt is dead this long after the latest time given to `renew`."""
    kill_grace_s: float = 10.0
    """Time between SIGTERM and SIGKILL when a command or container times out or is cancelled."""
    secret_values: tuple[str, ...] = ()
    """The secrets in `target`. A DurableExecutor masks them itself, because they may change before `attach`."""
    prepared: Any = None
    """The `Prepared` value for `target` and `args`, if there is one."""
    remote: Remote | None = None

    def __repr__(self) -> str:
        return f"<Assignment {self.run_id} attempt {self.attempt}>"  # Several fields may hold a secret.


@dataclass(frozen=True, kw_only=True, slots=True)
class Outcome:
    """The result of one attempt."""

    kind: OutcomeKind
    status: int | None = None
    """HTTP status, gRPC status code or exit code, if any."""
    detail: str | None = None
    """A one-line explanation. Never contains a secret or a traceback."""
    retry_after_s: float | None = None
    """The delay that the target requested before a retry. The retry policy caps it."""
    refuses_retry: bool = False
    """True if the target's response asked that the run is not retried."""
    is_status_foreign: bool = False
    """True if `status` may not be the target's final answer: it may come from the node's proxy, or from a redirect."""
    is_redirected: bool = False
    """True if the attempt followed a redirect, so that its first request may have had an effect."""
    is_unsent: bool = False
    """True if the attempt could not be sent or started, and certainly had no effect. Waiting or moving may help."""
    is_broken: bool = field(default=False, compare=False)
    """True if a connection broke, or could not be made after a redirect, before the answer was complete."""
    is_unconfirmed: bool = field(default=False, compare=False)
    """True if the target may still be working: it got the request, and its own complete answer did not arrive."""
    finished_ms: int | None = field(default=None, compare=False)
    """When a DurableExecutor's attempt ended: its `started_ms` plus the elapsed time. None means now."""
    stalled_in: str | None = None
    """The function in which the watchdog of a supervisor interrupted the attempt, or the processing of its output."""

    @classmethod
    def failure(cls, detail: str, *, is_unsent: bool = False) -> Outcome:
        """Return a failure without a status. `detail` is reduced to one printable line."""
        return cls(kind=OutcomeKind.FAILED, detail=one_line(detail), is_unsent=is_unsent)


@dataclass(frozen=True, kw_only=True, slots=True)
class SurvivingAttempt:
    """An attempt that an earlier start of this node left running or finished."""

    run_id: str
    fence_token: int
    attempt: int
    started_ms: int
    is_running: bool


class OutputSink(Protocol):
    """The destination of an attempt's output: an HTTP response body, or a process's stdout and stderr."""

    def write(self, data: bytes) -> None:
        """Accept a chunk of any size. Must not block or raise.

        Executors write everything that they read; the sink decides how much to keep.
        """
        ...

    def skip(self, size: int) -> None:
        """Count `size` bytes that were dropped from the middle of a long output before the node read them."""
        ...


class Executor(Protocol):
    """Runs attempts of one or more target kinds."""

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        """Run one attempt and stream its output to `output`.

        A target failure is an Outcome, never an exception. After `timeout_s` the attempt is killed and the outcome is
        `timed_out`. Cancelling the task kills the attempt and re-raises CancelledError.
        """
        ...

    async def close(self) -> None:
        """Release connections. The caller cancels running attempts first."""
        ...


class Prepared(Protocol):
    """An executor's work for a target. It may hold secrets, and must not show them in its repr."""

    def varied(self, path: str, args: bytes) -> Prepared:
        """Return the same for other args, which are null only if the prepared ones were.

        `path` is "", or a path and query that follow the target's URL and need no escaping. The URL then has none.
        """
        ...


@runtime_checkable
class PreparingExecutor(Executor, Protocol):
    """An executor that can do part of its work once for many jobs, before they are due."""

    def prepare(self, target: Mapping[str, Any], args: bytes) -> Prepared | None:
        """Return a value of about the size of `target`, which has its secrets. Does no I/O and never raises."""
        ...

    def warm_up(self, calls: Sequence[tuple[str, object, bool]], in_s: float) -> None:
        """Get ready for attempts that start in `in_s` seconds. Never blocks or raises.

        `calls` has the team, the `Prepared` value and `tolerates_loss` for those that can run at once. Some may
        never start. The call is repeated with the whole list if further attempts join them.
        """
        ...


class Cancellable(Protocol):
    def cancel(self) -> object: ...


class CallObserver(Protocol):
    """Follows an attempt of a CallingExecutor. Its methods must not raise."""

    def on_queued(self) -> None:
        """Note that the attempt waits for a connection. Until `on_dequeued`, it has sent nothing."""
        ...

    def on_dequeued(self) -> bool:
        """Return whether the attempt may be sent now. If not, it is cancelled."""
        ...

    def on_end(self, outcome: Outcome | None) -> None:
        """Take the outcome, or None after a cancellation. Called once, and never from within `start` or `cancel`."""
        ...


@runtime_checkable
class CallingExecutor(Executor, Protocol):
    """An executor whose attempts need no task, which would cost more than a short call."""

    def start(self, team: str, assignment: Assignment, output: OutputSink, observer: CallObserver) -> Cancellable:
        """Like `run`, but return at once. The executor applies the watchdog itself."""
        ...


@runtime_checkable
class ReapingExecutor(Executor, Protocol):
    """An executor whose attempts could outlive this process."""

    async def reap(self) -> int:
        """Kill this node's processes or containers that belong to no running attempt, and return their number.

        Raises Unavailable if they cannot be listed.
        """
        ...


@runtime_checkable
class DurableExecutor(ReapingExecutor, Protocol):
    """An executor whose attempts run under a supervisor process, and so survive a restart of the node.

    Cancelling `run` or `attach` sends SIGTERM, then SIGKILL after `kill_grace_s`, and re-raises once the attempt has
    exited. Cancelling again sends SIGKILL immediately. Every attempt is remembered until `forget` is called for it.
    """

    def renew(self, boot_s: float) -> None:
        """Extend the lease of every attempt to `boot_s` (a CLOCK_BOOTTIME reading) plus its `lease_s`. Never blocks.

        An attempt whose lease runs out gets SIGTERM after at least 80% of it, is dead before its end, and has the
        outcome `lost`. Until the first call, new attempts have no lease and are killed when the node exits.
        """
        ...

    async def surviving(self) -> Sequence[SurvivingAttempt]:
        """Return the attempts of earlier starts of this node that are not forgotten. `reap` spares them."""
        ...

    async def attach(self, assignment: Assignment, output: OutputSink) -> Outcome:
        """Like `run`, for a surviving attempt. The outcome is `lost` if there is no such attempt.

        The output is replayed from its first byte, so `output` must be empty. The attempt keeps its original target,
        secrets, timeout and lease.
        """
        ...

    async def hand_over(self) -> None:
        """Leave the attempts to the next start of the node: from now on, cancelling `run` or `attach` kills nothing.

        After `close`, those calls no longer return, and must be cancelled.
        """
        ...

    def forget(self, run_id: str, token: int) -> None:
        """Drop an attempt's result and output, and send SIGKILL if it still runs. Unknown attempts are ignored."""
        ...


@runtime_checkable
class RemoteExecutor(Executor, Protocol):
    """An executor whose attempts run in another system, where any node can follow them.

    `run` needs `Assignment.remote`. It starts the attempt only if it does not exist yet, and writes the output from its
    first byte. Cancelling it leaves the attempt running.
    """

    def new_handle(self, target: Mapping[str, Any], job_name: str) -> str:
        """Return a unique name for an attempt that is about to start. Does no I/O."""
        ...

    def release(self, run_id: str, handle: str) -> None:
        """Allow the remains of an attempt to be removed, once its result is committed. Never blocks."""
        ...


class Unavailable(Exception):
    """This node cannot run attempts of this target type at the moment."""
