"""Deliver notifications from the replicated outbox. Active on the leader only.

Delivery is at least once: a notification stays in the outbox until its successful delivery is committed, so after a
crash the next leader sends it again with the same id. The state machine schedules retries. Each delivery has its own
task, so a slow receiver does not block others.
"""

import asyncio
import logging
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import NamedTuple

from executor.base import watchdog
from executor.base.pacing import CURRENT_RUN, CURRENT_TEAM
from node.base.context import NodeContext, NodePart
from node.base.isolation import contain
from node.base.proposals import commit
from node.base.tasks import Tasks, until_next
from node.leader.delivery import Delivery, digest_id, message_id
from node.leader.digests import DIGEST_MAX, Channel, Pacer, channel_of
from raftlog.base.errors import LogError
from raftlog.base.interface import Role
from statemachine.model.fair_share import within_share
from statemachine.model.limits import DETAIL_LENGTH_MAX, OUTBOX_MAX
from statemachine.model.records import Notification
from statemachine.model.targets import host_of
from statemachine.protocol.commands import ReportNotification

DELIVER_EVERY_S = 0.5
"""Interval at which the outbox is polled."""
DELIVERIES_MAX = 64
"""Concurrent webhook deliveries."""
ALERTS_MAX = 24
"""Concurrent deliveries to `notify.to`. Each is a process of about 40 MiB."""
RECEIVER_MAX = 4
"""Concurrent deliveries from one team to one host or destination."""
DIGEST = ""
"""The job id in the slot of a digest."""
REPORTED_MAX = OUTBOX_MAX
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


class Notifier(NodePart):
    """Loop that sends due notifications and reports the results. Idle on followers."""

    def __init__(self, context: NodeContext, *, delivery: Delivery) -> None:
        super().__init__(context)
        self._delivery = delivery
        self._pacer = Pacer()
        self._in_progress: set[OutboxKey] = set()
        self._slots: dict[OutboxKey, Slot] = {}
        """The slot of each message in progress, by its first notification."""
        self._reported: dict[OutboxKey, None] = {}
        self._tasks = Tasks()

    async def run(self) -> None:
        """Run until cancelled. Deliveries in progress are then abandoned, and the next leader repeats them."""
        try:
            while True:
                self.step()
                await asyncio.sleep(until_next(DELIVER_EVERY_S))
        finally:
            self._tasks.cancel()

    def step(self) -> None:
        """Start the due deliveries, within the concurrency limits."""
        if self._log.status.role is not Role.LEADER:
            return
        with self._reader.read_view() as view:
            if view.scheduling().is_restored:
                return
            due = [item for item in view.notifications_due(self._clock.wall_ms()) if not self._is_taken(item)]
        if not due:
            return
        now_s, busy = self._clock.boottime(), _usage(self._slots.values())
        for message in self._messages(now_s, due):
            if _has_capacity(busy, slot := _slot_of(message)):
                busy += _usage([slot])
                self._slots[_key_of(message[0])] = slot
                self._in_progress.update(map(_key_of, message))
                if message[0].may_digest:
                    self._pacer.on_sent(now_s, channel_of(message[0]), message)
                self._tasks.spawn(self._deliver(message))

    def _is_taken(self, notification: Notification) -> bool:
        key = _key_of(notification)
        return key in self._in_progress or key in self._reported

    def _messages(self, now_s: float, due: Sequence[Notification]) -> list[Sequence[Notification]]:
        """Group the due notifications into the messages to send now, oldest first."""
        messages: list[Sequence[Notification]] = []
        channels: defaultdict[Channel, list[Notification]] = defaultdict(list)
        for notification in due:
            if notification.may_digest:
                channels[channel_of(notification)].append(notification)
            else:
                messages.append([notification])
        self._pacer.expire(now_s, set(channels))
        by_team = Counter(notification.team for notification in due)
        for channel, items in channels.items():
            items.sort(key=attrgetter("number"))
            messages += self._pacer.messages(now_s, channel, items, is_crowded=by_team[channel.team] >= DIGEST_MAX)
        return sorted(messages, key=lambda message: _key_of(message[0]))

    async def _deliver(self, message: Sequence[Notification]) -> None:
        first = message[0]
        CURRENT_TEAM.set(first.team)
        CURRENT_RUN.set(first.run_id)
        is_final = False
        try:
            try:
                sending = self._delivery.send_digest(message) if message[1:] else self._delivery.send(first)
                error = await watchdog.run(first.team, first.run_id, sending)
            except watchdog.Stalled as stalled:
                error, is_final = str(stalled), True  # A retry would stall the next leader too.
            except Exception as unexpected:
                contain("notification", f"job {first.job_id}", unexpected)
                error = "internal error; see the node's log"  # Counts as a failed try.
            if error is not None:
                fields = {"run_id": first.run_id, "job_id": first.job_id}
                name = digest_id(message) if message[1:] else message_id(first)
                logger.warning("failed to deliver notification %s: %s", name, error, extra=fields)
            await asyncio.gather(*(self._report(_key_of(one), error, is_final=is_final) for one in message))
        finally:
            del self._slots[_key_of(first)]
            self._in_progress.difference_update(map(_key_of, message))

    async def _report(self, key: OutboxKey, error: str | None, *, is_final: bool) -> None:
        """Commit the result. If that fails, the notification stays in the outbox and is sent again."""
        at_ms, number = key
        reason = None if error is None else error[:DETAIL_LENGTH_MAX]
        now_ms = self._clock.wall_ms()
        command = ReportNotification(now_ms=now_ms, at_ms=at_ms, number=number, error=reason, is_final=is_final)
        try:
            await commit(self._log, command, self._config.propose_timeout_s)
        except LogError as failure:
            logger.warning("failed to record a notification result; it will be sent again: %s", failure)
            return
        self._reported[key] = None
        if len(self._reported) > REPORTED_MAX:
            del self._reported[next(iter(self._reported))]


def _key_of(notification: Notification) -> OutboxKey:
    return notification.next_ms, notification.number


def _slot_of(message: Sequence[Notification]) -> Slot:
    notification = message[0]
    receiver = notification.to or host_of(notification.url)
    return Slot(
        notification.to is not None, notification.team, receiver, DIGEST if message[1:] else notification.job_id
    )


def _usage(slots: Iterable[Slot]) -> Usage:
    return Counter(slot[:length] for slot in slots for length in range(1, len(slot) + 1))


def _has_capacity(busy: Usage, slot: Slot) -> bool:
    # A job's alerts to one destination are sent one at a time, so that a recovery cannot overtake its failure.
    if busy[slot[:3]] >= RECEIVER_MAX or (slot.is_alert and (busy[slot] or busy[slot._replace(job_id=DIGEST)])):
        return False
    capacity = ALERTS_MAX if slot.is_alert else DELIVERIES_MAX
    return within_share(held=busy[slot[:2]], used=busy[slot[:1]], capacity=capacity, use_reserve=True)
