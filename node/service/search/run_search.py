"""Find the runs of several jobs in LMDB.

A *plan* reads candidates newest first: from `runs`, from the indexes by state or node, or from the histories of the
selected jobs. Which plan is fastest depends on data that has no statistics. So all plans that apply take turns, and
the first that completes the page wins. That costs at most three times as much as the best plan alone.

No fixed order works. With 200,000 jobs, the indexes alone found nothing for a common label in 3 s, and `runs` alone
gave at most 13 runs of a rare label in a second. Taking turns filled both pages within 41 ms.
"""

from bisect import insort
from collections.abc import Callable, Iterable, Iterator
from contextlib import AsyncExitStack
from dataclasses import dataclass, field, replace
from functools import cache
from heapq import merge
from itertools import chain, cycle
from operator import attrgetter

from node.archive.selection import FIRST, Newest, Selection
from node.base.clock import Clock
from node.interface.jobs import JobFilter
from node.interface.shared_limit import SharedLimit
from node.service.core.paging import SEARCH_S, in_turns
from statemachine.model.records import FINAL_STATES, Run, RunState
from statemachine.model.tasks import is_of_task
from statemachine.protocol.codec import decode_run
from statemachine.queries.read_view import ReadView
from statemachine.store.keys import job_id_of

EMPTY_SEARCH_S = 3.0
"""SEARCH_S for a search that has found nothing yet."""
QUICK_STEPS = 2_000
"""Steps after which a search counts against LONG_SEARCHES_MAX. A step takes about 20 µs."""
LONG_SEARCHES_MAX = 4
ROWS_PER_STEP = 16
IDS_SORTED_MAX = 100_000
"""A plan that would have to sort more ids gives up. So many candidates are found sooner by reading `runs`."""
JOB_IDS_MAX = 50_000
"""If more jobs have the selected labels, the archive is searched without their ids, and its results are filtered."""

Step = str | Run | None
"""A candidate, or the id that a plan has reached, or None for work that has not reached one yet."""


class _TooMany(Exception):
    pass


@dataclass(slots=True)
class _Plan:
    steps: Iterator[Step]
    reached: str
    """`runs` has every selected run from this id on."""
    runs: list[Run] = field(default_factory=list)


async def find_runs(view: ReadView, selection: Selection, limit: int, clock: Clock, long: SharedLimit) -> Newest:
    """Return up to `limit` selected runs. Raise Overloaded if the search is long and `long` stays full."""
    has_job = job_test(view, selection)
    plans = [_Plan(steps, selection.before_id) for steps in _plans(view, selection)]
    started_s = clock.monotonic()
    async with AsyncExitStack() as stack:
        async for number, plan in in_turns(enumerate(cycle(plans))):
            try:
                step = next(plan.steps, "")
            except _TooMany:
                plan.steps, step = cycle([None]), None
            if step is not None:
                run_id = _id_of(step)
                if run_id < selection.from_id:
                    return Newest(plan.runs)
                if isinstance(step, Run) and selection.matches(step) and has_job(step.job_id):
                    if len(plan.runs) == limit:
                        return Newest(plan.runs, plan.runs[-1].run_id)
                    plan.runs.append(step)
                plan.reached = run_id
            if number == QUICK_STEPS:
                await stack.enter_async_context(long.wait_and_hold())
            elif number > QUICK_STEPS and (elapsed_s := clock.monotonic() - started_s) > SEARCH_S:
                best = min(plans, key=attrgetter("reached"))
                if best.runs or elapsed_s > EMPTY_SEARCH_S:
                    break
    return Newest(best.runs, best.reached)


def job_test(view: ReadView, selection: Selection) -> Callable[[str], bool]:
    """Return a test of whether the job with an id has the selected labels and task. A deleted job has no labels."""
    where = JobFilter(team=selection.team, labels=selection.labels)

    @cache
    def is_selected(job_id: str) -> bool:
        if (job := view.job(job_id)) is None:
            return False
        has_labels = not selection.labels or (job.deleted_ms is None and where.fits(job))
        return has_labels and (selection.application is None or is_of_task(job, selection.application, selection.task))

    return is_selected if selection.labels or selection.application is not None else lambda _: True


