"""Hide the parts of the cluster status that the caller may not see."""

from __future__ import annotations

from typing import Any

from httpapi.web.scopes import caller_team
from httpapi.wire import render
from node.interface.access import CALLER
from node.interface.cluster import ClusterView

TEAM_FIELDS = frozenset((
    "cluster_id", "node", "leader", "term", "applied_index", "quorum", "stale_s", "requires_tokens", "cluster_version",
    "tzdata", "pause", "alarms", "nodes", "workers",
))  # fmt: skip
TEAM_NODE_FIELDS = frozenset((
    "node", "http", "raft", "role", "live", "reachable", "buckets", "running", "claims", "slots", "kind_slots", "tags",
    "applied_index", "skew_s", "draining", "disk_low", "digest_matches", "digest_index", "scrubbed_at", "version",
    "cluster_version_min", "cluster_version_max",
))  # fmt: skip
"""The fields that a team token sees. The others are null, so that a new field is hidden until it is listed here."""


def visible_status(view: ClusterView) -> dict[str, Any]:
    """Render the cluster status for the current caller."""
    body, caller, team = render.cluster(view), CALLER.get(), caller_team()
    if team is not None or (caller is not None and not caller.may("admin")):
        # A reason quotes a damaged key, which may hold bytes of any record, including tokens and the audit log.
        body["alarms"] = [alarm | {"reason": None} for alarm in body["alarms"]]
    if team is None:
        return body
    return _only(TEAM_FIELDS, body) | {"nodes": [_only(TEAM_NODE_FIELDS, node) for node in body["nodes"]]}


def _only(names: frozenset[str], body: dict[str, Any]) -> dict[str, Any]:
    return {name: value if name in names else None for name, value in body.items()}
