"""Campaigns: run the simulation of a seed and check its history."""

import gc
import shutil
import tempfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from chaos.checkers.timing import StartDelay, start_delay
from chaos.checkers.verdict import find_violations
from chaos.history.conditions import RECOVERED_S
from chaos.history.events import History, Metadata, Violation
from chaos.sim.cluster import SimulatedCluster
from chaos.sim.faults import KINDS
from chaos.sim.plan import CALM_S, Plan
from node.base.config import GC_THRESHOLDS

MEMORY_DISK = Path("/dev/shm")
FAULT_KINDS = tuple(KINDS)
STEPS = 12
"""Default number of faults per seed."""
CRASH_GUARANTEE = "no-errors"
"""The guarantee reported as violated when the simulation itself crashes."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Campaign:
    """A range of seeds and the options that they share."""

    first_seed: int
    seeds: int
    nodes: int
    steps: int
    faults: tuple[str, ...] = FAULT_KINDS
    commit: str = ""
    """Git commit of the build under test."""
    keep_history: bool = False
    only: tuple[int, ...] | None = None
    """Numbers of the faults to inject, from 1 to `steps`, or None for all."""
    brief: bool = False
    """See `Plan.brief`."""
    hostile: bool = False
    """See `Plan.hostile`."""
    leases: bool = False
    """See `Plan.leases`."""
    names: bool = False
    """Use the workload of chaos/workload/names.py."""
    groups: bool = False
    """See `Plan.groups`."""
    backlogs: bool = False
    """See `Plan.backlogs`."""

    @property
    def numbers(self) -> tuple[int, ...]:
        """The numbers of the faults to inject."""
        numbers = range(1, self.steps + 1)
        return tuple(number for number in numbers if self.only is None or number in self.only)

    def command(self, seed: int) -> str:
        """Return the command line that reproduces a seed."""
        return f"horae chaos sim --seed {seed} --nodes {self.nodes} --steps {self.steps}{self.options}"

    @property
    def options(self) -> str:
        """Command-line options that select the workload and the faults, each with a leading space."""
        chosen = "" if self.faults == FAULT_KINDS else f" --faults {','.join(self.faults)}"
        only = "" if self.only is None else f" --only {','.join(map(str, self.numbers)) or 'none'}"
        flags = "".join(
            f" --{flag}"
            for flag in ("brief", "hostile", "leases", "names", "groups", "backlogs")
            if getattr(self, flag)
        )
        return f"{flags}{chosen}{only}"


@dataclass(frozen=True, kw_only=True, slots=True)
class SeedVerdict:
    """The result of one seed. Simulating `virtual_s` seconds took `real_s` seconds."""

    seed: int
    trace: str
    violations: Sequence[Violation]
    virtual_s: float
    real_s: float
    operations: int
    calls: int
    entries: int
    healthy_start_delay: StartDelay
    """Start delay of the runs released after recovery."""
    faults: Sequence[str]
    """The injected faults, each with its number and time."""
    replay: str
    """The command line that reproduces this seed."""
    history: History | None = None
    """Set only if the campaign has `keep_history`, because a history is large."""


def run_seed(seed: int, campaign: Campaign, monotonic: Callable[[], float]) -> SeedVerdict:
    """Simulate one seed and check its history. `monotonic` returns real seconds and only measures the speed."""
    started_s = monotonic()
    plan = Plan.draw(
        seed, nodes=campaign.nodes, steps=campaign.steps, faults=campaign.faults, only=frozenset(campaign.numbers)
    )
    plan = plan.hostile() if campaign.hostile else plan
    plan = plan.leases() if campaign.leases else plan
    plan = plan.groups() if campaign.groups else plan
    plan = plan.backlogs() if campaign.backlogs else plan
    plan = replace(plan, workload="names", calm_s=CALM_S) if campaign.names else plan
    root = Path(tempfile.mkdtemp(prefix="horae-", dir=MEMORY_DISK if MEMORY_DISK.is_dir() else None))
    cluster = SimulatedCluster(seed, plan.brief() if campaign.brief else plan, root)
    gc.set_threshold(*GC_THRESHOLDS)  # Most objects survive as history, and scanning them costs 5% of the run time.
    try:
        history = cluster.run()
    finally:
        cluster.close()
        shutil.rmtree(root, ignore_errors=True)
        gc.collect()
    real_s = monotonic() - started_s
    about = Metadata(
        harness="simulated",
        seed=seed,
        nodes=campaign.nodes,
        commit=campaign.commit,
        command=campaign.command(seed),
        real_s=real_s,
    )
    return SeedVerdict(
        seed=seed,
        trace=cluster.world.trace,
        violations=find_violations(history),
        virtual_s=history.end_s,
        real_s=real_s,
        operations=len(history.operations),
        calls=len(history.calls),
        entries=cluster.world.truth.last_index,
        healthy_start_delay=start_delay(history, history.healed_s + RECOVERED_S),
        faults=_schedule(campaign, history),
        replay=about.command,
        history=replace(history, metadata=about) if campaign.keep_history else None,
    )


def failed_seed(seed: int, campaign: Campaign, message: str) -> SeedVerdict:
    """Return a failing verdict for a seed whose simulation crashed."""
    return SeedVerdict(
        seed=seed,
        trace="",
        violations=[Violation(guarantee=CRASH_GUARANTEE, message=message)],
        virtual_s=0.0,
        real_s=0.0,
        operations=0,
        calls=0,
        entries=0,
        healthy_start_delay=StartDelay(count=0, p50_s=0.0, p99_s=0.0, max_s=0.0),
        faults=(),
        replay=campaign.command(seed),
    )


def _schedule(campaign: Campaign, history: History) -> list[str]:
    return [
        f"{number} at {fault.at_s:.3f} s: {fault.description}"
        # A crashed simulation injects fewer faults.
        for number, fault in zip(campaign.numbers, history.faults, strict=False)
    ]
