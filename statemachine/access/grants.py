"""Cluster-wide access rules: whether tokens are required, and which target types a team may use."""

from __future__ import annotations

from typing import Any

from statemachine.model.records import Job
from statemachine.model.targets import TargetType
from statemachine.protocol.codec import decode_team
from statemachine.store.tables import TOKENS_REQUIRED_KEY, Tables

DEFAULT_TARGET_TYPES: tuple[TargetType, ...] = ("http",)
"""The target types that every team may use in a cluster that requires tokens. `command` and `container` need an
explicit grant, because a command can read the cluster secret and a container bypasses the egress rules.
"""


def requires_tokens(transaction: Any, tables: Tables) -> bool:
    """Return whether every node must authenticate its callers."""
    return transaction.get(TOKENS_REQUIRED_KEY, db=tables.meta) is not None


def require_tokens(transaction: Any, tables: Tables) -> None:
    """Turn authentication on for the whole cluster. Restarting a node with other flags does not turn it off."""
    transaction.put(TOKENS_REQUIRED_KEY, b"1", db=tables.meta)


def missing_grant(transaction: Any, tables: Tables, job: Job) -> str | None:
    """Return an error message if the job's team may not use its target type, else None. `noop` needs no grant."""
    target_type = job.target.__struct_config__.tag
    if target_type == "noop":
        return None
    team = transaction.get(job.team.encode(), db=tables.teams)
    granted = None if team is None else decode_team(team).target_types
    if granted is None and requires_tokens(transaction, tables):
        granted = DEFAULT_TARGET_TYPES
    if granted is None or target_type in granted:
        return None
    return (
        f"team {job.team} may not use {target_type} targets; an admin can grant them with "
        f"`horae team set {job.team} --target-types {','.join((*granted, str(target_type)))}`"
    )
