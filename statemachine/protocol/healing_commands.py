"""The command that heals what rests past its deadline (healing.py)."""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from statemachine.model.limits import HEAL_KEY_BYTES_MAX, HEALED_MAX
from statemachine.protocol.command_types import Command, Reply

HEALTHY = "healthy"

Place = Literal[
    "timers",
    "deadlines",
    "stops",
    "claims",
    "parked",
    "active_by_job",
    "backfill_runs",
    "ended_sessions",
    "due",
    "jobs",
    "runs",
]
"""The tables that are gone through."""


class HealItem(msgspec.Struct, frozen=True, kw_only=True, array_like=True, forbid_unknown_fields=True):
    """A row, of whatever should have been moved on from there long ago."""

    place: Place
    key: Annotated[bytes, Meta(min_length=1, max_length=HEAL_KEY_BYTES_MAX)]


class Heal(Command, frozen=True, kw_only=True, tag="heal"):
    """Heal what rests at these places; each is judged again. Verdict an item in HealReply.codes."""

    items: Annotated[tuple[HealItem, ...], Meta(max_length=HEALED_MAX)]


class HealReply(Reply, frozen=True, kw_only=True, tag="heal"):
    """codes: one an item: a Fault that was healed (resting.py), or `healthy`: nothing was changed."""

    codes: tuple[str, ...] = ()
