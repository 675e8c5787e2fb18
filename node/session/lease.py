"""The session lease: renews this node's session, and fences the node when the session may have expired.

The lease is counted from the first send of the last acknowledged renewal. The leader cannot have seen that renewal any
earlier, so whatever the delays, this node stops its attempts before the leader reassigns them.

    no session --open--> held --fence--> held, starting nothing --kill--> lapsed --open--> held ...

A member has a shorter lease within its session (`ClusterSettings.member_lease_s`). When that runs out, it stops its
attempts but keeps the session and its claims: a renewal that succeeds later proves that no leader has ended it.

Times are CLOCK_BOOTTIME, so a machine that resumes from suspend sees that its lease has lapsed.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from node.base.config import ClusterSettings

RENEWALS_IN_FLIGHT_MAX = 4
BUSY_WAIT_S = 60.0
"""Further time for which a member keeps a session that it cannot renew, if the log is only busy. A new session would
take as long to open as the renewal takes, and would revoke the claims whose results are waiting.
"""
OPEN_RETRY_S = 0.5
"""Delay before retrying a failed open."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Opened:
    """Event: the result of an Open."""

    opening: int
    code: str | None
    """None if there was no response. The command may have been applied; the next Open finds out."""
    incarnation: int = 0
    sent_s: float | None = None
    """When the command was first proposed, if that was later than the Open action."""
    timeout_scale: int = 1
    """The scale that the session has recorded. The leader applies it too, whatever its own setting."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Renewed:
    """Event: the result of a Renew. `code` is None if there was no response."""

    incarnation: int
    renewal: int
    code: str | None
    is_log_busy: bool = False


@dataclass(frozen=True, kw_only=True, slots=True)
class Ended:
    """Event: the state machine ended this incarnation."""

    incarnation: int


@dataclass(frozen=True, kw_only=True, slots=True)
class Shutdown:
    """Event: the node is shutting down. It drains and opens no further session."""


@dataclass(frozen=True, kw_only=True, slots=True)
class SetDraining:
    """Event: an operator drained or undrained the node. It keeps running either way."""

    on: bool


SessionEvent = Opened | Renewed | Ended | Shutdown | SetDraining


@dataclass(frozen=True, kw_only=True, slots=True)
class Open:
    """Action: open a new session, numbered after the node's previous one. `opening` identifies the request."""

    opening: int
    draining: bool = False


@dataclass(frozen=True, kw_only=True, slots=True)
class Renew:
    incarnation: int
    renewal: int
    draining: bool


@dataclass(frozen=True, kw_only=True, slots=True)
class KillAll:
    """Action: drop this incarnation's claims and kill its attempts, except those that have their own lease."""

    incarnation: int
    reason: str


@dataclass(frozen=True, kw_only=True, slots=True)
class KillUnleased:
    """Action: kill the attempts that have no lease of their own, unless `may_run` holds again. The session stays."""


SessionAction = Open | Renew | KillAll | KillUnleased


