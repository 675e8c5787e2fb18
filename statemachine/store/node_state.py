"""A node's session during one apply."""

from __future__ import annotations

import msgspec

from statemachine.model.records import Run, Session
from statemachine.store.keys import kind_of_lane


class NodeState:
    """A node's session, with mutable copies of the fields that change with every run."""

    __slots__ = ("held_ahead", "held_due", "kinds_ahead", "kinds_due", "session", "wall_ms")

    def __init__(self, session: Session) -> None:
        self.session = session
        self.held_due = session.held_due
        self.held_ahead = session.held_ahead
        self.kinds_due = dict(session.kinds_due)
        self.kinds_ahead = dict(session.kinds_ahead)
        self.wall_ms = session.wall_ms

    @property
    def takes_claims(self) -> bool:
        return self.session.live and not self.session.draining and not self.session.suspect

    def hold(self, run: Run, change: int) -> None:
        if run.ahead:
            self.held_ahead += change
        else:
            self.held_due += change
        assert self.held_due >= 0 and self.held_ahead >= 0
        if self.session.kind_slots:
            self._hold_kind(run, change)

    def _hold_kind(self, run: Run, change: int) -> None:
        kind = kind_of_lane(run.lane)
        if kind in self.session.kind_slots:
            held = self.kinds_ahead if run.ahead else self.kinds_due
            count = held.pop(kind, 0) + change
            assert count >= 0
            if count:
                held[kind] = count

    def current(self) -> Session:
        """Return the session record to store."""
        session = self.session
        now = (self.held_due, self.held_ahead, self.wall_ms, self.kinds_due, self.kinds_ahead)
        if (session.held_due, session.held_ahead, session.wall_ms, session.kinds_due, session.kinds_ahead) == now:
            return session
        return msgspec.structs.replace(
            session,
            held_due=self.held_due,
            held_ahead=self.held_ahead,
            wall_ms=self.wall_ms,
            kinds_due=dict(sorted(self.kinds_due.items())),
            kinds_ahead=dict(sorted(self.kinds_ahead.items())),
        )
