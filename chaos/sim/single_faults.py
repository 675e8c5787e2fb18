"""Single faults in an otherwise healthy cluster, for the checkers in checkers/single_faults.py.

Each function injects a fault for the given seconds, or until the cluster is healed. It returns the victims, unless the
given node is the only one. A kind without a function here is injected as in a random schedule.
"""

from collections.abc import Callable
from functools import partial

from chaos.history.events import Fault
from chaos.sim.environment.disk import ERRORS
from chaos.sim.faults import KINDS, LEARNER, TARGET_SLOWDOWN, FaultInjector
from chaos.sim.hosts.node import SimulatedNode
from chaos.sim.plan import SingleFault

CALLBACK_WAIT_S = 0.03
"""Wait for a CPU per callback, at which a process cannot keep up even with a light load."""
SLOW_S, FAST_S = 8, 6
"""The phases of a disk that is slow on and off."""
STOPPED_S, RUNNING_S = 0.9, 0.002
"""The phases of a node that is stopped again and again."""

Inject = Callable[[FaultInjector, SimulatedNode, float], str | None]


def inject_single(faults: FaultInjector, single: SingleFault, heal: Callable[[], None]) -> None:
    """Inject the fault now, and call `heal` at its end."""
    node = next(node for node in faults.nodes.values() if node.is_leader == single.hits_leader)
    inject = SINGLE_KINDS.get(single.kind)
    victims = inject(faults, node, single.lasts_s) if inject else KINDS[single.kind](faults)
    now_s, description = faults.world.loop.time(), f"{single.kind} {victims or node.name} for {single.lasts_s}s"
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


def _stutter(faults: FaultInjector, node: SimulatedNode, seconds: float) -> None:
    for number in range(int(seconds / STOPPED_S)):
        faults.later(number * (STOPPED_S + RUNNING_S), node.pause, "both", STOPPED_S)


def _kill_learner(faults: FaultInjector, node: SimulatedNode, seconds: float) -> str:
    faults.nodes[LEARNER].crash(downtime_s=seconds)
    return LEARNER


def _flap(faults: FaultInjector, node: SimulatedNode, seconds: float) -> None:
    for at_s in range(0, int(seconds), 2):
        faults.later(at_s, faults.cut_off, node.name, 1.0)


def _cut_outbound(faults: FaultInjector, node: SimulatedNode, seconds: float) -> None:
    faults.world.network.cut_links(faults.links(lambda one, other: one == node.name), seconds)


def _cut_one_link(faults: FaultInjector, node: SimulatedNode, seconds: float) -> str:
    peer = next(one.name for one in faults.nodes.values() if one is not node and not one.is_leader)
    faults.cut_off(node.name, seconds, [peer])
    return f"{node.name}+{peer}"


def _everywhere(inject: Inject) -> Inject:
    def inject_all(faults: FaultInjector, _: SimulatedNode, seconds: float) -> str:
        for node in faults.nodes.values():
            inject(faults, node, seconds)
        return "+".join(faults.nodes)

    return inject_all


SINGLE_KINDS: dict[str, Inject] = {
    "slow-disk": partial(_slow_disk, 0.7),
    "slow-disks": _everywhere(partial(_slow_disk, 1.4)),
    "slow-member": partial(_slow_disk, 6.0),
    "hung-disk": partial(_slow_disk, 1e6),
    "unsteady-disk": _unsteady_disk,
    "starve-node": _starve_node,
    "starve-raft": _starve_raft,
    "stutter": _stutter,
    "lag": _slow_link,
    "narrow": _narrow_link,
    "clock": _shift_clock,
    "no-egress": _refuse_egress,
    "destination-down": _everywhere(_refuse_egress),
    "clock-step": _everywhere(lambda faults, node, seconds: setattr(node.clock, "step_s", 7200.0)),
    "freeze": lambda faults, node, seconds: setattr(node.clock, "frozen_s", faults.world.loop.time()),
    "strobe": lambda faults, node, seconds: setattr(node.clock, "strobe_s", 3.0),
    "disk": lambda faults, node, seconds: setattr(node.machine, "disk_fault", ERRORS),
    "slow-targets": lambda faults, node, seconds: setattr(node.target_faults, "slowdown", TARGET_SLOWDOWN),
    "pause": lambda faults, node, seconds: node.pause("both", seconds),
    "worker": lambda faults, node, seconds: faults.workers["w1"].pause(seconds),
    "learner": _kill_learner,
    "flap": _flap,
    "one-way": _cut_outbound,
    **dict.fromkeys(("ring", "bridge"), _cut_one_link),
    **dict.fromkeys(("kill", "absent-tagged"), lambda faults, node, seconds: node.crash(downtime_s=seconds)),
    **dict.fromkeys(
        ("partition", "isolate", "reset"), lambda faults, node, seconds: faults.cut_off(node.name, seconds)
    ),
}
