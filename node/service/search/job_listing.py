"""Filtered and sorted job lists, with bounded work per page.

Each order is a stream of (position, job) read from an index. A page applies the remaining filters to the stream until
it is full or has scanned JOBS_SCAN_MAX jobs, and its cursor is the last position.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import chain, islice

from node.interface.jobs import JobFilter, JobSort
from node.interface.responses import LabelListResponse, LabelResponse
from node.policy.health import current_health
from node.service.core.paging import PAGE_BYTES_MAX, in_turns, invalid_cursor, stored_bytes
from statemachine.model.limits import JOB_ID_LENGTH_MAX, NAME_SORTED_BYTES_MAX, TIME_MS_MAX
from statemachine.model.records import Job
from statemachine.queries.due_index import DuePlace
from statemachine.queries.job_index import NameEntry
from statemachine.queries.read_view import ReadView
from statemachine.store.due_keys import AFTER_STRIPES, stripe_of
from statemachine.store.keys import folded_name, name_key

JOBS_SCAN_MAX = 10_000
"""Jobs scanned per page. At this limit, the page ends early with a cursor."""
JOBS_SORTED_MAX = 5_000
"""If an index narrows the list to this many jobs, they are sorted in memory instead of being searched for."""
UNFINISHED_MAX = 100_000
"""Unfinished jobs whose IDs a page may collect, so that it need not scan the finished ones. An index of them would
add a third to the writes of a create.
"""
LABEL_NAMES_MAX = 100
LABEL_VALUES_MAX = 50
NO_TICK_MS = TIME_MS_MAX + 1
"""The position of the jobs that have no next tick."""
PLAIN, STARTS_WITH, CONTAINS = "=", "^", "~"
"""The first character of a position in a search: the section of the result that it belongs to."""

Entries = Iterable[tuple[str, Job | None]]
"""Positions and their jobs. A job is None if it is ruled out or listed elsewhere; it still counts as scanned."""


@dataclass(kw_only=True)
class Found:
    """The jobs of a page, the position to continue from (None on the last page), and the number of jobs read."""

    jobs: list[Job] = field(default_factory=list)
    place: str | None = None
    scanned: int = 0


def listing_of(sort: JobSort | None) -> str:
    """Return the list name that cursors for this sort order are bound to."""
    return "jobs" if sort is None else f"jobs by {sort}"


async def find_jobs(view: ReadView, where: JobFilter, sort: JobSort | None, place: str | None, limit: int) -> Found:
    """Return the page after `place`. Raise Malformed for an invalid position."""
    if where.finished is False and not (_is_narrow(where) and await _few(_by_id(view, where, None)) is not None):
        where = replace(where, among=await _unfinished_ids(view, where.team))
    entries = await (_search if where.text else _in_order)(view, where, sort, place)
    found, last, size = Found(), "", 0
    async for position, job in in_turns(entries):
        # A search that has found names in the index does not make the client wait for a scan.
        leaves_index = where.text and found.jobs and last[:1] == STARTS_WITH and position[:1] == CONTAINS
        if len(found.jobs) == limit or found.scanned == JOBS_SCAN_MAX or size >= PAGE_BYTES_MAX or leaves_index:
            found.place = last
            break
        found.scanned, last = found.scanned + 1, position
        if job is not None and _matches(view, where, job):
            found.jobs.append(job)
            size += stored_bytes(job)
    return found


def _matches(view: ReadView, where: JobFilter, job: Job) -> bool:
    return (
        where.fits(job)
        and (not where.health or current_health(view, job)[0] in where.health)
        and (where.finished is None or where.finished == _is_finished(view, job))
    )


def _is_finished(view: ReadView, job: Job) -> bool:
    with suppress(Exception):  # A broken job counts as unfinished, and its view logs the error.
        return view.is_finished(job)
    return False


async def _unfinished_ids(view: ReadView, team: str | None) -> set[str] | None:
    """Return IDs that include the team's unfinished jobs, or None if scanning its jobs is likely to be cheaper.

    They come from the indexes that scheduling needs anyway, so creating and finishing a job costs nothing extra.
    """
    index = view.job_index()
    unfinished = index.unfinished_count()
    scanned = min(_count(view, team), _count(view, None) - unfinished)
    if unfinished > min(UNFINISHED_MAX, 5 * scanned):  # Scanning a job costs as much as about five IDs.
        return None
    candidates = index.maybe_unfinished()
    found = {one async for one in in_turns(islice(candidates, 2 * UNFINISHED_MAX)) if index.is_live(team, one)}
    return found if next(candidates, None) is None else None


async def labels_in_use(view: ReadView, team: str | None) -> LabelListResponse:
    """Return up to LABEL_NAMES_MAX label names of a team's jobs, or of all, with up to LABEL_VALUES_MAX values each."""
    index, items = view.job_index(), []
    names = [name async for name in in_turns(islice(index.label_names(team), LABEL_NAMES_MAX + 1))]
    async for name in in_turns(sorted(names)[:LABEL_NAMES_MAX]):
        values = sorted(islice(index.label_values(team, name), LABEL_VALUES_MAX + 1))
        items.append(
            LabelResponse(name=name, values=values[:LABEL_VALUES_MAX], has_more_values=len(values) > LABEL_VALUES_MAX)
        )
    return LabelListResponse(items=items, has_more=len(names) > LABEL_NAMES_MAX)


