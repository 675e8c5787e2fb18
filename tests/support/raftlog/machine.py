"""One simulated node, and the parameters of a simulation."""

import random
from collections import deque
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol

from raftlog.base.config import Identity, RaftConfig
from raftlog.base.interface import Proposal
from raftlog.base.messages import Message
from raftlog.replica.node import RaftNode
from raftlog.storage.disk import LmdbDisk
from tests.support.raftlog.applier import ChainApplier
from tests.support.raftlog.safety_checker import SafetyChecker

MAP_BYTES = 256 * 1024 * 1024

NOW = "now"
BEFORE_COMMIT = "after sending immediate messages, before the commit"
AFTER_COMMIT = "after the commit, before sending held messages"
CRASH_POINTS = (NOW, BEFORE_COMMIT, AFTER_COMMIT)
"""The points in a tick at which a machine can crash."""


@dataclass(frozen=True, kw_only=True)
class Plan:
    """The parameters of one run. They are drawn from the seed, so that seeds differ in more than event order."""

    size: int
    duration_s: float
    delay_s: float
    delay_tail_s: float
    commit_s: float
    apply_s: float
    fault_every_s: float
    propose_every_s: float
    read_every_s: float
    command_bytes: int
    in_flight_bytes_max: int
    drift: float
    keep_entries: int
    """Log retention. With a small value, nodes that were down need snapshots."""
    chunk_bytes: int
    slow_apply_share: float = 0.0
    member_every_s: float | None = None
    """Mean interval between membership changes, or None for none."""
    stale_disks: bool = False
    """True to put older copies of the disks back."""
    slow_disks: bool = False
    """True to change the speed of the disks every few seconds."""

    @classmethod
    def draw(cls, seed: int, duration_s: float) -> Plan:
        rng = random.Random(f"plan {seed}")
        return cls(
            size=rng.choice([3, 3, 3, 3, 5, 5, 2, 1]),
            duration_s=duration_s,
            delay_s=rng.choice([0.0002, 0.002, 0.02, 0.06, 0.12]),
            delay_tail_s=rng.choice([0.0, 0.01, 0.3]),
            commit_s=rng.choice([0.0002, 0.002, 0.02]),
            apply_s=rng.choice([0.0, 0.0, 0.001, 0.01]),
            fault_every_s=rng.choice([0.3, 0.8, 2.0]),
            propose_every_s=rng.choice([0.01, 0.05, 0.2]),
            read_every_s=rng.choice([0.05, 0.3]),
            command_bytes=rng.choice([10, 300, 20_000]),
            in_flight_bytes_max=rng.choice([4 * 1024 * 1024, 300 * 1024]),
            drift=rng.choice([0.0, 0.01]),
            keep_entries=rng.choice([10, 50, 1_000_000]),
            chunk_bytes=rng.choice([20, 500, 128 * 1024]),
        )


class World(Protocol):
    """The part of the simulator that a machine uses."""

    seed: int
    now: float
    plan: Plan
    checker: SafetyChecker


class Machine:
    """One node with its disk, its clock and its clients."""

    def __init__(self, name: str, world: World, rate: float, offset: float) -> None:
        self.name = name
        self.world = world
        self.rate = rate
        self.offset = offset
        self.charged_s = 0.0
        self.life = 0
        self.node: RaftNode | None = None
        self.disk: LmdbDisk | None = None
        self.inbox: deque[tuple[str, int, Message]] = deque()
        self.busy_until = 0.0
        self.stepping = False
        self.takeover_at = 0.0
        """During a commit, the time at which the standby thread takes over."""
        self.slow_s = 0.0
        """Extra duration of each commit that writes."""
        self.wake_at = float("inf")
        self.next_seq = 1
        self.crash_point: str | None = None
        """The point in its next tick at which the machine crashes, if any."""
        self.outstanding: dict[int, Proposal] = {}
        self.read_floors: dict[int, int] = {}
        self.next_read_id = 1
        self.rebuilds = 0
        self.is_suspect = False
        """True if the disk was replaced by a copy, and the node has not rebuilt it."""

    @property
    def is_healthy(self) -> bool:
        return self.node is not None and self.node.status.joined and not self.is_suspect

    def has_writes(self) -> bool:
        return self.disk is not None and self.disk._transaction is not None

    def clock(self) -> float:
        return self.offset + (self.world.now + self.charged_s) * self.rate

    def boot(self, root: Path, config: RaftConfig, members: tuple[str, ...]) -> None:
        self.life += 1
        self.charged_s = 0.0
        self.disk = LmdbDisk(root / self.name, map_bytes=MAP_BYTES, synchronous=False)
        self.node = RaftNode(
            identity=Identity(node=self.name, members=members, cluster_id="simulated", bootstrap=not self.rebuilds),
            config=config,
            disk=self.disk,
            applier=ChainApplier(self.disk, self.observe),
            clock=self.clock,
            random=random.Random(f"{self.world.seed} {self.name} {self.life}"),
        )

    def observe(self, index: int, proposal: Proposal | None, digest: bytes, repeat: bool) -> None:
        self.charged_s += self.world.plan.apply_s
        self.world.checker.applied(self.name, index, proposal, digest, repeat)

    def kill(self) -> None:
        assert self.node is not None and self.disk is not None
        self.node.close()
        self.disk.close()
        self.node = self.disk = None
        self.inbox.clear()
        self.outstanding.clear()
        self.read_floors.clear()
        self.next_seq = 1
        self.stepping = False
        self.crash_point = None
        self.wake_at = float("inf")

    def committed_index(self) -> int:
        """Return the applied index as seen by a new read transaction."""
        assert self.disk is not None
        with self.disk.environment.begin() as transaction:
            return ChainApplier.applied_index(self.applier_view(), transaction)

    def applier_view(self) -> Any:
        assert self.node is not None
        return self.node._applier
