"""The adaptive limit on one node's concurrent calls to one destination. See "Flow control" in DESIGN.md.

The *window* follows latency, like that of FAST TCP. It counts only the calls that may be in the destination's queue:
those that were sent after the newest call that has an answer. An older call is merely slow.

The *cap* follows refusals. It counts all calls, but binds only the teams that were refused.

Latency misleads in two cases. An unknown small server that answers nothing for a second is sent too much once. Calls
that become steadily slower within a burst are sent too slowly until the base latency has followed.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable
from itertools import takewhile
from math import ceil, inf, log2

WINDOW_INITIAL = 10
QUEUE_DELAY_S, LATENCY_FACTOR = 0.35, 1.5
"""An answer is late if it takes longer than LATENCY_FACTOR times the base latency, plus QUEUE_DELAY_S."""
LATE_IN_A_ROW, REFUSED_IN_A_ROW = 8, 3
"""The evidence for a reduction. Fewer are normal for a host with slow paths, or with one broken backend."""
PROBE_EVERY = 16
"""A saturated destination is tested once in this many seconds or round trips (base latency), or answers (cap)."""
PAUSE_S = 0.1
"""Time for which a call stays alone: the first one of an unknown destination, or a refused one at the lowest cap."""


class ConcurrencyLimit:
    """The calls in flight to a destination, and how many more may start. Times are monotonic seconds."""

    def __init__(self) -> None:
        self.window: float = WINDOW_INITIAL
        self.cap = inf
        self.in_flight = 0
        self.reserved = 0
        """Calls that have their place, but wait for a connection. The caller counts them."""
        self.committing = 0
        """Calls that need a committed start and are not sent yet."""
        self.commit_s = 0.0
        """The time that the last such commit took. The caller sets it."""
        self._unanswered: OrderedDict[Hashable, tuple[float, int]] = OrderedDict()
        """The calls in the window, oldest first, with the time of sending and their position at that time."""
        self._overtaken: dict[Hashable, float] = {}
        """The calls that have left the window, and about the time by which each had left the destination's queue."""
        self._slow_s = 0.0
        """The duration of a slow path: the last such call that took too long even from that time on."""
        self._base_s = inf
        """The latency without a queue."""
        self._latency_s = inf
        self._answered_s = -inf
        self._late = 0
        self._is_saturated = False
        self._needs_probe = False
        self._backlog_s: float | None = None
        """The time since which calls have been waiting."""
        self._grown_s = -inf
        self._silences = 0
        self._probes = 0
        """Calls that are yet to be sent one at a time, to measure the base latency."""
        self._wall_s = 0.0
        self._refused_teams: set[str] = set()
        self._loses_work = False
        """Whether the refusal that last lowered the cap was final."""
        self._refusals, self._refusing_s = 0, 0.0
        """The refusals since the last answer, and the time of the first."""
        self._accepted = self._older = 0
        """The answers since the cap last fell, and the calls that were in flight at that time."""
        self._slow_start_cap = 0.0
        """Half of the cap at which the refusals began, like TCP's slow start threshold, or inf after an outage."""
        self._refuses_at_once = False
        self._resume_s = -inf
        self._peak = 0
        """The most calls in flight since the cap last fell."""

    @property
    def is_small(self) -> bool:
        """True if the destination has turned out to take only a few calls at a time."""
        return min(self.cap, self.window if self._is_saturated else inf) <= 2 * WINDOW_INITIAL

    def is_refusing(self, team: str) -> bool:
        """Return whether the destination has refused the team's calls even one at a time."""
        return self.cap < 1 and team in self._refused_teams

    def room(self, team: str, now_s: float, *, excess: float = 0, commits: bool = False) -> int:
        """Return how many more calls the team may start.

        A full window still admits one call while it is exceeded by less than `excess` calls. If the caller
        `commits` their starts first, the cap admits as many calls as it can serve during one commit.
        """
        queued = len(self._unanswered)
        # Each call that was overtaken shows that the destination works on one more in parallel.
        room = (1 if self._probes else self.window + self.in_flight - queued) - queued
        room -= self.reserved + self.committing
        if excess and -excess < room < 1:
            room = 1
        if team in self._refused_teams:
            turns = self._turns()
            room = min(room, (self.under_cap(team, now_s) * turns - self.committing) / (1 if commits else turns))
        return max(int(room), 0)

    def _turns(self) -> int:
        """Return the calls that one place under the cap serves during a commit. Half the window stays for others."""
        if self.cap < 1 or self.commit_s <= self._latency_s or not self._latency_s:
            return 1
        return max(int(min(self.commit_s / self._latency_s, self.window / 2 / self.cap)), 1)

    def count_committing(self, change: int) -> None:
        """Count a call from the request to commit its start until it is sent or withdrawn."""
        self.committing += change
        if self._backlog_s is None:
            self._forget_outage()

    def under_cap(self, team: str, now_s: float) -> float:
        """Return how many more calls the cap lets the team send now. A committed start must wait until that is 1."""
        if team not in self._refused_teams:
            return inf
        return 0 if now_s < self._resume_s else int(max(self.cap, 1)) - self.in_flight - self.reserved

    def sent(self, call: Hashable, now_s: float) -> None:
        """Count a call. It must end with `answered`, `failed`, `refused` or `dropped`."""
        self.in_flight += 1
        self._peak = max(self._peak, self.in_flight)
        self._unanswered[call] = now_s, len(self._unanswered) + 1

    def dropped(self, call: Hashable) -> None:
        """End a call that says nothing about the destination's load."""
        self.in_flight -= 1
        self._unanswered.pop(call, None)
        self._overtaken.pop(call, None)

    def refused(self, call: Hashable, team: str, now_s: float, *, is_final: bool = False) -> None:
        """End a call that timed out or met an overload.

        One that `is_final` loses its work, so it suffices alone, unless later calls were answered while it hung.
        """
        if not self._refusals:
            self._refusing_s = now_s
        self._refusals += REFUSED_IN_A_ROW if is_final and call not in self._overtaken else 1
        is_loaded = self._backlog_s is not None or self.in_flight > WINDOW_INITIAL or self.committing > 0
        if self._refusals >= REFUSED_IN_A_ROW and is_loaded:
            self._refused_teams.add(team)
            self._loses_work = is_final
            in_use = max(min(self.window, 2 * self.in_flight), self.in_flight, WINDOW_INITIAL)
            if self._accepted > self._older or self.cap == inf:
                self._slow_start_cap = min(self.cap, in_use) / 2
            self.cap = max(min(self.cap, in_use) - 1, 0)
            self._accepted, self._older, self._grown_s, self._peak = 0, self.in_flight - 1, now_s, 0
            self._refuses_at_once = now_s - self._unanswered.get(call, (-inf,))[0] < PAUSE_S
            # Refusals at half the load are an outage. Finding the capacity after it costs only repeats.
            if not is_final and self.cap < max(self._slow_start_cap if self._refuses_at_once else 0, 1):
                self._slow_start_cap = inf
            if self.cap < 1:
                self._pause(now_s, is_final=is_final)
        self.dropped(call)

    def _pause(self, now_s: float, *, is_final: bool) -> None:
        """Wait before the next single call. If each one loses its work, wait longer as the outage goes on."""
        longer_s = min((now_s - self._refusing_s) / 2, PROBE_EVERY * PAUSE_S) if is_final else 0
        self._resume_s = now_s + max(longer_s, PAUSE_S)

    def failed(self, call: Hashable, now_s: float) -> None:
        """End a call with any other error status. One that overtakes others may never have been in their queue."""
        if next(iter(self._unanswered), None) is call:
            self.answered(call, now_s)
        else:
            self.dropped(call)

    def answered(self, call: Hashable, now_s: float) -> None:
        """End a call that the destination has worked on."""
        self.in_flight -= 1
        self._refusals = 0
        if self._refused_teams:
            self._raise_cap()
        unanswered = self._unanswered
        if call not in unanswered:
            if (work_s := now_s - self._overtaken.pop(call, now_s)) > self._allowed_s():
                self._slow_s = work_s
            return
        sent_s, position = unanswered[call]
        latency_s = now_s - sent_s
        while (oldest := unanswered.popitem(last=False))[0] is not call:
            self._overtaken[oldest[0]] = oldest[1][0] + latency_s
        if latency_s < self._base_s:
            self._base_s = latency_s
        if self._probes:
            if position == 1:
                self._on_probe(latency_s)
        elif latency_s > (allowed_s := self._allowed_s(latency_s)):
            self._on_late(position, latency_s, now_s - max(sent_s, self._answered_s))
        else:
            self._late = 0
            is_in_use = self._backlog_s is not None and self.window < 4 * (self.in_flight + position + WINDOW_INITIAL)
            if is_in_use and not self._is_saturated:
                self.window += 2
            elif is_in_use and (self.window - 2) * latency_s < position * allowed_s:
                self.window += 1
        self._answered_s, self._latency_s = now_s, latency_s

    def _allowed_s(self, latency_s: float = 0) -> float:
        """Return the longest timely latency. One near that of a known slow call is compared with that call's."""
        slow_s = self._slow_s if LATENCY_FACTOR * latency_s > self._slow_s else 0
        return LATENCY_FACTOR * max(slow_s, self._base_s) + QUEUE_DELAY_S

    def _on_probe(self, latency_s: float) -> None:
        """Take the faster of two probes. The rise is limited, because both may have waited for other nodes' calls."""
        self._probes -= 1
        if not self._probes:
            self._base_s = min(latency_s, self._latency_s, 2 * self._allowed_s())
            self._late, self._needs_probe, self._slow_s = 0, False, 0.0

    def _on_late(self, position: int, latency_s: float, silence_s: float) -> None:
        """Shrink the window to what the destination answers in time, unless the calls themselves have become slower."""
        is_sudden = position == 1 or (silence_s > 3 * self._latency_s and self.window > 2 * WINDOW_INITIAL)
        if is_sudden and not (self._is_saturated or self._late):  # A queue forms gradually.
            self._base_s = latency_s
            return
        # A few calls that did not even fill the window are more likely slow than a load.
        self._late = 0 if self._backlog_s is None and position <= WINDOW_INITIAL else self._late + 1
        if self._late >= LATE_IN_A_ROW and position > 1:
            self._is_saturated = self._needs_probe = True
            self.window = min(self.window, position * self._allowed_s() / latency_s + 2)

    def _raise_cap(self) -> None:
        """Add one call for the first PROBE_EVERY answers after a refusal, then ever more, and finally lift the cap.

        A cap that an outage has driven far down at first doubles with each round trip, as in TCP's slow start.
        Committed starts arrive in batches, so for them a cap grows only if it has been reached (RFC 7661).
        """
        self._accepted += 1
        is_slow_start = self._accepted > self._older and self.cap + 1 <= self._slow_start_cap
        if self.cap < self._peak + 1 or not self.committing:
            self.cap = max(self.cap, 1) + 2 * self._accepted / PROBE_EVERY**2 + is_slow_start
        if self._accepted > PROBE_EVERY**2 + self.in_flight:
            self._lift_cap(max(self.cap, WINDOW_INITIAL))

    def _lift_cap(self, window_max: float) -> None:
        self.window, self.cap = min(self.window, window_max), inf
        self._refused_teams.clear()

    def end_backlog(self) -> None:
        """Note that no call waits any longer."""
        self._backlog_s, self._silences, self._probes = None, 0, 0
        self._forget_outage()

    def _forget_outage(self) -> None:
        if self.cap < 1 and not self.committing:  # An outage says nothing about the capacity after it.
            self._lift_cap(WINDOW_INITIAL)

    def note_backlog(self, now_s: float, wall_s: float) -> None:
        """Note that more calls wait than there is room for. Call this every PAUSE_S while they do."""
        if self._backlog_s is None:
            self._backlog_s, self._grown_s, self._wall_s = now_s, now_s, wall_s
        # All nodes measure at the same time. Otherwise each would take the others' calls for the base latency.
        if self._base_s == inf:
            self._probes = int(now_s < self._backlog_s + PAUSE_S and self.in_flight <= 1)
        elif self._needs_probe:
            period_s = 2 ** ceil(log2(PROBE_EVERY * max(self._base_s, 1)))
            if wall_s // period_s != self._wall_s // period_s:
                self._probes = 2
            elif wall_s % period_s > 4 * max(self._allowed_s(), self._latency_s):
                self._probes = 0  # Other teams' single calls can keep the queue from draining.
        self._wall_s = wall_s
        if self.in_flight:
            self._grow_in_silence(now_s, self._backlog_s)
        if self.cap < self._slow_start_cap == inf and self._refuses_at_once:
            self._grow_without_refusal(now_s)

    def _grow_without_refusal(self, now_s: float) -> None:
        """Double the cap after an outage without waiting for slow answers. A call that is not refused was accepted."""
        sent = reversed(self._unanswered.values())
        recent = sum(1 for _ in takewhile(lambda call: call[0] > now_s - QUEUE_DELAY_S, sent))
        if (accepted := self._newer() - recent) > 0:
            self.cap = max(self.cap, self.in_flight - recent + accepted)
            self._accepted = max(self._accepted, self._older + 1)  # The next refusal ends the slow start.

    def _newer(self) -> int:
        """Return the calls in flight that were sent after the last refusal. Only they show room for more."""
        return self.in_flight - max(self._older - self._accepted, 0)

    def _grow_in_silence(self, now_s: float, backlog_s: float) -> None:
        """Slow calls give no evidence for a long time, and must not hold up the others until they do."""
        patience_s = QUEUE_DELAY_S if self._base_s == inf else max(self._allowed_s(), 2 * self._latency_s)
        has_answer = self._answered_s - self._latency_s >= backlog_s - QUEUE_DELAY_S
        if not has_answer and not self._is_saturated and self.cap == inf:
            patience_s = QUEUE_DELAY_S
        if now_s < max(self._grown_s, self._answered_s if has_answer else -inf) + patience_s:
            return
        used = min(self.window, self.in_flight)
        # A server that stays silent after the last growth may hang, and would then refuse the calls that it collected.
        may_hang = has_answer and self._loses_work and self._answered_s < self._grown_s
        self._grown_s, self._probes = max(self._grown_s + patience_s, now_s - PAUSE_S), 0
        if not has_answer:  # The factor rises, so that an answer within a second finds the window still small.
            self._silences, self._is_saturated = self._silences + 1, False
            self.window = max(self.window, used * (self._silences + 1))
        else:
            self.window = max(self.window, used * 2 if not self._is_saturated and not self._late else used + 1)
        self.cap = max(self.cap, self.in_flight + (1 if may_hang else max(self._newer(), 1)))