async def _search(view: ReadView, where: JobFilter, sort: JobSort | None, place: str | None) -> Entries:
    """List the jobs for a substring search, which has no index.

    If one page cannot scan all jobs, the names that start with the text come first, so that a job is always found by
    its name. The others then follow by name too, unless `sort` is set, because that index is far smaller than the jobs.
    """
    if place is None:
        is_large = _count(view, where.team) > JOBS_SCAN_MAX and where.name is None and where.prefix is None
        if is_large and (where.labels or where.health or where.among is not None):
            is_large = await _few(_by_id(view, where, None)) is None
        section, after = STARTS_WITH if is_large else PLAIN, None
    else:
        section, after = place[:1], place[1:]
    if section == PLAIN:
        return ((PLAIN + position, job) for position, job in await _in_order(view, where, sort, after))
    prefix = folded_name(where.text or "")
    first: Entries = ()
    if section == STARTS_WITH:
        first, after = await _by_name(view, where, prefix, after, descending=False), None
    rest = await _in_order(view, where, sort or "name", after)
    return chain(
        ((STARTS_WITH + position, job) for position, job in first),
        ((CONTAINS + at, None if job and folded_name(job.name).startswith(prefix) else job) for at, job in rest),
    )


async def _in_order(view: ReadView, where: JobFilter, sort: JobSort | None, place: str | None) -> Entries:
    if sort == "next_run_at":
        return await _by_tick(view, where, _tick_place(place))
    if sort is not None or (where.prefix is not None and where.name is None):
        return await _by_name(view, where, _name_prefix(where), place, descending=sort == "-name")
    return ((job_id, view.job(job_id)) for job_id in _by_id(view, where, place))


def _by_id(view: ReadView, where: JobFilter, after_id: str | None) -> Iterable[str]:
    """Return job IDs in order, from the index that fits the filter best."""
    index = view.job_index()
    if where.name is not None:
        return [job_id for job_id in index.named(where.team, where.name) if job_id > (after_id or "")]
    if where.among is not None:
        return sorted(job_id for job_id in where.among if job_id > (after_id or ""))
    if where.indexed_source is not None:
        return index.by_source(where.indexed_source, after_id)
    if where.calendar is not None and where.team is None:  # This index has the jobs of all teams.
        return index.by_calendar(where.calendar, after_id)
    if where.state == "quarantined":
        return (job.job_id for job in view.quarantined_jobs(after_id))
    is_indexed = bool(where.labels or where.health)
    paused_max = min(_count(view, where.team), JOBS_SORTED_MAX) if is_indexed else _count(view, where.team)
    if where.state == "paused" and index.paused_count() <= paused_max:
        return index.paused(after_id)
    if is_indexed:
        return (job_id for job_id, _ in index.matching(where.team, where.labels, where.health, after_id))
    return index.by_id(where.team, after_id)


