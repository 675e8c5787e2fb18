"""Zombie reports: the result of an earlier claim arrives while a newer claim of the run is held.

Pauses and partitions rarely produce this order, because a node that loses its lease discards its results. Fencing must
not depend on that, so every seed injects such reports until the faults are healed.
"""

from __future__ import annotations

import random
from typing import TYPE_CHECKING

from chaos.history.events import Claimed
from statemachine.model.records import AttemptOutcome
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import Finish

if TYPE_CHECKING:
    from chaos.sim.cluster import SimulatedCluster

ZOMBIE_RATE = 0.5
"""Probability that a run's second or later claim is followed by a report under the previous fencing token."""


def race_with_zombie(cluster: SimulatedCluster, claim: Claimed) -> None:
    """With probability ZOMBIE_RATE, have a random node report a result under the previous fencing token."""
    if claim.token == 1 or cluster.is_healed:
        return
    rng = random.Random(f"zombie {cluster.seed} {claim.run_id} {claim.token}")
    if rng.random() < ZOMBIE_RATE:
        node = cluster.nodes[rng.choice(cluster.members)]
        now_ms = node.clock.wall_ms()
        report = Finish(
            now_ms=now_ms,
            run_id=claim.run_id,
            token=claim.token - 1,
            outcome=rng.choice([AttemptOutcome.SUCCEEDED, AttemptOutcome.FAILED]),
            started_ms=now_ms,
            finished_ms=now_ms,
        )
        node.propose_again(encode_command(report), event="zombie")
