"""The fault schedule of a live run, drawn in advance from the seed alone.

Victims are drawn as roles ("leader", "any") and resolved when the fault starts, because the leader is not known before.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

Who = Literal["leader", "any", "minority", "all"]
Part = Literal["both", "node", "log"]

WITHOUT_NAMESPACES = ("kill", "pause")
KINDS = (
    "kill",
    "pause",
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
    "transfer",
    "wipe",
    "members",
)
ALONE = ("wipe", "rolling")
"""Faults that never overlap another. A wipe is only safe while a majority keeps its data, and another fault would hide
whether a rolling restart loses quorum.
"""

PAUSES_S = (0.2, 1.0, 3.0, 5.0, 7.0, 12.0)
"""Pause lengths around the heartbeat and election timeouts and the session's suspect, fence, kill and TTL limits."""
AWAY_S = (0.0, 0.0, 2.0, 8.0)
CUTS_S = (0.5, 2.0, 5.0, 8.0, 15.0)
"""Cut lengths around the heartbeat, election and connection timeouts and the session TTL."""
OFFSETS_S = (1.0, 3.0, 30.0, 300.0, 3600.0)
PERIODS_S = (0.2, 0.7, 2.0)
GAPS_S = (0.3, 1.0, 3.0)
FIRST_S = 3.0
"""Time of the first fault, so that the cluster already has data to lose."""
SHORT_RUN_S = 120.0
LASTS_IN_SHORT_RUN_S = 8.0


@dataclass(frozen=True, kw_only=True, slots=True)
class Planned:
    """A fault that starts at `at_s`, or once conflicting faults have ended, and is healed `lasts_s` later."""

    number: int
    at_s: float
    kind: str
    lasts_s: float
    who: Who
    part: Part
    amount: float
    """The offset in seconds for `clock`; the period for `flap` and `transfer`."""
    coin: bool
    """Selects a variant. `partition`: split in halves. `one-way`: cut inbound traffic. `restart`: kill during the
    drain. `transfer`: name a successor, which may be down, behind or already the leader.
    """


def draw_schedule(seed: int, *, duration_s: float, kinds: Sequence[str]) -> list[Planned]:
    """Return a schedule of faults, some overlapping.

    All kinds occur about equally often. The density is also drawn, because similar runs find the same bugs.
    """
    dice = random.Random(f"live {seed}")
    gap_s = dice.choice(GAPS_S)
    at_s, planned, deck = FIRST_S, list[Planned](), list[str]()
    while at_s < duration_s - 1.0:
        if not deck:
            deck = dice.sample(list(kinds), len(kinds))
        fault = _drawn(dice, len(planned), at_s, deck.pop())
        if duration_s < SHORT_RUN_S and fault.lasts_s > LASTS_IN_SHORT_RUN_S:
            continue
        planned.append(fault)
        together = dice.random() < 0.4
        at_s += dice.expovariate(1 / gap_s) + (0.3 if together else fault.lasts_s)
    return planned


def _drawn(dice: random.Random, number: int, at_s: float, kind: str) -> Planned:
    who: Who = dice.choice(("leader", "any", "any", "minority", "all"))
    part: Part = dice.choice(("both", "both", "node", "log"))
    lasts_s = dice.choice(_lengths(kind)) * dice.uniform(0.8, 1.2)
    amount = dice.choice(OFFSETS_S) * dice.choice((-1, 1)) if kind == "clock" else dice.choice(PERIODS_S)
    return Planned(
        number=number,
        at_s=at_s,
        kind=kind,
        lasts_s=lasts_s,
        who=who,
        part=part,
        amount=amount,
        coin=dice.random() < 0.5,
    )


def _lengths(kind: str) -> Sequence[float]:
    if kind == "kill":
        return AWAY_S
    if kind == "pause":
        return PAUSES_S
    if kind in ("restart", "rolling", "wipe"):
        return (0.0,)
    return CUTS_S
