"""Many simulated runs, each judged; a run is its seed, and can be had again from it."""

from __future__ import annotations

import gc
import shutil
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from chaos.checkers.timing import RECOVERED_S, StartDelay, start_delay
from chaos.checkers.verdict import find_violations
from chaos.history.events import History, Metadata, Violation
from chaos.sim.cluster import SimulatedCluster
from chaos.sim.faults import KINDS
from chaos.sim.plan import Plan

MEMORY_DISK = Path("/dev/shm")
FAULT_KINDS = tuple(KINDS)
STEPS = 12
"""Faults per seed, by default."""
NOT_JUDGED = "broken"
"""The promise under which a seed fails whose simulation did not come to an end."""
COLLECTED_AFTER = 50_000
"""Objects more, at which garbage is looked for while a seed runs."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Campaign:
    """Some seeds, and what each is run with."""

    first_seed: int
    seeds: int
    nodes: int
    steps: int
    faults: tuple[str, ...] = FAULT_KINDS
    commit: str = ""
    """Of the build that is tried."""
    keep_history: bool = False
    only: tuple[int, ...] | None = None
    """Numbers of the faults that are injected, of 1 to `steps`; None: all."""
    brief: bool = False
    """See `Plan.brief`."""
    hostile: bool = False
    """See `Plan.hostile`."""
    leases: bool = False
    """See `Plan.leases`."""

    @property
    def numbers(self) -> tuple[int, ...]:
        """Of the faults that are injected."""
        everyone = range(1, self.steps + 1)
        return tuple(everyone) if self.only is None else tuple(number for number in everyone if number in self.only)

    def command(self, seed: int) -> str:
        """What runs one of its seeds again."""
        return f"horae chaos sim --seed {seed} --nodes {self.nodes} --steps {self.steps}{self.options}"

    @property
    def options(self) -> str:
        """Command-line options that select the workload and the faults, each with a leading space."""
        chosen = "" if self.faults == FAULT_KINDS else f" --faults {','.join(self.faults)}"
        only = "" if self.only is None else f" --only {','.join(map(str, self.numbers)) or 'none'}"
        flags = "".join(f" --{flag}" for flag in ("brief", "hostile", "leases") if getattr(self, flag))
        return f"{flags}{chosen}{only}"


@dataclass(frozen=True, kw_only=True, slots=True)
class SeedVerdict:
    """What became of one seed. `virtual_s` of simulated time took `real_s`."""

    seed: int
    trace: str
    violations: Sequence[Violation]
    virtual_s: float
    real_s: float
    operations: int
    effects: int
    entries: int
    healthy_lateness: StartDelay
    """Of the runs released after the recovery."""
    faults: Sequence[str]
    """What was injected, with number and time."""
    replay: str
    """The command that runs this seed again."""
    history: History | None = None
    """If the campaign keeps it: it is large."""


def run_seed(seed: int, campaign: Campaign, monotonic: Callable[[], float]) -> SeedVerdict:
    """`monotonic` is seconds of real time, to say how fast it went."""
    began_s = monotonic()
    plan = Plan.draw(
        seed, nodes=campaign.nodes, steps=campaign.steps, faults=campaign.faults, only=frozenset(campaign.numbers)
    )
    plan = plan.hostile() if campaign.hostile else plan
    plan = plan.leases() if campaign.leases else plan
    root = Path(tempfile.mkdtemp(prefix="horae-", dir=MEMORY_DISK if MEMORY_DISK.is_dir() else None))
    cluster = SimulatedCluster(seed, plan.brief() if campaign.brief else plan, root)
    try:
        with _rarely_collecting():
            history = cluster.run()
    finally:
        cluster.close()
        shutil.rmtree(root, ignore_errors=True)
        gc.collect()
    real_s = monotonic() - began_s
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
        trace=cluster.trace,
        violations=find_violations(history),
        virtual_s=history.end_s,
        real_s=real_s,
        operations=len(history.operations),
        effects=len(history.calls),
        entries=cluster.truth.last_index,
        healthy_lateness=start_delay(history, history.healed_s + RECOVERED_S),
        faults=_schedule(campaign, history),
        replay=about.command,
        history=replace(history, metadata=about) if campaign.keep_history else None,
    )


@contextmanager
def _rarely_collecting() -> Iterator[None]:
    """A run keeps most of what it makes, as its history: to look for garbage among it takes a twentieth of the time."""
    usual = gc.get_threshold()
    gc.set_threshold(COLLECTED_AFTER, *usual[1:])
    try:
        yield
    finally:
        gc.set_threshold(*usual)


def failed_seed(seed: int, campaign: Campaign, why: str) -> SeedVerdict:
    """The verdict of a seed whose simulation broke down: that is a finding, too."""
    return SeedVerdict(
        seed=seed,
        trace="",
        violations=[Violation(guarantee=NOT_JUDGED, message=why)],
        virtual_s=0.0,
        real_s=0.0,
        operations=0,
        effects=0,
        entries=0,
        healthy_lateness=StartDelay(count=0, p50_s=0.0, p99_s=0.0, max_s=0.0),
        faults=(),
        replay=campaign.command(seed),
    )


def _schedule(campaign: Campaign, history: History) -> list[str]:
    return [
        f"{number} at {fault.at_s:.3f} s: {fault.description}"
        for number, fault in zip(campaign.numbers, history.faults, strict=False)  # a run that broke ended early
    ]
