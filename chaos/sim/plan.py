"""Simulation parameters. Each seed draws its own, so seeds differ in configuration as well as in event order."""

from __future__ import annotations

import random
from dataclasses import dataclass, replace
from typing import Literal

from chaos.checkers.timing import RECOVERED_S

HEAL_S = 45.0
"""Maximum time from healing to the end. It exceeds the time that all attempts of a run can take."""
CALM_S = RECOVERED_S + 6.0
"""Minimum time from healing to the end: recovery plus a few seconds of healthy ticks."""
LONG_CALM_RATE = 0.1
"""Fraction of seeds that always wait the full HEAL_S, to catch late effects."""
WORKER_RATE = 0.25
"""Fraction of seeds with a worker. A worker costs as much to simulate as a member."""
WORKER_KIND = "worker"
FAULTS_PER_WORKER_FAULT = 3
"""Ratio of other faults to worker faults."""
PRUNING_RATE = 0.05
"""Fraction of seeds that run long enough for retention to prune runs, which takes up to two minutes."""
PRUNING_CALM_S = 70.0
PRUNING_FAULT_EVERY_S = 6.0
PRUNING_JOBS = 3
ARCHIVING_RATE = 0.15
"""Fraction of seeds whose faults start only when the first runs are old enough for the archive."""
FAULTS_FROM_S, ARCHIVING_FAULTS_FROM_S = 3.0, 33.0
EPOCHS_MS = (
    1_774_745_970_000,  # 2026-03-29 00:59:30 UTC, before the clocks of Europe go forward
    1_792_889_970_000,  # 2026-10-25 00:59:30 UTC, before they go back
    1_767_225_570_000,  # 2025-12-31 23:59:30 UTC
    1_835_395_170_000,  # 2028-02-28 23:59:30 UTC
)

CHUNK_BYTES = 128 * 1024
SMALL_CHUNKS_DELAY_S = 0.012
"""Highest latency with small snapshot chunks. On slower links, compaction would overtake every snapshot transfer."""


