"""The simulated receiver of notifications."""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Callable, Mapping

from chaos.history.events import Notification
from chaos.history.notifications import LOST, MESSAGE_ID, REFUSED, may_fail, parse_notification


class RecordingReceiver:
    """A record of all notifications. It is outside the cluster, so it survives node crashes."""

    def __init__(self, now: Callable[[], float], trace_event: Callable[..., None]) -> None:
        self.notifications: list[Notification] = []
        self._tries: Counter[str] = Counter()
        self._now = now
        self._trace_event = trace_event

    def receive(self, node: str, url: str, body: bytes, message_id: str, rng: random.Random) -> str | None:
        """Record a notification and return an error message, or None on success.

        Only a first delivery may fail, because later retries have long backoffs.
        """
        self._tries[message_id] += 1
        which = rng.random() if may_fail(url, self._tries[message_id]) else 1.0
        notification = parse_notification(self._now(), node, url, body, message_id, accepted=which >= REFUSED)
        self.notifications.append(notification)
        self._trace_event("notified", node, message_id, notification.accepted)
        return "no response" if which < REFUSED + LOST else None


class ScriptedReceiver:
    """One node's notification sender. It sleeps before and after delivery, so the node may crash at either point."""

    def __init__(self, node: str, recorder: RecordingReceiver, rng: random.Random) -> None:
        self._node = node
        self._recorder = recorder
        self._rng = rng

    async def send(self, url: str, body: bytes, headers: Mapping[str, str]) -> str | None:
        await asyncio.sleep(self._rng.uniform(0.001, 0.1))
        response = self._recorder.receive(self._node, url, body, headers[MESSAGE_ID], self._rng)
        await asyncio.sleep(self._rng.uniform(0.001, 0.1))
        return response
