"""The operator's hold on the cluster version (`--hold-cluster-version`), which keeps a rollback possible.

A node with the setting opens its session as if it supported nothing newer than the current version. Leaders of every
release wait for such a member, also while it is down, so the hold needs no command or record of its own.
"""

from collections.abc import Collection, Sequence

from statemachine.cluster.upgrades import newest_versions
from statemachine.model.records import Session

HELD_SUFFIX = "+held"
"""Ends the release in the session of a node that holds back a newer version."""
HOLD_REMEDY = "To finish the upgrade, restart each member on the new release without HORAE_HOLD_CLUSTER_VERSION."


def holders(sessions: Sequence[Session], members: Collection[str]) -> list[str]:
    """Return the nodes that hold the cluster version, in order."""
    awaited = newest_versions(sessions, members)
    return sorted(one.node for one in sessions if one.node in awaited and one.version.endswith(HELD_SUFFIX))


def describe_hold(version: int, held_by: Sequence[str]) -> str:
    return f"The cluster version is held at {version} by {', '.join(held_by)}"
