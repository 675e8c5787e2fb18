"""Propose this node's results, withdrawals and starts until each gets a response.

Retrying is safe because the state machine ignores duplicates. Any response, including a rejection, is final.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable
from functools import partial

from raftlog.base.errors import LogClosed, LogError
from raftlog.base.interface import Lane, Log
from raftlog.ipc.fair_queue import FairQueue
from statemachine.model.shared_limits import within_share
from statemachine.protocol.codec import decode_reply, encode_command
from statemachine.protocol.commands import Abandon, AnyReply, Detach, Finish, Start, Withdraw

RETRY_AFTER_S = 0.5
REPORTS_IN_FLIGHT_MAX = 2_048
"""Reports in flight. The rest wait here so that they cannot overflow the Raft proposal queue."""
REPORTS_DURING_BURST_MAX = 256
"""Maximum reports in flight while due claims wait to start, because starts are more urgent than reports. Not zero,
because unreported attempts run again if this node dies.
"""
URGENT_STARTS_MAX = 64
"""Maximum start requests in the Raft log's urgent lane, for all teams. Few enough not to delay lease renewals."""

logger = logging.getLogger(__name__)

Report = Finish | Start | Withdraw | Abandon | Detach
OnResponse = Callable[[Report, AnyReply], None]


class Reporter:
    """Queue of reports. Bounded by the node's claims, because each claim has one report in flight at a time."""

    def __init__(self, log: Log, *, timeout_s: float) -> None:
        self._log = log
        self._timeout_s = timeout_s
        self._waiting: FairQueue[Callable[[], object]] = FairQueue(quantum=1)
        """Calls that propose a report. Teams take turns."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._urgent_teams: list[str] = []
        """The team of each start request in the urgent lane."""
        self._in_flight_max = REPORTS_IN_FLIGHT_MAX
        self._failing = False
        """True after a failure, until the next response. Limits logging to one line per outage: thousands of reports
        may be retrying, and logging each could fill a nearly full disk.
        """

    def __len__(self) -> int:
        """Count the reports that have no response yet."""
        return len(self._tasks) + len(self._waiting)

    def report(self, report: Report, on_response: OnResponse, team: str = "") -> None:
        """Queue a report. The callback is called with the response."""
        self._waiting.push(team, partial(self._propose, report, encode_command(report), on_response, Lane.WORK, team))
        self._propose_waiting()

    def request_start(self, intent: Start, team: str, on_response: OnResponse) -> None:
        """Propose a Start ahead of queued reports, or queue it if the team has used its share of the urgent lane."""
        teams = self._urgent_teams
        if not within_share(held=teams.count(team), used=len(teams), capacity=URGENT_STARTS_MAX):
            self.report(intent, on_response, team)
            return
        teams.append(team)
        task = self._propose(intent, encode_command(intent), on_response, Lane.URGENT, team)
        task.add_done_callback(lambda _: teams.remove(team))

    def yield_to_starts(self, starts_wait: bool) -> None:
        """Lower the in-flight limit while due claims wait to start, and restore it afterwards."""
        self._in_flight_max = REPORTS_DURING_BURST_MAX if starts_wait else REPORTS_IN_FLIGHT_MAX
        self._propose_waiting()

    def _propose_waiting(self) -> None:
        while self._waiting and len(self._tasks) < self._in_flight_max:
            self._waiting.pop()()

    def _propose(
        self, report: Report, command: bytes, on_response: OnResponse, lane: Lane, team: str
    ) -> asyncio.Task[None]:
        task = asyncio.create_task(self._report(report, command, on_response, lane, team))
        self._tasks.add(task)
        task.add_done_callback(self._on_done)
        return task

    def _on_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        self._propose_waiting()

    async def wait_idle(self, timeout_s: float) -> bool:
        """Wait until every report has a response. Return False on timeout."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while self._tasks:
                    await asyncio.wait(self._tasks)
        return not len(self)

    def stop(self) -> None:
        """Abandon the outstanding reports. Their runs are requeued when the session ends."""
        self._waiting = FairQueue(quantum=1)
        for task in self._tasks:
            task.cancel()

    async def _report(self, report: Report, command: bytes, on_response: OnResponse, lane: Lane, team: str) -> None:
        while True:
            try:
                reply = await self._log.propose(command, lane=lane, flow=team, timeout_s=self._timeout_s)
            except LogClosed:
                return
            except LogError as error:
                self._warn_once(report, error)
                await asyncio.sleep(RETRY_AFTER_S)
            else:
                self._failing = False
                on_response(report, decode_reply(reply))
                return

    def _warn_once(self, report: Report, error: LogError) -> None:
        if not self._failing:
            self._failing = True
            kind = type(report).__name__
            message = "failed to report %s for run %s: %s; retrying all pending reports"
            logger.warning(message, kind, report.run_id, error, extra={"run_id": report.run_id})
