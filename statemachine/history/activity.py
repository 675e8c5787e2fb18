"""Time series of run results, start delays and queue depth, per team and in total.

The total has a row for every interval in which a session was renewed, so a missing one means that nothing was measured.
A team has a row only for the intervals in which it had something to count.
"""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from functools import reduce
from struct import Struct
from typing import Annotated, NamedTuple

import msgspec
from msgspec.structs import replace

from statemachine.model.cluster_version import OMIT_DEFAULT
from statemachine.model.limits import (
    ACTIVITY_PRUNED_MAX,
    ACTIVITY_TEAMS_MAX,
    QUEUE_SAMPLE_INTERVAL_MS,
    QUEUE_SAMPLE_MAX,
)
from statemachine.model.records import Record, RollupEntry, RunState, SkipReason
from statemachine.protocol.codec import decoder_of, encode_all
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.keys import U64, split_waiting_key
from statemachine.store.tables import QUEUE_SAMPLED_KEY, Tables

DELAY_BITS = 4
"""Significant bits that the histogram keeps of a delay, so the middle of a bin is within 7% of its values."""
NO_TEAM = ""
"""The team of the total's rows, and of results that count only towards the total."""

_INTERVAL = Struct(">IQ")
_TOO_LATE = (SkipReason.MISFIRE.value, SkipReason.DEADLINE.value)


class Resolution(NamedTuple):
    """A time series: the length of one interval, and how many past intervals are kept."""

    step_ms: int
    steps: int

    def start_of(self, at_ms: int) -> int:
        """Return the start of the interval that contains `at_ms`."""
        return at_ms - at_ms % self.step_ms

    def starts(self, now_ms: int) -> range:
        """Return the starts of the kept intervals, oldest first. The last one is in progress."""
        current_ms = self.start_of(now_ms)
        return range(max(current_ms - self.steps * self.step_ms, 0), current_ms + 1, self.step_ms)


LAST_HOUR = Resolution(60_000, 60)
LAST_DAY = Resolution(900_000, 96)
RESOLUTIONS = (LAST_HOUR, LAST_DAY)


class Activity(Record, frozen=True, kw_only=True):
    """The results, start delays and queue depth of one interval, for one team or for all."""

    succeeded: int = 0
    dead: int = 0
    skipped: int = 0
    cancelled: int = 0
    retried: int = 0
    """Attempts that failed and were to be retried."""
    delays: dict[int, int] = msgspec.field(default_factory=dict)
    """A histogram of start delays: the lower bound of a bin in milliseconds → runs."""
    queued: int = 0
    """The highest sample of the due runs that waited for a slot."""
    teams: int = 0
    """Only for all teams: how many teams have a row of their own."""
    has_long_queue: bool = False
    """Only for all teams: a sample of the queue was too long to count by team."""
    missed: Annotated[int, OMIT_DEFAULT] = 0
    """Ticks that were skipped because they were too late. One skipped run can stand for many."""


_NOTHING = Activity()
_decode = decoder_of(Activity)


def activity_of(entries: Sequence[RollupEntry]) -> Activity:
    """Count rollup entries."""
    states: dict[RunState, int] = {}
    delays: dict[int, int] = {}
    for entry in entries:
        if entry.kind in ("ended", "retried"):
            states[entry.state] = states.get(entry.state, 0) + 1
        if (delay_ms := entry.late_ms) is not None and entry.kind != "waiting":
            low_ms = max(delay_ms, 0) & -_bin_width(delay_ms)
            delays[low_ms] = delays.get(low_ms, 0) + 1
    return Activity(
        succeeded=states.get(RunState.SUCCEEDED, 0),
        dead=states.get(RunState.DEAD, 0),
        skipped=states.get(RunState.SKIPPED, 0),
        cancelled=states.get(RunState.CANCELLED, 0),
        retried=states.get(RunState.RETRYING, 0),
        delays=delays,
        missed=_missed_ticks(entries) if RunState.SKIPPED in states else 0,
    )


def _missed_ticks(entries: Sequence[RollupEntry]) -> int:
    skipped = (entry for entry in entries if entry.kind == "ended" and entry.state is RunState.SKIPPED)
    return sum(entry.count for entry in skipped if (entry.reason or "").startswith(_TOO_LATE))


def combined(parts: Sequence[Activity]) -> Activity:
    """Return the activity of several teams or intervals together."""
    return reduce(_with_added, parts, _NOTHING)