@dataclass(frozen=True, kw_only=True)
class Plan:
    """The parameters of one simulation."""

    nodes: int
    steps: int
    """Number of faults to inject."""
    epoch_ms: int
    delay_s: float
    delay_tail_s: float
    commit_s: float
    fault_every_s: float
    downtime_s: float
    """Mean downtime of a killed node."""
    jobs: int
    call_every_s: float
    """A client's pause between requests."""
    slots: int
    ahead: int
    clock_offset_s: float
    """Maximum initial offset of a node's wall clock."""
    drift: float
    failing: float
    """Fraction of attempts that fail."""
    faults: tuple[str, ...]
    """The fault kinds to draw from."""
    log_keep_entries: int
    """Entries kept by log compaction. With a low value, a restarted node needs a snapshot."""
    snapshot_chunk_bytes: int
    calm_s: float
    """Minimum time from healing to the end."""
    faults_from_s: float = FAULTS_FROM_S
    has_worker: bool = False
    """True if a non-voting worker joins the cluster."""
    worker_removable: bool = False
    """True if a fault may remove the worker permanently."""
    workload: Literal["ordinary", "hostile", "leases"] = "ordinary"
    only: frozenset[int] | None = None
    """Numbers of the faults to inject, from 1 to `steps`, or None for all."""

    @classmethod
    def draw(
        cls, seed: int, *, nodes: int, steps: int, faults: tuple[str, ...], only: frozenset[int] | None = None
    ) -> Plan:
        """Return the plan of a seed. It uses a random subset of `faults` (swarm testing)."""
        kinds_rng = random.Random(f"kinds {seed}")
        kinds = tuple(kind for kind in faults if kinds_rng.random() < 0.6) or faults
        rng = random.Random(f"plan {seed}")
        epoch_ms, delay_s = rng.choice(EPOCHS_MS), rng.choice([0.0002, 0.002, 0.02, 0.08])
        delay_tail_s = rng.choice([0.0, 0.01, 0.3])
        worker_rng = random.Random(f"fleet {seed}")
        has_worker = worker_rng.random() < WORKER_RATE
        prunes = not has_worker and worker_rng.random() < PRUNING_RATE / (1 - WORKER_RATE)
        is_quick = delay_s + delay_tail_s <= SMALL_CHUNKS_DELAY_S
        plan = cls(
            nodes=nodes,
            steps=steps,
            epoch_ms=epoch_ms,
            delay_s=delay_s,
            delay_tail_s=delay_tail_s,
            commit_s=rng.choice([0.0005, 0.004, 0.02]),
            fault_every_s=rng.choice([0.5, 2.0, 4.0]),
            downtime_s=rng.choice([0.3, 2.0, 9.0]),
            jobs=rng.choice([3, 8, 16]),
            call_every_s=rng.choice([0.5, 2.0]),
            slots=rng.choice([8, 32, 256]),
            ahead=rng.choice([0, 20, 50_000]),
            clock_offset_s=rng.choice([0.0, 0.05, 1.5]),
            drift=rng.choice([0.0, 0.005]),
            failing=rng.choice([0.0, 0.1, 0.5]),
            faults=_with_worker(kinds, faults, has_worker=has_worker),
            log_keep_entries=rng.choice([10, 50, 1_000_000]),
            snapshot_chunk_bytes=rng.choice([1024 if is_quick else CHUNK_BYTES, CHUNK_BYTES]),
            calm_s=HEAL_S if rng.random() < LONG_CALM_RATE else CALM_S,
            has_worker=has_worker,
            worker_removable=has_worker and worker_rng.random() < 0.5,
            only=only,
        )
        if random.Random(f"archive {seed}").random() < ARCHIVING_RATE:
            plan = replace(plan, faults_from_s=ARCHIVING_FAULTS_FROM_S, jobs=min(plan.jobs, 8))
        return plan._long() if prunes else plan

    def brief(self) -> Plan:
        """Return a quick variant: faults in close succession, the lightest load, and the shortest wait at the end."""
        return replace(self, fault_every_s=0.5, faults_from_s=FAULTS_FROM_S, calm_s=CALM_S, jobs=3, call_every_s=2.0)

    def hostile(self) -> Plan:
        """Return the hostile-tenant variant, with a good network and clocks, so that any delay is the scheduler's."""
        return replace(
            self,
            workload="hostile",
            slots=min(self.slots, 32),  # Filling more slots only costs time; live runs use the default.
            delay_s=min(self.delay_s, 0.02),
            delay_tail_s=min(self.delay_tail_s, 0.01),
            clock_offset_s=min(self.clock_offset_s, 0.05),
            calm_s=CALM_S + RECOVERED_S,
        )

    def leases(self) -> Plan:
        """Return the lease-workload variant.

        It has capacity for long attempts and early claims, and sessions have time to recover between faults.
        """
        return replace(self, workload="leases", slots=256, ahead=50_000, fault_every_s=4.0, calm_s=CALM_S)

    def _long(self) -> Plan:
        """Return a variant that runs until history is pruned, with a lighter load to offset the cost."""
        changes = {
            "fault_every_s": PRUNING_FAULT_EVERY_S,
            "calm_s": PRUNING_CALM_S,
            "jobs": PRUNING_JOBS,
            "call_every_s": 2.0,
        }
        return replace(self, **changes)  # type: ignore[arg-type]  # each has the type of its field


def _with_worker(kinds: tuple[str, ...], allowed: tuple[str, ...], *, has_worker: bool) -> tuple[str, ...]:
    """Return the fault kinds with a fixed share of worker faults, or with none if there is no worker."""
    others = tuple(kind for kind in kinds if kind != WORKER_KIND)
    if has_worker and WORKER_KIND in allowed:
        return others + (WORKER_KIND,) * max(len(others) // FAULTS_PER_WORKER_FAULT, 1)
    return others or tuple(kind for kind in allowed if kind != WORKER_KIND) or kinds