class SessionKeeper:
    """State machine that keeps a session open, replacing it when it lapses. Performs no I/O."""

    def __init__(self, settings: ClusterSettings, *, is_member: bool = False) -> None:
        self._unscaled, self._is_member = settings, is_member
        self._renew_every_s = settings.member_renew_every_s if is_member else settings.renew_every_s
        self._set_scale(1)
        self._opened_s = float("-inf")
        self._busy_wait_s = 0.0
        self._killed_for_s = float("-inf")
        """The `acknowledged_s` for which KillUnleased was last returned."""
        self.incarnation: int | None = None
        """The current incarnation, or None without a session."""
        self.renewal = 0
        """Number of the last renewal sent."""
        self.acknowledged_s = float("-inf")
        """First send of the last acknowledged open or renewal, of this session or an earlier one."""
        self.shutting_down = False
        self._draining = False
        self._opening = 0
        self._opening_sent_s: float | None = None
        self._open_not_before_s = float("-inf")
        self._sent_s: dict[int, float] = {}
        self._last_sent_s = float("-inf")

    def _set_scale(self, timeout_scale: int) -> None:
        self._settings = settings = self._unscaled.scaled(timeout_scale)
        self._fence_s = settings.member_fence_s if self._is_member else settings.fence_s
        self._run_s = settings.lease_kill_s(settings.member_lease_s) if self._is_member else settings.kill_s

    def may_start(self, now_s: float) -> bool:
        """Return whether the lease allows an attempt to start at `now_s`."""
        return self.incarnation is not None and now_s < self.acknowledged_s + self._fence_s

    def may_run(self, now_s: float) -> bool:
        """Return whether the attempts that have no lease of their own may keep running at `now_s`."""
        return now_s < self.acknowledged_s + self._run_s

    @property
    def _lapse_s(self) -> float:
        """The time at which the session is given up. A slow Open can outlast the lease, which one renewal restores."""
        return max(self.acknowledged_s + self._settings.kill_s, self._opened_s + self._fence_s) + self._busy_wait_s

    def next_step_s(self, now_s: float) -> float:
        """Return the time at which `step` is next needed. Directly after a step, it is later than `now_s`."""
        if self.incarnation is None and self.shutting_down:
            return float("inf")  # No further session is opened.
        if self.incarnation is None:
            return self._open_not_before_s if self._opening_sent_s is None else now_s + OPEN_RETRY_S
        kill_at_s = min(self.acknowledged_s + self._run_s, self._lapse_s) if self.may_run(now_s) else self._lapse_s
        if len(self._sent_s) >= RENEWALS_IN_FLIGHT_MAX:
            return kill_at_s
        return min(self._last_sent_s + self._renew_every_s, kill_at_s)

    def step(self, now_s: float, events: Sequence[SessionEvent] = ()) -> list[SessionAction]:
        """Process `events` and return the actions to take.

        Events come first, so a late acknowledgement still extends the lease if its own send time is recent enough.
        """
        actions: list[SessionAction] = []
        before = (self.shutting_down, self._draining)
        for event in events:
            actions.extend(self._handle(now_s, event))
        if self.incarnation is not None and now_s >= self._lapse_s:
            actions.extend(self._lapse(now_s, "no renewal was acknowledged in time"))
        if self.incarnation is not None and not self.may_run(now_s) and self._killed_for_s != self.acknowledged_s:
            self._killed_for_s = self.acknowledged_s
            actions.append(KillUnleased())
        actions.extend(self._maybe_renew(now_s, at_once=(self.shutting_down, self._draining) != before))
        actions.extend(self._maybe_open(now_s))
        return actions

    def _handle(self, now_s: float, event: SessionEvent) -> list[SessionAction]:
        match event:
            case Opened():
                self._on_opened(now_s, event)
            case Renewed() if event.incarnation == self.incarnation:
                return self._on_renewed(now_s, event)
            case Ended() if event.incarnation == self.incarnation:
                return self._lapse(now_s, "the cluster ended the session")
            case Shutdown():
                self.shutting_down = True
            case SetDraining():
                self._draining = event.on
            case _:
                pass
        return []

    def _on_opened(self, now_s: float, event: Opened) -> None:
        if event.opening != self._opening or self._opening_sent_s is None:
            return
        if event.code == "ok":
            self.incarnation = event.incarnation
            self._set_scale(event.timeout_scale)
            self.renewal, self._opened_s = 0, now_s
            self._sent_s.clear()
            self.acknowledged_s = self._opening_sent_s if event.sent_s is None else event.sent_s
            # A new session is not draining until a renewal says so.
            self._last_sent_s = float("-inf") if self._draining else self.acknowledged_s
        else:
            self._open_not_before_s = now_s + OPEN_RETRY_S
        self._opening_sent_s = None

    def _on_renewed(self, now_s: float, event: Renewed) -> list[SessionAction]:
        sent_s = self._sent_s.pop(event.renewal, None)
        self._busy_wait_s = BUSY_WAIT_S if event.is_log_busy else 0.0
        if event.code == "ok":
            if sent_s is not None:
                self.acknowledged_s = max(self.acknowledged_s, sent_s)
            return []
        if event.code in (None, "renewed"):
            return []
        return self._lapse(now_s, f"a renewal was rejected: {event.code}")

    def _lapse(self, now_s: float, reason: str) -> list[SessionAction]:
        assert self.incarnation is not None
        # A new session ends the old one at once, so wait until the old attempts are killed.
        self._open_not_before_s = now_s + self._settings.kill_time_s
        killed = KillAll(incarnation=self.incarnation, reason=reason)
        self.incarnation = None
        self._sent_s.clear()
        return [killed]

    def _maybe_renew(self, now_s: float, *, at_once: bool) -> list[SessionAction]:
        if self.incarnation is None or len(self._sent_s) >= RENEWALS_IN_FLIGHT_MAX:
            return []
        if not at_once and now_s < self._last_sent_s + self._renew_every_s:
            return []
        self.renewal += 1
        self._sent_s[self.renewal] = self._last_sent_s = now_s
        return [
            Renew(incarnation=self.incarnation, renewal=self.renewal, draining=self.shutting_down or self._draining)
        ]

    def _maybe_open(self, now_s: float) -> list[SessionAction]:
        if self.incarnation is not None or self._opening_sent_s is not None or self.shutting_down:
            return []
        if now_s < self._open_not_before_s:
            return []
        self._opening += 1
        self._opening_sent_s = now_s
        return [Open(opening=self._opening, draining=self._draining)]
