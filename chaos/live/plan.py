"""The options of a live run, and its fault schedule, which is drawn in advance from the seed alone.

Victims are drawn as roles ("leader", "any") and resolved when the fault starts, because the leader is not known before.
"""

import random
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, NamedTuple

from chaos.checkers.single_faults import EXPECTED
from chaos.workload.jobs import ABSENT_S, ABSENT_TAGGED
from node.launcher.process import HORAE

Role = Literal["leader", "any", "minority", "all"]
Part = Literal["both", "node", "log"]

WORKER_KINDS = ("kill-worker", "pause-worker", "partition-worker", "kill-gateway", "revoke-token")
WITHOUT_NAMESPACES = ("kill", "pause", "slow-disks", *(kind for kind in WORKER_KINDS if kind != "partition-worker"))
WORKERS = 2

PAUSES_S = (0.2, 1.0, 3.0, 5.0, 7.0, 12.0)
"""Pause durations, chosen to fall just below and above the Raft and session timeouts."""
DOWNTIMES_S = (0.0, 0.0, 2.0, 8.0)
CUTS_S = (0.5, 2.0, 5.0, 8.0, 15.0)
"""Partition durations, chosen around the heartbeat, election and connection timeouts and the session TTL."""
OUTAGE_S = 20.0
"""Time without a quorum that a command with default settings must survive."""
AT_ONCE = (0.0,)
"""For a fault that is over once its nemesis has injected it."""
OFFSETS_S = (1.0, 3.0, 30.0, 300.0, 3600.0)
STEPS_S = (60.0, 3600.0, 365 * 24 * 3600.0)
STEP_DURATIONS_S = (3.0, 6.0, 12.0, 40.0)
CLOCK_KINDS = {"clock": OFFSETS_S, "clock-step": STEPS_S}
"""The faults that need libfaketime, and their offsets."""
SYNC_KINDS = frozenset(("slow-disks", "slow-member", "hung-disk"))
CPU_KINDS = frozenset(("starve-node", "starve-raft"))
OBSERVED_S = 6.0
"""Time for which a single fault lasts after its findings are due."""
PERIODS_S = (0.2, 0.7, 2.0)
GAPS_S = (0.3, 1.0, 3.0)
FIRST_S = 3.0
"""Time of the first fault, so that the cluster already has data to lose."""
SHORT_RUN_S = 120.0
LASTS_IN_SHORT_RUN_S = 8.0


class Kind(NamedTuple):
    """How the faults of one kind are scheduled. Each lasts about as long as one of `durations_s`."""

    durations_s: Sequence[float]
    exclusive: bool = False
    """It never overlaps another fault. Losing a disk is only safe while a majority keeps its data, and another fault
    would hide whether a rolling restart loses quorum. Partitions are defined by the nodes' original addresses. A
    delayed request could pause the cluster after it was resumed.
    """
    serial: bool = False
    """It never overlaps a fault of its own kind. Horae refuses a second rotation while one is running."""


KINDS = {
    "kill": Kind(DOWNTIMES_S),
    "pause": Kind(PAUSES_S),
    ABSENT_TAGGED: Kind((ABSENT_S,)),
    "kill-supervisor": Kind(AT_ONCE, exclusive=True),
    "partition": Kind(CUTS_S),
    "one-way": Kind(CUTS_S),
    "isolate-leader": Kind(CUTS_S),
    "majority-ring": Kind(CUTS_S),
    "flap": Kind(CUTS_S),
    "packet-loss": Kind(CUTS_S),
    "reset": Kind(CUTS_S),
    "no-egress": Kind(CUTS_S, exclusive=True),
    "disk-full": Kind(CUTS_S),
    "slow-disks": Kind(CUTS_S, serial=True),
    "slow-member": Kind((OUTAGE_S,), exclusive=True),
    "hung-disk": Kind((OUTAGE_S,), exclusive=True),
    "starve-node": Kind((OUTAGE_S,), exclusive=True),
    "starve-raft": Kind((OUTAGE_S,), exclusive=True),
    "clock": Kind(CUTS_S),
    "clock-step": Kind(STEP_DURATIONS_S, exclusive=True),
    "restart": Kind(AT_ONCE),
    "rolling": Kind(AT_ONCE, exclusive=True),
    "upgrade": Kind(AT_ONCE, exclusive=True),
    "transfer": Kind(CUTS_S),
    "wipe": Kind(AT_ONCE, exclusive=True),
    "corrupt": Kind(AT_ONCE, exclusive=True),
    "stale-disk": Kind(AT_ONCE, exclusive=True),
    "members": Kind(CUTS_S),
    "long-restart": Kind(AT_ONCE, exclusive=True),
    "long-outage": Kind((OUTAGE_S,), exclusive=True),
    "lose-majority": Kind(AT_ONCE, exclusive=True),
    "defrag": Kind(AT_ONCE, exclusive=True),
    "rotate-secret": Kind(AT_ONCE, serial=True),
    "readdress": Kind(CUTS_S, exclusive=True),
    "pause-cluster": Kind(CUTS_S, exclusive=True),
    "kill-worker": Kind(DOWNTIMES_S),
    "pause-worker": Kind(PAUSES_S),
    "partition-worker": Kind(CUTS_S),
    "kill-gateway": Kind(DOWNTIMES_S),
    "revoke-token": Kind(AT_ONCE, exclusive=True),
    "power-cut": Kind(DOWNTIMES_S, exclusive=True),
    "block-log": Kind((OUTAGE_S,), exclusive=True),
    "dns-down": Kind((OUTAGE_S,), exclusive=True),
    "freeze-raft": Kind((OUTAGE_S / 2,), exclusive=True),
    "s3-down": Kind((2 * OUTAGE_S,), serial=True),
}
DEFAULT_KINDS = tuple(kind for kind in KINDS if kind not in ("power-cut", "block-log", "s3-down"))
"""The others change how the nodes are set up."""


