"""Backfill routes."""

from typing import Annotated, Any

import msgspec
from aiohttp import web

from httpapi.formats import render
from httpapi.formats.operations import Response
from httpapi.formats.responses import BackfillPageResponse, BackfillPlanResponse, BackfillResponse
from httpapi.framework import scopes
from httpapi.framework.parameters import (
    IdempotencyKey,
    Paging,
)
from httpapi.framework.parsing import checked_reason
from httpapi.framework.query import parse_instant_ms
from httpapi.framework.respond import (
    json_response,
    page_response,
)
from httpapi.framework.routing import Routes
from node.interface.errors import FieldError, Invalid
from node.service.scheduler import Scheduler
from statemachine.model.fields import doc
from statemachine.model.job_spec import OverlapPolicy

route = Routes(tag="backfills")


class BackfillBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to start a backfill. Times need a UTC offset, and `args` overrides the job's arguments."""

    begin: Annotated[str, doc("Start of the range, inclusive.")] = msgspec.field(name="from")
    to: Annotated[str, doc("End of the range, exclusive.")]
    args: Annotated[Any, doc("Arguments that override the job's.")] = None
    overlap_policy: Annotated[
        OverlapPolicy | None,
        doc("Overlap policy of the runs. Defaults to `queue_all`, or to `allow` if that is the job's policy."),
    ] = None
    dry_run: Annotated[bool, doc("Count the ticks without running them.")] = False


class CancelBackfillBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to cancel a backfill."""

    reason: Annotated[str | None, doc("Reason for the cancellation.")] = None


@route(
    "POST",
    "/v1/jobs/{job_id}:backfill",
    role="operator",
    scope=scopes.job,
    example={"from": "2026-11-01T00:00:00Z", "to": "2026-11-08T00:00:00Z", "dry_run": True},
    responses={
        201: Response("The new backfill.", BackfillResponse),
        200: Response("With `dry_run`, the ticks that the backfill would run.", BackfillPlanResponse),
    },
    errors=(409,),
)
async def start(api: Scheduler, job_id: str, body: BackfillBody, key: IdempotencyKey) -> web.Response:
    """Start a backfill.

    Runs the job once for each of its ticks in a past time range.
    """
    from_ms, to_ms = _range_ms(body)
    if body.dry_run:
        return json_response(render.backfill_plan(await api.backfills.plan(job_id, from_ms=from_ms, to_ms=to_ms)))
    backfill = await api.backfills.start(
        job_id, from_ms=from_ms, to_ms=to_ms, args=body.args, overlap_policy=body.overlap_policy, idempotency_key=key
    )
    return json_response(render.backfill(backfill), status=201)


@route.read(
    "/v1/jobs/{job_id}/backfills",
    Response("A page of backfills.", BackfillPageResponse),
    role="viewer",
    scope=scopes.job,
)
async def list_backfills(api: Scheduler, job_id: str, page: Paging) -> web.Response:
    """List a job's backfills, oldest first."""
    return page_response(await api.backfills.list(job_id, **page), render.backfill)


@route(
    "POST",
    "/v1/backfills/{backfill_id}:cancel",
    role="operator",
    scope=scopes.backfill,
    body_optional=True,
    example={"reason": "wrong month"},
    responses={200: Response("The cancelled backfill.", BackfillResponse)},
    errors=(409,),
)
async def cancel(api: Scheduler, backfill_id: str, body: CancelBackfillBody, _key: IdempotencyKey) -> web.Response:
    """Cancel a backfill.

    Cancelling it again has no effect. Fails with 409 if the backfill has completed.
    """
    return json_response(render.backfill(await api.backfills.cancel(backfill_id, reason=checked_reason(body.reason))))


def _range_ms(body: BackfillBody) -> list[int]:
    times, errors = [], []
    for path, text in (("from", body.begin), ("to", body.to)):
        try:
            times.append(max(parse_instant_ms(text), 0))  # run keys cannot hold times before 1970
        except ValueError as error:
            errors.append(FieldError(path=path, message=str(error)))
    if errors:
        raise Invalid(errors=errors)
    return times
