"""Watch this node's replica, and stop the node if it is damaged or has diverged from a majority of the members.

statemachine/cluster/integrity.py compares the digests. Without a majority, no node can tell which replica is wrong, so
a mismatch is only reported.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping

from node.base.tasks import until_next
from statemachine.model.records import ReplicaCheck
from statemachine.reader import StateReader
from statemachine.store.errors import CorruptState

CHECK_EVERY_S = 1.0

logger = logging.getLogger(__name__)


class ReplicaDiverged(CorruptState):
    """This node's state differs from the state of a majority of the members."""


async def watch_replica(reader: StateReader, node: str, members: Callable[[], Collection[str]]) -> None:
    """Run until this replica has diverged, or any read has found damage; then raise CorruptState."""
    # Older comparisons may describe another cluster: the one that this state was backed up or recovered from.
    with reader.read_view() as view:
        start_index = view.applied_index()
    logged: Collection[str] = ()
    while True:
        with reader.read_view() as view:
            checks = view.replica_checks()
        mismatches = {
            peer: check
            for peer, check in checks.items()
            if peer != node and not check.matches and check.report.index >= start_index
        }
        check_majority(mismatches, members())
        for peer, check in mismatches.items():
            if peer not in logged:
                logger.error(
                    "state digest mismatch: node %s differs from this node at log index %d; "
                    "see docs/runbooks/corruption.md",
                    *(peer, check.report.index),
                )
        logged = mismatches.keys()
        await asyncio.sleep(until_next(CHECK_EVERY_S))


def check_majority(mismatches: Mapping[str, ReplicaCheck], members: Collection[str]) -> None:
    """Raise ReplicaDiverged if most members reported one digest for one index, and it is not this replica's."""
    agreeing = defaultdict(list)
    for peer, check in mismatches.items():
        if peer in members:
            agreeing[check.report.index, check.report.digest].append(peer)
    for (index, _), peers in agreeing.items():
        if len(peers) > len(members) // 2:
            raise ReplicaDiverged(
                f"the state digest at log index {index} differs from that of most members ({', '.join(peers)})"
            )
