"""Deliver notifications from the replicated outbox. Active on the leader only.

Delivery is at least once: a notification stays in the outbox until its successful delivery is committed, so after a
crash the next leader sends it again with the same id. The state machine schedules retries. Each delivery has its own
task, so a slow receiver does not block others.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from executor.base.pacing import CURRENT_TEAM
from node.base.clock import Clock
from node.base.config import NodeConfig
from node.base.isolation import contain
from node.base.proposals import commit
from node.base.tasks import Tasks
from node.leader.delivery import Delivery, message_id
from raftlog.base.errors import LogError
from raftlog.base.interface import Log, Role
from statemachine.model.fair_share import within_share
from statemachine.model.limits import DETAIL_LENGTH_MAX
from statemachine.model.records import Notification
from statemachine.model.targets import host_of
from statemachine.protocol.commands import ReportNotification
from statemachine.reader import StateReader

DELIVER_EVERY_S = 0.5
"""Interval at which the outbox is polled."""
DELIVERIES_MAX = 64
"""Concurrent webhook deliveries."""
ALERTS_MAX = 24
"""Concurrent deliveries to `notify.to`. Each is a process of about 40 MiB."""
RECEIVER_MAX = 4
"""Concurrent deliveries from one team to one host or destination."""
REPORTED_MAX = 4_096
"""Number of finished deliveries to remember, so that they are not resent while the local outbox still lists them."""

logger = logging.getLogger(__name__)

OutboxKey = tuple[int, int]
"""(due time, number) of an outbox entry. A retry has a new key."""
Usage = Counter[tuple[object, ...]]
"""The number of deliveries in progress for each prefix of a Slot."""


class Slot(NamedTuple):
    """The keys of the concurrency limits that apply to a delivery in progress."""

    is_alert: bool
    team: str
    receiver: str
    job_id: str


class Notifier:
    """Loop that sends due notifications and reports the results. Idle on followers."""

    def __init__(self, *, config: NodeConfig, log: Log, reader: StateReader, clock: Clock, delivery: Delivery) -> None:
        self._config = config
        self._log = log
        self._reader = reader
        self._clock = clock
        self._delivery = delivery
        self._in_progress: dict[OutboxKey, Slot] = {}
        self._reported: dict[OutboxKey, None] = {}
        self._tasks = Tasks()

    async def run(self) -> None:
        """Run until cancelled. Deliveries in progress are then abandoned, and the next leader repeats them."""
        try:
            while True:
                self.step()
                await asyncio.sleep(DELIVER_EVERY_S)
        finally:
            self._tasks.cancel()

    def step(self) -> None:
        """Start the due deliveries, within the concurrency limits."""
        if self._log.status.role is not Role.LEADER:
            return
        with self._reader.read_view() as view:
            if view.scheduling().is_restored:
                return
            busy = _usage(self._in_progress.values())
            for notification in view.notifications_due(self._clock.wall_ms()):
                key = notification.next_ms, notification.number
                if key in self._in_progress or key in self._reported:
                    continue
                if _has_capacity(busy, slot := _slot_of(notification)):
                    busy += _usage([slot])
                    self._in_progress[key] = slot
                    self._tasks.spawn(self._deliver(key, notification))

    async def _deliver(self, key: OutboxKey, notification: Notification) -> None:
        CURRENT_TEAM.set(notification.team)
        try:
            error = await self._delivery.send(notification)
            if error is not None:
                fields = {"run_id": notification.run_id, "job_id": notification.job_id}
                logger.warning("failed to deliver notification %s: %s", message_id(notification), error, extra=fields)
            await self._report(key, error)
        except Exception as unexpected:
            contain("notification", f"job {notification.job_id}", unexpected)
            await self._report(key, "internal error; see the node's log")  # Counts as a failed try.
        finally:
            del self._in_progress[key]

    async def _report(self, key: OutboxKey, error: str | None) -> None:
        """Commit the result. If that fails, the notification stays in the outbox and is sent again."""
        at_ms, number = key
        reason = None if error is None else error[:DETAIL_LENGTH_MAX]
        command = ReportNotification(now_ms=self._clock.wall_ms(), at_ms=at_ms, number=number, error=reason)
        try:
            await commit(self._log, command, self._config.propose_timeout_s)
        except LogError as failure:
            logger.warning("failed to record a notification result; it will be sent again: %s", failure)
            return
        self._reported[key] = None
        if len(self._reported) > REPORTED_MAX:
            del self._reported[next(iter(self._reported))]


def _slot_of(notification: Notification) -> Slot:
    receiver = notification.to or host_of(notification.url)
    return Slot(notification.to is not None, notification.team, receiver, notification.job_id)


def _usage(slots: Iterable[Slot]) -> Usage:
    return Counter(slot[:length] for slot in slots for length in range(1, len(slot) + 1))


def _has_capacity(busy: Usage, slot: Slot) -> bool:
    # A job's alerts to one destination are sent one at a time, so that a recovery cannot overtake its failure.
    if busy[slot[:3]] >= RECEIVER_MAX or (slot.is_alert and busy[slot]):
        return False
    capacity = ALERTS_MAX if slot.is_alert else DELIVERIES_MAX
    return within_share(held=busy[slot[:2]], used=busy[slot[:1]], capacity=capacity, use_reserve=True)
