"""The event loop of the Raft process during an upgrade."""

import logging
import selectors
from collections.abc import Callable
from math import inf
from typing import Final

from raftlog.transport.peers import Peers
from raftlog.upgrade.member import UpgradingMember

logger = logging.getLogger(__name__)

LOG_AFTER_S: Final = 2.0
"""Time that a reason for waiting must last to be logged. Members that start together find each other sooner."""
LOG_REPEAT_S: Final = 60.0


def run_upgrade(
    member: UpgradingMember,
    peers: Peers,
    selector: selectors.BaseSelector,
    clock: Callable[[], float],
    on_waiting: Callable[[str], None],
) -> None:
    """Run until the member has committed. `on_waiting` gets each new reason for waiting."""
    peers.set_cluster_id(member.cluster_id)
    reason, log_at_s = "", inf
    while True:
        for peer, message in member.step():
            peers.send(peer, message)
        peers.flush()
        if member.is_done:
            return
        if (latest := member.waiting_reason(peers.errors())) != reason:
            reason, log_at_s = latest, min(log_at_s, clock() + LOG_AFTER_S)
            on_waiting(reason)
        if clock() >= log_at_s:
            log_at_s = clock() + LOG_REPEAT_S
            logger.warning("upgrade: %s", reason)
        peers.reach(member.peers_to_connect())
        for key, mask in selector.select(max(0.0, min(peers.next_turn_s(), log_at_s) - clock())):
            key.data(mask)
        peers.turn()
