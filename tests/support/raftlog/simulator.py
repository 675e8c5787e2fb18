"""A deterministic simulator: real RaftNodes with a virtual clock and a faulty network and disks, all from one seed.

Checks during the run: every node applies the same proposal at each index and reaches the same digest; each term has
at most one leader; a read index covers all earlier acknowledged writes and is visible to a new reader.

Checks after all faults heal: the leader is stable, however slow the network; all nodes have the same digest; every
proposal and read has completed.
"""

import heapq
import random
import shutil
from collections.abc import Callable
from contextlib import closing
from hashlib import blake2b
from pathlib import Path
from typing import Any

from raftlog.base.config import RaftConfig
from raftlog.base.errors import LogCorrupted
from raftlog.base.interface import Proposal, Role
from raftlog.base.messages import Message
from raftlog.replica.ready import Ready
from raftlog.standby import TAKEOVER_S
from raftlog.storage.disk import LmdbDisk
from raftlog.storage.meta import MetaStore
from tests.support.raftlog.faults import Faults
from tests.support.raftlog.machine import AFTER_COMMIT, BEFORE_COMMIT, MAP_BYTES, Machine, Plan
from tests.support.raftlog.network import Network
from tests.support.raftlog.safety_checker import SafetyChecker

HEAL_S = 25.0
"""Time allowed for the cluster to converge after all faults heal."""


class CrashedInApply(Exception):
    """The machine was killed in the middle of a step."""


class SlowApply:
    """A context that lets the simulation run on, for the plan's share of applies, while the step is on the stack."""

    def __init__(self, simulator: Simulator, machine: Machine) -> None:
        self._simulator, self._machine = simulator, machine

    def __enter__(self) -> None:
        simulator, machine = self._simulator, self._machine
        share, node = simulator.plan.slow_apply_share, machine.node
        if not share or simulator.is_applying or simulator.healing or simulator.fault_rng.random() >= share:
            return
        simulator.slow_applies += 1
        simulator.is_applying = machine.stepping = True
        machine.takeover_at = simulator.now + 2 * TAKEOVER_S
        simulator.schedule(machine, machine.takeover_at)
        simulator.run_until(simulator.now + simulator.fault_rng.choice([0.1, 0.3, 2.0]))
        simulator.is_applying = False
        if machine.node is not node:
            raise CrashedInApply
        machine.stepping = False

    def __exit__(self, *failure: object) -> None:
        pass


