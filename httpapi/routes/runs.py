"""Run routes: history, cancellation, redrive, and reports from asynchronous targets."""

from typing import Annotated

import msgspec
from aiohttp import web

from httpapi.formats import render
from httpapi.formats.operations import Response
from httpapi.formats.problem import Forbidden
from httpapi.formats.responses import (
    HeartbeatResponse,
    RunCancelledResponse,
    RunPageResponse,
    RunResponse,
)
from httpapi.framework import parameters, scopes
from httpapi.framework.parameters import (
    IdempotencyKey,
    JobIdFilter,
    LabelFilter,
    Paging,
    ReadConsistency,
    StateFilter,
    TeamFilter,
)
from httpapi.framework.parsing import checked_reason, on_one_line
from httpapi.framework.respond import (
    json_response,
    read_headers,
    run_page_response,
    run_response,
)
from httpapi.framework.routing import Routes
from node.explain.requests import RunRequestResponse
from node.interface.access import CALLER
from node.interface.runs import Completion, CompletionOutcome, RunFilter
from node.service.scheduler import Scheduler
from statemachine.model.fields import doc
from statemachine.model.limits import HOLDER_LENGTH_MAX

route = Routes(tag="runs")


FROM = parameters.instant("from", "Only runs due at or after this time (RFC 3339 with an offset).")
TO = parameters.range_end("Only runs due before this time (RFC 3339 with an offset).")
NODE = parameters.text("node", "Filter by the node of any attempt.")
RETRIED = parameters.boolean("retried", "If true, only runs that have had or will have a second attempt.")
RUN_PAGE = Response("A page of runs.", RunPageResponse)


class CancelBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to cancel a run."""

    reason: Annotated[str | None, doc("Reason for the cancellation.")] = None


class NoBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An empty request body."""


class CompleteBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The result of an attempt, reported by its target."""

    fence_token: Annotated[int, doc("Fencing token of the attempt.")]
    outcome: Annotated[CompletionOutcome, doc("Result of the attempt.")]
    detail: Annotated[str | None, doc("Details of the result.")] = None
    output: Annotated[str | None, doc("Text to store as the attempt's log.")] = None
    retry: Annotated[bool, doc("If false, a failed run is dead at once, although it may have retries left.")] = True


class HeartbeatBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A heartbeat from the target of a running attempt."""

    fence_token: Annotated[int, doc("Fencing token of the attempt.")]
    progress: Annotated[str | None, doc("Progress text to show on the run.")] = None
    holder: Annotated[
        str | None,
        doc(
            "Random ID of the process that does the work. Once one has the lease, other holders get 409.",
            min_length=1,
            max_length=HOLDER_LENGTH_MAX,
        ),
    ] = None


@route.read("/v1/jobs/{job_id}/runs", RUN_PAGE, role="viewer", scope=scopes.in_handler)
async def list_runs(
    api: Scheduler,
    job_id: str,
    states: StateFilter,
    from_ms: Annotated[int | None, FROM],
    to_ms: Annotated[int | None, TO],
    page: Paging,
) -> web.Response:
    """List a job's runs, newest first.

    Skipped ticks are listed as runs in the state `skipped`.
    """
    await scopes.check_job_history(api, job_id, page["consistency"])
    from_ms, to_ms = from_ms and max(from_ms, 0), to_ms and max(to_ms, 0)  # run keys cannot hold times before 1970
    return run_page_response(api, await api.runs.list(job_id, states=states, from_ms=from_ms, to_ms=to_ms, **page))


@route.read("/v1/runs/{run_id}", Response("The run.", RunResponse), role="viewer", scope=scopes.in_handler)
async def show(api: Scheduler, run_id: str, consistency: ReadConsistency) -> web.Response:
    """Get a run."""
    run, read = await api.runs.get(run_id, consistency=consistency)
    scopes.check_owner(run.team, "run", run_id)
    return run_response(api, run, headers=read_headers(read))


@route.read(
    "/v1/runs/{run_id}/request", Response("The request.", RunRequestResponse), role="viewer", scope=scopes.in_handler
)
async def show_request(
    api: Scheduler, run_id: str, attempt: Annotated[int | None, parameters.ATTEMPT], consistency: ReadConsistency
) -> web.Response:
    """Get the request that an attempt sent, with secrets masked.

    The request is rebuilt from the job version that the attempt used. Fails with 404 if the attempt has not started,
    or if that version is no longer kept.
    """
    run, read = await api.runs.get(run_id, consistency=consistency)
    scopes.check_owner(run.team, "run", run_id)
    return json_response(await api.runs.request(run, attempt), headers=read_headers(read))


@route.read("/v1/runs/{run_id}/nodes", RUN_PAGE, role="viewer", scope=scopes.in_handler)
async def list_nodes(api: Scheduler, run_id: str, page: Paging) -> web.Response:
    """List the node runs of a run.

    A run of a job with `all_nodes` has one node run per node, with its own state, attempts and log.
    """
    run, _ = await api.runs.get(run_id, consistency=page["consistency"])
    scopes.check_owner(run.team, "run", run_id)
    return run_page_response(api, await api.runs.list_nodes(run, **page))


