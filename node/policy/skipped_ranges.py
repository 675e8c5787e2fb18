"""Describe consecutive skipped ticks as one record, however many they are."""

from collections.abc import Set

from msgspec.structs import replace

from node.cron.schedule import Schedule
from statemachine.model.limits import TICKS_AHEAD_MAX
from statemachine.protocol.commands import FireSkip


def skip_range(ticks: Schedule, first_ms: int, until_ms: int, reason: str) -> FireSkip:
    """Return one skip record for the ticks from `first_ms` (itself a tick) to `until_ms`."""
    last_ms = ticks.last_between(first_ms, until_ms) or first_ms
    count = 1 + ticks.count_between(first_ms, last_ms)
    return FireSkip(from_ms=first_ms, until_ms=last_ms, count=count, reason=reason)


def without_recorded(ticks: Schedule, skip: FireSkip, recorded_ms: Set[int]) -> FireSkip:
    """Return `skip`, adjusted not to count the ticks in `recorded_ms`, which already have a run or skip record.

    Times in `recorded_ms` that are not ticks of this schedule are ignored.
    """
    own = {at_ms for at_ms in recorded_ms if skip.from_ms <= at_ms <= skip.until_ms and ticks.next(at_ms - 1) == at_ms}
    first_ms = skip.from_ms
    while first_ms in own and first_ms < skip.until_ms:
        first_ms = ticks.next(first_ms) or skip.until_ms
    listed_ms = tuple(sorted(own)[:TICKS_AHEAD_MAX])
    return replace(skip, recorded=len(own), offset_ms=first_ms - skip.from_ms, recorded_ms=listed_ms)


def skipped_range(
    ticks: Schedule, first_ms: int | None, until_ms: int, reason: str, recorded_ms: Set[int]
) -> FireSkip | None:
    """Return the unrecorded ticks from `first_ms` (itself a tick) to `until_ms` as one range, if there are any."""
    if first_ms is None or first_ms > until_ms:
        return None
    return without_recorded(ticks, skip_range(ticks, first_ms, until_ms, reason), recorded_ms)
