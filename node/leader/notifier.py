"""Deliver notifications from the replicated outbox. Active on the leader only.

Delivery is at least once: a notification stays in the outbox until its successful delivery is committed, so after a
crash the next leader sends it again with the same id. The state machine schedules retries. Each delivery has its own
task, so a slow receiver does not block others.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Mapping
from typing import Any, Protocol

import msgspec

from executor.base.pacing import CURRENT_TEAM
from executor.http.signing import signature_headers, signing_key
from node.base.clock import Clock, rfc3339
from node.base.config import NodeConfig
from node.base.encryption import SecretCipher
from node.base.isolation import contain
from node.base.views import StateSource
from node.worker.target_secrets import SecretMissing, TargetSecrets
from raftlog.base.errors import LogError
from raftlog.base.interface import Lane, Log, Role
from statemachine.model.limits import DETAIL_LENGTH_MAX
from statemachine.model.records import Notification
from statemachine.model.shared_limits import within_share
from statemachine.model.targets import host_of
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import ReportNotification
from statemachine.store.keys import parse_run_id

USER_AGENT = "Horae"
DELIVER_EVERY_S = 0.5
"""Interval at which the outbox is polled."""
DELIVERIES_MAX = 64
"""Concurrent deliveries."""
RECEIVER_MAX = 4
"""Concurrent deliveries from one team to one host."""
REPORTED_MAX = 4_096
"""Number of finished deliveries to remember, so that they are not resent while the local outbox still lists them."""

logger = logging.getLogger(__name__)

OutboxKey = tuple[int, int]
"""(due time, number) of an outbox entry. A retry has a new key."""


def message_id(notification: Notification) -> str:
    """Return an id that is stable across retries and nodes, so that receivers can deduplicate."""
    return f"{notification.run_id}.{notification.event}.{notification.number}"


def headers_of(notification: Notification, body: bytes, now_ms: int) -> Mapping[str, str]:
    """Return the request headers, signed if there is a signing secret. Raise ValueError if the secret is invalid."""
    number, timestamp_s = message_id(notification), now_ms // 1000
    headers = {
        "Content-Type": "application/json",
        "User-Agent": USER_AGENT,
        "webhook-id": number,
        "webhook-timestamp": str(timestamp_s),
    }
    if notification.signing_secret is None:
        return headers
    try:
        key = signing_key(notification.signing_secret)
    except ValueError as error:
        raise ValueError(f"the signing_secret {error}") from None
    return headers | signature_headers(key, message_id=number, timestamp_s=timestamp_s, body=body)


def body_of(notification: Notification, public_url: str | None = None) -> bytes:
    """Return the JSON payload (docs/notifications.md). Every field is always present."""
    key = parse_run_id(notification.run_id)
    assert key is not None, "a notification always refers to a run"
    data: dict[str, Any] = {
        "job_id": notification.job_id,
        "job_name": notification.job_name,
        "team": notification.team,
        "run_id": notification.run_id,
        "run_url": public_url and f"{public_url}/ui/runs/{notification.run_id}",
        "due_at": rfc3339(key.due_ms),
        "attempt": notification.attempt,
        "reason": notification.reason,
        "detail": notification.detail,
        "consecutive_failures": notification.failures,
        "late_s": None if notification.late_ms is None else notification.late_ms / 1000,
    }
    message = {"type": f"run.{notification.event}", "timestamp": rfc3339(notification.at_ms), "data": data}
    return msgspec.json.encode(message)


class Sender(Protocol):
    """Transport for notifications, implemented by executor.http.webhook."""

    async def send(self, url: str, body: bytes, headers: Mapping[str, str]) -> str | None:
        """Send a request. Return None on success or an error message on failure; never raise."""
        ...


class Notifier:
    """Loop that sends due notifications and reports the results. Idle on followers."""

    def __init__(self, *, config: NodeConfig, log: Log, source: StateSource, clock: Clock, sender: Sender) -> None:
        self._config = config
        self._secrets = TargetSecrets(source, SecretCipher(config.keys))
        self._log = log
        self._source = source
        self._clock = clock
        self._sender = sender
        self._in_progress: dict[OutboxKey, tuple[str, str]] = {}
        """Team and receiver of each delivery in progress."""
        self._reported: dict[OutboxKey, None] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    async def run(self) -> None:
        """Run until cancelled. Deliveries in progress are then abandoned, and the next leader repeats them."""
        try:
            while True:
                self.step()
                await asyncio.sleep(DELIVER_EVERY_S)
        finally:
            for task in self._tasks:
                task.cancel()

    async def wait_idle(self) -> None:
        """Wait until no delivery is in progress."""
        while self._tasks:
            await asyncio.wait(self._tasks)

    def step(self) -> None:
        """Start the due deliveries, within the concurrency limits."""
        if self._log.status.role is not Role.LEADER:
            return
        busy: defaultdict[str, list[str]] = defaultdict(list)
        for team, receiver in self._in_progress.values():
            busy[team].append(receiver)
        with self._source.view() as view:
            if view.scheduling().is_restored:
                return
            for notification in view.notifications_until(self._clock.wall_ms()):
                if len(self._in_progress) >= DELIVERIES_MAX:
                    return
                self._maybe_start(notification, busy[notification.team])

    def _maybe_start(self, notification: Notification, busy: list[str]) -> None:
        """Start a delivery if the limits allow. `busy` lists the receivers of the team's deliveries in progress."""
        key, receiver = (notification.next_ms, notification.number), host_of(notification.url)
        if key in self._in_progress or key in self._reported:
            return
        has_capacity = within_share(
            held=len(busy), used=len(self._in_progress), capacity=DELIVERIES_MAX, use_reserve=True
        )
        if not has_capacity or busy.count(receiver) >= RECEIVER_MAX:
            return
        busy.append(receiver)
        self._in_progress[key] = notification.team, receiver
        task = asyncio.get_running_loop().create_task(self._deliver(key, notification))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _deliver(self, key: OutboxKey, notification: Notification) -> None:
        CURRENT_TEAM.set(notification.team)
        try:
            error = await self._send(notification)
            if error is not None:
                fields = {"run_id": notification.run_id, "job_id": notification.job_id}
                logger.warning("failed to deliver notification %s: %s", message_id(notification), error, extra=fields)
            await self._report(key, error)
        except Exception as unexpected:
            contain("notification", f"job {notification.job_id}", unexpected)
            await self._report(key, "internal error; see the node's log")  # Counts as a failed try.
        finally:
            del self._in_progress[key]

    async def _send(self, notification: Notification) -> str | None:
        """Return None on success, or an error message with secret values masked."""
        receiver = {"url": notification.url, "signing_secret": notification.signing_secret}
        try:
            resolved = self._secrets.resolve(notification.team, receiver)
            filled = msgspec.structs.replace(notification, **resolved.target)
            body = body_of(filled, self._config.public_url)
            headers = headers_of(filled, body, self._clock.wall_ms())
        except (SecretMissing, ValueError) as invalid:
            return str(invalid)
        error = await self._sender.send(filled.url, body, headers)
        return None if error is None else await resolved.mask(error)

    async def _report(self, key: OutboxKey, error: str | None) -> None:
        """Commit the result. If that fails, the notification stays in the outbox and is sent again."""
        at_ms, number = key
        reason = None if error is None else error[:DETAIL_LENGTH_MAX]
        command = ReportNotification(now_ms=self._clock.wall_ms(), at_ms=at_ms, number=number, error=reason)
        try:
            data, timeout_s = encode_command(command), self._config.propose_timeout_s
            await self._log.propose(data, lane=Lane.WORK, timeout_s=timeout_s)
        except LogError as failure:
            logger.warning("failed to record a notification result; it will be sent again: %s", failure)
            return
        self._reported[key] = None
        if len(self._reported) > REPORTED_MAX:
            del self._reported[next(iter(self._reported))]
