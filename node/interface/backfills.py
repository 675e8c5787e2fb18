"""Backfill results."""

from __future__ import annotations

from dataclasses import dataclass

from statemachine.model.records import Backfill


@dataclass(frozen=True, kw_only=True, slots=True)
class BackfillPlan:
    """The number of ticks that a backfill would run, and the first and last of them."""

    count: int
    first_ms: int | None
    last_ms: int | None


@dataclass(frozen=True, kw_only=True, slots=True)
class BackfillView:
    """A backfill and the number of its unfinished runs."""

    backfill: Backfill
    outstanding: int
