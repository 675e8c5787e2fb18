"""Send or try many writes in few requests. Each write is a *step*: a change of POST /v1/changes."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from http import HTTPStatus
from typing import cast

import msgspec

from horae.cli.support.output import Json
from statemachine.model.limits import CHANGES_MAX
lazy from horae_sdk import AsyncClient, NoQuorum, Refused, models
lazy from horae_sdk.errors import from_problem
lazy from httpapi.formats.job_definition import NEW_SECRET, Change
lazy from node.interface.placeholders import PLACEHOLDER

type Step = models.ChangeRequest
type StepResult = models.ChangeResultResponse

REQUEST_BYTES_MAX = 900_000
"""Size of the steps in one request, which may have 1 MiB."""
REQUEST_VALUES_MAX = 60_000
"""JSON values in one request, which may have 70,000."""
_ABOUT_THE_STEPS = (
    HTTPStatus.BAD_REQUEST,
    HTTPStatus.FORBIDDEN,
    HTTPStatus.CONTENT_TOO_LARGE,
    HTTPStatus.TOO_MANY_REQUESTS,
)


def step(operation: str, job: Json, body: Json | None = None) -> Step:
    """Return a step for the job that has the `team` and `name` of `job`."""
    return cast("Step", {"operation": operation, "team": job["team"], "name": job["name"], "body": body or {}})


def if_unchanged(item: Step, job: Json) -> Step:
    """Return the step on the condition that its job still has the ID and version of `job`."""
    return {**item, "job_id": job["job_id"], "version": job["version"]}


def in_requests[T](items: Sequence[T], steps_of: Callable[[T], Sequence[Step]]) -> Iterator[Sequence[T]]:
    """Split items so that the steps of each part fit into one request."""
    start = steps = size = values = 0
    for number, item in enumerate(items):
        own = steps_of(item)
        encoded = msgspec.json.encode(own)
        own_values = 1 + sum(map(encoded.count, b",[{"))  # A value follows each of these, unless it is in a string.
        steps, size, values = steps + len(own), size + len(encoded), values + own_values
        if number > start and (steps > CHANGES_MAX or size > REQUEST_BYTES_MAX or values > REQUEST_VALUES_MAX):
            yield items[start:number]
            start, steps, size, values = number, len(own), len(encoded), own_values
    if start < len(items):
        yield items[start:]


async def send_steps(client: AsyncClient, steps: Sequence[Step]) -> AsyncIterator[StepResult]:
    """Send the steps, and yield the result of each as soon as it is known.

    If the cluster is unavailable, raise NoQuorum after the results of that request. Raises ClientError.
    """
    for part in in_requests(steps, lambda one: [one]):
        results = await _results(_make(client, part), len(part))
        for result in results:
            yield result
        for result in results:
            if isinstance(error := rejection_of(result), NoQuorum):
                raise error


async def _make(client: AsyncClient, steps: Sequence[Step]) -> models.ChangesValidatedResponse:
    """Make the steps. If the caller may make no change at all, a dry run says which role each of them needs."""
    try:
        return await client.make_changes(steps)
    except Refused as rejected:
        if rejected.status != HTTPStatus.FORBIDDEN:
            raise
        tried = await client.validate_changes(steps)
        if not all("problem" in result for result in tried["results"]):
            raise
        return tried


async def try_steps(client: AsyncClient, steps: Sequence[Step]) -> list[StepResult]:
    """Return the result of each step in a dry run. A step sees only the earlier ones in its request."""
    results = []
    for part in in_requests(steps, lambda one: [one]):
        results += await _results(client.validate_changes(part), len(part))
    return results


async def _results(request: Awaitable[models.ChangesValidatedResponse], count: int) -> list[StepResult]:
    """Return a request's results. If it is refused for its role, size or rate, that is the result of each step."""
    try:
        return list((await request)["results"])
    except Refused as rejected:
        if rejected.status not in _ABOUT_THE_STEPS:
            raise
        return [cast("StepResult", {"problem": rejected.problem})] * count


def changed_credentials(*results: Json) -> list[Change]:
    """Return the changes that a dry run has found behind placeholders, where only the server can compare."""
    paths = (path for result in results for path in result.get("changed_credentials", ()))
    return [Change(path=path, old=PLACEHOLDER, new=NEW_SECRET) for path in paths]


def rejection_of(result: StepResult) -> Refused | None:
    return from_problem(result["problem"]) if "problem" in result else None


def raise_problem(result: StepResult) -> None:
    """Raise Refused if the result is a rejection."""
    if rejection := rejection_of(result):
        raise rejection