@dataclass(frozen=True, kw_only=True, slots=True)
class LivePlan:
    seed: int
    nodes: int
    duration_s: float
    """Duration of the fault phase, excluding recovery and checking."""
    nemeses: tuple[str, ...] = DEFAULT_KINDS
    workers: int = WORKERS
    isolated: bool = True
    """Use network namespaces. Without them, only kills, pauses and slow disks are available."""
    hostile: bool = False
    """Run the hostile-tenant workload instead of the ordinary one."""
    one_by_one: bool = False
    """Inject each kind once and alone, under the steady workload, however long that takes."""
    upgrade_to: Path | None = None
    """The directory of the next build, which the `upgrade` nemesis needs."""
    program: tuple[str, ...] = HORAE
    commit: str = ""

    @property
    def command(self) -> str:
        chosen = "" if self.nemeses == DEFAULT_KINDS else f" --nemesis {','.join(self.nemeses)}"
        chosen += " --one-by-one" if self.one_by_one else ""
        chosen += " --hostile" if self.hostile else ""
        chosen += "" if self.workers == WORKERS else f" --workers {self.workers}"
        chosen += "" if self.upgrade_to is None else f" --upgrade-to {self.upgrade_to}"
        return f"horae chaos live --seed {self.seed} --nodes {self.nodes} --duration {self.duration_s:g}s{chosen}"


class FaultFailed(Exception):
    """A nemesis could not do its work. This fails the run, unless another fault explains it."""


@dataclass(frozen=True, kw_only=True, slots=True)
class PlannedFault:
    """A fault that starts at `at_s`, or once conflicting faults have ended, and is healed `lasts_s` later."""

    number: int
    at_s: float
    kind: str
    lasts_s: float
    role: Role
    part: Part
    """The processes that are hit. With "both", `one-way` cuts the traffic of all peers instead of one."""
    amount: float
    """The offset in seconds for CLOCK_KINDS; the period for `flap` and `transfer`; a sync's delay for `slow-disks`."""
    variant: bool
    """Selects a variant. `partition`: split in halves. `one-way`: cut inbound traffic. `restart`: kill during the
    drain. `long-restart`: use SIGKILL. `transfer`: name a successor, which may be down, behind or already the leader.
    `corrupt`: truncate the data file instead of flipping bits. `pause-cluster`: kill nodes during the pause.
    `kill-worker`: use SIGTERM. `partition-worker`: cut only the link to its member. `slow-disks`: slow every member,
    whatever the role. `absent-tagged`: use SIGTERM. `power-cut`: cut again while the nodes recover.
    `wipe`: restart the node without peers.
    """


def draw_schedule(seed: int, *, duration_s: float, kinds: Sequence[str]) -> list[PlannedFault]:
    """Return a random schedule of faults, some overlapping. All kinds occur about equally often.

    The fault frequency also varies by seed, because similar runs find the same bugs.
    """
    rng = random.Random(f"live {seed}")
    gap_s = rng.choice(GAPS_S)
    is_all_long = all(min(KINDS[kind].durations_s) > LASTS_IN_SHORT_RUN_S for kind in kinds)
    at_s, planned, deck = FIRST_S, list[PlannedFault](), list[str]()
    while at_s < duration_s - 1.0:
        if not deck:
            deck = rng.sample(list(kinds), len(kinds))
        fault = _drawn(rng, len(planned), at_s, deck.pop())
        if duration_s < SHORT_RUN_S and fault.lasts_s > LASTS_IN_SHORT_RUN_S and not is_all_long:
            continue
        planned.append(fault)
        together = rng.random() < 0.4
        at_s += rng.expovariate(1 / gap_s) + (0.3 if together else fault.lasts_s)
    return planned


def draw_single_faults(seed: int, kinds: Sequence[str]) -> list[PlannedFault]:
    """Return one fault of each kind, which lasts until it must have been reported."""
    rng = random.Random(f"live {seed}")
    return [
        PlannedFault(
            number=number,
            at_s=0.0,
            kind=kind,
            lasts_s=min(abs(EXPECTED[kind].from_s) + OBSERVED_S, EXPECTED[kind].until_s or 1.0),
            role="all" if kind in ("upgrade", "slow-disks") else rng.choice(("leader", "any")),
            part="both",
            amount=rng.choice(CLOCK_KINDS[kind][1:]) if kind in CLOCK_KINDS else PERIODS_S[1],
            variant=kind == "wipe",
        )
        for number, kind in enumerate(kinds)
    ]


def _drawn(rng: random.Random, number: int, at_s: float, kind: str) -> PlannedFault:
    role: Role = rng.choice(("leader", "any", "any", "minority", "all"))
    part: Part = rng.choice(("both", "both", "node", "log"))
    lasts_s = rng.choice(KINDS[kind].durations_s) * rng.uniform(0.8, 1.2)
    amount = rng.choice(CLOCK_KINDS[kind]) * rng.choice((-1, 1)) if kind in CLOCK_KINDS else rng.choice(PERIODS_S)
    return PlannedFault(
        number=number,
        at_s=at_s,
        kind=kind,
        lasts_s=lasts_s,
        role=role,
        part=part,
        amount=amount,
        variant=rng.random() < 0.5,
    )
