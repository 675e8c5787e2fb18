"""Filtered and sorted job lists, with bounded work per page.

Only ID order and next-tick order have an index. Sorting by name scans every name, at about a microsecond each.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field

from node.interface import Invalid, JobFilter, JobSort
from node.service.core.cursors import invalid_cursor
from node.service.core.scans import PAGE_BYTES_MAX, in_turns, stored_bytes, take_page
from statemachine.model.limits import TIME_MS_MAX
from statemachine.model.records import Job
from statemachine.queries.read_view import DuePlace, ReadView

JOBS_SCAN_MAX = 10_000
"""Jobs scanned per page. At this limit, the page ends early with a cursor."""
NAMES_SCAN_MAX = 200_000
"""The most jobs that can be sorted by name."""
NO_TICK = "-"
"""Cursor prefix for positions among the jobs that have no next tick."""


@dataclass(kw_only=True)
class Found:
    """The jobs of a page, and the position to continue from (None on the last page)."""

    jobs: list[Job] = field(default_factory=list)
    place: str | None = None


def listing_of(sort: JobSort | None) -> str:
    """Return the list name that cursors for this sort order are bound to."""
    return "jobs" if sort is None else f"jobs by {sort}"


async def find_jobs(view: ReadView, where: JobFilter, sort: JobSort | None, place: str | None, limit: int) -> Found:
    """Return the page after `place`. Raise Malformed for an invalid position, or Invalid for too many names."""
    if sort == "name":
        return await _by_name(view, where, place, limit)
    if sort == "next_run_at":
        return await _by_tick(view, where, place, limit)
    if where.state == "quarantined":
        return await _take(view.quarantined_jobs(place), where.fits, lambda job: job.job_id, limit)
    return await _take(view.jobs_after(where.team, where.name, place), where.fits, lambda job: job.job_id, limit)


async def _take(jobs: Iterable[Job], fits: Callable[[Job], bool], place: Callable[[Job], str], limit: int) -> Found:
    found, last, scanned, size = Found(), None, 0, 0
    async for job in in_turns(jobs):
        if len(found.jobs) == limit or scanned == JOBS_SCAN_MAX or size >= PAGE_BYTES_MAX:
            found.place = last
            return found
        scanned += 1
        last = place(job)
        if fits(job):
            found.jobs.append(job)
            size += stored_bytes(job)
    return found


async def _by_name(view: ReadView, where: JobFilter, place: str | None, limit: int) -> Found:
    after = None if place is None else tuple(place.split("\0", 1))
    first: list[tuple[str, str]] = []
    scanned = 0
    async for entry in in_turns(view.named_jobs(where.team)):
        scanned += 1
        if scanned > NAMES_SCAN_MAX:
            raise Invalid.of_field("sort", f"cannot sort more than {NAMES_SCAN_MAX} jobs by name; filter by team")
        key = (entry.name, entry.job_id)
        if (after is not None and key <= after) or (len(first) > limit and key >= first[-1]):
            continue
        job = view.job(entry.job_id)
        assert job is not None, "a listed job must exist"
        if where.fits(job):
            insort(first, key)
            del first[limit + 1 :]
    jobs, more = take_page((view.job(job_id) for _, job_id in first), limit)
    last = "\0".join(first[len(jobs) - 1]) if more else None
    return Found(jobs=[job for job in jobs if job is not None], place=last)


async def _by_tick(view: ReadView, where: JobFilter, place: str | None, limit: int) -> Found:
    positions: dict[str, str] = {}

    def jobs() -> Iterator[Job]:
        after, after_id = _tick_place(place)
        if after_id is None:
            for due_ms, bucket, job_id, _ in view.due_until(TIME_MS_MAX, after=after):
                job = view.job(job_id)
                assert job is not None, "a job that is due must exist"
                positions[job_id] = f"{due_ms}:{bucket}:{job_id}"
                yield job
        for job in view.jobs_after(where.team, where.name, after_id):
            positions[job.job_id] = f"{NO_TICK}:{job.job_id}"
            yield job

    def fits(job: Job) -> bool:
        # Filtered here, not in jobs(), so that jobs already listed by their tick count against the scan limit.
        is_repeat = positions[job.job_id].startswith(NO_TICK) and view.next_run_ms(job.job_id) is not None
        return not is_repeat and where.fits(job)

    return await _take(jobs(), fits, lambda job: positions[job.job_id], limit)


def _tick_place(place: str | None) -> tuple[DuePlace | None, str | None]:
    """Parse a position into (key in the tick index, last ID among the jobs without a tick)."""
    if place is None:
        return None, None
    if place.startswith(NO_TICK):
        return None, place.partition(":")[2]
    try:
        due_ms, bucket, job_id = place.split(":", 2)
        return (int(due_ms), int(bucket), job_id), None
    except ValueError:
        raise invalid_cursor() from None
