"""Routes of the dead list: the dead runs that nobody has redriven or dismissed."""

from dataclasses import asdict, replace
from typing import Annotated

import msgspec
from aiohttp import web

from httpapi.formats import render
from httpapi.formats.operations import Response
from httpapi.formats.responses import DeadRunGroupPageResponse, RunPageResponse, RunResponse
from httpapi.framework import parameters, scopes
from httpapi.framework.parameters import IdempotencyKey, JobIdFilter, Paging, TeamFilter
from httpapi.framework.respond import json_response, read_headers, run_page_response, run_response
from httpapi.framework.routing import Routes
from node.base.names import identifier_error
from node.interface.dead_runs import DeadFilter, Grouping
from node.interface.errors import FieldError, Invalid
from node.interface.paging import Consistency
from node.interface.responses import DismissedResponse, RedrivenResponse
from node.service.scheduler import Scheduler
from statemachine.model.fields import doc
from statemachine.model.limits import CAUSE_LENGTH_MAX, STAMP_MAX, TEAM_LENGTH_MAX

route = Routes(tag="runs")

CAUSE = parameters.text("cause", "Filter by the `cause` of a group.", CAUSE_LENGTH_MAX)
BY = parameters.choice(
    "by", "`job`: a group for each job and cause. `cause`: for each team and cause.", Grouping, default="job"
)
_AS_OF = "`as_of` from the list of groups. Runs that died after that list was read are left alone."


class BulkBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request for the dead runs of a team, a job, a group, an application or a task."""

    team: Annotated[str | None, doc("Select this team's dead runs.")] = None
    job_id: Annotated[str | None, doc("Select this job's dead runs.")] = None
    cause: Annotated[str | None, doc("Select only the runs with this cause.")] = None
    application: Annotated[str | None, doc("Select only the runs of this application's tasks.")] = None
    task: Annotated[str | None, doc("With `application`: select only the runs of this task.")] = None
    cursor: Annotated[str | None, doc("`next_cursor` from the previous response.")] = None


class RedriveManyBody(BulkBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to redrive the dead runs of a team, a job, a group, an application or a task."""

    as_of: Annotated[int | None, doc(_AS_OF)] = None


