"""One attempt inside the supervisor: its deadlines, its output and its outcome.

The supervisor masks the output itself, because a secret may change before a restarted node reads it.
"""

import asyncio
import logging
import math
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from executor.base import watchdog
from executor.base.interface import Assignment, Outcome, OutcomeKind, SurvivingAttempt
from executor.base.masking import MaskedOutput, masked_paced
from executor.base.output_limits import OutputLimits
from executor.base.pacing import CURRENT_RUN, CURRENT_TEAM
from executor.process.driver import ProcessDriver, Progress
from executor.supervisor.lease import CHECK_S, boot_time_s, kill_margin_s, lease_grace_s
from executor.supervisor.output_buffer import OutputBuffer
from executor.supervisor.protocol import Output, Start, key_of

OUTPUT_DELAY_S = 0.005
"""Output is collected for this long before it is sent, which limits an attempt to 200 messages per second."""
CANCELLED = Outcome(kind=OutcomeKind.CANCELLED, detail="stopped on request")
INTERNAL_ERROR = Outcome(kind=OutcomeKind.FAILED, detail="internal error; see supervisor/errors.log on the node")

logger = logging.getLogger(__name__)


class Attempt:
    """Runs an attempt and stops it on time. `renewed_s` returns the time from which leases count."""

    def __init__(
        self, start: Start, driver: ProcessDriver, renewed_s: Callable[[], float], limits: OutputLimits
    ) -> None:
        self.assignment: Assignment = start.assignment
        self.outcome: Outcome | None = None
        self.stalled_in: str | None = None
        self._loop = asyncio.get_running_loop()
        self._renewed_s = renewed_s
        self._started_s = boot_time_s()
        self._progress = Progress()
        self._output = OutputBuffer(self._on_output, limits)
        self._reader: tuple[int, Callable[[Output], None]] | None = None
        self._sending: asyncio.TimerHandle | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._stopped_as: Outcome | None = None
        self._kill_at_s = math.inf
        self._is_killed = False
        self.task = asyncio.create_task(self._run(driver, start.team))
        self.task.add_done_callback(self._on_done)
        self._check_deadlines()

    def summary(self) -> SurvivingAttempt:
        assignment = self.assignment
        return SurvivingAttempt(
            run_id=assignment.run_id,
            fence_token=assignment.fence_token,
            attempt=assignment.attempt,
            started_ms=assignment.started_ms,
            is_running=self.outcome is None,
        )

    def stop(self, outcome: Outcome, grace_s: float) -> None:
        """Send SIGTERM, then SIGKILL after `grace_s`. A later call keeps the first outcome, but may kill sooner."""
        self._terminate(outcome, grace_s)
        self._check_deadlines()

    def read(self, offset: int, send: Callable[[Output], None]) -> None:
        """Call `send` once, when there is output at `offset` or the attempt has ended."""
        self._reader = offset, send
        if self.outcome is not None:
            self._send()
        else:
            self._on_output()

    async def _run(self, driver: ProcessDriver, team: str) -> Outcome:
        CURRENT_TEAM.set(team)
        CURRENT_RUN.set(run_id := self.assignment.run_id)
        values = self.assignment.secret_values
        if not values:
            return await driver.run(self.assignment, self._output, self._progress)
        output = MaskedOutput(self._output, values)
        try:
            outcome = await driver.run(self.assignment, output, self._progress)
        finally:
            with suppress(watchdog.Stalled):
                watchdog.call(team, run_id, output.close)
        self._progress.has_exited = True
        return replace(outcome, detail=outcome.detail and await masked_paced(outcome.detail, values))

    def _terminate(self, outcome: Outcome, grace_s: float) -> None:
        if self._progress.has_exited or self.task.done():
            return
        if not self._progress.may_be_running:
            grace_s = 0
        elif self._stopped_as is None and grace_s:
            self._progress.terminate(grace_s)
        self._stopped_as = self._stopped_as or outcome
        self._kill_at_s = min(self._kill_at_s, boot_time_s() + grace_s)

    def _check_deadlines(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._is_killed or self._progress.has_exited or self.task.done():
            return
        now_s, lease_s = boot_time_s(), self.assignment.lease_s
        timeout_at_s = self._started_s + self.assignment.timeout_s
        lease_kill_at_s = self._renewed_s() + lease_s - kill_margin_s(lease_s)
        lease_term_at_s = lease_kill_at_s - lease_grace_s(lease_s, self.assignment.kill_grace_s)
        if now_s >= timeout_at_s:
            self._terminate(self._timed_out(), self.assignment.kill_grace_s)
        if now_s >= lease_term_at_s:
            detail = f"killed because the node did not renew its lease of {lease_s:g} s"
            self._terminate(Outcome(kind=OutcomeKind.LOST, detail=detail), max(lease_kill_at_s - now_s, 0))
        if boot_time_s() >= self._kill_at_s:
            self._is_killed = True
            self.task.cancel()
            return
        waits_s = [at_s - now_s for at_s in (timeout_at_s, lease_term_at_s, self._kill_at_s) if at_s > now_s]
        self._timer = self._loop.call_later(min([CHECK_S, *waits_s]), self._check_deadlines)

    def _timed_out(self) -> Outcome:
        what = "killed after" if self._progress.may_be_running else "did not start within"
        detail = f"{what} {self.assignment.timeout_s:g} s{self._progress.delay_hint}"
        # An attempt that is stopped before its start is cancelled at once, so it cannot start later.
        return Outcome(kind=OutcomeKind.TIMED_OUT, detail=detail, is_unsent=not self._progress.may_be_running)

    def _on_done(self, task: asyncio.Task[Outcome]) -> None:
        if not task.cancelled() and task.exception() is not None:
            run_id = self.assignment.run_id
            logger.error("attempt of run %s failed", run_id, exc_info=task.exception(), extra={"run_id": run_id})
            outcome = INTERNAL_ERROR
        else:
            outcome = self._stopped_as or task.result()
        elapsed_ms = round((boot_time_s() - self._started_s) * 1000)
        self.outcome = replace(outcome, finished_ms=self.assignment.started_ms + elapsed_ms, stalled_in=self.stalled_in)
        self._check_deadlines()
        self._send()

    def _on_output(self) -> None:
        if self._sending is None and self._reader is not None and self._reader[0] < self._output.total_bytes:
            self._sending = self._loop.call_later(OUTPUT_DELAY_S, self._send)

    def _send(self) -> None:
        if self._sending is not None:
            self._sending.cancel()
            self._sending = None
        if self._reader is not None:
            (offset, send), self._reader = self._reader, None
            offset, data = self._output.read(offset)
            is_last = offset + len(data) >= self._output.total_bytes
            send(Output(key_of(self.assignment), offset, data, self.outcome if is_last else None))
