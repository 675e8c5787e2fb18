"""The adaptive limit on one node's concurrent calls to one destination. See "Sending" in DESIGN.md.

It is the congestion window of BBR (`net/ipv4/tcp_bbr.c` in Linux) with calls for packets, and a probe is its PROBE_RTT.
"""

from collections import OrderedDict
from collections.abc import Hashable
from math import ceil, inf, log2

WINDOW_INITIAL = 10
WINDOW_MIN = 2
GAIN = 2
QUEUE_DELAY_S = 0.35
"""The window holds the calls that are answered within GAIN times the base latency, plus QUEUE_DELAY_S."""
GROWTH_MAX = 4
"""The factor by which one round trip can widen the window. A quick answer says little about slower paths."""
LATE_SHARE = 0.75
"""The share of the allowed latency from which an answer is late."""
QUEUE_FACTOR = 1.2
"""The factor by which a probe must lower the latency to show a queue."""
CATCH_UP = 1.5
"""The extra room after a probe that has found no queue, for the calls that it held up."""
PROBE_SOON_S = 4
PROBE_EVERY_S = 8
"""The periods of the first probe after late answers, and of further probes. Both are powers of two."""
FIRST_CALL_ALONE_S = 0.1
"""Lets every node measure an unknown destination before the other nodes' calls fill its queue."""


