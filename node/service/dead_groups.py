"""Select the groups of the dead list, which has one for each job and cause, and merge them across jobs."""

from collections.abc import AsyncIterator, Iterable

from node.base.clock import Clock
from node.interface.dead_runs import CauseGroup, DeadFilter
from node.policy.task_summary import cause_in_task
from node.service.core.paging import in_turns
from statemachine.dead.index import DeadGroup, GroupKey, groups_prefix
from statemachine.model.targets import TaskTarget
from statemachine.queries.read_view import ReadView

SUMMARIES_MAX = 64
SUMMARY_AGE_MAX_S = 60
"""An edit of a job's target can change its group without a change of the dead list."""


class CauseSummaries:
    """The groups by cause. A merge reads every job's group, so its result is kept until the dead list changes."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._known: dict[DeadFilter, tuple[object, list[CauseGroup]]] = {}

    async def of(self, view: ReadView, where: DeadFilter) -> list[CauseGroup]:
        """Return one group for each team and cause, last failure first. A filter with a job must have its team."""
        revision = view.dead_list.revision(where.team), self._clock.monotonic() // SUMMARY_AGE_MAX_S
        known_revision, groups = self._known.get(where, (None, []))
        if known_revision != revision:
            groups = await _merged(selected_groups(view, where, view.dead_list.unordered_groups(prefix_of(where))))
        self._known.pop(where, None)
        self._known[where] = revision, groups
        if len(self._known) > SUMMARIES_MAX:
            del self._known[next(iter(self._known))]
        return groups


async def _merged(groups: AsyncIterator[CauseGroup]) -> list[CauseGroup]:
    merged: dict[tuple[str, str], CauseGroup] = {}
    async for group in groups:
        known = merged.get((group.team, group.cause))
        merged[group.team, group.cause] = group if known is None else _joined(known, group)
    return sorted(merged.values(), key=lambda group: group.latest.position, reverse=True)


def _joined(one: CauseGroup, other: CauseGroup) -> CauseGroup:
    is_same_task = (one.application, one.task) == (other.application, other.task)
    return CauseGroup(
        team=one.team,
        cause=one.cause,
        runs=one.runs + other.runs,
        jobs=one.jobs + other.jobs,
        first_stamp=min(one.first_stamp, other.first_stamp),
        latest=one.latest if one.latest.last_stamp > other.latest.last_stamp else other.latest,
        application=one.application if is_same_task else None,
        task=one.task if is_same_task else None,
    )


async def selected_groups(view: ReadView, where: DeadFilter, groups: Iterable[DeadGroup]) -> AsyncIterator[CauseGroup]:
    """Yield those of the stored groups that have the filter's cause and task, each as a group of one job."""
    async for group in in_turns(groups):
        target = _task_target(view, group.job_id)
        if _matches(where, group.key, group.error, target):
            yield CauseGroup(
                team=group.team,
                cause=_shown_cause(group.key, group.error, target),
                runs=group.runs,
                jobs=1,
                first_stamp=group.first_stamp,
                latest=group,
                application=None if target is None else target.application,
                task=None if target is None else target.task,
            )


def is_selected(view: ReadView, where: DeadFilter, key: GroupKey, as_of: int) -> bool:
    """Return whether a stored group had the filter's cause and task when the list was read at `as_of`."""
    if not where.is_narrowed:
        return True
    last = view.dead_list.slice_before(key, as_of + 1) or next(view.dead_list.slices(key))
    return _matches(where, key, last.error, _task_target(view, key.job_id))


def prefix_of(where: DeadFilter) -> bytes:
    """Return the prefix of the stored groups of the filter's team or job."""
    return b"" if where.team is None else groups_prefix(where.team, where.job_id)


def _matches(where: DeadFilter, key: GroupKey, error: str, target: TaskTarget | None) -> bool:
    application, task = (None, None) if target is None else (target.application, target.task)
    if where.application not in (None, application) or where.task not in (None, task):
        return False
    if where.job_id is not None and where.cause == key.cause:  # The `cause` of a run also selects its job's group.
        return True
    return where.cause in (None, _shown_cause(key, error, target))


def _shown_cause(key: GroupKey, error: str, target: TaskTarget | None) -> str:
    return key.cause if target is None else cause_in_task(key.cause, error)


def _task_target(view: ReadView, job_id: str) -> TaskTarget | None:
    job = view.job(job_id)
    return job.target if job is not None and type(job.target) is TaskTarget else None
