"""Propose this node's results, withdrawals and starts until each gets a response.

Retrying is safe because the state machine ignores duplicates. Any response, including a rejection, is final.

Routine results can be held back. They then share a log entry, and during a burst their cost on every replica is paid
after the last start instead of delaying it.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import OrderedDict, deque
from collections.abc import Callable, Container, Sequence

import msgspec

from node.worker.outcomes import Success
from raftlog.base.errors import LogClosed, LogError
from raftlog.base.interface import Lane, Proposer
from statemachine.model.fair_share import within_share
from statemachine.protocol.codec import decode_reply, encode_command
from statemachine.protocol.commands import Abandon, AnyReply, Detach, Finish, Start, Withdraw

RETRY_AFTER_S = 0.5
REPORTS_IN_FLIGHT_MAX = 2_048
"""Reports in flight. The rest wait here so that they cannot overflow the Raft proposal queue."""
TURN_REPORTS_MAX = 256
"""Reports that a team proposes in one turn."""
URGENT_STARTS_MAX = 64
"""Maximum start requests in the Raft log's urgent lane, for all teams. Few enough not to delay lease renewals."""
RELEASE_EVERY_S = 0.05
"""Minimum time between two releases of held results, unless RELEASE_AT_COUNT of them wait."""
RELEASE_AT_COUNT = 128
BURST_HOLD_S = 8.0
"""Longest time that a result is held during a burst. Attempts with a held result run again if this node dies."""

logger = logging.getLogger(__name__)

Report = Finish | Start | Withdraw | Abandon | Detach
OnResponse = Callable[[Report, AnyReply], None]
_Item = tuple[Report, bytes, OnResponse]


class _Held(msgspec.Struct, gc=False):
    since_s: float
    result: Success
    on_response: OnResponse

    def item(self) -> _Item:
        report = self.result.build()
        return report, encode_command(report), self.on_response


