"""The simulator's faults and the injector that schedules them.

Each fault is a function that takes the injector, draws all its parameters at once, and returns a description. Its
generator is seeded from the seed and the fault's number, so omitting faults (`Plan.only`) does not change the others.
"""

import math
import random
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from chaos.history.events import Claimed, Fault
from chaos.sim.environment.disk import CORRUPTIONS, DISK_FAULTS
from chaos.sim.environment.network import CONNECTION_TIMEOUT_S, NO_PROCESS, Link
from chaos.sim.environment.targets import REFUSALS, TARGET_CRASH_POINTS
from chaos.sim.environment.world import World
from chaos.sim.hosts.host import Host
from chaos.sim.hosts.node import SimulatedNode
from chaos.sim.hosts.raft_process import BEFORE_APPEND, EDGES, MOMENTS, CrashPoint, RaftProcess
from chaos.sim.hosts.task_worker import SimulatedTaskWorker
from chaos.sim.hosts.worker import SimulatedWorker
from chaos.workload.jobs import ABSENT_S, ABSENT_TAGGED
from executor.http.dialer import CONNECT_TIMEOUT_S
from statemachine.model.records import AttemptOutcome
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import Finish

HEAL_DELAY_S_MAX = 16.0
"""Maximum time between the last fault and healing."""
DURATIONS_S = (1.0, 4.0, 10.0)
ROLLING_POLL_S = 0.25
ROLLING_WAIT_S_MAX = 30.0
"""Seconds after which a rolling restart moves on, even if the previous node is not back."""
IMMEDIATE_KILL_RATE = 0.25
PAUSES_S = (0.2, 1.0, 3.0, 5.0, 7.0, 12.0)
"""Pause durations, chosen to fall just below and above the Raft and session timeouts."""
CHAIN_POLL_S = 0.01
CHAIN_POLLS_MAX = 70

CUTS_S = (0.1, 1.0, 3.0, 8.0, 15.0)
NETWORK_FAULTS_S = (1.0, 4.0, 10.0)
LAGS_S = (0.1, 0.4, 1.0)
"""Added delays: above the heartbeat interval, near the election timeout, and above the check-quorum limit."""
BYTES_PER_S = (2_000.0, 20_000.0, 200_000.0)
SLOW_COMMITS_S = (0.4, 0.7, 1.4, 3.0)
"""Added commit durations. A commit is two syncs."""

SMALL_OFFSET_S_MAX = 3.0
JUMPS_S = tuple(sign * by_s for sign in (1, -1) for by_s in (0.2, 1.0, 3.0, 10.0, 60.0, 3600.0, 365 * 24 * 3600.0))
"""Clock offsets, from below the correction threshold up to a year."""
OFFSET_SPACING_S = 10.0
"""Minimum difference between large clock offsets. Peers briefly remember a node's wrong clock after it is corrected, so
the same offset on a second node could form a majority.
"""
STEPS_S = tuple(sign * by_s for sign in (1, -1) for by_s in (200.0, 7200.0, 400 * 24 * 3600.0))
"""Shared clock steps. None cancels one of JUMPS_S."""
STEP_DURATIONS_S = (1.0, 4.0, 12.0, 60.0)
STEP_STAGGERS_S = (0.0, 0.0, 0.3, 3.0)
STEP_POLL_S = 0.05
DRIFT_S = 8
CLOCK_GLITCHES_S = (0.2, 1.0, 3.0)

TARGET_SLOWDOWN = 100.0
NO_EGRESS_S = (1.0, 10.0, 30.0)
ZOMBIE_RATE = 0.5
"""Probability that a run's second or later claim is followed by a report under the previous fencing token. Faults
alone rarely reach the fencing check.
"""

LEARNER = "l1"
WORKER_CUTS_S = (0.3, 3.0, 9.0)
WORKER_PAUSES_S = (0.5, 4.0, 9.0)
REMOVAL_RATE = 0.4
"""Probability that a `learner` fault removes the learner permanently, if the plan allows that."""
LEARNER_FAULTS = ("is killed", "is restarted", "is paused", "is cut off", "loses its disk")
TASK_WORKER_AWAY_S = (0.5, 6.0, 14.0)
WORKER_FAULTS = (
    *("is killed", "is killed in a call", "is removed", "reboots", "is restarted", "is paused", "is cut off"),
    *("is cut off from its member", "has its member killed", "has its member paused", "has its token revoked"),
    *("has a wrong clock", "is paused", "is cut off"),
)
"""The faults of a stateless worker. Those that test its leases are listed twice."""

