"""Merge the groups of the dead list, which has one for each call, by task and exception type."""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice

from node.interface.dead_runs import DeadFilter
from node.policy.task_summary import cause_in_task
from node.service.core.paging import in_turns
from statemachine.dead.index import DeadGroup, GroupKey
from statemachine.model.targets import TaskTarget
from statemachine.model.tasks import is_of_task
from statemachine.queries.read_view import ReadView

GROUPS_MERGED_MAX = 10_000


@dataclass(frozen=True, slots=True)
class MergedGroups:
    """The latest groups of the dead list, last failure first. A task's group has the job ID of its last failure."""

    groups: list[DeadGroup]
    targets: dict[GroupKey, TaskTarget]
    """The task of each merged group."""
    end: bytes | None
    """The position after which the list goes on unmerged, if it does."""


async def merged_groups(view: ReadView, team: str | None) -> MergedGroups:
    merged: dict[object, DeadGroup] = {}
    targets: dict[GroupKey, TaskTarget] = {}
    end = None
    latest = islice(view.dead_list.groups(team, None, None), GROUPS_MERGED_MAX)
    async for number, group in in_turns(enumerate(latest, 1)):
        end = group.position if number == GROUPS_MERGED_MAX else None
        if (target := task_target(view, group.job_id)) is None:
            merged[group.key] = group
            continue
        cause = cause_in_task(group.cause, group.error)
        key = group.team, target.application, target.task, cause
        if known := merged.get(key):
            first_stamp = min(known.first_stamp, group.first_stamp)
            merged[key] = known._replace(runs=known.runs + group.runs, first_stamp=first_stamp)
        else:
            merged[key] = group._replace(cause=cause)
            targets[merged[key].key] = target
    return MergedGroups(list(merged.values()), targets, end)


def groups_before(view: ReadView, team: str | None, merged: MergedGroups, before: bytes | None) -> Iterator[DeadGroup]:
    """Yield the groups before a position, as `DeadList.groups` does."""
    yield from (group for group in merged.groups if before is None or group.position < before)
    if merged.end is not None:
        yield from view.dead_list.groups(team, None, min(merged.end, before or merged.end))


def task_target(view: ReadView, job_id: str) -> TaskTarget | None:
    job = view.job(job_id)
    return job.target if job is not None and type(job.target) is TaskTarget else None


def is_selected_by_task(view: ReadView, where: DeadFilter, job_id: str, cause: str, error: str) -> bool:
    """Return whether a dead run, or a group by its last run, matches a filter that has an application."""
    assert where.application is not None
    job = view.job(job_id)
    has_cause = where.cause in (None, cause_in_task(cause, error))
    return has_cause and job is not None and is_of_task(job, where.application, where.task)