async def _by_name(view: ReadView, where: JobFilter, prefix: bytes, place: str | None, *, descending: bool) -> Entries:
    index = view.job_index()
    after = None if place is None else place.encode("latin-1", "replace")
    few = await _few(_by_id(view, where, None)) if _is_narrow(where) else None
    if few is None and where.among is not None and 5 * len(where.among) < _count(view, where.team):
        few = list(where.among)  # The index could have hundreds of pages of other jobs before the first of these.
    entries: Iterable[NameEntry]
    if few is None:
        entries = index.by_name(where.team, prefix, after, descending=descending)
    else:
        entries = []
        async for job_id in in_turns(few):
            if (entry := index.name_entry(where.team, job_id)) is None:
                continue  # A cursor must not reveal another team's names.
            key, _ = entry
            if key.startswith(prefix) and (after is None or (key < after if descending else key > after)):
                entries.append(entry)
        entries.sort(reverse=descending)
    text = (where.text or "").casefold().encode()

    def read(key: bytes, job_id: str) -> Job | None:
        return view.job(job_id) if (where.among is None or job_id in where.among) and _may_contain(key, text) else None

    return ((key.decode("latin-1"), read(key, job_id)) for key, job_id in entries)


def _may_contain(key: bytes, text: bytes) -> bool:
    """Return False if a key of the name index shows that the name does not contain the case-folded text."""
    name = key.partition(b"\0")[0]
    return text in key or not name.isascii() or len(name) >= NAME_SORTED_BYTES_MAX


async def _by_tick(view: ReadView, where: JobFilter, after: DuePlace | None) -> Entries:
    few = None
    if where.prefix is not None:
        few = await _few(job_id for _, job_id in view.job_index().by_name(where.team, _name_prefix(where)))
    if few is None and (_is_narrow(where) or _count(view, where.team) <= JOBS_SORTED_MAX):
        few = await _few(_by_id(view, where, None))
    if few is None:
        return _scan_ticks(view, where, after)
    places = sorted([_place_of(job_id, view.next_run_ms(job_id)) async for job_id in in_turns(few)])
    return ((_tick_text(place), view.job(place[2])) for place in places if after is None or place > after)


def _scan_ticks(view: ReadView, where: JobFilter, after: DuePlace | None) -> Iterator[tuple[str, Job | None]]:
    """Yield the jobs in the tick index, then those without a next tick."""
    after_id = after[2] if after is not None and after[0] == NO_TICK_MS else None
    if after_id is None and where.state in (None, "active") and not where.finished:
        for tick in view.due_until(TIME_MS_MAX, after=after):
            yield _tick_text(tick[:3]), view.job(tick.job_id) if where.team in (None, tick.team) else None
    for job_id in _by_id(view, where, after_id):
        yield _tick_text(_place_of(job_id, None)), view.job(job_id) if view.next_run_ms(job_id) is None else None


def _is_narrow(where: JobFilter) -> bool:
    """Return whether `_by_id` may have an index that lists fewer jobs than the team has."""
    indexed = (where.name, where.indexed_source, where.calendar, where.labels, where.health)
    return where.state in ("paused", "quarantined") or any(indexed) or where.among is not None


async def _few(job_ids: Iterable[str]) -> list[str] | None:
    """Return the IDs, or None if there are too many to sort."""
    first = [job_id async for job_id in in_turns(islice(job_ids, JOBS_SORTED_MAX + 1))]
    return first if len(first) <= JOBS_SORTED_MAX else None


def _count(view: ReadView, team: str | None) -> int:
    return view.counters().jobs if team is None else view.team_use(team).jobs


def _name_prefix(where: JobFilter) -> bytes:
    return folded_name(where.prefix or "") if where.name is None else name_key(where.name)


def _place_of(job_id: str, next_ms: int | None) -> DuePlace:
    return (NO_TICK_MS, 0, job_id) if next_ms is None else (next_ms, stripe_of(job_id), job_id)


def _tick_text(place: DuePlace) -> str:
    return "{}:{}:{}".format(*place)


def _tick_place(text: str | None) -> DuePlace | None:
    if text is None:
        return None
    try:
        due_ms, stripe, job_id = text.split(":", 2)
        if 0 <= int(due_ms) <= NO_TICK_MS and 0 <= int(stripe) < AFTER_STRIPES and len(job_id) <= JOB_ID_LENGTH_MAX:
            return int(due_ms), int(stripe), job_id
    except ValueError:
        pass
    raise invalid_cursor()
