"""What goes wrong in a simulated run, and when: each fault is a method. Its parameters are drawn from the seed and its
number, so that a run without some of them (`Plan.only`) has the others as they were."""

from __future__ import annotations

import math
import random
import re
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from chaos.history.events import Fault
from chaos.sim.disk import DAMAGES, TROUBLES
from chaos.sim.executor import TARGET_EDGES
from chaos.sim.log import BEFORE_APPEND, EDGES, MOMENTS, Doom
from chaos.sim.network import SILENCE_S, WORLD, Link

# What goes wrong with the machines of a simulated cluster and with what runs on them, beyond kills and pauses. Each
# draws all that it needs at once.

if TYPE_CHECKING:
    from chaos.sim.node import SimulatedNode

LOOK_AGAIN_S = 0.25
ROLLED_S_MAX = 30.0
"""A rolling restart goes on to the next node after so long, whatever became of the last."""
WALLS_S = (0.2, 1.0, 3.0)
LASTS_S = (1.0, 4.0, 10.0)
SLOWER = 100.0


# --- disks -----------------------------------------------------------------------------------------------------------


def wipe(faults: Faults) -> str:
    """A disk is replaced by an empty one."""
    node = faults.any_node()
    return f"{node.name}{_if_allowed(faults, node.replace_disk)}"