class ConcurrencyLimit:
    """The calls in flight to a destination, and how many more may start. Times are monotonic seconds."""

    def __init__(self) -> None:
        self.window: float = WINDOW_INITIAL
        self.reserved = 0
        """Calls that have their place, but wait for a connection or a committed start. The caller counts them."""
        self._calls: OrderedDict[Hashable, tuple[float, int]] = OrderedDict()
        """The calls in the window, oldest first, with the time of sending and their position at that time."""
        self._newest = (-inf, 0)
        """That pair for the newest answered call. An older call has been overtaken, so it is slow, not queued."""
        self._latency_s = 0.0
        """The latency of that call."""
        self._base_s = inf
        """The lowest latency since the last probe."""
        self._has_queue = False
        """Whether that probe lowered the latency."""
        self._probe_calls = 0
        """The answers that the current probe still needs."""
        self._is_draining = False
        """Whether it awaits its first answer, which has waited behind the queue."""
        self._is_probed = False
        """Whether a probe has started since calls began to wait."""
        self._backlog_s = inf
        """The time since which calls have been waiting."""
        self._silent_s = -inf
        """The time since which they have waited without an answer or a wider window."""
        self._wall_s = 0.0
        """The cluster time of the last `note_backlog`."""

    @property
    def in_flight(self) -> int:
        return len(self._calls)

    @property
    def is_small(self) -> bool:
        """True if the destination has turned out to take only a few calls at a time."""
        return self._has_queue and self.window <= 4 * WINDOW_INITIAL

    def room(self, now_s: float) -> int:
        """Return how many more calls may start. It is negative while the window is exceeded."""
        window = int(self.window)
        if self._probe_calls:  # A call that hangs must not hold up the others for long.
            window = min(window, 1 + int((now_s - self._silent_s) / _allowed_s(self._latency_s)))
        elif self._base_s == inf and self._backlog_s <= now_s < self._backlog_s + FIRST_CALL_ALONE_S:
            window = 1
        return window - len(self._calls) - self.reserved

    def sent(self, call: Hashable, now_s: float) -> None:
        """Count a call. It must end with `answered`, `failed`, `timed_out` or `dropped`."""
        self._calls[call] = now_s, len(self._calls) + 1

    def dropped(self, call: Hashable) -> None:
        """End a call that says nothing about the destination's queue, such as a refused one."""
        self._calls.pop(call, None)

    def failed(self, call: Hashable, now_s: float) -> None:
        """End a call with an error status. One that overtakes others may never have been in their queue."""
        if next(iter(self._calls), None) == call:
            self.answered(call, now_s)
        else:
            self.dropped(call)

    def timed_out(self, call: Hashable) -> None:
        """End a call without an answer. If even a probe gets none, the queue is longer than any answer has shown."""
        if self._calls.pop(call, None) and self._probe_calls:
            self.window = max(self.window / 2, WINDOW_MIN)

    def answered(self, call: Hashable, now_s: float) -> None:
        """End a call that the destination has worked on."""
        sent = self._calls.pop(call, None)
        if sent is None or sent < self._newest:
            return
        sent_s, position = sent
        latency_s = now_s - sent_s
        if self._probe_calls:
            self._advance_probe(latency_s)
        is_unloaded = position == 1 and sent_s <= self._backlog_s and not self._has_queue
        if latency_s < self._base_s or is_unloaded:
            self._base_s = latency_s
        self._newest = sent
        self._latency_s = latency_s
        if (gradient := self._gradient()) >= 1:
            self._grow(gradient, position)
        elif self._has_queue and not self._probe_calls:
            self._shrink(gradient, sent_s)
        if self._knows_latency():
            self._silent_s = now_s

    def note_backlog(self, now_s: float, wall_s: float) -> None:
        """Note that more calls wait than there is room for. Call this about ten times a second while they do."""
        if self._backlog_s == inf:
            self._backlog_s = self._silent_s = now_s
        elif not self._probe_calls:
            if self._is_probe_due(wall_s):
                self._start_probe(now_s)
            elif not self._has_queue and not self._is_late():
                self._grow_in_silence(now_s)
        self._wall_s = wall_s

    def end_backlog(self) -> None:
        """Note that no call waits any longer."""
        self._backlog_s = inf
        self._probe_calls = 0
        self._is_probed = False

    def _gradient(self) -> float:
        """Return the factor by which the calls in flight could grow before the newest latency reaches the allowed."""
        allowed_s = _allowed_s(self._base_s)
        return GROWTH_MAX if self._latency_s * GROWTH_MAX < allowed_s else allowed_s / self._latency_s

    def _grow(self, gradient: float, position: int) -> None:
        """Widen the window after a timely answer. In a known queue it gets only its part, because it may be luck."""
        window = position * gradient
        if self._has_queue:
            window = min(window, self.window + gradient - 1)
        self.window = max(self.window, window)

    def _shrink(self, gradient: float, sent_s: float) -> None:
        """Take one late answer's part of the reduction. A round trip of them multiplies the window by the gradient."""
        if sent_s > self._silent_s + PROBE_EVERY_S and self._backlog_s == inf:
            self._has_queue = False  # The queue belonged to an earlier burst, so this delay needs its own probe.
        else:
            self.window = max(self.window - (1 - gradient), WINDOW_MIN)

    def _is_late(self) -> bool:
        return self._latency_s > LATE_SHARE * _allowed_s(self._base_s)

    def _knows_latency(self) -> bool:
        """Return whether an answer belongs to this backlog. Earlier calls may have had other paths."""
        return self._newest[0] >= self._backlog_s

    def _grow_in_silence(self, now_s: float) -> None:
        """Slow calls give no evidence for a long time, and must not hold up the others until they do."""
        patience_s = _allowed_s(2 * self._latency_s if self._knows_latency() else 0)
        if now_s >= self._silent_s + patience_s:
            self.window = max(self.window, 2 * len(self._calls))
            self._silent_s = now_s

    def _is_probe_due(self, wall_s: float) -> bool:
        """Probe when the other nodes do. Otherwise each would take the others' calls for the base latency."""
        if self._has_queue or self._is_probed:  # Frequent probes would take turns, and never find the queue empty.
            is_needed = self._has_queue or self._latency_s > QUEUE_FACTOR * self._base_s
            period_s = 2 ** ceil(log2(max(4 * self._base_s, PROBE_EVERY_S)))
        else:
            is_needed = self._is_late()
            period_s = PROBE_SOON_S
        return is_needed and wall_s // period_s != self._wall_s // period_s

    def _start_probe(self, now_s: float) -> None:
        """Send calls one at a time. The first waits behind the queue, and so the second should find it empty.

        A repeated probe has a third call, in case another node refilled the queue just before the second.
        """
        self.window = max(min(self.window, len(self._calls) + self.reserved), WINDOW_MIN)
        self._probe_calls = 3 if self._is_probed else 2
        self._is_probed = self._is_draining = True
        self._silent_s = now_s
        self._calls.clear()

    def _advance_probe(self, latency_s: float) -> None:
        """Count an answer, and after the last fit the window to the new base. Only a lower latency shrinks it."""
        self._calls.clear()
        is_lower = not self._is_draining and self._latency_s > QUEUE_FACTOR * latency_s
        self._is_draining = False
        self._probe_calls = 0 if is_lower else self._probe_calls - 1
        if not self._probe_calls:
            self._base_s = latency_s
            self._has_queue = is_lower
            factor = min(self._gradient(), 1) if is_lower else CATCH_UP * self._gradient()
            self.window = max(self.window * factor, WINDOW_MIN)


def _allowed_s(base_s: float) -> float:
    return GAIN * base_s + QUEUE_DELAY_S
