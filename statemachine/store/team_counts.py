"""Count each team's rows in tables whose size limit all teams share."""

from __future__ import annotations

from typing import Any

from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import U64, team_prefix


def count_of(ctx: ApplyContext, counts: Any, team: str | None) -> int:
    """Return a team's entry in the table `counts`. None stands for rows that belong to no team."""
    value = ctx.transaction.get(team_prefix(team or ""), db=counts)
    return 0 if value is None else int(U64.unpack(value)[0])


def add_to_count(ctx: ApplyContext, counts: Any, team: str | None, change: int) -> None:
    """Change a team's entry in the table `counts`; zero is not stored."""
    key = team_prefix(team or "")
    if count := count_of(ctx, counts, team) + change:
        ctx.transaction.put(key, U64.pack(count), db=counts)
    else:
        ctx.transaction.delete(key, db=counts)