def _with_added(known: Activity, new: Activity) -> Activity:
    """Return the sum of both. The bins of `known` must be in order, so that they are sorted only if one is added."""
    delays = known.delays.copy()
    for low_ms, runs in new.delays.items():
        delays[low_ms] = delays.get(low_ms, 0) + runs
    return Activity(
        succeeded=known.succeeded + new.succeeded,
        dead=known.dead + new.dead,
        skipped=known.skipped + new.skipped,
        cancelled=known.cancelled + new.cancelled,
        retried=known.retried + new.retried,
        delays=delays if len(delays) == len(known.delays) else {low_ms: delays[low_ms] for low_ms in sorted(delays)},
        queued=max(known.queued, new.queued),
        teams=known.teams + new.teams,
        has_long_queue=known.has_long_queue or new.has_long_queue,
        missed=known.missed + new.missed,
    )


def percentile_ms(delays: Mapping[int, int], percent: int) -> int | None:
    """Return a percentile of `Activity.delays`, or None if it is empty."""
    rank = -(-sum(delays.values()) * percent // 100)
    for low_ms, runs in sorted(delays.items()):
        rank -= runs
        if rank <= 0:
            return low_ms + _bin_width(low_ms) // 2
    return None


def _bin_width(delay_ms: int) -> int:
    return 1 << max(delay_ms.bit_length() - DELAY_BITS, 0)


class Interval(NamedTuple):
    """A point of a time series. `activity` and `queued` are None where they were not measured."""

    start_ms: int
    activity: Activity | None
    queued: int | None


def record_activity(ctx: ApplyContext, entries: Mapping[str, Sequence[RollupEntry]]) -> None:
    """Count rollup entries, which are given by team, at the times when they happened."""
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
    if sample == ctx.transaction.get(QUEUE_SAMPLED_KEY, db=ctx.tables.meta):
        return
    ctx.transaction.put(QUEUE_SAMPLED_KEY, sample, db=ctx.tables.meta)
    total, teams = count_queued(ctx.transaction, ctx.tables, ctx.now_ms)
    by_team = {team: Activity(queued=runs) for team, runs in (teams or {}).items()}
    _add(ctx, ctx.now_ms, Activity(queued=total, has_long_queue=teams is None), by_team)
    for resolution in RESOLUTIONS:
        _prune(ctx, resolution)


def count_queued(transaction: Transaction, tables: Tables, now_ms: int) -> tuple[int, Counter[str] | None]:
    """Count the due runs in the ready queue, in total and by team.

    A queue above QUEUE_SAMPLE_MAX is not read: the total then includes runs that are about to be due, and the teams are
    None.
    """
    length = transaction.count(tables.waiting)
    if length > QUEUE_SAMPLE_MAX:
        return length, None
    places = [split_waiting_key(key) for key, _ in transaction.cursor(db=tables.waiting)]
    teams = Counter([team for _, team, release_ms, _ in places if release_ms <= now_ms])
    return teams.total(), teams


def read_series(
    transaction: Transaction, tables: Tables, resolution: Resolution, team: str, now_ms: int
) -> list[Interval]:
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
    names = sorted(teams.keys() - {NO_TEAM})
    for resolution in RESOLUTIONS:
        total_key = _key(resolution, resolution.start_of(at_ms), NO_TEAM)
        stored_total = _read(transaction, tables, total_key) or _NOTHING
        keys = [total_key + team.encode() for team in names]
        new_teams, rows = 0, {}
        for team, key, value in zip(names, keys, transaction.get_all(keys, db=tables.activity), strict=True):
            if value is not None or stored_total.teams + new_teams < ACTIVITY_TEAMS_MAX:
                new_teams += value is None
                rows[key] = _with_added(_NOTHING if value is None else _decode(value), teams[team])
        rows = {total_key: _with_added(stored_total, replace(total, teams=new_teams))} | rows
        transaction.put_all(zip(rows, encode_all(rows.values()), strict=True), db=tables.activity)


def _prune(ctx: ApplyContext, resolution: Resolution) -> None:
    """Delete the oldest expired rows. The scan ends at the current interval at the latest, which has just got a row."""
    first_kept_ms = resolution.start_of(ctx.age_cutoff_ms(resolution.steps * resolution.step_ms))
    end = _key(resolution, max(first_kept_ms, 0), NO_TEAM)
    cursor = ctx.transaction.cursor(db=ctx.tables.activity)
    cursor.set_range(_key(resolution, 0, NO_TEAM))
    for _ in range(ACTIVITY_PRUNED_MAX):
        if cursor.key() >= end:
            return
        cursor.delete()


def _key(resolution: Resolution, start_ms: int, team: str) -> bytes:
    return _INTERVAL.pack(resolution.step_ms, start_ms) + team.encode()


def _read(transaction: Transaction, tables: Tables, key: bytes) -> Activity | None:
    return transaction.read(key, tables.activity, _decode)