@route.read("/v1/runs", RUN_PAGE, role="viewer", scope=scopes.in_handler, errors=(404, 422))
async def search(
    api: Scheduler,
    states: StateFilter,
    team: TeamFilter,
    labels: LabelFilter,
    node: Annotated[str | None, NODE],
    of_task: parameters.TaskFilter,
    job_id: JobIdFilter,
    from_ms: Annotated[int | None, FROM],
    to_ms: Annotated[int | None, TO],
    page: Paging,
    retried: Annotated[bool | None, RETRIED],
) -> web.Response:
    """List the runs of all jobs, newest first.

    Runs must match all filters. `label` matches the current labels of a job that has not been deleted. Runs that are
    not due yet are listed only if `to` is set, or `state` includes `scheduled` or `claimed`. If the search takes long,
    a page can be short or empty and still have a `next_cursor`.
    """
    if job_id is None or team is not None:
        team = scopes.team_filter(team)
    if job_id is not None:
        await scopes.check_job_history(api, job_id, page["consistency"])
    where = RunFilter(
        states=states,
        team=team,
        labels=labels,
        node=node,
        job_id=job_id,
        from_ms=from_ms,
        to_ms=to_ms,
        only_retried=bool(retried),
        **of_task,
    )
    return run_page_response(api, await api.runs.search(where, **page))


@route(
    "POST",
    "/v1/runs/{run_id}:cancel",
    role="operator",
    scope=scopes.run,
    audit="cancel_run",
    body_optional=True,
    example={"reason": "wrong arguments"},
    responses={200: Response("The run, which is cancelled or being cancelled.", RunCancelledResponse)},
    errors=(409,),
)
async def cancel(api: Scheduler, run_id: str, body: CancelBody, _key: IdempotencyKey) -> web.Response:
    """Cancel a run.

    A successful response means that the run will end as `cancelled` and will not be retried. `effective` is false if
    its attempt has not stopped within a few seconds, for example during `kill_grace_s`, or if it keeps a lock
    because its target may still be working. The request is safe to retry.
    """
    cancelled = await api.runs.cancel(run_id, reason=checked_reason(body.reason))
    job_name = api.runs.job_names([cancelled.run]).get(cancelled.run.job_id)
    return json_response(render.run_cancelled(cancelled, job_name))


@route(
    "POST",
    "/v1/runs/{run_id}:redrive",
    role="operator",
    scope=scopes.run,
    audit="redrive",
    body_optional=True,
    example={},
    responses={200: Response("The redriven run.", RunResponse)},
    errors=(409,),
)
async def redrive(api: Scheduler, run_id: str, body: NoBody, _key: IdempotencyKey) -> web.Response:
    """Redrive a dead run.

    Retries the run with the job's current definition. Fails with 409 if the run is not dead.
    """
    return run_response(api, await api.runs.redrive(run_id))


@route(
    "POST",
    "/v1/runs/{run_id}:complete",
    role="attempt",
    scope=scopes.run,
    example={"fence_token": 1, "outcome": "succeeded", "detail": "312 rows"},
    responses={200: Response("The run after the report.", RunResponse)},
    errors=(409,),
)
async def complete(api: Scheduler, run_id: str, body: CompleteBody, _key: IdempotencyKey) -> web.Response:
    """Complete an attempt.

    For targets that responded with 202 and `Horae-Completion: async`. Fails with 409 if the fencing token does not
    match the active attempt. The request is safe to retry.
    """
    _check_attempt(body.fence_token)
    output = None if body.output is None else body.output.encode("utf-8", "replace")
    completion = Completion(outcome=body.outcome, detail=on_one_line(body.detail), output=output, retry=body.retry)
    return run_response(api, await api.runs.complete(run_id, token=body.fence_token, completion=completion))


@route(
    "POST",
    "/v1/runs/{run_id}:heartbeat",
    role="attempt",
    scope=scopes.run,
    example={"fence_token": 1, "progress": "40 of 100 files"},
    responses={200: Response("The deadline for the next heartbeat.", HeartbeatResponse)},
    errors=(409,),
)
async def heartbeat(api: Scheduler, run_id: str, body: HeartbeatBody, _key: IdempotencyKey) -> web.Response:
    """Report that an asynchronous attempt is still running.

    Resets its heartbeat timeout. Fails with 409 if the attempt has ended, in which case the target can stop its work.
    """
    _check_attempt(body.fence_token)
    progress = on_one_line(body.progress)
    lease = await api.runs.heartbeat(run_id, token=body.fence_token, progress=progress, holder=body.holder)
    return json_response(render.heartbeat(run_id, lease))


def _check_attempt(fence_token: int) -> None:
    """Raise Forbidden if the caller's completion token is for another attempt."""
    caller = CALLER.get()
    if caller is not None and caller.fence_token not in (None, fence_token):
        raise Forbidden(f"The completion token is valid only for the attempt with fence_token {caller.fence_token}.")
