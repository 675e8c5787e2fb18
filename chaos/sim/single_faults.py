"""Lasting faults of one host in an otherwise healthy cluster, for the checkers in checkers/single_faults.py.

Each function injects a fault for the given seconds, or until the cluster is healed.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from chaos.history.events import Fault
from chaos.sim.faults import FaultInjector
from chaos.sim.hosts.node import SimulatedNode
from chaos.sim.plan import SingleFault

CALLBACK_WAIT_S = 0.03
"""Wait for a CPU per callback, at which a process cannot keep up even with a light load."""
SLOW_S, FAST_S = 8, 6
"""The phases of a disk that is slow on and off."""


def inject_single(faults: FaultInjector, single: SingleFault, heal: Callable[[], None]) -> None:
    """Inject the fault now, and call `heal` at its end."""
    node = next(node for node in faults.nodes.values() if node.is_leader == single.hits_leader)
    SINGLE_KINDS[single.kind](faults, node, single.lasts_s)
    now_s, description = faults.world.loop.time(), f"{single.kind} {node.name} for {single.lasts_s}s"
    faults.injected.append(
        Fault(at_s=now_s, description=description, node=node.name, until_s=now_s + single.lasts_s, is_single=True)
    )
    faults.later(single.lasts_s, heal)


def _slow_disk(commit_s: float, faults: FaultInjector, node: SimulatedNode, seconds: float) -> None:
    assert node.raft is not None
    node.raft.slow_s = commit_s


def _unsteady_disk(faults: FaultInjector, node: SimulatedNode, seconds: float) -> None:
    for at_s in range(0, int(seconds), SLOW_S + FAST_S):
        faults.later(at_s, _slow_disk, SLOW_S, faults, node, SLOW_S)
        faults.later(at_s + SLOW_S, _slow_disk, 0.0, faults, node, FAST_S)


def _starve_node(faults: FaultInjector, node: SimulatedNode, seconds: float) -> None:
    node.process.callback_wait_s = CALLBACK_WAIT_S


def _starve_raft(faults: FaultInjector, node: SimulatedNode, seconds: float) -> None:
    assert node.raft is not None
    node.raft.process.callback_wait_s = CALLBACK_WAIT_S


def _slow_link(faults: FaultInjector, node: SimulatedNode, seconds: float) -> None:
    faults.world.network.delay_links(faults.links(lambda one, other: node.name in (one, other)), 1.2, seconds)


def _narrow_link(faults: FaultInjector, node: SimulatedNode, seconds: float) -> None:
    faults.world.network.throttle_links(faults.links(lambda one, other: node.name in (one, other)), 2_000.0, seconds)


def _shift_clock(faults: FaultInjector, node: SimulatedNode, seconds: float) -> None:
    node.clock.offset_s = 30.0


def _refuse_egress(faults: FaultInjector, node: SimulatedNode, seconds: float) -> None:
    node.target_faults.connect_fails_after_s = 0.0


SINGLE_KINDS: dict[str, Callable[[FaultInjector, SimulatedNode, float], None]] = {
    "slow-member": partial(_slow_disk, 6.0),
    "hung-disk": partial(_slow_disk, 1e6),
    "unsteady-disk": _unsteady_disk,
    "starve-node": _starve_node,
    "starve-raft": _starve_raft,
    "slow-link": _slow_link,
    "narrow-link": _narrow_link,
    "clock": _shift_clock,
    "no-egress": _refuse_egress,
    "kill": lambda faults, node, seconds: node.crash(downtime_s=seconds),
    "pause": lambda faults, node, seconds: node.pause("both", seconds),
    "partition": lambda faults, node, seconds: faults.cut_off(node.name, seconds),
}
