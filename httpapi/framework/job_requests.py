"""The job that a request is about: its ID or name in the path, and its definition in the body."""

from dataclasses import replace
from typing import Any

import msgspec
from aiohttp import web

from httpapi.formats.decode import build, shorten
from httpapi.formats.job_definition import merged
from httpapi.formats.operations import Parameter
from httpapi.formats.responses import JobChangedResponse
from httpapi.framework import parameters, scopes
from httpapi.framework.query import Query
from node.base.names import identifier_error, name_error
from node.base.ulid import is_ulid
from node.interface.errors import FieldError, Invalid, NotFound
from node.interface.jobs import JobName, JobRef
from node.interface.timeouts import timeout_of
from node.service.scheduler import Scheduler
from statemachine.model.job_spec import DEFAULT_RETRIES, JobRequest
from statemachine.model.limits import NAME_LENGTH_MAX, TEAM_LENGTH_MAX
from statemachine.model.records import Job

OWN_TEAM = "-"
READ_ONLY_FIELDS = frozenset(JobChangedResponse.__struct_fields__) - frozenset(JobRequest.__struct_fields__)


def _read_team(query: Query, parameter: Parameter) -> str | None:
    return query.text(parameter) if query.request.query.get(parameter.name) == OWN_TEAM else query.team(parameter)


TEAM = replace(
    parameters.TEAM,
    description="Team of the job, or `-` for the token's team or `default`. If it is set, `job_id` is always a name.",
    schema={**parameters.TEAM.schema, "pattern": "^(-|[A-Za-z0-9][A-Za-z0-9_.-]*)$"},
    read=_read_team,
)


def job_in_path(request: web.Request, team: str | None) -> JobRef:
    """Return the ID or name in the path. `team` is the value of TEAM. Raise Forbidden, NotFound or, for PUT, Invalid.

    Only the form of the text decides between the two, so a PUT to the ID of a deleted job never creates one.
    """
    text = request.match_info["job_id"]
    if team is None and is_ulid(text):
        return text
    team = _allowed_team(team)
    if error := name_error(text, NAME_LENGTH_MAX):
        if request.method == "PUT":
            raise Invalid(errors=[FieldError(path="name", message=error)])
        raise NotFound("There is no such job.")
    return JobName(team, text)


def job_names(team: str | None, names: list[str]) -> list[JobName]:
    """Return the `team` and `names` of a body as job names, without repeats. Raise Invalid or Forbidden."""
    errors = {f"names[{number}]": name_error(name, NAME_LENGTH_MAX) for number, name in enumerate(names)}
    errors["team"] = None if team in (None, OWN_TEAM) else identifier_error(str(team), TEAM_LENGTH_MAX)
    if any(errors.values()):
        raise Invalid(errors=[FieldError(path=path, message=error) for path, error in errors.items() if error])
    team = _allowed_team(team)
    return [JobName(team, name) for name in dict.fromkeys(names)]


async def name_of(api: Scheduler, job_id: str) -> JobName:
    """Return the team and name of a job. Raise NotFound if the caller may not see it."""
    job = (await api.jobs.get(job_id))[0].job
    scopes.check_owner(job.team, "job", job_id)
    return JobName(job.team, job.name)


def _allowed_team(team: str | None) -> str:
    return scopes.one_team(None if team == OWN_TEAM else team)


def job_request(body: Any, defaults: JobName | None = None) -> JobRequest:
    """Convert decoded JSON to a job definition of a team that the caller may act for. Raise Invalid or Forbidden.

    `team` defaults to the caller's, or `team` and `name` to `defaults`. The read-only fields of a fetched job are
    ignored. They are errors in a body without `job_id`, whose author expects `"state": "paused"` to have an effect.
    """
    is_fetched = isinstance(body, dict) and "job_id" in body
    if isinstance(body, dict):
        if is_fetched:
            body = {name: value for name, value in body.items() if name not in READ_ONLY_FIELDS}
        if defaults is not None:
            body = defaults._asdict() | body
        elif "team" not in body:
            body = body | {"team": scopes.default_team()}
    request = build(JobRequest, body)
    scopes.check_team(request.team)
    return _with_timeout(request) if is_fetched else request


def patched_request(job: Job, patch: Any) -> JobRequest:
    """Return the job's definition with a merge patch applied. Raise Invalid or Forbidden."""
    definition = merged(job, patch)
    had_default_retries = job.max_retries == DEFAULT_RETRIES[job.delivery]
    if patch.get("delivery") == "at_most_once" and "max_retries" not in patch and had_default_retries:
        del definition["max_retries"]  # Nobody chose these retries, and they would repeat a call that timed out.
    return _with_timeout(job_request(definition))


def _with_timeout(request: JobRequest) -> JobRequest:
    """Reset a timeout that was removed from the job's full definition. One that is only omitted may be kept."""
    return msgspec.structs.replace(request, timeout_s=timeout_of(request))


def check_matches_path(request: JobRequest, path: JobName) -> None:
    """Raise Invalid if a definition has another name or team than the path."""
    errors = []
    if request.name != path.name:
        message = f"differs from {shorten(path.name)!r} in the path; omit it, or rename the job with PATCH"
        errors.append(FieldError(path="name", message=message))
    if request.team != path.team:
        message = f"differs from {path.team}, the team of the path; omit it, or set the query parameter team to match"
        errors.append(FieldError(path="team", message=message))
    if errors:
        raise Invalid(errors=errors)