_DURATION = re.compile(r"(\d+(?:\.\d+)?)s")


class FaultInjector:
    """The simulator's nemesis: schedules the faults of a plan and injects them."""

    def __init__(
        self, world: World, nodes: Mapping[str, SimulatedNode], workers: Mapping[str, SimulatedWorker]
    ) -> None:
        self.world = world
        self.nodes = nodes
        self.workers = workers
        self.task_workers: list[SimulatedTaskWorker] = []
        self.rng = self.world.rng("fault", "none yet")
        """Random generator of the current fault. Do not use it in a delayed step: the next fault replaces it."""
        self.skewed_node: SimulatedNode | None = None
        """The only node whose wall clock may have a large offset."""
        self.injected: list[Fault] = []

    def start(self, done: Callable[[], None]) -> None:
        """Schedule the plan's faults, and a call of `done` after the last one."""
        plan = self.world.plan
        at_s = 0.0
        for number in range(1, plan.steps + 1):
            rng = self.world.rng("fault", number)
            at_s += rng.expovariate(1 / plan.fault_every_s)
            if plan.only is None or number in plan.only:
                self.world.loop.call_later(at_s, self._inject, number, rng, context=NO_PROCESS)
        # Wait before healing, so that the last faults can take effect.
        rest_s = self.world.rng("fault", "the last").uniform(2.0, HEAL_DELAY_S_MAX)
        self.world.loop.call_later(at_s + rest_s, done, context=NO_PROCESS)

    def _inject(self, number: int, rng: random.Random) -> None:
        self.rng = rng
        kind = rng.choice(self.world.plan.faults)
        description = KINDS[kind](self)
        self.injected.append(_parse_fault(self.world.loop.time(), f"{kind} {description}".strip(), self.world.members))
        self.world.trace_event("fault", number, kind, description)

    def later(self, delay_s: float, act: Callable[..., None], *args: Any) -> None:
        """Schedule a later step of a fault. It is skipped if the cluster has been healed by then."""

        def maybe() -> None:
            if not self.world.is_healed:
                act(*args)

        self.world.loop.call_later(delay_s, maybe, context=NO_PROCESS)

    def pick_node(self) -> SimulatedNode:
        """Pick the leader half of the time, otherwise a random member.

        It always draws the same random numbers, so the fault's other parameters do not depend on who leads.
        """
        prefer_leader, which, name = self.rng.random() < 0.5, self.rng.random(), self.rng.choice(self.world.members)
        leaders = [node for node in self.nodes.values() if node.is_leader]
        if leaders and prefer_leader:
            return leaders[int(which * len(leaders))]
        return self.nodes[name]

    def links(self, apart: Callable[[str, str], bool]) -> set[Link]:
        """Return the directed links between members for which `apart(source, target)` is true."""
        members = self.world.members
        return {(one, other) for one in members for other in members if one != other and apart(one, other)}

    def cut_off(self, name: str, seconds: float, peers: Sequence[str] = ()) -> None:
        """Cut the links in both directions between a host and `peers` (default: all members)."""
        others = [peer for peer in peers or self.world.members if peer != name]
        self.world.network.cut_links({link for peer in others for link in ((name, peer), (peer, name))}, seconds)

    def draw_crash_point(self) -> CrashPoint | None:
        """Pick the point at which a node crashes, or None to crash it immediately."""
        immediate = self.rng.random() < IMMEDIATE_KILL_RATE
        point = CrashPoint(self.rng.choice(EDGES), self.rng.choice(MOMENTS))
        return None if immediate else point

    def race_with_zombie(self, claim: Claimed) -> None:
        """With probability ZOMBIE_RATE, have a random node report a result under the claim's previous fencing token.

        Pauses and partitions rarely produce this order, because a node that loses its lease discards its results.
        Fencing must not depend on that, so every seed injects such reports until the faults are healed.
        """
        if claim.token == 1 or self.world.is_healed:
            return
        rng = self.world.rng("zombie", claim.run_id, claim.token)
        if rng.random() < ZOMBIE_RATE:
            node = self.nodes[rng.choice(self.world.members)]
            now_ms = node.clock.command_ms()
            report = Finish(
                now_ms=now_ms,
                run_id=claim.run_id,
                token=claim.token - 1,
                outcome=rng.choice([AttemptOutcome.SUCCEEDED, AttemptOutcome.FAILED]),
                started_ms=now_ms,
                finished_ms=now_ms,
            )
            node.propose_again(encode_command(report), event="zombie")


