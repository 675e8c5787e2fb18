"""Cluster-wide access rules: whether tokens are required, and which target types and namespaces a team may use."""

from statemachine.model.records import Job
from statemachine.model.targets import KubernetesTarget, TargetType
from statemachine.protocol.codec import decode_team
from statemachine.store.checksums import Transaction
from statemachine.store.tables import TOKENS_REQUIRED_KEY, Tables
from statemachine.store.version_history import read_version
from statemachine.upgrade.version_7 import grant_advice

DEFAULT_TARGET_TYPES: tuple[TargetType, ...] = ("http",)
"""The target types that every team may use in a cluster that requires tokens. `command` and `container` need an
explicit grant, because a command can read the cluster secret and a container bypasses the egress rules.
"""
ALL_NAMESPACES = "*"
_NAMESPACE_DENIED = "may not use the namespace"

GrantKey = tuple[str, type, str | None]


def requires_tokens(transaction: Transaction, tables: Tables) -> bool:
    """Return whether every node must authenticate its callers."""
    return transaction.get(TOKENS_REQUIRED_KEY, db=tables.meta) is not None


def require_tokens(transaction: Transaction, tables: Tables) -> None:
    """Turn authentication on for the whole cluster. Restarting a node with other flags does not turn it off."""
    transaction.put(TOKENS_REQUIRED_KEY, b"1", db=tables.meta)


def grant_key(job: Job) -> GrantKey:
    """Return everything in a job that `missing_grant` depends on, as a key for caching its result."""
    target = job.target
    return job.team, type(target), target.namespace if isinstance(target, KubernetesTarget) else None


def denied_field(denial: str) -> str:
    """Return the path of the job field that a message of `missing_grant` is about."""
    return "target.namespace" if _NAMESPACE_DENIED in denial else "target.type"


def missing_grant(transaction: Transaction, tables: Tables, job: Job) -> str | None:
    """Return an error message if the job's team may not use its target, else None."""
    target_type = job.target_type
    if target_type in ("noop", "task"):  # A node does nothing for them.
        return None
    record = transaction.get(job.team.encode(), db=tables.teams)
    team = None if record is None else decode_team(record)
    granted = None if team is None else team.target_types
    if granted is None and requires_tokens(transaction, tables):
        granted = DEFAULT_TARGET_TYPES
    if granted is not None and target_type not in granted:
        return (
            f"team {job.team} may not use {target_type} targets; an admin can grant them with "
            f"`horae team set {job.team} --target-types {_addition(transaction, tables, granted, target_type)}`"
        )
    if not isinstance(job.target, KubernetesTarget):
        return None
    namespaces = None if team is None else team.namespaces
    if namespaces is None:
        namespaces = () if requires_tokens(transaction, tables) else (ALL_NAMESPACES,)
    if ALL_NAMESPACES in namespaces or job.target.namespace in namespaces:
        return None
    return (
        f"team {job.team} {_NAMESPACE_DENIED} {job.target.namespace}; an admin can grant it with "
        f"`horae team set {job.team} --namespaces {_addition(transaction, tables, namespaces, job.target.namespace)}`"
    )


def _addition(transaction: Transaction, tables: Tables, granted: tuple[str, ...], missing: str) -> str:
    """Return the option value that adds to a grant. A whole list would undo what is granted before someone acts."""
    if read_version(transaction, tables) < 8:
        return grant_advice.names_to_grant(granted, missing)
    return f"+{missing}"
