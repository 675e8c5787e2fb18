"""Simulation parameters. Each seed draws its own, so seeds differ in configuration as well as in event order."""

import random
from dataclasses import dataclass, replace
from typing import Literal, NamedTuple

from chaos.history.conditions import RECOVERED_S

HEAL_S = 45.0
"""Maximum time from healing to the end. It exceeds the time that all attempts of a run can take."""
CALM_S = RECOVERED_S + 6.0
"""Minimum time from healing to the end: recovery plus a few seconds of healthy ticks."""
LONG_CALM_RATE = 0.1
"""Fraction of seeds that always wait the full HEAL_S, to catch late effects."""
LEARNER_RATE = 0.25
"""Fraction of seeds with a learner. A learner costs as much to simulate as a member."""
LEARNER_KIND = "learner"
FAULTS_PER_EXTRA_FAULT = 3
"""Ratio of other faults to those of the learner, and to those of the workers."""
WORKER_KIND = "worker"
WORKERS = (0, 1, 2, 2)
"""The numbers of stateless workers that seeds draw from, unless worker faults are excluded."""
PRUNING_RATE = 0.05
"""Fraction of seeds that run long enough for retention to prune runs, which takes up to two minutes."""
PRUNING_CALM_S = 70.0
PRUNING_FAULT_EVERY_S = 6.0
PRUNING_JOBS = 3
ARCHIVING_RATE = 0.15
"""Fraction of seeds whose faults start only when the first runs are old enough for the archive."""
FAULTS_FROM_S, ARCHIVING_FAULTS_FROM_S = 3.0, 33.0
GROUP_FAULTS_FROM_S, BACKLOG_FAULTS_FROM_S = 15.0, 25.0
EPOCHS_MS = (
    1_774_745_970_000,  # 2026-03-29 00:59:30 UTC, before the clocks of Europe go forward
    1_792_889_970_000,  # 2026-10-25 00:59:30 UTC, before they go back
    1_767_225_570_000,  # 2025-12-31 23:59:30 UTC
    1_835_395_170_000,  # 2028-02-28 23:59:30 UTC
)

CHUNK_BYTES = 128 * 1024
SMALL_CHUNKS_DELAY_S = 0.012
"""Highest latency with small snapshot chunks. On slower links, compaction would overtake every snapshot transfer."""


class SingleFault(NamedTuple):
    """A kind of fault, its victim and its duration."""

    kind: str
    hits_leader: bool = False
    lasts_s: float = 26.0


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
    has_learner: bool = False
    """True if a non-voting learner joins the cluster."""
    learner_removable: bool = False
    """True if a fault may remove the learner permanently."""
    workers: int = 0
    """Number of stateless workers."""
    worker_slots: tuple[int, ...] = (1, 2, 8)
    """The slots that a worker may have. They are few, because members get only the runs that no worker has room for."""
    workload: Literal["ordinary", "hostile", "leases", "names", "groups", "backlogs", "steady"] = "ordinary"
    single: SingleFault | None = None
    """The only fault, in place of the random ones."""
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
        learner_rng = random.Random(f"fleet {seed}")
        has_learner = learner_rng.random() < LEARNER_RATE
        prunes = not has_learner and learner_rng.random() < PRUNING_RATE / (1 - LEARNER_RATE)
        workers = 0
        if WORKER_KIND in faults:
            workers = random.Random(f"workers {seed}").choice(WORKERS) or int(faults == (WORKER_KIND,))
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
            faults=_with_extras(kinds, faults, {LEARNER_KIND: has_learner, WORKER_KIND: workers > 0}),
            workers=workers,
            log_keep_entries=rng.choice([10, 50, 1_000_000]),
            snapshot_chunk_bytes=rng.choice([1024 if is_quick else CHUNK_BYTES, CHUNK_BYTES]),
            calm_s=HEAL_S if rng.random() < LONG_CALM_RATE else CALM_S,
            has_learner=has_learner,
            learner_removable=has_learner and learner_rng.random() < 0.5,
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
        plan = replace(self, workload="leases", slots=256, ahead=50_000, fault_every_s=4.0, calm_s=CALM_S)
        return replace(plan, worker_slots=(256,))

    def groups(self) -> Plan:
        """Return the concurrency group variant. It starts without faults, so that any delay is a group's."""
        plan = replace(self.hostile(), workload="groups", slots=256, calm_s=CALM_S)
        return replace(plan, faults_from_s=GROUP_FAULTS_FROM_S, fault_every_s=2.0)

    def backlogs(self) -> Plan:
        """Return the backlog variant. Its faults are brief and start when the queues are long."""
        plan = replace(self.hostile(), workload="backlogs", calm_s=CALM_S)
        return replace(plan, faults_from_s=BACKLOG_FAULTS_FROM_S, fault_every_s=0.5)

    def with_single(self, fault: SingleFault) -> Plan:
        """Return the variant with one fault, in a cluster that has no other problem."""
        plan = replace(self.hostile(), workload="steady", single=fault, slots=256, ahead=50_000, failing=0.0)
        plan = replace(plan, has_learner=fault.kind == LEARNER_KIND, workers=int(fault.kind == WORKER_KIND))
        from_s = 12.0 if plan.has_learner else 6.0  # The learner joins late.
        return replace(plan, worker_slots=(256,), faults_from_s=from_s, calm_s=CALM_S, log_keep_entries=1_000_000)

    def _long(self) -> Plan:
        """Return a variant that runs until history is pruned, with a lighter load to offset the cost."""
        return replace(
            self, fault_every_s=PRUNING_FAULT_EVERY_S, calm_s=PRUNING_CALM_S, jobs=PRUNING_JOBS, call_every_s=2.0
        )


def _with_extras(kinds: tuple[str, ...], allowed: tuple[str, ...], present: dict[str, bool]) -> tuple[str, ...]:
    """Return the fault kinds with a fixed share for the learner and for the workers, or none if they are absent."""
    others = tuple(kind for kind in kinds if kind not in present)
    extras = tuple(kind for kind, is_present in present.items() if is_present and kind in allowed)
    if extras:
        return others + extras * max(len(others) // FAULTS_PER_EXTRA_FAULT, 1)
    return others or tuple(kind for kind in allowed if kind not in present) or kinds