def _parse_fault(at_s: float, description: str, members: Sequence[str]) -> Fault:
    """Parse a fault's description: the second word may name its node, and the last may give its duration."""
    _, *words = description.split()
    named = [word for word in words if word in members]
    duration = _DURATION.fullmatch(words[-1]) if words else None
    return Fault(
        at_s=at_s,
        description=description,
        node=named[0] if named and named == words[:1] else None,
        until_s=None if duration is None else at_s + float(duration[1]),
    )


# Processes


def kill(faults: FaultInjector) -> str:
    """Kill a node, at once or in the middle of a write."""
    node, point = faults.pick_node(), faults.draw_crash_point()
    node.kill_at(point)
    return f"{node.name} {point or 'immediately'}"


def kill_all(faults: FaultInjector) -> str:
    """Kill all nodes, as in a power failure."""
    point = faults.draw_crash_point()
    for node in faults.nodes.values():
        node.kill_at(point)
    return str(point or "immediately")


def kill_chain(faults: FaultInjector) -> str:
    """Kill followers before they save a write, then the leader.

    One follower is isolated first.

    The leader stays down, so every write that it acknowledged must be on the disks of the followers that restart.
    """
    leader = faults.pick_node()
    others = [name for name in faults.world.members if name != leader.name]
    bystander = faults.rng.choice(others)
    faults.cut_off(bystander, 1.5)
    moment_s, later_s = faults.rng.uniform(0.0, 0.5), faults.rng.uniform(0.0, 0.2)
    crashing = [faults.nodes[name] for name in others if name != bystander]
    for node in crashing:
        faults.later(moment_s, node.kill_at, BEFORE_APPEND)
    faults.later(moment_s, _crash_after, faults, leader, crashing, later_s, CHAIN_POLLS_MAX)
    return leader.name


def _crash_after(
    faults: FaultInjector, leader: SimulatedNode, crashing: Sequence[SimulatedNode], later_s: float, polls_left: int
) -> None:
    """Kill the leader soon after the first victim is down, or when the polls run out."""
    if all(node.incarnation for node in crashing) and polls_left:
        faults.later(CHAIN_POLL_S, _crash_after, faults, leader, crashing, later_s, polls_left - 1)
    else:
        faults.later(later_s, leader.crash, "killed in a chain", 5.0)


def absent_tagged(faults: FaultInjector) -> str:
    """Stop the only node that some jobs may run on.

    It stays down for much longer than the jobs' misfire grace period.
    """
    node = faults.nodes[faults.world.members[-1]]
    node.crash("absent", ABSENT_S)
    return f"{node.name} for {ABSENT_S}s"


def leave(faults: FaultInjector) -> str:
    """Restart a node gracefully, as with SIGTERM."""
    node = faults.pick_node()
    node.drain()
    return node.name


def pause(faults: FaultInjector) -> str:
    """Suspend a node, or one of its processes, as with SIGSTOP."""
    node, which, seconds = (
        faults.pick_node(),
        faults.rng.choice(["both", "both", "node", "log"]),
        faults.rng.choice(PAUSES_S),
    )
    seconds *= faults.rng.uniform(0.8, 1.2)
    node.pause(which, seconds)
    if which != "node" and seconds > CONNECTION_TIMEOUT_S:
        faults.world.loop.call_later(CONNECTION_TIMEOUT_S, faults.world.network.time_out, node.name, context=NO_PROCESS)
    return f"{node.name} {which} {seconds:.1f}s"


