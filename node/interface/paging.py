"""What reads of lists answer, and where a read stood. Users take these from interface.py."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Generic, Literal, TypeVar

Consistency = Literal["linearizable", "local"]
LIST_LIMIT_DEFAULT = 50

Item = TypeVar("Item", covariant=True)


@dataclass(frozen=True, kw_only=True, slots=True)
class Read:
    """Where a read stood: its applied index, and how stale it may be (local reads; 0 for linearizable ones)."""

    applied_index: int
    stale_s: float


@dataclass(frozen=True, kw_only=True)  # without slots, or Python 3.11 could not make a Page[Run](…)
class Page(Generic[Item]):
    """A part of a list. `next_cursor` leads to the next one; None: this was the last."""

    items: Sequence[Item]
    next_cursor: str | None
    read: Read
