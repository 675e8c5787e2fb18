"""Propose this node's results, withdrawals and starts until each gets a response.

Retrying is safe because the state machine ignores duplicates. Any response, including a rejection, is final.

Routine results are held, so that they share a log entry, and so that the cost of a burst's results on every replica is
paid after its last start. They then go in rounds, each in order of run ID, so that the results of one entry change
neighbouring rows. The next round grows while the last is proposed: the slower the log, the fewer pages a result costs.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable, Sequence
from math import inf
from operator import attrgetter

import msgspec

from executor.base.fair_queue import FairQueue
from node.base.proposals import BATCH_EVERY_MS, BATCH_GAP_MS, BATCH_OFFSET_MS, until_next_batch_s
from node.runner.outcomes import Success
from raftlog.base.errors import LogClosed, LogError
from raftlog.base.interface import Lane, Proposer
from statemachine.protocol.codec import decode_reply, encode_command
from statemachine.protocol.commands import (
    Abandon,
    AnyReply,
    Detach,
    Finish,
    ReportStall,
    Start,
    Withdraw,
)

RETRY_AFTER_S = 0.5
RETRY_EVERY_S_MAX = 4.0
"""Limit to which the time between two sends of a report doubles. A full queue refuses at once, and retries add load."""
PATIENCE = 6
"""Factor on the timeout of a report. The log's own retries are applied once, but each new send is applied again."""
BATCH_REPORTS = 256
"""Reports that are proposed together. The load sets how many such batches are in flight."""
ROUND_S_MAX = 5.0
"""The longest time for which a round collects results, unless it is large. They run again if this node dies."""
LARGE_ROUND = 10_000
"""Results that the log needs seconds to commit. Proposing them early saves few repeats, and delays the burst's rest."""
_FLOW = "/reports"
"""The flow of all reports in the log. Teams have taken turns by then, and none can have this name."""

logger = logging.getLogger(__name__)

Report = Finish | Start | Withdraw | Abandon | Detach | ReportStall
OnResponse = Callable[[Report, AnyReply], None]
_Item = tuple[Report, bytes, OnResponse]


class _Round(msgspec.Struct):
    """Held results of all teams. They are released together. Its times are monotonic."""

    opened_s: float
    needed_s: float = inf
    """The earliest limit of its results."""
    results: list[Success] = []

    @property
    def until_s(self) -> float:
        if len(self.results) >= LARGE_ROUND:
            return self.needed_s
        return min(self.needed_s, self.opened_s + ROUND_S_MAX)


_run_id = attrgetter("claim.run_id")


