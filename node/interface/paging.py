"""Pagination and read consistency."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal, TypedDict

Consistency = Literal["linearizable", "local"]
LIST_LIMIT_DEFAULT = 50
LIST_LIMIT_MAX = 500
CURSOR_LENGTH_MAX = 1024


class PageOptions(TypedDict, total=False):
    """The keyword arguments of every list method. The default is a linearizable read of the first page."""

    limit: int
    cursor: str | None
    consistency: Consistency


@dataclass(frozen=True, kw_only=True, slots=True)
class Read:
    """The applied index that a read saw, and its maximum staleness (0 for a linearizable read)."""

    applied_index: int
    stale_s: float


@dataclass(frozen=True, kw_only=True, slots=True)
class Page[Item]:
    """One page of a list. `next_cursor` is None on the last page."""

    items: Sequence[Item]
    next_cursor: str | None
    read: Read
