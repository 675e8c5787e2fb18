"""Decide which notifications share a message, so that an outage of many jobs does not flood a destination.

Held notifications stay in the replicated outbox. Only the pace is kept in memory, and a new leader starts it afresh.
"""

from collections.abc import Sequence
from typing import NamedTuple

from statemachine.model.limits import OUTBOX_TEAM_MAX
from statemachine.model.records import Notification, Sealed

SINGLES_MAX = 5
"""Messages that a destination gets at once and one by one within WINDOW_S. Further ones wait for a digest."""
WINDOW_S = 1800.0
GATHER_S = 10.0
"""Time for which a digest waits for more notifications."""
INTERVAL_S, INTERVAL_MAX_S = 30.0, 300.0
"""Time from one digest to the next. It doubles with each digest in the window."""
DIGEST_MAX = OUTBOX_TEAM_MAX // 4
"""Notifications per digest. A team with this many waits no longer, so that holding them cannot fill its outbox."""


class Channel(NamedTuple):
    """The fields that the notifications of one digest share. Teams never share a digest."""

    team: str
    to: str | None
    url: str
    signing_secret: str | None
    sealed: tuple[Sealed, ...]


def channel_of(notification: Notification) -> Channel:
    return Channel(
        notification.team, notification.to, notification.url, notification.signing_secret, notification.sealed
    )


class Pacer:
    """The recent messages of each channel. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._sent: dict[Channel, list[tuple[float, bool]]] = {}
        """The time of each message, and whether it had been held."""
        self._held_since_s: dict[Channel, float] = {}

    def messages(
        self, now_s: float, channel: Channel, due: Sequence[Notification], *, is_crowded: bool
    ) -> list[Sequence[Notification]]:
        """Return the messages to send now, each as its notifications. Call `on_sent` for those that are sent.

        `is_crowded` is true if the team has DIGEST_MAX notifications waiting.
        """
        sent = [item for item in self._sent.get(channel, ()) if now_s - item[0] < WINDOW_S]
        if len(due) <= SINGLES_MAX and all(notification.tries for notification in due):
            return [[notification] for notification in due]  # The backoff paces retries.
        if len(sent) + len(due) <= SINGLES_MAX and channel not in self._held_since_s:
            return [[notification] for notification in due]
        ready_s = self._held_since_s.setdefault(channel, now_s) + GATHER_S
        if digests_s := [at_s for at_s, was_held in sent if was_held]:
            interval_s = min(INTERVAL_S * 2 ** min(len(digests_s) - 1, 8), INTERVAL_MAX_S)
            ready_s = max(ready_s, digests_s[-1] + interval_s)
        return [due[:DIGEST_MAX]] if is_crowded or now_s >= ready_s else []

    def on_sent(self, now_s: float, channel: Channel, message: Sequence[Notification]) -> None:
        was_held = self._held_since_s.pop(channel, None) is not None
        if not all(notification.tries for notification in message):
            self._sent.setdefault(channel, []).append((now_s, was_held))

    def expire(self, now_s: float, waiting: set[Channel]) -> None:
        """Forget old messages, and the holds of channels that have nothing `waiting`."""
        recent = ((key, [item for item in sent if now_s - item[0] < WINDOW_S]) for key, sent in self._sent.items())
        self._sent = {channel: sent for channel, sent in recent if sent}
        self._held_since_s = {channel: at_s for channel, at_s in self._held_since_s.items() if channel in waiting}