class DismissManyBody(BulkBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to dismiss the dead runs of a team, a job, a group, an application or a task."""

    as_of: Annotated[int, doc(_AS_OF)]


class DismissBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to dismiss a run."""

    as_of: Annotated[int | None, doc(_AS_OF)] = None


@route.read(
    "/v1/dead-run-groups",
    Response("A page of groups.", DeadRunGroupPageResponse),
    role="viewer",
    scope=scopes.in_handler,
    errors=(404, 422),
)
async def list_groups(
    api: Scheduler,
    team: TeamFilter,
    job_id: JobIdFilter,
    cause: Annotated[str | None, CAUSE],
    of_task: parameters.TaskFilter,
    by: Annotated[Grouping | None, BY],
    page: Paging,
) -> web.Response:
    """List dead runs grouped by cause, for each job or across jobs.

    `by=cause` shows an incident as one group. Filter by its `team` and `cause` to list its jobs, or to list, redrive or
    dismiss its runs. The group with the latest failure is first, so a group that gains a run moves to the first page.
    Dismissed runs are left out. For a job with `all_nodes`, the groups count node runs.
    """
    where = await _permitted(api, team, job_id, cause, page["consistency"])
    groups = await api.dead_runs.groups(replace(where, **of_task), by=by or "job", **page)
    return json_response(render.dead_run_groups(groups), headers=read_headers(groups.page.read))


@route.read(
    "/v1/dead-runs",
    Response("A page of runs.", RunPageResponse),
    role="viewer",
    scope=scopes.in_handler,
    errors=(404, 422),
)
async def list_dead(
    api: Scheduler,
    team: TeamFilter,
    job_id: JobIdFilter,
    cause: Annotated[str | None, CAUSE],
    of_task: parameters.TaskFilter,
    page: Paging,
) -> web.Response:
    """List dead runs that have not been dismissed, newest first.

    `GET /v1/runs?state=dead` also lists dismissed runs. A page can be short or empty; continue with `next_cursor`.
    """
    where = await _permitted(api, team, job_id, cause, page["consistency"])
    return run_page_response(api, await api.dead_runs.list(replace(where, **of_task), **page))


@route(
    "POST",
    "/v1/runs:redrive",
    role="operator",
    scope=scopes.in_handler,
    example={"team": "billing"},
    responses={200: Response("The number of runs redriven, rejected and left out.", RedrivenResponse)},
    errors=(404, 409),
)
async def redrive_many(api: Scheduler, body: RedriveManyBody, _key: IdempotencyKey) -> web.Response:
    """Redrive the dead runs of a team, a job, a group, an application or a task.

    Handles up to 1,000 runs, newest first, and ignores dismissed runs. A lost or timed-out `at_most_once` run may
    have done its work, so it stays dead and counts as `left_out`.
    To continue, send the response's `next_cursor` as `cursor`. With
    `as_of`, the request is safe to retry.
    """
    as_of = STAMP_MAX if body.as_of is None else _checked(body.as_of)
    where = asdict(await _selected(api, body))
    return json_response(await api.runs.redrive_dead(**where, as_of=as_of, cursor=body.cursor))


@route(
    "POST",
    "/v1/runs/{run_id}:dismiss",
    role="operator",
    scope=scopes.run,
    audit="dismiss_run",
    body_optional=True,
    example={},
    responses={200: Response("The dismissed run.", RunResponse)},
    errors=(409,),
)
async def dismiss(api: Scheduler, run_id: str, body: DismissBody, _key: IdempotencyKey) -> web.Response:
    """Dismiss a dead run.

    The run leaves the dead list and bulk redrives. It stays `dead` in the history, and can still be redriven by its ID.
    For a job with `all_nodes`, the run's dead node runs are dismissed. The request is safe to retry.
    """
    return run_response(api, await api.dead_runs.dismiss(run_id, as_of=body.as_of))


@route(
    "POST",
    "/v1/runs:dismiss",
    role="operator",
    scope=scopes.in_handler,
    example={"team": "billing", "as_of": 1798310400000000},
    responses={200: Response("The number of runs dismissed.", DismissedResponse)},
    errors=(404, 409),
)
async def dismiss_many(api: Scheduler, body: DismissManyBody, _key: IdempotencyKey) -> web.Response:
    """Dismiss the dead runs of a team, a job, a group, an application or a task.

    To continue, send the response's `next_cursor` as `cursor`. The request is safe to retry.
    """
    as_of = _checked(body.as_of)
    where = await _selected(api, body)
    return json_response(await api.dead_runs.dismiss_many(where, as_of=as_of, cursor=body.cursor))


def _checked(as_of: int) -> int:
    if not 0 <= as_of <= STAMP_MAX:
        raise Invalid(errors=[FieldError(path="as_of", message="must be the as_of of GET /v1/dead-run-groups")])
    return as_of


async def _selected(api: Scheduler, body: BulkBody) -> DeadFilter:
    if body.team is not None and (error := identifier_error(body.team, TEAM_LENGTH_MAX)) is not None:
        raise Invalid(errors=[FieldError(path="team", message=error)])
    team = scopes.one_team(body.team) if body.application is not None and body.job_id is None else body.team
    return replace(await _permitted(api, team, body.job_id, body.cause), application=body.application, task=body.task)


async def _permitted(
    api: Scheduler, team: str | None, job_id: str | None, cause: str | None, consistency: Consistency = "linearizable"
) -> DeadFilter:
    """Return the filter, limited to the caller's team. Raise Invalid, Forbidden or NotFound."""
    if cause is not None and not (0 < len(cause) <= CAUSE_LENGTH_MAX and cause.isascii() and cause.isprintable()):
        raise Invalid(errors=[FieldError(path="cause", message="must be the cause of a group, such as `HTTP 503`")])
    if job_id is not None:
        await scopes.check_job_history(api, job_id, consistency)
    if job_id is None or team is not None:
        team = scopes.team_filter(team)
    return DeadFilter(team=team, job_id=job_id, cause=cause)
