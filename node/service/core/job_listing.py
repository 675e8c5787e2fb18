"""Lists of jobs: filtered and in several orders, a bounded look at the state a page.

Only two orders have an index: that of ids, and that of next ticks. Names are put in order by going through all of them,
which costs a microsecond each; the loop has its turns in between.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field

from node.interface import Invalid, JobFilter, JobSort, Malformed
from node.service.core.cursors import JOBS, decode_cursor, encode_cursor
from node.service.core.scans import PAGE_BYTES_MAX, in_turns, stored_bytes, take_page
from statemachine.model.limits import TIME_MS_MAX
from statemachine.model.records import Job
from statemachine.queries.read_view import DuePlace, ReadView

JOBS_SCAN_MAX = 10_000
"""Jobs that one page looks at before it answers what it has, and where to go on."""
NAMES_SCAN_MAX = 200_000
"""Jobs that are put in order of name; more must be narrowed down."""
NO_TICK = "-"
"""In a cursor by next tick: the place is among the jobs that have none."""


@dataclass(kw_only=True)
class Found:
    """The jobs of a page, and the place behind it; None: there is no more."""

    jobs: list[Job] = field(default_factory=list)
    place: str | None = None


def listing_of(sort: JobSort | None) -> str:
    """The name of the list that a cursor is of."""
    return JOBS if sort is None else f"{JOBS} by {sort}"


def place_of(sort: JobSort | None, cursor: str | None) -> str | None:
    return decode_cursor(listing_of(sort), cursor)


def cursor_of(sort: JobSort | None, place: str | None) -> str | None:
    return None if place is None else encode_cursor(listing_of(sort), place)


async def find_jobs(snapshot: ReadView, where: JobFilter, sort: JobSort | None, place: str | None, limit: int) -> Found:
    """The next page behind a place. Raises Malformed for a place that is none, Invalid for too many names."""
    if sort == "name":
        return await _by_name(snapshot, where, place, limit)
    if sort == "next_run_at":
        return await _by_tick(snapshot, where, place, limit)
    if where.state == "quarantined":
        return await _take(snapshot.quarantined_jobs(place), where.fits, lambda job: job.job_id, limit)
    return await _take(snapshot.jobs_after(where.team, where.name, place), where.fits, lambda job: job.job_id, limit)


async def _take(jobs: Iterable[Job], fits: Callable[[Job], bool], place: Callable[[Job], str], limit: int) -> Found:
    found, last, looked_at, size = Found(), None, 0, 0
    async for job in in_turns(jobs):
        if len(found.jobs) == limit or looked_at == JOBS_SCAN_MAX or size >= PAGE_BYTES_MAX:
            found.place = last
            return found
        looked_at += 1
        last = place(job)
        if fits(job):
            found.jobs.append(job)
            size += stored_bytes(job)
    return found


async def _by_name(snapshot: ReadView, where: JobFilter, place: str | None, limit: int) -> Found:
    after = None if place is None else tuple(place.split("\0", 1))
    first: list[tuple[str, str]] = []
    looked_at = 0
    async for one in in_turns(snapshot.named_jobs(where.team)):
        looked_at += 1
        if looked_at > NAMES_SCAN_MAX:
            raise Invalid.of_field(
                "sort", f"more than {NAMES_SCAN_MAX} jobs cannot be put in order of name; choose a team"
            )
        key = (one.name, one.job_id)
        if (after is not None and key <= after) or (len(first) > limit and key >= first[-1]):
            continue
        job = snapshot.job(one.job_id)
        assert job is not None, "a listed job must exist"
        if where.fits(job):
            insort(first, key)
            del first[limit + 1 :]
    jobs, more = take_page((snapshot.job(job_id) for _, job_id in first), limit)
    last = "\0".join(first[len(jobs) - 1]) if more else None
    return Found(jobs=[job for job in jobs if job is not None], place=last)


async def _by_tick(snapshot: ReadView, where: JobFilter, place: str | None, limit: int) -> Found:
    standing: dict[str, str] = {}

    def jobs() -> Iterator[Job]:
        after, after_id = _tick_place(place)
        if after_id is None:
            for due_ms, bucket, job_id, _ in snapshot.due_until(TIME_MS_MAX, after=after):
                job = snapshot.job(job_id)
                assert job is not None, "a job that is due must exist"
                standing[job_id] = f"{due_ms}:{bucket}:{job_id}"
                yield job
        for job in snapshot.jobs_after(where.team, where.name, after_id):
            standing[job.job_id] = f"{NO_TICK}:{job.job_id}"
            yield job

    def fits(job: Job) -> bool:
        # Filtered here, not in jobs(), so that jobs already listed by their tick count against the scan limit.
        is_repeat = standing[job.job_id].startswith(NO_TICK) and snapshot.next_run_ms(job.job_id) is not None
        return not is_repeat and where.fits(job)

    return await _take(jobs(), fits, lambda job: standing[job.job_id], limit)


def _tick_place(place: str | None) -> tuple[DuePlace | None, str | None]:
    """(place in the index of ticks, last id among those without a tick)."""
    if place is None:
        return None, None
    if place.startswith(NO_TICK):
        return None, place.partition(":")[2]
    try:
        due_ms, bucket, job_id = place.split(":", 2)
        return (int(due_ms), int(bucket), job_id), None
    except ValueError:
        raise Malformed("The cursor is not valid; begin without one.") from None
