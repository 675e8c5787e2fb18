"""Fault injection for the Raft simulator."""

import contextlib
import shutil
from typing import TYPE_CHECKING

from raftlog.base.errors import MembershipChangeBusy, MembershipChangeRejected
from tests.support.raftlog.machine import BEFORE_COMMIT, CRASH_POINTS, NOW

if TYPE_CHECKING:
    from tests.support.raftlog.simulator import Simulator


class Faults:
    def __init__(self, simulator: Simulator) -> None:
        self._simulator = simulator
        self._rng = simulator.fault_rng
        self.member_changes = 0
        self._stale: str | None = None

    def start(self) -> None:
        self._simulator.after(self._rng.expovariate(1 / self._simulator.plan.fault_every_s), self.inject)
        self.change_member()
        if self._simulator.plan.stale_disks:
            self._simulator.after(2.0, self.save_disk)
        if self._simulator.plan.slow_disks:
            self.change_disk_speeds()

    def change_disk_speeds(self) -> None:
        if not self._simulator.healing:
            self._simulator.after(self._rng.uniform(1.0, 6.0), self.change_disk_speeds)
            for machine in self._simulator.machines.values():
                machine.slow_s = self._rng.choice([0.0, 0.0, 0.2, 0.7, 1.4, 4.0])

    def change_member(self) -> None:
        """Request a random membership change on every node, so that any node that believes it leads will try."""
        simulator = self._simulator
        if simulator.healing or simulator.plan.member_every_s is None:
            return
        simulator.after(self._rng.expovariate(1 / simulator.plan.member_every_s), self.change_member)
        for machine in simulator.machines.values():
            if machine.node is not None and not machine.stepping:
                name = self._rng.choice(simulator.members)
                with contextlib.suppress(MembershipChangeBusy, MembershipChangeRejected):
                    machine.node.change_member(name, None if name in machine.node.status.members else f"{name}:1")
                    self.member_changes += 1
                    simulator.wake(machine)

    def save_disk(self) -> None:
        """Copy a node's disk and put the copy back later. One node at a time, because a majority must keep its data."""
        simulator = self._simulator
        if simulator.healing:
            return
        simulator.after(self._rng.uniform(2.0, 4.0), self.save_disk)
        if self._stale is None and all(machine.is_healthy for machine in simulator.machines.values()):
            self._stale = self._rng.choice(simulator.members)
            shutil.copytree(simulator.root / self._stale, simulator.root / "copy")
            simulator.after(self._rng.uniform(0.0, 2.0), self._put_back)

    def _put_back(self) -> None:
        """Roll the disk back once every other node can know, which is when Raft's guarantees must hold."""
        simulator, name = self._simulator, self._stale
        assert name is not None
        if simulator.healing:
            return
        if not all(simulator.knows_of_later_writes(other, name) for other in simulator.members if other != name):
            simulator.after(0.01, self._put_back)
            return
        simulator.crash(name)
        shutil.rmtree(simulator.root / name)
        (simulator.root / "copy").rename(simulator.root / name)
        simulator.machines[name].is_suspect, self._stale = True, None

    def inject(self) -> None:
        if self._simulator.healing:
            return
        fault = self._rng.choice(
            [
                self.crash,
                self.crash_leader,
                self.crash_all,
                self.crash_quorum,
                self.partition,
                self.cut,
                self.deafen_leader,
                self.deafen,
                self.mute_leader,
                self.lose_connection,
                self.pause,
                self.start_transfer,
            ]
        )
        fault()
        self._simulator.after(self._rng.expovariate(1 / self._simulator.plan.fault_every_s), self.inject)

    def crash(self) -> None:
        self.schedule_crash(self._rng.choice(self._simulator.members), self._rng.choice(CRASH_POINTS))

    def crash_leader(self) -> None:
        self.schedule_crash(self._leader(), self._rng.choice(CRASH_POINTS))

    def crash_all(self) -> None:
        crash_point = self._rng.choice(CRASH_POINTS)
        for name in self._simulator.members:
            self.schedule_crash(name, crash_point)

    def crash_quorum(self) -> None:
        """Isolate one node, then crash the other followers in mid-tick and the leader for longer.

        Everything that the leader acknowledged must be on the disks of the nodes that return.
        """
        leader = self._leader()
        bystander = self._rng.choice([name for name in self._simulator.members if name != leader] or [leader])
        links = {(bystander, name) for name in self._simulator.members} | {
            (name, bystander) for name in self._simulator.members
        }
        self._simulator.network.cut_for(links, self._rng.choice([0.5, 1.5]))
        moment = self._rng.uniform(0.0, 0.5)
        for name in self._simulator.members:
            if name not in (leader, bystander):
                self._simulator.after(moment, self.schedule_crash, name, BEFORE_COMMIT)
        self._simulator.after(moment + self._rng.uniform(0.0, 0.2), self._simulator.crash, leader, 4.0)

    def schedule_crash(self, name: str, crash_point: str) -> None:
        machine = self._simulator.machines[name]
        if machine.node is None:
            return
        if crash_point == NOW:
            self._simulator.crash(name)
        else:
            machine.crash_point = crash_point

    def _leader(self) -> str:
        """Return the known leader with the highest term, or the first node if there is none."""
        nodes = [machine.node for machine in self._simulator.machines.values() if machine.node is not None]
        leaders = [(node.status.term, node.status.leader) for node in nodes if node.status.leader is not None]
        return max(leaders)[1] if leaders else self._simulator.members[0]

    def partition(self) -> None:
        side = {name for name in self._simulator.members if self._rng.random() < 0.5}
        links = {(a, b) for a in self._simulator.members for b in self._simulator.members if (a in side) != (b in side)}
        self._simulator.network.cut_for(links, self._rng.choice([0.3, 2.0, 6.0]))

    def cut(self) -> None:
        one, other = self._rng.choice(self._simulator.members), self._rng.choice(self._simulator.members)
        if one != other:
            self._simulator.network.cut_for({(one, other)}, self._rng.choice([0.3, 2.0, 6.0]))

    def deafen_leader(self) -> None:
        """Delay responses to the leader while its heartbeats still arrive."""
        leader = self._leader()
        deaf_to = [name for name in self._simulator.members if name != leader and self._rng.random() < 0.8]
        self._simulator.network.cut_for({(name, leader) for name in deaf_to}, self._rng.choice([0.3, 2.0, 3.5]))

    def deafen(self) -> None:
        """Stop a random node from receiving, from all peers or only from the leader."""
        deaf = self._rng.choice(self._simulator.members)
        unheard = self._rng.choice([set(self._simulator.members), {self._leader()}]) - {deaf}
        self._simulator.network.cut_for({(name, deaf) for name in unheard}, self._rng.choice([1.0, 3.5, 8.0]))

    def mute_leader(self) -> None:
        """Stop the leader's messages from reaching some peers."""
        leader = self._leader()
        deaf = [name for name in self._simulator.members if name != leader and self._rng.random() < 0.7]
        self._simulator.network.cut_for({(leader, name) for name in deaf}, self._rng.choice([0.3, 2.0, 6.0]))

    def lose_connection(self) -> None:
        if self._simulator.network.connections:
            self._simulator.network.lose(
                self._simulator.network.connections[self._rng.choice(sorted(self._simulator.network.connections))]
            )

    def pause(self) -> None:
        machine = self._simulator.machines[self._rng.choice(self._simulator.members)]
        machine.busy_until = self._simulator.now + self._rng.choice([0.2, 1.0, 4.0])
        self._simulator.note("pause", machine.name)

    def start_transfer(self) -> None:
        """Request a leadership transfer, possibly to an unreachable node."""
        machine = self._simulator.machines[self._leader()]
        if machine.node is not None and not machine.stepping:
            machine.node.transfer(self._rng.choice([None, *self._simulator.members]))
            self._simulator.note("transfer", machine.name)
            self._simulator.wake(machine)
