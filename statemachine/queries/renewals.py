"""The state's part in in-memory session renewals: which sessions accept them, and when one must be logged instead.

See "Heartbeats" in node/DESIGN.md.
"""

from statemachine.history.alerts import due_alerts
from statemachine.model.limits import LATE_ROWS_MAX, ROLLUP_MAX
from statemachine.model.records import Session
from statemachine.store.apply_context import read_scheduling
from statemachine.store.keys import LANE_END, PINNED_START, U64, node_digest, split_waiting_key
from statemachine.store.rollup_queue import backlog_of, oldest_ms
from statemachine.store.tables import POSTPONED_KEY, TableReader

STUCK_AFTER_MS = 60_000
"""Wait after which a queued run needs only the maintenance of an idle cluster."""
ROLLUP_AT_ONCE_MAX = 32
ROLLUP_WAIT_MS = 1_000
"""More results than ROLLUP_AT_ONCE_MAX wait this long for a full batch, whose jobs share pages of `job_stats`."""


class Renewals(TableReader):
    """Queries about session renewals, valid as long as their read view."""

    def check(self, session: Session | None, incarnation: int, renewal: int, *, to_renew: bool) -> bool:
        """Return whether this version of the session accepts heartbeats if `to_renew`, or else will never again."""
        if session is None or session.incarnation != incarnation:
            return False
        if to_renew:
            return session.accepts_heartbeats
        return session.renewal == renewal and (session.suspect or not session.live)

    def has_maintenance(self, now_ms: int) -> bool:
        """Return whether there is work for a member's logged renewal: results, alerts or a queue to dispatch."""
        transaction, tables = self._transaction, self._tables
        if self._is_rollup_due(now_ms) or transaction.count(tables.fan_outs) or self._is_probe_due(now_ms):
            return True
        if next(due_alerts(transaction, tables, now_ms), None) or transaction.has_prefix(POSTPONED_KEY, db=tables.meta):
            return True
        return transaction.count(tables.waiting) > LATE_ROWS_MAX or any(
            now_ms - split_waiting_key(key)[2] < STUCK_AFTER_MS for key, _ in transaction.cursor(db=tables.waiting)
        )

    def _is_probe_due(self, now_ms: int) -> bool:
        cursor = self._transaction.cursor(db=self._tables.destination_timers)
        is_due = cursor.first() and cursor.key() < U64.pack(now_ms + 1)
        return is_due and read_scheduling(self._transaction, self._tables).pause is None

    def _is_rollup_due(self, now_ms: int) -> bool:
        backlog = backlog_of(self._transaction, self._tables)
        if ROLLUP_AT_ONCE_MAX < backlog < ROLLUP_MAX:
            return not 0 <= now_ms - oldest_ms(self._transaction, self._tables) < ROLLUP_WAIT_MS
        return backlog > 0

    def has_node_runs(self, node: str) -> bool:
        """Return whether node runs wait for this worker. Only a command that reads its session dispatches them."""
        cursor, start = self._transaction.cursor(db=self._tables.waiting), PINNED_START
        while start < LANE_END and cursor.set_range(start):
            lane = cursor.key()[:1]
            if self._transaction.has_prefix(lane + node_digest(node), db=self._tables.waiting):
                return True
            start = bytes((lane[0] + 1,))
        return False