def rolling(faults: FaultInjector) -> str:
    """Restart all nodes gracefully, one at a time."""
    order = faults.rng.sample(faults.world.members, len(faults.world.members))
    _roll(faults, order)
    return " ".join(order)


def _roll(faults: FaultInjector, order: list[str]) -> None:
    node = faults.nodes[order[0]]
    node.drain()
    _roll_when_back(faults, order, node.starts, faults.world.loop.time() + ROLLING_WAIT_S_MAX)


def _roll_when_back(faults: FaultInjector, order: list[str], starts: int, until_s: float) -> None:
    node, rest = faults.nodes[order[0]], order[1:]
    back = node.starts > starts and node.node is not None
    if not rest:
        return
    if back or faults.world.loop.time() > until_s:
        _roll(faults, rest)
    else:
        faults.later(ROLLING_POLL_S, _roll_when_back, faults, order, starts, until_s)


def transfer(faults: FaultInjector) -> str:
    """Hand leadership to another node repeatedly."""
    times, every_s = faults.rng.randint(3, 10), faults.rng.choice([0.3, 1.0])
    for number in range(times):
        faults.later(number * every_s, _transfer_leadership, faults)
    return f"{times} times every {every_s}s"


def _transfer_leadership(faults: FaultInjector) -> None:
    for node in faults.nodes.values():
        if node.is_leader:
            node.transfer_leadership()


# Network


def partition(faults: FaultInjector) -> str:
    """Split the network into two random groups of nodes."""
    side = {name for name in faults.world.members if faults.rng.random() < 0.5}
    seconds = faults.rng.choice(CUTS_S)
    faults.world.network.cut_links(faults.links(lambda one, other: (one in side) != (other in side)), seconds)
    return f"{sorted(side)} {seconds}s"


def isolate(faults: FaultInjector) -> str:
    """Cut one node off from the network."""
    node, seconds = faults.pick_node(), faults.rng.choice(CUTS_S)
    faults.cut_off(node.name, seconds)
    return f"{node.name} {seconds}s"


def one_way(faults: FaultInjector) -> str:
    """Let one node only send, or only receive."""
    node, seconds, inbound = faults.pick_node(), faults.rng.choice(CUTS_S), faults.rng.random() < 0.5
    faults.world.network.cut_links(faults.links(lambda one, other: (other if inbound else one) == node.name), seconds)
    return f"{node.name} {'inbound' if inbound else 'outbound'} {seconds}s"


def flap(faults: FaultInjector) -> str:
    """Disconnect and reconnect a node repeatedly."""
    node, times = faults.pick_node(), faults.rng.randint(3, 12)
    one_way = faults.rng.random() < 0.3
    links = faults.links(lambda one, other: node.name == one or (node.name == other and not one_way))
    at_s = 0.0
    for _ in range(times):
        down_s = faults.rng.uniform(0.05, 1.5)
        faults.later(at_s, faults.world.network.cut_links, links, down_s)
        at_s += down_s + faults.rng.uniform(0.05, 1.0)
    return f"{node.name} {times} times"


def swizzle(faults: FaultInjector) -> str:
    """Disconnect several nodes, and reconnect them in any order.

    FoundationDB calls this swizzle-clogging.
    """
    count = faults.rng.randint(2, len(faults.world.members))
    names = faults.rng.sample(faults.world.members, count)
    frees_s = [2.0 + faults.rng.uniform(0.0, 4.0) for _ in names]
    for step, (name, free_s) in enumerate(zip(names, frees_s, strict=True)):
        clogged_s = step * 0.5
        links = faults.links(lambda one, other, name=name: name in (one, other))  # type: ignore[misc]
        faults.later(clogged_s, faults.world.network.cut_links, links, free_s - clogged_s)
    return " ".join(names)


