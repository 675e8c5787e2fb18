"""The interface between the supervisor and the code that runs one type of process."""

import signal
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from executor.base.interface import Assignment, Outcome, OutputSink


class CannotRun(Exception):
    """The attempt cannot be started on this node. The message says why, and how to fix it."""


class Origin(NamedTuple):
    """The supervisor and the attempt that started a process or container, as written in its mark or labels."""

    supervisor: str
    run_id: str
    fence_token: str


@dataclass(slots=True)
class Progress:
    """The state of an attempt, which the driver updates and the supervisor reads."""

    may_be_running: bool = False
    """Set before the process is started, because it runs before the driver learns of the start."""
    has_exited: bool = False
    """True while the driver cleans up after the process."""
    delay_hint: str = ""
    """The likely reason why the process has not started yet or, once it may be running, has not ended."""
    _send_sigterm: Callable[[float], object] | None = None
    _deferred_grace_s: float | None = None

    def started(self, send_sigterm: Callable[[float], object]) -> None:
        """Report that the process can be signalled. `send_sigterm` receives the grace period in seconds."""
        self._send_sigterm = send_sigterm
        if self._deferred_grace_s is not None:
            send_sigterm(self._deferred_grace_s)

    def terminate(self, grace_s: float) -> None:
        """Send SIGTERM now, or as soon as the process has started."""
        if self._send_sigterm is None:
            self._deferred_grace_s = grace_s
        else:
            self._send_sigterm(grace_s)


class ProcessDriver(Protocol):
    """Starts and kills commands or containers. It has no timers: the supervisor decides when an attempt must stop."""

    async def run(self, assignment: Assignment, output: OutputSink, progress: Progress) -> Outcome:
        """Run one attempt until it exits. Cancelling the task sends SIGKILL and re-raises once the process is gone."""
        ...

    async def kill(self, matches: Callable[[Origin], bool]) -> int:
        """Kill this node's matching processes or containers, and return their number. Raises Unavailable.

        Works from any process. `matches` may be called in another thread.
        """
        ...

    async def close(self) -> None:
        """Release threads and connections."""
        ...


def signal_name(code: int) -> str | None:
    """Return the name of the signal that an exit code above 128 usually means, or None."""
    try:
        return signal.Signals(code - 128).name if code > 128 else None
    except ValueError:
        return None