async def labelled_jobs(view: ReadView, selection: Selection) -> tuple[str, ...] | None:
    """Return sorted ids that include those of the jobs with the selected labels, or None if there are too many."""
    job_ids: list[str] = []
    async for number, job_id in in_turns(enumerate(_live_jobs(view, selection))):
        if number == JOB_IDS_MAX:
            return None
        if job_id is not None:
            job_ids.append(job_id)
    return tuple(job_ids)


def _live_jobs(view: ReadView, selection: Selection) -> Iterator[str | None]:
    """Yield, in order, ids that include those of the live jobs with the selected team and labels, and None for work."""
    candidates = view.job_index().matching(selection.team, selection.labels)
    return (job_id if may_match else None for job_id, may_match in candidates)


def _plans(view: ReadView, selection: Selection) -> Iterator[Iterator[Step]]:
    if selection.states and RunState.SUCCEEDED not in selection.states:
        yield _by_state(view, selection)
    if selection.job_id is not None:
        yield _by_job(view, selection, [selection.job_id])
        return
    if selection.labels:
        yield _by_job(view, selection, _live_jobs(view, selection))
    elif selection.team is not None:
        deleted = _in_steps(view.run_index().deleted_jobs(selection.team))
        yield _by_job(view, selection, chain(_live_jobs(view, selection), chain.from_iterable(deleted)))
    if selection.node is None:
        yield _by_time(view, selection)
    else:
        yield _by_node(view, selection, selection.node)


def _id_of(step: str | Run) -> str:
    return step if isinstance(step, str) else step.run_id


def _by_node(view: ReadView, selection: Selection, node: str) -> Iterator[Step]:
    """Read those periods of `runs` in which the node has a run."""
    for period, has_runs in view.run_index().periods_of_node(node, selection.before_id):
        if has_runs:
            yield from _by_time(view, replace(selection, before_id=min(selection.before_id, period + "~")), period)
        yield period + FIRST[len(period) :]


def _by_time(view: ReadView, selection: Selection, prefix: str = "") -> Iterator[Step]:
    """Read `runs`. A record is decoded only if its bytes contain the selected node, team and one of the states."""
    node, team = (selection.node or "").encode(), (selection.team or "").encode()
    states = [state.encode() for state in selection.states]
    for number, (key, value) in enumerate(view.run_index().rows(prefix, selection.before_id), 1):
        if node in value and team in value and (not states or any(map(value.__contains__, states))):
            yield decode_run(value)
        elif number % ROWS_PER_STEP == 0:
            yield key.decode()


def _by_state(view: ReadView, selection: Selection) -> Iterator[Step]:
    """Read the tables of runs by state. Those of unfinished runs are not in order of id."""
    index, unfinished = view.run_index(), dict[str, None]()
    for run_ids in _in_steps(index.unfinished(selection.states)):
        unfinished.update((each, None) for each in run_ids if each and selection.from_id <= each < selection.before_id)
        if len(unfinished) > IDS_SORTED_MAX:
            raise _TooMany
        yield None
    finished = (index.finished(state, selection.team, selection.before_id) for state in selection.states & FINAL_STATES)
    for run_id in merge(sorted(unfinished, reverse=True), *finished, reverse=True):
        yield (selection.job_id in (None, job_id_of(run_id)) and view.run(run_id)) or run_id


def _by_job(view: ReadView, selection: Selection, job_ids: Iterable[str | None]) -> Iterator[Step]:
    """Merge the jobs' histories. It keeps one id per job instead of a cursor, to bound its memory."""
    index, newest = view.run_index(), list[str]()

    def add_newest(job_id: str, before_id: str) -> None:
        if (run_id := next(index.of_job(job_id, before_id), "")) >= selection.from_id:
            insort(newest, run_id)

    for job_id in job_ids:
        if job_id is not None:
            add_newest(job_id, selection.before_id)
        if len(newest) > IDS_SORTED_MAX:
            raise _TooMany
        yield None
    while newest:
        run_id = newest.pop()
        yield view.run(run_id) or run_id
        add_newest(job_id_of(run_id), run_id)


def _in_steps(rows: Iterator[str | None]) -> Iterator[list[str | None]]:
    """Group cheap rows, so that a step of every plan takes about as long. Each group has at least one item."""
    step: list[str | None] = [None]
    for number, row in enumerate(rows, 1):
        if row is not None:
            step.append(row)
        if number % ROWS_PER_STEP == 0:
            yield step
            step = [None]
    yield step
