"""Propose this node's results, withdrawals and starts until each gets a response.

Retrying is safe because the state machine ignores duplicates. Any response, including a rejection, is final.

Routine results are held back briefly, so that they share a log entry. Those of a burst are held until it has been sent,
so that their cost on every replica is paid after the last start instead of delaying it.
"""

from __future__ import annotations

import asyncio
import logging
from collections import OrderedDict, deque
from collections.abc import Callable, Container, Sequence
from operator import attrgetter

import msgspec

from node.base.proposals import BATCH_EVERY_MS
from node.worker.outcomes import Success
from raftlog.base.errors import LogClosed, LogError
from raftlog.base.interface import Lane, Proposer
from statemachine.model.fair_share import within_share
from statemachine.protocol.codec import decode_reply, encode_command
from statemachine.protocol.commands import Abandon, AnyReply, Detach, Finish, ReportStall, Start, Withdraw

RETRY_AFTER_S = 0.5
RETRY_EVERY_S_MAX = 4.0
"""Limit to which the time between two sends of a report doubles. A full queue refuses at once, and retries add load."""
REPORTS_IN_FLIGHT_MAX = 2_048
"""Reports in flight. The rest wait here so that they cannot overflow the Raft proposal queue."""
BULK_IN_FLIGHT_MAX = 512
"""Results of bursts in flight. Every other command may have to wait for those of all nodes: about 0.25 s."""
TURN_REPORTS_MAX = 256
"""Reports that a team proposes in one turn."""
URGENT_STARTS_MAX = 64
"""Maximum start requests in the Raft log's urgent lane, for all teams. Few enough not to delay lease renewals."""
RELEASE_EVERY_S = 0.05
"""Minimum time between two releases of held results, unless RELEASE_AT_COUNT of them wait."""
RELEASE_AT_COUNT = 128
BURST_QUIET_S = 0.5
"""Time without a further result after which a burst has been sent, unless many of its claims still wait."""
LIMIT_STEP_MS = 250
"""Held results whose time limits are this close are released together."""
BULK_HOLD_MS = 10_000
"""Results that may be held this long can also wait for each other. More urgent ones are proposed beside them."""

logger = logging.getLogger(__name__)

Report = Finish | Start | Withdraw | Abandon | Detach | ReportStall
OnResponse = Callable[[Report, AnyReply], None]
_Item = tuple[Report, bytes, OnResponse]


class _Held(msgspec.Struct, gc=False):
    result: Success
    on_response: OnResponse

    def item(self) -> _Item:
        report = self.result.build()
        return report, encode_command(report), self.on_response


class _Burst(msgspec.Struct):
    """One team's held results that have the same time limit. Times are monotonic."""

    until_s: float
    last_s: float
    results: list[_Held]


_run_id = attrgetter("result.claim.run_id")


