"""The due times for which records were deleted, so that `horae verify` can tell an expired run from a lost one.

The retention settings alone cannot, because they may have been raised since.
"""

from statemachine.model.limits import DAY_S, EXPIRED_SPANS_MAX
from statemachine.model.records import Team
from statemachine.protocol.codec import decoder_of, encode
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.tables import HISTORY_KEY, Tables

Span = tuple[int, int]
"""The first and the last time, inclusive."""
UNTRACKED = "\0untracked"
"""The scope of the time in which deletions left no trace. The scope of a job's pruned runs is its id."""
_decode = decoder_of(list[Span])


def files_scope(keep_hours: int | None) -> str:
    """Return the scope of the removed history files of one retention class."""
    return f"\0files/{keep_hours}"


def team_scope(team: str) -> str:
    """Return the scope of the runs that expired under a team's earlier settings."""
    return f"\0team/{team}"


def read_expired(transaction: Transaction, tables: Tables, scope: str) -> list[Span]:
    """Return the spans of a scope, oldest first and without overlap."""
    return transaction.read(scope.encode(), tables.expired_ticks, _decode) or []


def add_expired(ctx: ApplyContext, scope: str, *added: Span) -> None:
    """Add spans to a scope. Beyond EXPIRED_SPANS_MAX, the oldest ones are joined."""
    spans: list[Span] = []
    ordered = sorted([*read_expired(ctx.transaction, ctx.tables, scope), *added])
    for number, (first_ms, last_ms) in enumerate(ordered):
        if spans and (first_ms <= spans[-1][1] or len(ordered) - number >= EXPIRED_SPANS_MAX):
            spans[-1] = spans[-1][0], max(spans[-1][1], last_ms)
        else:
            spans.append((first_ms, last_ms))
    if spans:
        ctx.transaction.put(scope.encode(), encode(spans), db=ctx.tables.expired_ticks)


def end_team_retention(ctx: ApplyContext, name: str, before: Team | None, keep_days: float | None) -> None:
    """Record what has expired under a team's `keep_days`, if that is about to change to `keep_days`."""
    days = None if before is None else before.keep_days
    if days == keep_days or not ctx.transaction.get(HISTORY_KEY, db=ctx.tables.meta):
        return  # Without an archive, only PruneRuns has deleted runs.
    if days is None:
        add_expired(ctx, team_scope(name), *read_expired(ctx.transaction, ctx.tables, files_scope(None)))
    else:
        add_expired(ctx, team_scope(name), (0, ctx.now_ms - round(days * DAY_S * 1000)))
