"""What distinguishes the nodes of a simulated cluster, and what goes wrong with one that only runs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from chaos.sim.network import SILENCE_S

if TYPE_CHECKING:
    from chaos.sim.faults import Faults

WORKER = "w1"
ZONES = ("a", "b")
SPECIAL = {"gpu": "yes"}
"""What the worker has and the members have not, unless it goes for good: then the first of them has it, too."""
CUTS_S = (0.3, 3.0, 9.0)
PAUSES_S = (0.5, 4.0, 9.0)
GOES = 0.4
"""How often a fault of a worker that goes for good is that it does."""
WHAT = ("is killed", "leaves", "stops", "is cut off", "loses its disk")


def tags_of(members: Sequence[str], workers: Sequence[str], *, goes: bool) -> dict[str, Mapping[str, str]]:
    zones = {name: {"zone": ZONES[number % len(ZONES)]} for number, name in enumerate((*members, *workers))}
    special = (*workers, *members[:1]) if goes or not workers else workers
    return {name: zone | (SPECIAL if name in special else {}) for name, zone in zones.items()}


def worker(faults: Faults) -> str:
    """The worker, if there is one, is killed, leaves, stops, is cut off, or loses its disk. If it is one that goes for
    good, sooner or later it does."""
    dice = faults.dice
    which, goes, cut_s, pause_s = dice.choice(WHAT), dice.random() < GOES, dice.choice(CUTS_S), dice.choice(PAUSES_S)
    node, network, members = faults.cluster.nodes.get(WORKER), faults.cluster.network, faults.cluster.members
    if node is None or node.is_gone:
        return "there is none"
    if faults.cluster.plan.worker_goes and goes:
        node.is_gone = True
        node.crash("killed for good")
        return f"{WORKER} is gone"
    if which == "is killed":
        node.crash()
    elif which == "leaves":
        node.leave()
    elif which == "stops":
        node.pause("both", pause_s)
        if pause_s > SILENCE_S:
            faults.later(SILENCE_S, network.silent, WORKER)
    elif which == "is cut off":
        network.cut_links({link for name in members for link in ((WORKER, name), (name, WORKER))}, cut_s)
    else:
        node.replace_disk()
    return f"{WORKER} {which}"
