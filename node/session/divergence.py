"""Detect that this node's replica has diverged from the others, and stop the node.

A bug makes a command fail on every replica, but damaged data makes it fail on only one. Each session renewal therefore
reports the sender's count of failed commands, and each node compares that count with its own.
"""

from __future__ import annotations

from node.base.views import StateView


class ReplicaDiverged(Exception):
    """This node's state differs from the other members' state."""


def check_replica(view: StateView, node: str) -> None:
    """Raise ReplicaDiverged if every other live member disagrees with this replica.

    With only one other live member there is no majority, and the replica with more failures stops."""
    surplus = []
    for peer in view.sessions():
        if peer.node != node and peer.live and peer.takes_buckets:
            own = view.commands_failed_at(peer.applied_index)
            if own is None or own == peer.commands_failed:
                return
            surplus.append(own - peer.commands_failed)
    if len(surplus) > 1 or sum(surplus) > 0:
        raise ReplicaDiverged(
            "this replica and the other members failed on different log entries, so its data is damaged or it runs a "
            "different version; replace this node (docs/quarantine.md)"
        )