def ring(faults: FaultInjector) -> str:
    """Let each node reach only its neighbours.

    Each node then sees a different majority.
    """
    members = faults.rng.sample(faults.world.members, len(faults.world.members))
    reach = (len(members) // 2) // 2 or 1
    place = {name: number for number, name in enumerate(members)}

    def apart(one: str, other: str) -> bool:
        steps = abs(place[one] - place[other])
        return min(steps, len(members) - steps) > reach

    seconds = faults.rng.choice(NETWORK_FAULTS_S)
    faults.world.network.cut_links(faults.links(apart), seconds)
    return f"{' '.join(members)} {seconds}s"


def bridge(faults: FaultInjector) -> str:
    """Split the network, but let one node reach both halves."""
    members = faults.rng.sample(faults.world.members, len(faults.world.members))
    middle = len(members) // 2
    left, right = set(members[:middle]), set(members[middle + 1 :])

    def apart(one: str, other: str) -> bool:
        return (one in left and other in right) or (one in right and other in left)

    seconds = faults.rng.choice(NETWORK_FAULTS_S)
    faults.world.network.cut_links(faults.links(apart), seconds)
    return f"{' '.join(members)} {seconds}s"


def lag(faults: FaultInjector) -> str:
    """Delay the messages between some nodes."""
    links, where = _some_links(faults)
    by_s, seconds = faults.rng.choice(LAGS_S), faults.rng.choice(NETWORK_FAULTS_S)
    faults.world.network.delay_links(links, by_s, seconds)
    return f"{where} +{by_s}s for {seconds}s"


def narrow(faults: FaultInjector) -> str:
    """Limit the bandwidth between some nodes."""
    links, where = _some_links(faults)
    rate, seconds = faults.rng.choice(BYTES_PER_S), faults.rng.choice(NETWORK_FAULTS_S)
    faults.world.network.throttle_links(links, rate, seconds)
    return f"{where} {rate:.0f} B/s for {seconds}s"


def _some_links(faults: FaultInjector) -> tuple[set[Link], str]:
    node, everywhere = faults.pick_node(), faults.rng.random() < 0.4
    if everywhere:
        return faults.links(lambda one, other: True), "everywhere"
    return faults.links(lambda one, other: node.name in (one, other)), node.name


def reset(faults: FaultInjector) -> str:
    """Reset one connection."""
    faults.world.network.reset_random(faults.rng)
    return ""


def reset_storm(faults: FaultInjector) -> str:
    """Reset many connections within three seconds."""
    times = faults.rng.randint(3, 15)
    for pick in [faults.rng.random() for _ in range(times)]:
        faults.later(pick * 3.0, faults.world.network.reset_nth, pick)
    return f"{times} times"


def old_socket(faults: FaultInjector) -> str:
    """Deliver messages from a connection that was replaced."""
    faults.world.network.replay_old_connection(faults.rng)
    return ""


# Disks


def slow_disk(faults: FaultInjector) -> str:
    """Slow down one node's disk."""
    node, slow_s, seconds = faults.pick_node(), faults.rng.choice([0.05, 0.3, 2.0, 8.0]), faults.rng.choice([1.0, 5.0])
    if node.raft is not None:
        node.raft.slow_s = slow_s
        faults.world.loop.call_later(seconds, _restore_disk_speed, node.raft, context=NO_PROCESS)
    return f"{node.name} +{slow_s}s for {seconds}s"


def slow_disks(faults: FaultInjector) -> str:
    """Slow down every node's disk."""
    slow_s, seconds = faults.rng.choice(SLOW_COMMITS_S), faults.rng.choice([5.0, 15.0])
    for name in faults.world.members:
        if (raft := faults.nodes[name].raft) is not None:
            raft.slow_s = slow_s
            faults.world.loop.call_later(seconds, _restore_disk_speed, raft, context=NO_PROCESS)
    faults.world.trace_event("slow disks", slow_s)
    return f"+{slow_s}s for {seconds}s"


def _restore_disk_speed(raft: RaftProcess) -> None:
    raft.slow_s = 0.0


def disk(faults: FaultInjector) -> str:
    """Make a node's disk writes fail for a while."""
    node, disk_fault, seconds = faults.pick_node(), faults.rng.choice(DISK_FAULTS), faults.rng.choice(DURATIONS_S)
    node.machine.disk_fault = disk_fault
    faults.later(seconds, _clear_disk_fault, node)
    return f"{node.name} {disk_fault} for {seconds}s"


def _clear_disk_fault(node: SimulatedNode) -> None:
    node.machine.disk_fault = None


def wipe(faults: FaultInjector) -> str:
    """Replace a node's disk with an empty one."""
    node = faults.pick_node()
    return f"{node.name}{_if_allowed(faults, node.replace_disk)}"


def wipe_chain(faults: FaultInjector) -> str:
    """Erase a node's disk during a partition, and crash others.

    A minority is isolated, and the erased and crashed nodes are the majority.

    The acknowledged writes then exist only on the crashed nodes, so the remaining nodes must not elect a leader.
    """
    leader = faults.pick_node()
    others = [name for name in faults.world.members if name != leader.name]
    order = faults.rng.sample(others, len(others))
    bystanders, (wiped, *rest) = order[: len(order) // 2], order[len(order) // 2 :]
    moment_s = faults.rng.uniform(0.2, 1.2)
    if not _all_disks_intact(faults):
        return "skipped"
    faults.nodes[wiped].machine.wipe_pending = True
    cut = faults.links(lambda one, other: (one in bystanders) != (other in bystanders))
    faults.world.network.cut_links(cut, moment_s + 0.3)
    for name in (leader.name, *rest):
        faults.later(moment_s, faults.nodes[name].crash, "killed in a chain", 5.0)
    faults.later(moment_s, faults.nodes[wiped].replace_disk)
    return f"{wiped}, leader {leader.name}"


def damage(faults: FaultInjector) -> str:
    """Corrupt a stopped node's database.

    The node must fail to start; its disk is then replaced.
    """
    node, how = faults.pick_node(), faults.rng.choice(CORRUPTIONS)
    return f"{node.name} {how}{_if_allowed(faults, lambda: node.damage_disk(how))}"


def _if_allowed(faults: FaultInjector, act: Callable[[], None]) -> str:
    """Run `act` only if all disks are intact: losing a second disk could destroy a committed write."""
    if _all_disks_intact(faults):
        act()
        return ""
    return " skipped"


def _all_disks_intact(faults: FaultInjector) -> bool:
    return all(faults.nodes[name].is_disk_intact for name in faults.world.members)


# Clocks


def clock(faults: FaultInjector) -> str:
    """Set a node's clock wrong, at once or gradually.

    Only one clock is far off at a time.
    """
    node, by_s, drifts = faults.pick_node(), faults.rng.choice(JUMPS_S), faults.rng.random() < 0.2
    if abs(by_s) > SMALL_OFFSET_S_MAX:
        by_s += math.copysign(OFFSET_SPACING_S * list(faults.nodes).index(node.name), by_s)
        faults.skewed_node = node
        for other in faults.nodes.values():
            other.clock.offset_s = max(min(other.clock.offset_s, SMALL_OFFSET_S_MAX), -SMALL_OFFSET_S_MAX)
    if drifts:
        for second in range(DRIFT_S):
            faults.later(float(second), _drift, faults, node, by_s * (second + 1) / DRIFT_S)
    else:
        node.clock.offset_s = by_s
    return f"{node.name} {by_s:+}s{' gradually' if drifts else ''}"


def _drift(faults: FaultInjector, node: SimulatedNode, to_s: float) -> None:
    if abs(to_s) <= SMALL_OFFSET_S_MAX or faults.skewed_node is node:
        node.clock.offset_s = to_s


def clock_step(faults: FaultInjector) -> str:
    """Set most or all clocks wrong by the same amount.

    It steps the clocks of all hosts, or of a majority of the members, and later corrects them.
    """
    rng, members = faults.rng, faults.world.members
    by_s, seconds, stagger_s = rng.choice(STEPS_S), rng.choice(STEP_DURATIONS_S), rng.choice(STEP_STAGGERS_S)
    majority, is_everyone = rng.sample(members, len(members) // 2 + 1), rng.random() < 0.6
    everyone: list[Host] = [*faults.nodes.values(), *faults.workers.values()]
    if any(host.clock.step_s for host in everyone):
        return "skipped"
    hosts = [host for host in everyone if is_everyone or host.name in majority]
    _hold_step(faults, hosts, by_s, faults.world.loop.time(), stagger_s, seconds)
    return f"{'all' if is_everyone else '+'.join(majority)} {by_s:+}s for {seconds}s"


def _hold_step(
    faults: FaultInjector, hosts: Sequence[Host], by_s: float, from_s: float, stagger_s: float, seconds: float
) -> None:
    """Keep the step until it ends, or until most members have restarted: they would take it for an outage."""
    passed_s, members = faults.world.loop.time() - from_s, [faults.nodes[name] for name in faults.world.members]
    keepers = sum(member.node is not None and member.node.skews.reading().time_ms is not None for member in members)
    lasts = passed_s < seconds and 2 * keepers > len(members)
    for number, host in enumerate(hosts):
        host.clock.step_s = by_s if lasts and passed_s >= number * stagger_s else 0.0
    if lasts:
        faults.later(STEP_POLL_S, _hold_step, faults, hosts, by_s, from_s, stagger_s, seconds)


def freeze(faults: FaultInjector) -> str:
    """Stop a node's clock for a while."""
    node, seconds = faults.pick_node(), faults.rng.choice(CLOCK_GLITCHES_S)
    node.clock.frozen_s = faults.world.loop.time()
    faults.later(seconds, _thaw, node)
    return f"{node.name} {seconds}s"


def _thaw(node: SimulatedNode) -> None:
    node.clock.frozen_s = None


def strobe(faults: FaultInjector) -> str:
    """Make a node's clock jump back and forth."""
    node, by_s, seconds = faults.pick_node(), faults.rng.choice(CLOCK_GLITCHES_S), faults.rng.choice(DURATIONS_S)
    node.clock.strobe_s = by_s
    faults.later(seconds, _stop_strobe, node)
    return f"{node.name} {by_s}s for {seconds}s"


def _stop_strobe(node: SimulatedNode) -> None:
    node.clock.strobe_s = 0.0


# Targets and reports


def slow_targets(faults: FaultInjector) -> str:
    """Make the calls of one node's jobs take 100 times as long."""
    node, seconds = faults.pick_node(), faults.rng.choice(DURATIONS_S)
    node.target_faults.slowdown = TARGET_SLOWDOWN
    faults.later(seconds, _restore_target_speed, node)
    return f"{node.name} for {seconds}s"


def _restore_target_speed(node: SimulatedNode) -> None:
    node.target_faults.slowdown = 1.0


def no_egress(faults: FaultInjector) -> str:
    """Keep one node from connecting to the jobs' targets.

    The node is a member or a worker. Its connections fail at once or after the connect timeout.
    """
    host = faults.rng.choice([*(faults.nodes[name] for name in faults.world.members), *faults.workers.values()])
    seconds, delay_s = faults.rng.choice(NO_EGRESS_S), faults.rng.choice((0.001, CONNECT_TIMEOUT_S))
    faults.world.trace_event("no egress", host.name)
    host.target_faults.connect_fails_after_s = delay_s
    faults.later(seconds, setattr, host.target_faults, "connect_fails_after_s", None)
    return f"{host.name} for {seconds}s"


def destination_down(faults: FaultInjector) -> str:
    """Make the jobs' targets unavailable to every node.

    Connections fail or time out, or a proxy answers in their place.
    """
    seconds, answer = faults.rng.choice(NO_EGRESS_S), faults.rng.choice(list(REFUSALS))
    delay_s = faults.rng.choice((0.001, CONNECT_TIMEOUT_S))
    name, value, description = faults.rng.choice(
        (
            ("connect_fails_after_s", delay_s, f"connections fail after {delay_s}s"),
            ("proxy_answer", answer, f"a proxy answers {answer}"),
        )
    )
    faults.world.trace_event("destination down")
    for host in (*faults.nodes.values(), *faults.workers.values()):
        setattr(host.target_faults, name, value)
        faults.later(seconds, setattr, host.target_faults, name, None)
    return f"{description} for {seconds}s"


def target(faults: FaultInjector) -> str:
    """Kill a node while it calls a job's target."""
    node, edge = faults.pick_node(), faults.rng.choice(TARGET_CRASH_POINTS)
    node.target_faults.crash_point = edge
    return f"{node.name} {edge}"


def echo(faults: FaultInjector) -> str:
    """Send the results of old attempts again.

    They are new proposals, as a node would make after a lost lease or a lost response.
    """
    node, times = faults.pick_node(), faults.rng.randint(1, 20)
    picks = [faults.rng.random() for _ in range(times)]
    reports = faults.world.truth.reports
    for pick in picks:
        if reports:
            node.propose_again(reports[int(pick * len(reports))])
    return f"{node.name} {times} times"


# The learner


def learner(faults: FaultInjector) -> str:
    """Kill, suspend, isolate or erase a non-voting member.

    It may also be restarted or, if the plan allows it, removed permanently.
    """
    rng = faults.rng
    which, removable, cut_s, pause_s = (
        rng.choice(LEARNER_FAULTS),
        rng.random() < REMOVAL_RATE,
        rng.choice(WORKER_CUTS_S),
        rng.choice(WORKER_PAUSES_S),
    )
    node = faults.nodes.get(LEARNER)
    if node is None or node.is_removed:
        return "skipped"
    if faults.world.plan.learner_removable and removable:
        node.is_removed = True
        node.crash("killed permanently")
        return f"{LEARNER} is removed"
    if which == "is killed":
        node.crash()
    elif which == "is restarted":
        node.drain()
    elif which == "is paused":
        node.pause("both", pause_s)
        if pause_s > CONNECTION_TIMEOUT_S:
            faults.later(CONNECTION_TIMEOUT_S, faults.world.network.time_out, LEARNER)
    elif which == "is cut off":
        faults.cut_off(LEARNER, cut_s)
    else:
        node.replace_disk()
    return f"{LEARNER} {which}"


# Stateless workers


def worker(faults: FaultInjector) -> str:
    """Disturb a worker, or the node that it is connected to.

    The fault is one of WORKER_FAULTS.

    A task worker is also killed or suspended.
    """
    rng = faults.rng
    which, pick, edge = rng.choice(WORKER_FAULTS), rng.random(), rng.choice(TARGET_CRASH_POINTS)
    cut_s, pause_s, by_s = rng.choice(WORKER_CUTS_S), rng.choice(WORKER_PAUSES_S), rng.choice(JUMPS_S)
    if faults.task_workers:
        victim = rng.choice(faults.task_workers)
        rng.choice((victim.kill, victim.suspend))(rng.choice(TASK_WORKER_AWAY_S))
    if not faults.workers:
        return "skipped"
    node = list(faults.workers.values())[int(pick * len(faults.workers))]
    member = node.member or faults.nodes[faults.world.members[0]]

    match which:
        case "is killed":
            node.crash()
        case "is killed in a call":
            node.target_faults.crash_point = edge
        case "is removed" | "reboots":
            node.is_removed |= which == "is removed"
            node.crash(which)
            node.supervisor.reboot()
        case "is restarted":
            node.drain()
        case "is paused":
            node.pause(pause_s)
        case "is cut off":
            faults.cut_off(node.name, cut_s)
        case "is cut off from its member":
            faults.cut_off(node.name, cut_s, [member.name])
        case "has its member killed":
            member.crash()
        case "has its member paused":
            member.pause("node", pause_s)
        case "has its token revoked":
            node.revoke_token()
        case _:
            node.clock.offset_s = by_s
    return f"{node.name} {which}"


KINDS: dict[str, Callable[[FaultInjector], str]] = {
    "kill": kill,
    "kill-all": kill_all,
    "kill-chain": kill_chain,
    "leave": leave,
    "pause": pause,
    "partition": partition,
    "isolate": isolate,
    "one-way": one_way,
    "reset": reset,
    "slow-disk": slow_disk,
    "slow-disks": slow_disks,
    "clock": clock,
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
    "learner": learner,
    "worker": worker,
    ABSENT_TAGGED: absent_tagged,
    "clock-step": clock_step,
    "no-egress": no_egress,
    "destination-down": destination_down,
}
"""Faults by command-line name. Seeds draw from it by position, so a change alters what existing seeds do."""


def summary_of(kind: str) -> str:
    """Return the first line of a fault's docstring, which the command's help shows."""
    return (KINDS[kind].__doc__ or "").partition("\n")[0]
