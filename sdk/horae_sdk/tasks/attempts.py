"""An attempt that a worker holds, and the timers that stop its function."""

import asyncio
from typing import Any, Protocol

from horae_sdk.tasks.calls import STOPPED, Assignment, Report
from horae_sdk.tasks.jobs import log

HEARTBEAT_S_MAX = 5.0
"""A cancellation is noticed at the next heartbeat."""
HEARTBEATS_PER_LEASE = 4
LEASE_MARGIN_S = 1.0
"""A lock holder is killed this long before its lease ends, and is asked to stop as long before that."""


class Slot(Protocol):
    """A place in which one function runs at a time: a child process or a thread."""

    async def prepare(self) -> bool:
        """Get ready for a call if necessary, and return whether that worked."""

    async def call(self, assignment: Assignment) -> Report:
        """Run the function, and return only when it is no longer running."""

    def output_so_far(self) -> str:
        """Return the start of the running function's log."""

    def interrupt(self) -> None:
        """Ask the function to stop."""

    def kill_at(self, deadline_s: float | None) -> None:
        """Set or clear the time on the monotonic clock at which the function is stopped by force."""


class Attempt:
    """A run from the poll that returned it until its function has ended."""

    def __init__(self, assignment: Assignment, slot: Slot, leased_s: float) -> None:
        self.assignment = assignment
        self.identity = {"run_id": assignment["run_id"], "fence_token": assignment["fence_token"]}
        self.slot = slot
        self._leased_s = leased_s
        self._cause: Report | None = None
        self._kill_s: float | None = None
        self._is_calling = False
        self._lease_timer: asyncio.TimerHandle | None = None
        self._loop = asyncio.get_running_loop()
        self.is_fenced = False
        self._sent_length = 0

    def heartbeat(self, output_length_max: int) -> dict[str, Any]:
        """Return an item of `heartbeats`, with the output if that has grown and fits."""
        output = self.slot.output_so_far() if self._is_calling else ""
        if not self._sent_length < len(output) <= output_length_max:
            return self.identity
        self._sent_length = len(output)
        return self.identity | {"output": output}

    @property
    def heartbeat_due_s(self) -> float:
        return self._leased_s + min(float(self.assignment["lease_s"]) / HEARTBEATS_PER_LEASE, HEARTBEAT_S_MAX)

    async def run(self) -> Report:
        """Call the function within its timeout and lease, and return how it ended."""
        if not await self.slot.prepare() or self._cause is not None:
            return self._cause or {"outcome": "lost", "detail": "The worker could not start a process."}
        timeout_s = self.assignment["timeout_s"]
        timeout = self._loop.call_later(timeout_s, self.stop, "timed_out", f"The task exceeded {timeout_s:g} s.")
        self._is_calling = True
        self._set_deadlines()
        try:
            report = await self.slot.call(self.assignment)
        finally:
            timeout.cancel()
            self._is_calling = False
            self._set_deadlines()
        if report["outcome"] != STOPPED:
            return report
        # The worker did not stop it. If that counted as a lost attempt, a crash would repeat without using a retry.
        return {"detail": "The task was interrupted by a signal."} | report | (self._cause or {"outcome": "failed"})

    def renew(self, leased_s: float) -> None:
        """Record that the lease started again no earlier than `leased_s`, on the monotonic clock."""
        self._leased_s = leased_s
        if self._is_calling:
            self._set_deadlines()

    def stop(self, outcome: str, detail: str, grace_s: float | None = None) -> None:
        """Interrupt the function, and kill it after `grace_s` or the job's `kill_grace_s`. The first cause counts."""
        kill_s = self._loop.time() + (self.assignment["kill_grace_s"] if grace_s is None else grace_s)
        self._kill_s = min(kill_s, self._kill_s or kill_s)
        is_first, self._cause = self._cause is None, self._cause or {"outcome": outcome, "detail": detail}
        if self._is_calling:
            self._set_deadlines()
            if is_first:
                self.slot.interrupt()
                log.warning("Stopping %s, run %s: %s", self.assignment["job_name"], self.identity["run_id"], detail)

    def _set_deadlines(self) -> None:
        """Without a lock, a function outlives its lease: the cluster may be down, and then still takes its result."""
        if self._lease_timer is not None:
            self._lease_timer.cancel()
        kill_s = self._kill_s if self._is_calling else None
        if self._is_calling and self.assignment["holds_lock"]:
            end_s = self._leased_s + self.assignment["lease_s"] - LEASE_MARGIN_S
            kill_s = min(end_s, kill_s or end_s)
            if self._cause is None:
                detail = "The worker could not renew the lease of the task's lock."
                self._lease_timer = self._loop.call_at(end_s - LEASE_MARGIN_S, self.stop, "lost", detail)
        self.slot.kill_at(kill_s)