class Reporter:
    """Queue of reports. Bounded by the node's claims, because each claim has one report in flight at a time."""

    def __init__(self, log: Proposer, *, timeout_s: float) -> None:
        self._log = log
        self._timeout_s = timeout_s
        self._length = 0
        self._held: dict[str, deque[_Held]] = {}
        self._released_s = float("-inf")
        self._waiting: OrderedDict[tuple[str, bool], deque[_Item | _Held]] = OrderedDict()
        """Reports by team and by whether they were held, in order of turn. Others need not wait behind a burst's."""
        self._in_flight = 0
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_scheduled = False
        self._urgent_teams: list[str] = []
        """The team of each start request in the urgent lane."""
        self._failing = False
        """True after a failure, until the next response. Limits logging to one line per outage: thousands of reports
        may be retrying, and logging each could fill a nearly full disk.
        """

    def __len__(self) -> int:
        """Count the reports that have no response yet."""
        return self._length

    def report(self, report: Report, on_response: OnResponse, team: str = "") -> None:
        """Queue a report. The callback is called with the response."""
        item = self._new_item(report, on_response)
        self._queue_of(team, was_held=False).append(item)

    def request_start(self, intent: Start, team: str, on_response: OnResponse) -> None:
        """Propose a Start ahead of queued reports, or queue it if the team has used its share of the urgent lane."""
        teams = self._urgent_teams
        if not within_share(held=teams.count(team), used=len(teams), capacity=URGENT_STARTS_MAX):
            self.report(intent, on_response, team)
            return
        task = self._propose([self._new_item(intent, on_response)], Lane.URGENT, team)
        teams.append(team)
        task.add_done_callback(lambda _: teams.remove(team))

    def hold(self, result: Success, on_response: OnResponse, team: str, now_s: float) -> None:
        """Like `report`, but keep the result until `release` or `wait_idle` queues it."""
        if team not in self._held:
            self._held[team] = deque()
        self._held[team].append(_Held(now_s, result, on_response))
        self._length += 1

    def _new_item(self, report: Report, on_response: OnResponse) -> _Item:
        item = report, encode_command(report), on_response  # Encode now, so that an error fails only this attempt.
        self._length += 1
        return item

    def release(self, now_s: float, in_burst: Container[str] = ()) -> None:
        """Queue the held results if enough time has passed. Those of a team `in_burst` wait for BURST_HOLD_S."""
        if not self._held:
            return
        ready = sum(len(held) for team, held in self._held.items() if team not in in_burst)
        if now_s < self._released_s + RELEASE_EVERY_S and ready < RELEASE_AT_COUNT:
            return
        self._released_s = now_s
        for team in list(self._held):
            self._release(team, now_s - BURST_HOLD_S if team in in_burst else now_s)

    def next_release_s(self) -> float | None:
        """Return the time at which `release` is next needed, or None if nothing is held."""
        return self._released_s + RELEASE_EVERY_S if self._held else None

    def _release(self, team: str, until_s: float) -> None:
        held = self._held[team]
        if held[0].since_s <= until_s:
            queue = self._queue_of(team, was_held=True)
            while held and held[0].since_s <= until_s:
                queue.append(held.popleft())
        if not held:
            del self._held[team]

    def _queue_of(self, team: str, *, was_held: bool) -> deque[_Item | _Held]:
        """Return the team's queue, which the caller must add to. It is proposed in the next event loop iteration."""
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._propose_waiting)
        return self._waiting.setdefault((team, was_held), deque())

    def _propose_waiting(self) -> None:
        self._is_scheduled = False
        while self._waiting and self._in_flight < REPORTS_IN_FLIGHT_MAX:
            (team, was_held), queue = self._waiting.popitem(last=False)
            count = min(len(queue), TURN_REPORTS_MAX, REPORTS_IN_FLIGHT_MAX - self._in_flight)
            taken = [queue.popleft() for _ in range(count)]
            self._propose([one.item() if isinstance(one, _Held) else one for one in taken], Lane.WORK, team)
            if queue:
                self._waiting[team, was_held] = queue

    def _propose(self, items: Sequence[_Item], lane: Lane, team: str) -> asyncio.Task[None]:
        def on_done(task: asyncio.Task[None]) -> None:
            self._tasks.discard(task)
            self._in_flight -= len(items)
            self._length -= len(items)
            self._propose_waiting()

        self._in_flight += len(items)
        task = asyncio.create_task(self._report(items, lane, team))
        self._tasks.add(task)
        task.add_done_callback(on_done)
        return task

    async def wait_idle(self, timeout_s: float) -> bool:
        """Wait until every report has a response. Return False on timeout."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while self._length:
                    for team in list(self._held):
                        self._release(team, float("inf"))
                    self._propose_waiting()
                    await asyncio.wait(self._tasks)
        return not self._length

    def stop(self) -> None:
        """Abandon the outstanding reports. Their runs are requeued when the session ends."""
        self._held.clear()
        self._waiting.clear()
        self._length = self._in_flight
        for task in self._tasks:
            task.cancel()

    async def _report(self, items: Sequence[_Item], lane: Lane, team: str) -> None:
        while True:
            commands = [command for _, command, _ in items]
            results = await self._log.propose_many(commands, lane=lane, flow=team, timeout_s=self._timeout_s)
            failed = []
            for (report, command, on_response), result in zip(items, results, strict=True):
                if isinstance(result, bytes):
                    self._failing = False
                    on_response(report, decode_reply(result))
                elif not isinstance(result, LogClosed):
                    self._warn_once(report, result)
                    failed.append((report, command, on_response))
            if not failed:
                return
            items = failed
            await asyncio.sleep(RETRY_AFTER_S)

    def _warn_once(self, report: Report, error: LogError) -> None:
        if not self._failing:
            self._failing = True
            kind = type(report).__name__
            message = "failed to report %s for run %s: %s; retrying all pending reports"
            logger.warning(message, kind, report.run_id, error, extra={"run_id": report.run_id})
