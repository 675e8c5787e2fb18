"""Read the state-derived metric values for a scrape."""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice

from node.base.keyring import KeyStore
from node.policy.pending_reasons import unplaceable
from node.telemetry.metrics import StateGauges
from statemachine.queries.read_view import ReadView
from statemachine.reader import StateReader

DUE_COUNTED_MAX = 10_000
"""The count of overdue ticks stops here, which bounds the cost of a scrape."""
TEAMS_SHOWN_MAX = 200
"""Teams exported as label values. The API lists all teams."""
OVERDUE_AFTER_MS = 10_000
"""A tick that has no run this long after it was due counts as overdue. Longer than a failover takes."""


def read_state_gauges(
    reader: StateReader, now_ms: Callable[[], int], keys: KeyStore, backup_interval_s: int | None = None
) -> StateGauges:
    """Read all values from one read view."""
    space = reader.space()
    with reader.read_view() as view:
        now, checks = now_ms(), view.replica_checks()
        live_nodes = [session.node for session in view.sessions() if session.live]
        workers = view.worker_totals()
        disconnected = sum(view.disconnected_claims(session.node) for session in view.sessions())
        counters, dead = view.counters(), view.dead_list
        return StateGauges(
            counters=counters,
            dead_list={} if dead.status().indexed_from else {team: dead.count(team) for team in counters.dead_by_team},
            cluster_version=view.cluster_version(),
            queue_depth=dict(enumerate(view.queue_depth())),
            due_not_queued=_due_before(view, now),
            jobs_overdue=_due_before(view, now - OVERDUE_AFTER_MS),
            jobs_by_health=view.job_index().health_counts(),
            outstanding_runs=view.outstanding_runs(),
            rollup_backlog=view.rollup_backlog(),
            alarms=view.alarms(),
            paused=view.scheduling().pause is not None,
            notifications_pending=view.notifications_pending(),
            lmdb_file_bytes=space.file_bytes,
            lmdb_live_bytes=space.live_bytes,
            backups=view.backup_status(),
            backup_interval_s=backup_interval_s,
            lmdb_map_bytes=space.max_bytes,
            unplaceable=unplaceable(view),
            attempts_disconnected=disconnected + workers.disconnected_claims,
            workers=workers,
            slow_targets=len(view.slow_targets()),
            team_claims=_team_claims(view),
            keys=keys.report(),
            secrets_without_key=sum(keys.missing(view.secrets_by_key()).values()),
            live_nodes=live_nodes,
            digest_mismatches=sum(not checks[node].matches for node in live_nodes if node in checks),
            scrubbed_ms=view.digest_report().scrubbed_ms or 0,
        )


def _team_claims(view: ReadView) -> dict[str, int]:
    with_settings = (name for name in view.team_names() if view.team(name) is not None)
    return {name: view.team_use(name).held for name in islice(with_settings, TEAMS_SHOWN_MAX)}


def _due_before(view: ReadView, time_ms: int) -> int:
    return sum(1 for _ in islice(view.due_until(time_ms), DUE_COUNTED_MAX))