def wipe_chain(faults: Faults) -> str:
    """A minority is cut off while the others go on; then one of the others loses its disk, and the rest of them go down
    for a while. What these acknowledged stands nowhere else: those that are left must not elect a leader without it."""
    leader = faults.any_node()
    others = [name for name in faults.cluster.members if name != leader.name]
    order = faults.dice.sample(others, len(others))
    bystanders, (wiped, *rest) = order[: len(order) // 2], order[len(order) // 2 :]
    moment_s = faults.dice.uniform(0.2, 1.2)
    if not _all_have_all(faults):
        return "not now"
    faults.cluster.nodes[wiped].machine.is_to_be_lost = True
    cut = faults.links(lambda one, other: (one in bystanders) != (other in bystanders))
    faults.cluster.network.cut_links(cut, moment_s + 0.3)
    for name in (leader.name, *rest):
        faults.later(moment_s, faults.cluster.nodes[name].crash, "killed in a chain", 5.0)
    faults.later(moment_s, faults.cluster.nodes[wiped].replace_disk)
    return f"{wiped}, {leader.name} leads"


def damage(faults: Faults) -> str:
    """The store is damaged while the node is away: it must say so and not start. Then its disk is replaced."""
    node, how = faults.any_node(), faults.dice.choice(DAMAGES)
    return f"{node.name} {how}{_if_allowed(faults, lambda: node.damage_disk(how))}"


def disk(faults: Faults) -> str:
    """It refuses to write for a while."""
    node, trouble, seconds = faults.any_node(), faults.dice.choice(TROUBLES), faults.dice.choice(LASTS_S)
    node.machine.trouble = trouble
    faults.later(seconds, _good_again, node)
    return f"{node.name} {trouble} for {seconds}s"


def _good_again(node: SimulatedNode) -> None:
    node.machine.trouble = None


def _if_allowed(faults: Faults, act: Callable[[], None]) -> str:
    """What was acknowledged is on a majority of disks: a second one may be lost only when the first is made good."""
    if _all_have_all(faults):
        act()
        return ""
    return " not now"


def _all_have_all(faults: Faults) -> bool:
    return all(faults.cluster.nodes[name].has_all for name in faults.cluster.members)


# --- clocks ----------------------------------------------------------------------------------------------------------


def freeze(faults: Faults) -> str:
    """A wall clock stands still, and then is right again."""
    node, seconds = faults.any_node(), faults.dice.choice(WALLS_S)
    node.clock.frozen_s = faults.cluster.loop.time()
    faults.later(seconds, _thaw, node)
    return f"{node.name} {seconds}s"


def _thaw(node: SimulatedNode) -> None:
    node.clock.frozen_s = None


def strobe(faults: Faults) -> str:
    """A wall clock jumps to and fro."""
    node, by_s, seconds = faults.any_node(), faults.dice.choice(WALLS_S), faults.dice.choice(LASTS_S)
    node.clock.strobe_s = by_s
    faults.later(seconds, _steady, node)
    return f"{node.name} {by_s}s for {seconds}s"


def _steady(node: SimulatedNode) -> None:
    node.clock.strobe_s = 0.0


# --- what it runs ----------------------------------------------------------------------------------------------------


def slow_targets(faults: Faults) -> str:
    """For one node everything that it calls takes a hundred times as long."""
    node, seconds = faults.any_node(), faults.dice.choice(LASTS_S)
    node.targets_slower = SLOWER
    faults.later(seconds, _quick_targets, node)
    return f"{node.name} for {seconds}s"


def _quick_targets(node: SimulatedNode) -> None:
    node.targets_slower = 1.0


def target(faults: Faults) -> str:
    """The next target that it calls kills it: before its effect, after it, or before the report of it."""
    node, edge = faults.any_node(), faults.dice.choice(TARGET_EDGES)
    node.dies_at_target = edge
    return f"{node.name} {edge}"


def echo(faults: Faults) -> str:
    """Reports that were made before are made again, under names of their own: by a worker that had lost its lease, or
    by one that did not hear the answer."""
    node, times = faults.any_node(), faults.dice.randint(1, 20)
    picks = [faults.dice.random() for _ in range(times)]
    reports = faults.cluster.truth.reports
    for pick in picks:
        if reports:
            node.propose_again(reports[int(pick * len(reports))])
    return f"{node.name} {times} times"


# --- the cluster's own moves -----------------------------------------------------------------------------------------


def transfer(faults: Faults) -> str:
    """Whoever leads hands over, again and again."""
    times, every_s = faults.dice.randint(3, 10), faults.dice.choice([0.3, 1.0])
    for number in range(times):
        faults.later(number * every_s, _hand_over, faults)
    return f"{times} times every {every_s}s"


def _hand_over(faults: Faults) -> None:
    for node in faults.cluster.nodes.values():
        if node.leads:
            node.hand_over()


def rolling(faults: Faults) -> str:
    """All nodes leave and come back, one after another."""
    order = faults.dice.sample(faults.cluster.members, len(faults.cluster.members))
    _roll(faults, order)
    return " ".join(order)


def _roll(faults: Faults, order: list[str]) -> None:
    node = faults.cluster.nodes[order[0]]
    node.leave()
    _when_back(faults, order, node.starts, faults.cluster.loop.time() + ROLLED_S_MAX)


def _when_back(faults: Faults, order: list[str], starts: int, until_s: float) -> None:
    node, rest = faults.cluster.nodes[order[0]], order[1:]
    back = node.starts > starts and node.node is not None
    if not rest:
        return
    if back or faults.cluster.loop.time() > until_s:
        _roll(faults, rest)
    else:
        faults.later(LOOK_AGAIN_S, _when_back, faults, order, starts, until_s)


LAGS_S = (0.1, 0.4, 1.0)
"""There and back: above the heartbeat; about as long as an election waits; above what check-quorum allows."""
WEATHER_S = (1.0, 4.0, 10.0)
BYTES_PER_S = (2_000.0, 20_000.0, 200_000.0)


def flap(faults: Faults) -> str:
    """A node's links come and go."""
    node, times = faults.any_node(), faults.dice.randint(3, 12)
    one_way = faults.dice.random() < 0.3
    links = faults.links(lambda one, other: node.name == one or (node.name == other and not one_way))
    at_s = 0.0
    for _ in range(times):
        down_s = faults.dice.uniform(0.05, 1.5)
        faults.later(at_s, faults.cluster.network.cut_links, links, down_s)
        at_s += down_s + faults.dice.uniform(0.05, 1.0)
    return f"{node.name} {times} times"


def swizzle(faults: Faults) -> str:
    """One node after another is clogged, and they are freed again in another order."""
    count = faults.dice.randint(2, len(faults.cluster.members))
    names = faults.dice.sample(faults.cluster.members, count)
    frees_s = [2.0 + faults.dice.uniform(0.0, 4.0) for _ in names]
    for step, (name, free_s) in enumerate(zip(names, frees_s, strict=True)):
        clogged_s = step * 0.5
        links = faults.links(lambda one, other, name=name: name in (one, other))  # type: ignore[misc]
        faults.later(clogged_s, faults.cluster.network.cut_links, links, free_s - clogged_s)
    return " ".join(names)


def ring(faults: Faults) -> str:
    """Everyone sees a majority, and no two the same one: with five, a node and its two neighbours on a circle."""
    members = faults.dice.sample(faults.cluster.members, len(faults.cluster.members))
    reach = (len(members) // 2) // 2 or 1
    place = {name: number for number, name in enumerate(members)}

    def apart(one: str, other: str) -> bool:
        steps = abs(place[one] - place[other])
        return min(steps, len(members) - steps) > reach

    seconds = faults.dice.choice(WEATHER_S)
    faults.cluster.network.cut_links(faults.links(apart), seconds)
    return f"{' '.join(members)} {seconds}s"


def bridge(faults: Faults) -> str:
    """Two halves that see each other only through one node."""
    members = faults.dice.sample(faults.cluster.members, len(faults.cluster.members))
    middle = len(members) // 2
    left, right = set(members[:middle]), set(members[middle + 1 :])

    def apart(one: str, other: str) -> bool:
        return (one in left and other in right) or (one in right and other in left)

    seconds = faults.dice.choice(WEATHER_S)
    faults.cluster.network.cut_links(faults.links(apart), seconds)
    return f"{' '.join(members)} {seconds}s"


def lag(faults: Faults) -> str:
    """A round trip takes longer than a heartbeat, or than an election."""
    links, where = _some_links(faults)
    by_s, seconds = faults.dice.choice(LAGS_S), faults.dice.choice(WEATHER_S)
    faults.cluster.network.delay_links(links, by_s, seconds)
    return f"{where} +{by_s}s for {seconds}s"


def narrow(faults: Faults) -> str:
    links, where = _some_links(faults)
    rate, seconds = faults.dice.choice(BYTES_PER_S), faults.dice.choice(WEATHER_S)
    faults.cluster.network.narrow_links(links, rate, seconds)
    return f"{where} {rate:.0f} B/s for {seconds}s"


def old_socket(faults: Faults) -> str:
    """A connection is replaced, and the old one still delivers."""
    faults.cluster.network.haunt_one(faults.dice)
    return ""


def reset_storm(faults: Faults) -> str:
    times = faults.dice.randint(3, 15)
    for pick in [faults.dice.random() for _ in range(times)]:
        faults.later(pick * 3.0, faults.cluster.network.lose, pick)
    return f"{times} times"


def _some_links(faults: Faults) -> tuple[set[Link], str]:
    node, everywhere = faults.any_node(), faults.dice.random() < 0.4
    if everywhere:
        return faults.links(lambda one, other: True), "everywhere"
    return faults.links(lambda one, other: node.name in (one, other)), node.name


WORKER = "w1"
ZONES = ("a", "b")
SPECIAL = {"gpu": "yes"}
"""What the worker has and the members have not, unless it goes for good: then the first of them has it, too."""
WORKER_CUTS_S = (0.3, 3.0, 9.0)
WORKER_PAUSES_S = (0.5, 4.0, 9.0)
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
    which, goes, cut_s, pause_s = (
        dice.choice(WHAT),
        dice.random() < GOES,
        dice.choice(WORKER_CUTS_S),
        dice.choice(WORKER_PAUSES_S),
    )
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


if TYPE_CHECKING:
    from chaos.sim.cluster import SimulatedCluster
    from chaos.sim.node import SimulatedNode

PAUSES_S = (0.2, 1.0, 3.0, 5.0, 7.0, 12.0)
"""Around the heartbeat, the election, the suspicion, the fence, the kill and the TTL of a session."""
LAST_S = 16.0
"""How long after the last fault the healing may begin."""
AT_ONCE = 0.25
NEAR_S = 3.0
JUMPS_S = tuple(sign * by_s for sign in (1, -1) for by_s in (0.2, 1.0, 3.0, 10.0, 60.0, 3600.0, 365 * 24 * 3600.0))
"""From less than is corrected, past what is still heard, to a year."""
APART_S = 10.0
"""Clocks that are far off are so far from one another: one that has just been set right counts as it was last heard for
a moment yet, and two that were wrong in the same way would be a majority."""
DRIFTS_FOR_S = 8
CHAIN_LOOK_S = 0.01
CHAIN_LOOKS_MAX = 70
CUTS_S = (0.1, 1.0, 3.0, 8.0, 15.0)


class Faults:
    """`start` injects `plan.steps` of them, one after another, and then calls `done`."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self.cluster = cluster
        self.dice = self._dice_of("none yet")
        """Of the fault that is being injected: nothing else may draw from them, nor they be drawn from later."""
        self._far_off: SimulatedNode | None = None
        """Whose wall clock may be far from right."""
        self.injected: list[Fault] = []

    def _dice_of(self, what: object) -> random.Random:
        return random.Random(f"fault {self.cluster.seed} {what}")

    def start(self, done: Callable[[], None]) -> None:
        plan = self.cluster.plan
        at_s = 0.0
        for number in range(1, plan.steps + 1):
            dice = self._dice_of(number)
            at_s += dice.expovariate(1 / plan.fault_every_s)
            if plan.only is None or number in plan.only:
                self.cluster.loop.call_later(at_s, self._inject, number, dice, context=WORLD)
        # Not at once: the last faults must come to their end, or to what they lead to.
        rest_s = self._dice_of("the last").uniform(2.0, LAST_S)
        self.cluster.loop.call_later(at_s + rest_s, done, context=WORLD)

    def _inject(self, number: int, dice: random.Random) -> None:
        self.dice = dice
        kind = dice.choice(self.cluster.plan.faults)
        what = KINDS[kind](self)
        self.injected.append(_fault_of(self.cluster.loop.time(), f"{kind} {what}".strip(), self.cluster.members))
        self.cluster.note("fault", number, kind, what)

    def later(self, delay_s: float, act: Callable[..., None], *args: Any) -> None:
        """A part of a fault that comes later, unless all is healed by then."""

        def maybe() -> None:
            if not self.cluster.healing:
                act(*args)

        self.cluster.loop.call_later(delay_s, maybe, context=WORLD)

    # --- whom --------------------------------------------------------------------------------------------------------

    def any_node(self) -> SimulatedNode:
        """The leader as often as the others together. Draws the same whoever leads."""
        a_leader, which, name = self.dice.random() < 0.5, self.dice.random(), self.dice.choice(self.cluster.members)
        leaders = [node for node in self.cluster.nodes.values() if node.leads]
        if leaders and a_leader:
            return leaders[int(which * len(leaders))]
        return self.cluster.nodes[name]

    def links(self, apart: Callable[[str, str], bool]) -> set[Link]:
        members = self.cluster.members
        return {(one, other) for one in members for other in members if one != other and apart(one, other)}

    def doom(self) -> Doom | None:
        """Where somebody is killed; None: at once."""
        at_once, doom = self.dice.random() < AT_ONCE, Doom(self.dice.choice(EDGES), self.dice.choice(MOMENTS))
        return None if at_once else doom

    # --- the faults --------------------------------------------------------------------------------------------------

    def kill(self) -> str:
        node, where = self.any_node(), self.doom()
        node.doom(where)
        return f"{node.name} {where or 'at once'}"

    def kill_all(self) -> str:
        """A power cut."""
        where = self.doom()
        for node in self.cluster.nodes.values():
            node.doom(where)
        return str(where or "at once")

    def kill_chain(self) -> str:
        """One node is cut off; the leader's other followers go down before what they append is on their disks, and then
        the leader, which stays away. What it acknowledged must be on the disks of those that come back."""
        leader = self.any_node()
        others = [name for name in self.cluster.members if name != leader.name]
        bystander = self.dice.choice(others)
        self.cluster.network.cut_links(self.links(lambda one, other: bystander in (one, other)), 1.5)
        moment_s, later_s = self.dice.uniform(0.0, 0.5), self.dice.uniform(0.0, 0.2)
        doomed = [self.cluster.nodes[name] for name in others if name != bystander]
        for node in doomed:
            self.later(moment_s, node.doom, BEFORE_APPEND)
        self.later(moment_s, self._crash_after, leader, doomed, later_s, CHAIN_LOOKS_MAX)
        return leader.name

    def _crash_after(self, leader: SimulatedNode, doomed: Sequence[SimulatedNode], later_s: float, looks: int) -> None:
        """Soon after the first of them is down; in any case after a while."""
        if all(node.life for node in doomed) and looks:
            self.later(CHAIN_LOOK_S, self._crash_after, leader, doomed, later_s, looks - 1)
        else:
            self.later(later_s, leader.crash, "killed in a chain", 5.0)

    def leave(self) -> str:
        node = self.any_node()
        node.leave()
        return node.name

    def pause(self) -> str:
        node, which, seconds = (
            self.any_node(),
            self.dice.choice(["both", "both", "node", "log"]),
            self.dice.choice(PAUSES_S),
        )
        seconds *= self.dice.uniform(0.8, 1.2)
        node.pause(which, seconds)
        if which != "node" and seconds > SILENCE_S:
            self.cluster.loop.call_later(SILENCE_S, self.cluster.network.silent, node.name, context=WORLD)
        return f"{node.name} {which} {seconds:.1f}s"

    def partition(self) -> str:
        side = {name for name in self.cluster.members if self.dice.random() < 0.5}
        seconds = self.dice.choice(CUTS_S)
        self.cluster.network.cut_links(self.links(lambda one, other: (one in side) != (other in side)), seconds)
        return f"{sorted(side)} {seconds}s"

    def isolate(self) -> str:
        node, seconds = self.any_node(), self.dice.choice(CUTS_S)
        self.cluster.network.cut_links(self.links(lambda one, other: node.name in (one, other)), seconds)
        return f"{node.name} {seconds}s"

    def one_way(self) -> str:
        """It is heard and does not hear, or the other way round."""
        node, seconds, deaf = self.any_node(), self.dice.choice(CUTS_S), self.dice.random() < 0.5
        self.cluster.network.cut_links(self.links(lambda one, other: (other if deaf else one) == node.name), seconds)
        return f"{node.name} {'deaf' if deaf else 'dumb'} {seconds}s"

    def reset(self) -> str:
        self.cluster.network.lose_one(self.dice)
        return ""

    def slow_disk(self) -> str:
        node, slow_s, seconds = self.any_node(), self.dice.choice([0.05, 0.3, 2.0, 8.0]), self.dice.choice([1.0, 5.0])
        if node.log is not None:
            node.log.slow_s = slow_s
            self.cluster.loop.call_later(seconds, _quicken, node.log, context=WORLD)
        return f"{node.name} +{slow_s}s for {seconds}s"

    def clock(self) -> str:
        """Its wall clock is set, or drifts away. Of clocks that are far off there is one at a time: a majority of them
        would be right."""
        node, by_s, drifts = self.any_node(), self.dice.choice(JUMPS_S), self.dice.random() < 0.2
        if abs(by_s) > NEAR_S:
            by_s += math.copysign(APART_S * list(self.cluster.nodes).index(node.name), by_s)
            self._far_off = node
            for other in self.cluster.nodes.values():
                other.clock.offset_s = max(min(other.clock.offset_s, NEAR_S), -NEAR_S)
        if drifts:
            for second in range(DRIFTS_FOR_S):
                self.later(float(second), self._drift, node, by_s * (second + 1) / DRIFTS_FOR_S)
        else:
            node.clock.offset_s = by_s
        return f"{node.name} {by_s:+}s{' by and by' if drifts else ''}"

    def _drift(self, node: SimulatedNode, to_s: float) -> None:
        if abs(to_s) <= NEAR_S or self._far_off is node:
            node.clock.offset_s = to_s


def _quicken(log: object) -> None:
    log.slow_s = 0.0  # type: ignore[attr-defined]


KINDS: dict[str, Callable[[Faults], str]] = {
    "kill": Faults.kill,
    "kill-all": Faults.kill_all,
    "kill-chain": Faults.kill_chain,
    "leave": Faults.leave,
    "pause": Faults.pause,
    "partition": Faults.partition,
    "isolate": Faults.isolate,
    "one-way": Faults.one_way,
    "reset": Faults.reset,
    "slow-disk": Faults.slow_disk,
    "clock": Faults.clock,
    "freeze": freeze,
    "strobe": strobe,
    "wipe": wipe,
    "wipe-chain": wipe_chain,
    "damage": damage,
    "disk": disk,
    "slow-targets": slow_targets,
    "target": target,
    "echo": echo,
    "transfer": transfer,
    "rolling": rolling,
    "flap": flap,
    "swizzle": swizzle,
    "ring": ring,
    "bridge": bridge,
    "lag": lag,
    "narrow": narrow,
    "old-socket": old_socket,
    "reset-storm": reset_storm,
    "worker": worker,
}


_LASTS = re.compile(r"(\d+(?:\.\d+)?)s")


def _fault_of(at_s: float, what: str, members: Sequence[str]) -> Fault:
    """The words of a fault say whom it hits, right after its kind, and how long it lasts, at the end."""
    _, *words = what.split()
    whom = [word for word in words if word in members]
    lasts = _LASTS.fullmatch(words[-1]) if words else None
    return Fault(
        at_s=at_s,
        description=what,
        node=whom[0] if whom and whom == words[:1] else None,
        until_s=None if lasts is None else at_s + float(lasts[1]),
    )
