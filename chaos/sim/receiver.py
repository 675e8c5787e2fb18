"""The simulated receiver of notifications."""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Callable, Mapping

from chaos.history.events import Notification
from chaos.history.notifications import LOST, MESSAGE_ID, REFUSED, may_fail, parse_notification


class ReceiverWitness:
    """A record of all notifications. It is outside the cluster, so it survives node crashes."""

    def __init__(self, now: Callable[[], float], note: Callable[..., None]) -> None:
        self.told: list[Notification] = []
        self._tries: Counter[str] = Counter()
        self._now = now
        self._note = note

    def hear(self, node: str, url: str, body: bytes, message_id: str, dice: random.Random) -> str | None:
        """Record a notification and return an error message, or None on success.

        Only a first delivery may fail, because later retries have long backoffs.
        """
        self._tries[message_id] += 1
        which = dice.random() if may_fail(url, self._tries[message_id]) else 1.0
        told = parse_notification(self._now(), node, url, body, message_id, accepted=which >= REFUSED)
        self.told.append(told)
        self._note("told", node, message_id, told.accepted)
        return "no response" if which < REFUSED + LOST else None


class ScriptedReceiver:
    """One node's notification sender. It sleeps before and after delivery, so the node may crash at either point."""

    def __init__(self, node: str, witness: ReceiverWitness, dice: random.Random) -> None:
        self._node = node
        self._witness = witness
        self._dice = dice

    async def send(self, url: str, body: bytes, headers: Mapping[str, str]) -> str | None:
        await asyncio.sleep(self._dice.uniform(0.001, 0.1))
        answer = self._witness.hear(self._node, url, body, headers[MESSAGE_ID], self._dice)
        await asyncio.sleep(self._dice.uniform(0.001, 0.1))
        return answer