class Reporter:
    """Queue of reports. Bounded by the node's claims, because each claim has one report in flight at a time.

    `on_held_response` is called with the response to each held result.
    """

    def __init__(self, log: Proposer, on_held_response: OnResponse, *, timeout_s: float) -> None:
        self._log = log
        self._on_held_response = on_held_response
        self._timeout_s = timeout_s
        self._length = 0
        self._held: dict[int, _Round] = {}
        """The next round for each length of hold. Results that are needed soon neither release a burst's nor wait
        behind them.
        """
        self._released: defaultdict[int, list[Success]] = defaultdict(list)
        """The results that wait for the end of the previous round, by the same key."""
        self._is_sending = False
        self._released_s = -inf
        self._batch_s = inf
        """The time of the batch that the newly held results wait for."""
        self._waiting: dict[Lane, FairQueue[str | int, _Item | Success]] = {
            lane: FairQueue() for lane in (Lane.URGENT, Lane.WORK)
        }
        """The reports of each team, and the current rounds. All of these take turns."""
        self._in_flight = dict.fromkeys(self._waiting, 0)
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_scheduled = False
        self._flushes = 0
        """Calls of `wait_idle` in progress. They suspend the backoff, because the claims are about to be revoked."""
        self._failing = False
        """True after a failure, until the next response. Limits logging to one line per outage: thousands of reports
        may be retrying, and logging each could fill a nearly full disk.
        """

    def __len__(self) -> int:
        """Count the reports that have no response yet."""
        return self._length

    def report(self, report: Report, on_response: OnResponse, team: str = "") -> None:
        """Queue a report. The callback is called with the response."""
        self._push(Lane.WORK, team, report, on_response)

    def request_start(self, intent: Start, team: str, on_response: OnResponse) -> None:
        """Queue a Start that an attempt waits for. It goes ahead of all reports."""
        self._push(Lane.URGENT, team, intent, on_response)

    def _push(self, lane: Lane, team: str, report: Report, on_response: OnResponse) -> None:
        # Encode now, so that an error fails only this attempt.
        self._waiting[lane].push(team, (report, encode_command(report), on_response))
        self._length += 1
        self._schedule()

    def hold(self, result: Success, now_s: float, hold_ms: int) -> None:
        """Like `report`, but keep the result for `release`, at most until `hold_ms` after its run's release time.

        A later result waits for the next batch, unless `hold_ms` is 0. `now_s` is the monotonic time of its end.
        """
        finished_ms = result.finished_ms
        until_ms = max(result.claim.release_ms + hold_ms, finished_ms + BATCH_EVERY_MS) if hold_ms else finished_ms
        until_ms -= (until_ms - BATCH_OFFSET_MS) % BATCH_EVERY_MS
        key = -(-hold_ms // BATCH_EVERY_MS)
        if (held := self._held.get(key)) is None:
            held = self._held[key] = _Round(now_s)
        held.needed_s = min(held.needed_s, now_s + (until_ms - finished_ms) / 1000)
        held.results.append(result)
        self._length += 1
        if self._batch_s == inf:
            is_alone = now_s >= self._released_s + BATCH_EVERY_MS / 1000
            self._batch_s = now_s if is_alone else now_s + until_next_batch_s(finished_ms)

    def release(self, now_s: float, is_sending: bool) -> None:
        """Propose the held results whose batch has come; while the node `is_sending`, only those at their limit."""
        self._is_sending = is_sending
        if (next_s := self.next_release_s()) is not None and now_s >= next_s:
            self._released_s = now_s
            self._release(now_s if is_sending else inf)

    def next_release_s(self) -> float | None:
        """Return when `release` is next needed, unless `is_sending` changes first, or None if nothing is held."""
        if not self._held:
            return None
        limit_s = min([held.until_s for held in self._held.values()])
        next_s = limit_s if self._is_sending else min(limit_s, self._batch_s)
        return max(next_s, self._released_s + BATCH_GAP_MS / 1000)

    def _release(self, by_s: float) -> None:
        for key in [key for key, held in self._held.items() if held.until_s <= by_s]:
            self._released[key] += self._held.pop(key).results
        if not self._held:
            self._batch_s = inf
        self._schedule()

    def _schedule(self) -> None:
        """Propose in the next iteration of the event loop, so that the reports of this one share a batch."""
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._propose_waiting)

    def _propose_waiting(self) -> None:
        self._is_scheduled = False
        # One batch more than the log sends, so that a full one is ready when it has room.
        limit = (self._log.load.batches() + 1) * BATCH_REPORTS
        self._start_rounds()
        for lane, queue in self._waiting.items():
            while queue and self._in_flight[lane] + min(len(queue), BATCH_REPORTS) <= limit:
                self._propose(queue.take(BATCH_REPORTS), lane)
                self._start_rounds()

    def _start_rounds(self) -> None:
        """Queue the released results, once the rest of their previous round no longer fills a batch."""
        queue = self._waiting[Lane.WORK]
        for key in [key for key in self._released if len(queue.flows.get(key, ())) < BATCH_REPORTS]:
            queue.extend(key, sorted(self._released.pop(key), key=_run_id))

    def _propose(self, taken: Sequence[_Item | Success], lane: Lane) -> None:
        def on_done(task: asyncio.Task[None]) -> None:
            self._tasks.discard(task)
            self._in_flight[lane] -= len(items)
            self._length -= len(items)
            self._propose_waiting()

        items = [self._item_of(one) if isinstance(one, Success) else one for one in taken]
        self._in_flight[lane] += len(items)
        task = asyncio.create_task(self._report(items, lane))
        self._tasks.add(task)
        task.add_done_callback(on_done)

    def _item_of(self, result: Success) -> _Item:
        report = result.build()
        return report, encode_command(report), self._on_held_response

    async def wait_idle(self, timeout_s: float) -> bool:
        """Wait until every report has a response. Return False on timeout."""
        self._flushes += 1
        try:
            async with asyncio.timeout(timeout_s):
                while self._length:
                    self._release(inf)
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
        self._released.clear()
        for queue in self._waiting.values():
            queue.clear()
        self._length = sum(self._in_flight.values())
        for task in self._tasks:
            task.cancel()

    async def _report(self, items: Sequence[_Item], lane: Lane) -> None:
        now, every_s = asyncio.get_running_loop().time, RETRY_AFTER_S / 2
        while True:
            retry_s, every_s = now() + every_s, min(2 * every_s, RETRY_EVERY_S_MAX)
            commands = [command for _, command, _ in items]
            results = await self._log.propose_many(
                commands, lane=lane, flow=_FLOW, timeout_s=PATIENCE * self._timeout_s
            )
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
