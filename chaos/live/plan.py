"""The fault schedule of a live run, drawn in advance from the seed alone.

Victims are drawn as roles ("leader", "any") and resolved when the fault starts, because the leader is not known before.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

Role = Literal["leader", "any", "minority", "all"]
Part = Literal["both", "node", "log"]

WORKER_KINDS = ("kill-worker", "pause-worker", "partition-worker", "kill-gateway", "revoke-token")
WITHOUT_NAMESPACES = ("kill", "pause", *(kind for kind in WORKER_KINDS if kind != "partition-worker"))
KINDS = (
    "kill",
    "pause",
    "kill-supervisor",
    "partition",
    "one-way",
    "isolate-leader",
    "majority-ring",
    "flap",
    "reset",
    "disk-full",
    "clock",
    "restart",
    "rolling",
    "upgrade",
    "transfer",
    "wipe",
    "corrupt",
    "stale-disk",
    "members",
    "long-restart",
    "long-outage",
    "lose-majority",
    "defrag",
    "rotate-secret",
    "readdress",
    "pause-cluster",
    *WORKER_KINDS,
)
EXCLUSIVE = (
    "corrupt",
    "stale-disk",
    "kill-supervisor",
    "long-restart",
    "long-outage",
    "wipe",
    "rolling",
    "upgrade",
    "readdress",
    "lose-majority",
    "defrag",
    "pause-cluster",
    "revoke-token",
)
"""Faults that never overlap another. Losing a disk is only safe while a majority keeps its data, and another fault
would hide whether a rolling restart loses quorum. Partitions are defined by the nodes' original addresses. A delayed
request could pause the cluster after it was resumed.
"""
SERIAL = ("rotate-secret",)
"""Faults that never overlap one of their own kind. Horae refuses a second rotation while one is running."""

PAUSES_S = (0.2, 1.0, 3.0, 5.0, 7.0, 12.0)
"""Pause durations, chosen to fall just below and above the Raft and session timeouts."""
DOWNTIMES_S = (0.0, 0.0, 2.0, 8.0)
CUTS_S = (0.5, 2.0, 5.0, 8.0, 15.0)
"""Partition durations, chosen around the heartbeat, election and connection timeouts and the session TTL."""
OUTAGE_S = 20.0
"""Time without a quorum that a command with default settings must survive."""
OFFSETS_S = (1.0, 3.0, 30.0, 300.0, 3600.0)
PERIODS_S = (0.2, 0.7, 2.0)
GAPS_S = (0.3, 1.0, 3.0)
FIRST_S = 3.0
"""Time of the first fault, so that the cluster already has data to lose."""
SHORT_RUN_S = 120.0
LASTS_IN_SHORT_RUN_S = 8.0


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
    amount: float
    """The offset in seconds for `clock`; the period for `flap` and `transfer`."""
    variant: bool
    """Selects a variant. `partition`: split in halves. `one-way`: cut inbound traffic. `restart`: kill during the
    drain. `long-restart`: use SIGKILL. `transfer`: name a successor, which may be down, behind or already the leader.
    `corrupt`: truncate the data file instead of flipping bits. `pause-cluster`: kill nodes during the pause.
    `kill-worker`: use SIGTERM. `partition-worker`: cut only the link to its member.
    """


def draw_schedule(seed: int, *, duration_s: float, kinds: Sequence[str]) -> list[PlannedFault]:
    """Return a random schedule of faults, some overlapping. All kinds occur about equally often.

    The fault frequency also varies by seed, because similar runs find the same bugs.
    """
    rng = random.Random(f"live {seed}")
    gap_s = rng.choice(GAPS_S)
    at_s, planned, deck = FIRST_S, list[PlannedFault](), list[str]()
    while at_s < duration_s - 1.0:
        if not deck:
            deck = rng.sample(list(kinds), len(kinds))
        fault = _drawn(rng, len(planned), at_s, deck.pop())
        if duration_s < SHORT_RUN_S and fault.lasts_s > LASTS_IN_SHORT_RUN_S and set(kinds) != {"long-outage"}:
            continue
        planned.append(fault)
        together = rng.random() < 0.4
        at_s += rng.expovariate(1 / gap_s) + (0.3 if together else fault.lasts_s)
    return planned


def _drawn(rng: random.Random, number: int, at_s: float, kind: str) -> PlannedFault:
    role: Role = rng.choice(("leader", "any", "any", "minority", "all"))
    part: Part = rng.choice(("both", "both", "node", "log"))
    lasts_s = rng.choice(_lengths(kind)) * rng.uniform(0.8, 1.2)
    amount = rng.choice(OFFSETS_S) * rng.choice((-1, 1)) if kind == "clock" else rng.choice(PERIODS_S)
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


def _lengths(kind: str) -> Sequence[float]:
    if kind in ("kill", "kill-worker", "kill-gateway"):
        return DOWNTIMES_S
    if kind in ("lose-majority", "defrag", "revoke-token"):
        return (0.0,)
    if kind == "long-outage":
        return (OUTAGE_S,)
    if kind in ("pause", "pause-worker"):
        return PAUSES_S
    if kind in (
        "corrupt",
        "stale-disk",
        "kill-supervisor",
        "restart",
        "long-restart",
        "rolling",
        "rotate-secret",
        "upgrade",
        "wipe",
    ):
        return (0.0,)
    return CUTS_S