class Simulator:
    def __init__(self, seed: int, root: Path, *, duration_s: float = 12.0, plan: Plan | None = None) -> None:
        self.seed = seed
        self.root = root
        self.plan = plan or Plan.draw(seed, duration_s)
        self.config = RaftConfig(
            append_batch_bytes=257 * 1024,
            in_flight_bytes_max=self.plan.in_flight_bytes_max,
            log_keep_entries=self.plan.keep_entries,
            snapshot_chunk_bytes=self.plan.chunk_bytes,
        )
        self.now = 0.0
        self.checker = SafetyChecker()
        self.trace = blake2b(digest_size=16)
        self.healing = False
        self.is_applying = False
        self.slow_applies = 0
        self._order = 0
        self._heap: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self.fault_rng = random.Random(f"faults {seed}")
        self._workload = random.Random(f"workload {seed}")
        self._disks = random.Random(f"disks {seed}")
        names = tuple(f"n{number}" for number in range(1, self.plan.size + 1))
        self.members = names
        self.machines = {name: self._machine(name) for name in names}
        self.network = Network(self)
        self.faults = Faults(self)

    def _machine(self, name: str) -> Machine:
        rate = 1.0 + self._disks.uniform(-self.plan.drift, self.plan.drift)
        return Machine(name, self, rate, self._disks.uniform(0.0, 1e6))

    # The event loop.

    def at(self, time: float, action: Callable[..., None], *arguments: Any) -> None:
        self._order += 1
        heapq.heappush(self._heap, (time, self._order, action, arguments))

    def after(self, delay: float, action: Callable[..., None], *arguments: Any) -> None:
        self.at(self.now + delay, action, *arguments)

    def run_until(self, end: float) -> None:
        while self._heap and self._heap[0][0] <= end:
            self.now, _, action, arguments = heapq.heappop(self._heap)
            action(*arguments)
        self.now = max(self.now, end)

    def note(self, *facts: object) -> None:
        self.trace.update(repr((round(self.now, 9), facts)).encode())

    def run(self) -> None:
        """Run the workload with faults, heal them and check convergence. Raises AssertionError on a violation."""
        for name in self.members:
            self.boot(name)
        self.after(self._workload.expovariate(1 / self.plan.propose_every_s), self.propose)
        self.after(self._workload.expovariate(1 / self.plan.read_every_s), self.request_read)
        self.faults.start()
        self.run_until(self.plan.duration_s)
        self.heal_all()
        self.run_until(self.now + HEAL_S / 2)
        leaders = len(self.checker.leaders)
        self.run_until(self.now + HEAL_S / 2)
        assert len(self.checker.leaders) == leaders, "a leader was deposed after all faults healed"
        self.verdict()

    # Machines.

    def boot(self, name: str) -> None:
        machine = self.machines[name]
        if machine.node is not None:
            return
        machine.boot(self.root, self.config, self.members)
        self.note("boot", name, machine.life)
        self.network.boot(name)
        self.wake(machine)

    def wake(self, machine: Machine) -> None:
        """Schedule a step for the machine as soon as it is free."""
        self.schedule(machine, max(self.now, machine.busy_until))

    def schedule(self, machine: Machine, time: float) -> None:
        if time < machine.wake_at:
            machine.wake_at = time
            self.at(time, self.step, machine, machine.life)

    def step(self, machine: Machine, life: int) -> None:
        if machine.node is None or machine.life != life or self.now < machine.wake_at:
            return
        machine.wake_at = float("inf")
        if machine.stepping and self.now < machine.takeover_at:
            self.schedule(machine, machine.takeover_at)
            return
        if self.now < machine.busy_until:
            self.schedule(machine, machine.busy_until)
            return
        try:
            for source, number, message in self.take_inbox(machine):
                machine.node.receive(source, message, connection=number)
            ready = (
                machine.node.step_during_commit() if machine.stepping else machine.node.step(SlowApply(self, machine))
            )
        except CrashedInApply:
            return
        except LogCorrupted as error:
            assert machine.is_suspect, f"{machine.name} has an intact disk but reported: {error}"
            self.crash(machine.name)
            shutil.rmtree(self.root / machine.name)
            machine.rebuilds, machine.is_suspect = machine.rebuilds + 1, False
            return
        status = ready.status
        self.note("step", machine.name, status.role, status.term, status.commit_index, status.last_index)
        if status.role is Role.LEADER:
            self.checker.led(machine.name, status.term)
        self.network.send(machine, ready.immediate)
        if machine.stepping:
            self.deliver(machine, ready)
            self.schedule(machine, self.node_time(machine, machine.node.next_deadline()))
            return
        machine.stepping, machine.takeover_at = True, self.now + machine.charged_s + 2 * TAKEOVER_S
        took = machine.charged_s + self._disks.expovariate(1 / self.plan.commit_s)
        took += machine.slow_s if machine.has_writes() else 0.0
        if self.now + took > machine.takeover_at:
            self.schedule(machine, machine.takeover_at)
        machine.charged_s = 0.0
        self.after(took, self.commit, machine, life, ready)

    def knows_of_later_writes(self, observer: str, name: str) -> bool:
        """Return True if `observer` has stored a position of `name` that is later than the saved copy of its disk."""
        with closing(LmdbDisk(self.root / "copy", map_bytes=MAP_BYTES, synchronous=False)) as copy:
            saved = MetaStore(copy).writes()
        machine = self.machines[observer]
        if machine.node is None or machine.stepping:
            return False
        return machine.node._meta.peer_positions().get(name, [0, 0, 0])[2] > saved

    def take_inbox(self, machine: Machine) -> list[tuple[str, int, Message]]:
        taken = list(machine.inbox)
        machine.inbox.clear()
        return taken

    def commit(self, machine: Machine, life: int, ready: Ready) -> None:
        if machine.node is None or machine.life != life:
            return
        if machine.crash_point == BEFORE_COMMIT:
            self.crash(machine.name)
            return
        machine.node.commit()
        machine.stepping = False
        if machine.crash_point == AFTER_COMMIT:
            self.crash(machine.name)
            return
        self.network.send(machine, ready.held)
        self.deliver(machine, ready)
        if machine.inbox:
            self.wake(machine)
        self.schedule(machine, self.node_time(machine, machine.node.next_deadline()))

    def node_time(self, machine: Machine, node_time: float) -> float:
        """Convert a time on the machine's clock to virtual time, no earlier than now."""
        return max(self.now, machine.busy_until, (node_time - machine.offset) / machine.rate)

    def deliver(self, machine: Machine, ready: Ready) -> None:
        assert machine.node is not None
        for result in ready.results:
            name = (machine.name, result.incarnation, result.seq)
            machine.outstanding.pop(result.seq)
            self.note("result", *name, *result.replies)
            self.checker.acknowledge(name, list(result.replies))
        for read in ready.read_states:
            floor = machine.read_floors.pop(read.read_id)
            self.note("read", machine.name, read.read_id, read.read_index)
            assert read.read_index >= floor, f"{machine.name} got the stale read index {read}, below {floor}"
            assert machine.committed_index() >= read.read_index, "a read completed before its state was readable"

    def crash(self, name: str, away_s: float | None = None) -> None:
        machine = self.machines[name]
        if machine.node is None:
            return
        self.note("crash", name, machine.stepping)
        machine.kill()
        self.network.crash(name)
        self.after(self.fault_rng.choice([0.05, 0.5, 3.0]) if away_s is None else away_s, self.boot, name)

    def heal_all(self) -> None:
        self.healing = True
        self.network.heal(set(self.network.cut))
        for name in self.members:
            self.machines[name].busy_until = min(self.machines[name].busy_until, self.now)
            self.machines[name].crash_point = None
            self.machines[name].slow_s = 0.0
            self.boot(name)

    # Workload.

    def propose(self) -> None:
        if not self.healing:
            self.after(self._workload.expovariate(1 / self.plan.propose_every_s), self.propose)
        elif self.now > self.plan.duration_s + HEAL_S / 2:
            return
        else:
            self.after(0.5, self.propose)
        machine = self.machines[self._workload.choice(self.members)]
        if (
            machine.node is None
            or not machine.node.status.joined
            or len(machine.outstanding) >= self.config.proposals_in_flight_max
        ):
            return
        seq, machine.next_seq = machine.next_seq, machine.next_seq + 1
        size = self._workload.randrange(1, 2 * self.plan.command_bytes)
        commands = [self._workload.randbytes(size) for _ in range(self._workload.choice([1, 1, 3]))]
        proposal = Proposal(
            node=machine.name,
            incarnation=machine.node.incarnation,
            seq=seq,
            acknowledged=min(machine.outstanding, default=seq),
            commands=commands,
        )
        machine.outstanding[seq] = proposal
        machine.node.propose(proposal)
        self.wake(machine)

    def request_read(self) -> None:
        if self.healing:
            return
        self.after(self._workload.expovariate(1 / self.plan.read_every_s), self.request_read)
        machine = self.machines[self._workload.choice(self.members)]
        if machine.node is not None and machine.node.status.joined and len(machine.read_floors) < 100:
            number, machine.next_read_id = machine.next_read_id, machine.next_read_id + 1
            machine.read_floors[number] = self.checker.acknowledged_index
            machine.node.request_read_index(number)
            self.wake(machine)

    # Final checks.

    def verdict(self) -> None:
        """Check that all requests completed and the states match. Indexes may differ by a late election's no-op."""
        digests = {}
        for machine in self.machines.values():
            assert machine.node is not None and machine.disk is not None
            assert not machine.outstanding, f"{machine.name} still waits for {sorted(machine.outstanding)}"
            assert not machine.read_floors, f"{machine.name} still waits for reads"
            with machine.disk.environment.begin() as transaction:
                digests[machine.name] = machine.applier_view().digest(transaction)
        assert len(set(digests.values())) == 1, f"replicas differ: {digests}"
        members = {machine.node.status.members for machine in self.machines.values() if machine.node is not None}
        assert len(members) == 1, f"nodes count different members: {members}"

    def close(self) -> None:
        for machine in self.machines.values():
            if machine.node is not None:
                machine.kill()