class Reporter:
    """Queue of reports. Bounded by the node's claims, because each claim has one report in flight at a time."""

    def __init__(self, log: Proposer, *, timeout_s: float) -> None:
        self._log = log
        self._timeout_s = timeout_s
        self._length = 0
        self._held: dict[str, list[_Held]] = {}
        self._bursts: dict[tuple[str, int], _Burst] = {}
        self._released_s = float("-inf")
        self._wanted_s = float("inf")
        """The earliest time until which a result in `_held` may wait."""
        self._waiting: OrderedDict[tuple[str, bool], deque[_Item | _Held]] = OrderedDict()
        """Reports by team and by whether they are a burst's bulk, in order of turn. Others need not wait for that."""
        self._in_flight = self._bulk_in_flight = 0
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_scheduled = False
        self._flushes = 0
        """Calls of `wait_idle` in progress. They suspend the backoff, because the claims are about to be revoked."""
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
        self._queue_of(team).append(item)

    def request_start(self, intent: Start, team: str, on_response: OnResponse) -> None:
        """Propose a Start ahead of queued reports, or queue it if the team has used its share of the urgent lane."""
        teams = self._urgent_teams
        if not within_share(held=teams.count(team), used=len(teams), capacity=URGENT_STARTS_MAX):
            self.report(intent, on_response, team)
            return
        task = self._propose([self._new_item(intent, on_response)], Lane.URGENT, team)
        teams.append(team)
        task.add_done_callback(lambda _: teams.remove(team))

    def hold(self, result: Success, on_response: OnResponse, team: str, now_s: float, wait_s: float = 0.0) -> None:
        """Like `report`, but keep the result until the next `release` or `wait_idle`.

        The result waits for up to `wait_s` for others, but only if there was a release a short time ago.
        """
        is_busy = now_s < self._released_s + BATCH_EVERY_MS / 1000
        self._wanted_s = min(self._wanted_s, now_s + wait_s if is_busy else now_s)
        self._held.setdefault(team, []).append(_Held(result, on_response))
        self._length += 1

    def hold_in_burst(self, result: Success, on_response: OnResponse, team: str, now_s: float, until_ms: int) -> None:
        """Like `hold`, but keep the result until its burst has been sent, or at most until the wall time `until_ms`."""
        until_ms -= until_ms % LIMIT_STEP_MS
        burst = self._bursts.get((team, until_ms))
        if burst is None:
            burst = self._bursts[team, until_ms] = _Burst(now_s + (until_ms - result.finished_ms) / 1000, now_s, [])
        burst.last_s = now_s
        burst.results.append(_Held(result, on_response))
        self._length += 1

    def _new_item(self, report: Report, on_response: OnResponse) -> _Item:
        item = report, encode_command(report), on_response  # Encode now, so that an error fails only this attempt.
        self._length += 1
        return item

    def release(self, now_s: float, in_burst: Container[str] = ()) -> None:
        """Queue the held results whose time has come. The teams `in_burst` have many due claims yet to start."""
        next_s = self.next_release_s()
        if next_s is not None and (now_s >= next_s or sum(map(len, self._held.values())) >= RELEASE_AT_COUNT):
            self._released_s = now_s
            self._release(now_s, in_burst)

    def next_release_s(self) -> float | None:
        """Return the time at which `release` is next needed, or None if nothing is held."""
        if self._bursts:
            return self._released_s + RELEASE_EVERY_S
        return max(self._released_s + RELEASE_EVERY_S, self._wanted_s) if self._held else None

    def _release(self, now_s: float, in_burst: Container[str]) -> None:
        for team, results in self._held.items():
            self._queue_of(team).extend(results)
        self._held.clear()
        self._wanted_s = float("inf")
        for (team, until_ms), burst in list(self._bursts.items()):
            if now_s >= burst.until_s or (team not in in_burst and now_s >= burst.last_s + BURST_QUIET_S):
                del self._bursts[team, until_ms]
                # In this order, the results of one log entry change neighbouring rows, and so few pages.
                burst.results.sort(key=_run_id)
                is_bulk = until_ms - burst.results[0].result.claim.release_ms >= BULK_HOLD_MS
                self._queue_of(team, is_bulk=is_bulk).extend(burst.results)

    def _queue_of(self, team: str, *, is_bulk: bool = False) -> deque[_Item | _Held]:
        """Return the team's queue, which the caller must add to. It is proposed in the next event loop iteration."""
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._propose_waiting)
        return self._waiting.setdefault((team, is_bulk), deque())

    def _propose_waiting(self) -> None:
        self._is_scheduled = False
        while self._in_flight < REPORTS_IN_FLIGHT_MAX and (turn := self._next_turn()) is not None:
            (team, is_bulk), queue = turn, self._waiting.pop(turn)
            count = min(len(queue), TURN_REPORTS_MAX, REPORTS_IN_FLIGHT_MAX - self._in_flight)
            taken = [queue.popleft() for _ in range(count)]
            self._propose([one.item() if isinstance(one, _Held) else one for one in taken], Lane.WORK, team, is_bulk)
            if queue:
                self._waiting[team, is_bulk] = queue

    def _next_turn(self) -> tuple[str, bool] | None:
        takes_bulk = self._bulk_in_flight < BULK_IN_FLIGHT_MAX
        return next((turn for turn in self._waiting if takes_bulk or not turn[1]), None)

    def _propose(self, items: Sequence[_Item], lane: Lane, team: str, is_bulk: bool = False) -> asyncio.Task[None]:
        def on_done(task: asyncio.Task[None]) -> None:
            self._tasks.discard(task)
            self._in_flight -= len(items)
            self._bulk_in_flight -= is_bulk * len(items)
            self._length -= len(items)
            self._propose_waiting()

        self._in_flight += len(items)
        self._bulk_in_flight += is_bulk * len(items)
        task = asyncio.create_task(self._report(items, lane, team))
        self._tasks.add(task)
        task.add_done_callback(on_done)
        return task

    async def wait_idle(self, timeout_s: float) -> bool:
        """Wait until every report has a response. Return False on timeout."""
        self._flushes += 1
        try:
            async with asyncio.timeout(timeout_s):
                while self._length:
                    self._release(float("inf"), ())
                    self._propose_waiting()
                    await asyncio.wait(self._tasks)
        except TimeoutError:
            pass
        finally:
            self._flushes -= 1
        return not self._length

    def stop(self) -> None:
        """Abandon the outstanding reports. Their runs are requeued when the session ends."""
        self._held.clear()
        self._bursts.clear()
        self._waiting.clear()
        self._length = self._in_flight
        for task in self._tasks:
            task.cancel()

    async def _report(self, items: Sequence[_Item], lane: Lane, team: str) -> None:
        now, every_s = asyncio.get_running_loop().time, RETRY_AFTER_S / 2
        while True:
            retry_s, every_s = now() + every_s, min(2 * every_s, RETRY_EVERY_S_MAX)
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
            while now() < retry_s and not self._flushes:  # noqa: ASYNC110
                await asyncio.sleep(RETRY_AFTER_S)

    def _warn_once(self, report: Report, error: LogError) -> None:
        if not self._failing:
            self._failing = True
            kind = type(report).__name__
            message = "failed to report %s for run %s: %s; retrying all pending reports"
            logger.warning(message, kind, report.run_id, error, extra={"run_id": report.run_id})
