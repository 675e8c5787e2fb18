"""Time series of run results, start delays and queue depth, per team and in total (cluster version 4).

The total has a row for every interval in which a session was renewed, so a missing one means that nothing was measured.
A team has a row only for the intervals in which it had something to count.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from struct import Struct
from typing import Any, NamedTuple

from statemachine.model.activity import LAST_HOUR, RESOLUTIONS, Activity, Resolution, activity_of, combined
from statemachine.model.limits import (
    ACTIVITY_PRUNED_MAX,
    ACTIVITY_TEAMS_MAX,
    QUEUE_SAMPLE_INTERVAL_MS,
    QUEUE_SAMPLE_MAX,
)
from statemachine.model.records import RollupEntry
from statemachine.protocol.codec import decoder_of, encode
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import U64, split_waiting_key
from statemachine.store.tables import QUEUE_SAMPLED_KEY, Tables

NO_TEAM = ""
"""The team of the total's rows, and of results that count only towards the total."""

_INTERVAL = Struct(">IQ")
_NOTHING = Activity()
_decode = decoder_of(Activity)


class Interval(NamedTuple):
    """A point of a time series. `activity` and `queued` are None where they were not measured."""

    start_ms: int
    activity: Activity | None
    queued: int | None


def record_activity(ctx: ApplyContext, entries: Mapping[str, Sequence[RollupEntry]]) -> None:
    """Count rollup entries, which are given by team, at the times when they happened."""
    if ctx.version < 4:
        return
    step_ms = LAST_HOUR.step_ms
    minutes: defaultdict[int, dict[str, Activity]] = defaultdict(dict)
    for team, team_entries in entries.items():
        by_minute: defaultdict[int, list[RollupEntry]] = defaultdict(list)
        for entry in team_entries:
            by_minute[entry.at_ms // step_ms].append(entry)
        for minute, found in by_minute.items():
            minutes[minute][team] = activity_of(found)
    for minute, teams in sorted(minutes.items()):
        _add(ctx, max(minute * step_ms, 0), combined(list(teams.values())), teams)


def sample_queue(ctx: ApplyContext) -> None:
    """Record the depth of the queue and delete expired intervals, once per QUEUE_SAMPLE_INTERVAL_MS."""
    sample = U64.pack((ctx.clock_ms or 0) // QUEUE_SAMPLE_INTERVAL_MS)
    if ctx.version < 4 or sample == ctx.transaction.get(QUEUE_SAMPLED_KEY, db=ctx.tables.meta):
        return
    ctx.transaction.put(QUEUE_SAMPLED_KEY, sample, db=ctx.tables.meta)
    total, teams = count_queued(ctx.transaction, ctx.tables, ctx.now_ms)
    by_team = {team: Activity(queued=runs) for team, runs in (teams or {}).items()}
    _add(ctx, ctx.now_ms, Activity(queued=total, has_long_queue=teams is None), by_team)
    for resolution in RESOLUTIONS:
        _prune(ctx, resolution)


def count_queued(transaction: Any, tables: Tables, now_ms: int) -> tuple[int, Counter[str] | None]:
    """Count the due runs in the ready queue, in total and by team.

    A queue above QUEUE_SAMPLE_MAX is not read: the total then includes runs that are about to be due, and the teams are
    None.
    """
    length = transaction.stat(tables.waiting)["entries"]
    if length > QUEUE_SAMPLE_MAX:
        return length, None
    places = [split_waiting_key(key) for key, _ in transaction.cursor(db=tables.waiting)]
    teams = Counter([team for _, team, release_ms, _ in places if release_ms <= now_ms])
    return teams.total(), teams


def read_series(transaction: Any, tables: Tables, resolution: Resolution, team: str, now_ms: int) -> list[Interval]:
    """Return the kept intervals of a team, or of all teams for NO_TEAM, oldest first."""
    series = []
    for start_ms in resolution.starts(now_ms):
        found = total = _read(transaction, tables, _key(resolution, start_ms, NO_TEAM))
        if total is not None and team != NO_TEAM:
            found = _read(transaction, tables, _key(resolution, start_ms, team))
            if found is None and total.teams < ACTIVITY_TEAMS_MAX:
                found = _NOTHING
        is_unknown = team != NO_TEAM and total is not None and total.has_long_queue
        series.append(Interval(start_ms, found, None if found is None or is_unknown else found.queued))
    return series


def _add(ctx: ApplyContext, at_ms: int, total: Activity, teams: Mapping[str, Activity]) -> None:
    """Add to the intervals that contain `at_ms`. A team's row is either complete or absent."""
    transaction, tables = ctx.transaction, ctx.tables
    for resolution in RESOLUTIONS:
        start_ms = resolution.start_of(at_ms)
        total_key = _key(resolution, start_ms, NO_TEAM)
        stored_total = _read(transaction, tables, total_key) or _NOTHING
        new_teams, rows = 0, []
        for team in sorted(teams.keys() - {NO_TEAM}):
            key = _key(resolution, start_ms, team)
            stored = _read(transaction, tables, key)
            if stored is not None or stored_total.teams + new_teams < ACTIVITY_TEAMS_MAX:
                new_teams += stored is None
                rows.append((key, encode(combined([stored or _NOTHING, teams[team]]))))
        total_row = total_key, encode(combined([stored_total, total, Activity(teams=new_teams)]))
        transaction.put_all([total_row, *rows], db=tables.activity)


def _prune(ctx: ApplyContext, resolution: Resolution) -> None:
    """Delete the oldest expired rows. The scan ends at the current interval at the latest, which has just got a row."""
    end = _key(resolution, resolution.starts(ctx.now_ms)[0], NO_TEAM)
    cursor = ctx.transaction.cursor(db=ctx.tables.activity)
    cursor.set_range(_key(resolution, 0, NO_TEAM))
    for _ in range(ACTIVITY_PRUNED_MAX):
        if cursor.key() >= end:
            return
        cursor.delete()


def _key(resolution: Resolution, start_ms: int, team: str) -> bytes:
    return _INTERVAL.pack(resolution.step_ms, start_ms) + team.encode()


def _read(transaction: Any, tables: Tables, key: bytes) -> Activity | None:
    value = transaction.get(key, db=tables.activity)
    return None if value is None else _decode(value)
