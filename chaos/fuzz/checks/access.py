"""Check that a token reads and changes only what its role and team allow (docs/how-to/security.md)."""

import json
import re
from collections.abc import Iterator
from dataclasses import replace
from itertools import product
from typing import Any, NamedTuple

from chaos.fuzz.model import Exchange, Finding, JobModel, Model, Token
from chaos.fuzz.target import CONFIDENTIAL
from httpapi.app import ROUTE_TABLES
from httpapi.formats.operations import Operation, operation_of
from node.base.worker_protocol import CONNECT_PATH

OUTSIDERS = ("nobody", "forged", "target", "stranger")
"""Callers without an API token. They send nothing, a wrong secret, or the completion token of this or another run."""

_ROLES = ("viewer", "operator", "editor", "admin")
_RULES = (
    (r"GET /(healthz|readyz|openapi\.json|docs)|\w+ /v1/login(:\w+)?", "public", True),
    ("POST /v1/logout", "viewer", True),
    (f"GET {CONNECT_PATH}", "worker", True),
    ("POST /v1/tokens:revoke", "admin", False),
    (r"\w+ /v1/(tokens.*|audit|jobs/\w+:release)", "admin", True),
    (r"GET /v1/cluster/(snapshot|history/.*)", "admin", False),
    ("GET /v1/cluster/findings", "viewer", True),
    (r"GET /(metrics|v1/cluster/.*)", "viewer", False),
    (r"GET .*|POST /v1/(jobs|changes):(validate|batchGet|preview)", "viewer", True),
    ("POST /v1/changes", "operator", True),
    (r"POST /v1/(jobs/.*:rollback|applications/.*:purge)", "editor", True),
    (r"POST /v1/(jobs/|runs|backfills|groups|applications).*:\w+", "operator", True),
    (r"\w+ /v1/(jobs|groups|applications|secrets|notifications).*", "editor", True),
    (r"\w+ /v1/calendars/.*", "editor", False),
    (r".*", "admin", False),
)
"""Requests, their minimum role, and whether a team's token may send them. The first match applies. The rules are not
derived from the routes, because those are under test."""
_TEAM = re.compile(r'(?:"team": ?"|team=|/v1/teams/)(\w+)')
_INVALID = (400, 422)
"""A request is parsed before its team is checked."""
_CHECKED_BY_ITEM = ("/v1/jobs:batch", "/v1/changes", "/v1/changes:validate")
"""Requests whose items are refused one by one, in a response with status 200."""
_UNKNOWN_ID = "0" * 26


class Route(NamedTuple):
    verb: str
    path: str
    """With variables, such as `{job_id}`."""
    operation: Operation | None


ROUTES = [
    Route(route.method, route.path.replace(":[^/:]+", "").replace(":[^/]+", ""), operation_of(route.handler))
    for table in ROUTE_TABLES
    for route in table
    if isinstance(route.path, str) and (operation_of(route.handler) or route.path == CONNECT_PATH)
]
"""The operations of the API, without the dashboard's files and the requests between members."""


def check_access(model: Model, exchange: Exchange) -> Iterator[Finding]:
    """Yield a finding if a request was wrongly accepted or refused, or its response reveals too much."""
    token, verb, path, body, when, status, response = exchange
    if when.meets(token.expires_ms - 1, token.expires_ms + 1):
        return
    text = response.decode(errors="replace") if isinstance(response, bytes) else json.dumps(response)
    subject = f"{verb} {path} {json.dumps(body)} as {token.name} returned {status}"
    refusals = _refusals(model, token, verb, path, body, when.first_ms)
    is_empty = status == 200 and 200 in refusals and not re.search(r'"items": \[\{|event: run|"ticks"', text)
    if refusals and (status not in refusals or (status == 200 and not is_empty)):
        yield Finding("access-granted", f"{subject}, not one of {refusals}")
    is_excused = "target." in text or token.role == "completion"  # The team's grants, or another fencing token.
    if not refusals and (status == 401 or (status == 403 and not is_excused)):
        yield Finding("access-refused", f"{subject}: {text}")
    credentials = [one.text for one in model.tokens]
    if path != "/v1/cluster/snapshot" and any(secret in text for secret in (f"{CONFIDENTIAL}-", *credentials)):
        yield Finding("secret-shown", f"{subject} and a secret: {text[:500]}")
    minimum = _rule(verb, path)[0]
    own = {one.team for one in _single_roles(token) if _has_role(one, minimum)}
    if own and None not in own and status < 300 and (others := _teams_in(model, text) - own):
        yield Finding("team-leak", f"{subject} and data of {others}: {text[:500]}")


def _single_roles(token: Token) -> list[Token]:
    """Return the API tokens that together may do what a caller from single sign-on may, or else the token itself."""
    roles = token.roles.items()
    return [replace(token, role=role, team=None if team == "*" else team, roles={}) for team, role in roles] or [token]


def _has_role(token: Token, role: str) -> bool:
    return token.role == role or (role in _ROLES and token.role in _ROLES[_ROLES.index(role) :])


def _rule(verb: str, path: str) -> tuple[str, bool]:
    request = f"{verb} {path.partition('?')[0]}"
    return next((role, is_for_teams) for pattern, role, is_for_teams in _RULES if re.fullmatch(pattern, request))


def _refusals(model: Model, token: Token, verb: str, path: str, body: Any, at_ms: float) -> tuple[int, ...]:
    """Return the statuses with which the request must be refused, or none if it is allowed. 200 is an empty list."""
    role, is_for_teams = _rule(verb, path)
    if role == "public":
        return ()
    if token.roles:
        each = [_refusals(model, one, verb, path, body, at_ms) for one in _single_roles(token)]
        return tuple(sorted({status for statuses in each for status in statuses})) if all(each) else ()
    if token.name == "anonymous":
        return (401,) if role == "worker" else ()
    if token.role == "completion":
        return () if re.fullmatch(f"/v1/runs/{token.token_id}:(complete|heartbeat)", path) else (401,)
    if token.role is None or token.expires_ms <= at_ms:
        return (401,)
    if not _has_role(token, role):
        return (403,)
    if token.team is None or path in _CHECKED_BY_ITEM:
        return ()
    if not is_for_teams:
        return (403, *_INVALID)
    if _teams_in(model, path.partition("?")[0]) - {token.team}:
        is_name = path.startswith("/v1/jobs/") and "team=" in path  # The text of the ID is then a name in that team.
        return (403 if is_name else 404, *_INVALID)
    teams = _teams_in(model, f"{path} {json.dumps(body)}")
    if (verb, path) == ("POST", "/v1/tokens") and not teams:
        teams = {None}
    if verb in ("PUT", "PATCH") and path.startswith("/v1/jobs/") and teams - {token.team}:
        return (403, 404, 409, *_INVALID)  # A job cannot move to another team.
    return (403, 404, *_INVALID, *[200] * (verb == "GET")) if teams - {token.team} else ()


def _teams_in(model: Model, text: str) -> set[str | None]:
    """Return the teams that a text names, or whose IDs it contains. None is the owner of a cluster-wide token."""
    owners: dict[str, str | None] = {token.token_id: token.team for token in model.tokens if "/v1/tokens/" in text}
    for job in model.jobs.values():
        owners |= dict.fromkeys((job.job_id, *(one["backfill_id"] for one in job.backfills)), job.team)
    return {*_TEAM.findall(text), *(team for key, team in owners.items() if key in text)}


def sweep(model: Model, token: Token, history_file: str | None, at_ms: int) -> list[tuple[str, str, Any]]:
    """Return the verb, path and body of every read, and every write that must be refused, for each team's objects."""
    ordered = sorted(model.jobs.values(), key=lambda job: (not job.deleted, bool(job.backfills), bool(job.runs)))
    requests = {}
    for route, job in product(ROUTES, {job.team: job for job in ordered}.values()):
        for path, body in _variants(model, route, job, history_file):
            if route.verb == "GET" or _refusals(model, token, route.verb, path, body, at_ms):
                requests[repr((route.verb, path, body))] = route.verb, path, body
    return list(requests.values())


def _variants(model: Model, route: Route, job: JobModel, history_file: str | None) -> Iterator[tuple[str, Any]]:
    """Yield the route's example request, once for each place in which it can name the job or its team."""
    path = route.path.format(
        job_id=job.job_id,
        team=job.team,
        run_id=min(job.runs, key=lambda run_id: not job.runs[run_id]["attempts"], default=_UNKNOWN_ID),
        backfill_id=job.backfills[-1]["backfill_id"] if job.backfills else _UNKNOWN_ID,
        token_id=next((one.token_id for one in model.tokens if one.team == job.team), _UNKNOWN_ID),
        file_name=history_file or "missing",
        calendar="off",
        group="shared",
        secret="key",
        application="shop",
        task="remind",
    )
    operation, owner = route.operation or Operation(summary="", tag=""), {"team": job.team, "job_id": job.job_id}
    path += "".join(f"?{one.name}=n9" for one in operation.parameters if one.required)
    example = operation.example
    rest = {name: value for name, value in example.items() if name != "team"} if isinstance(example, dict) else None
    yield path, rest
    if "{token_id}" in route.path:  # A cluster-wide token belongs to no job's team.
        token_id = next((one.token_id for one in model.tokens if one.team is None and one.role), _UNKNOWN_ID)
        yield route.path.format(token_id=token_id), rest
    for name, value in owner.items():
        if any(one.name == name for one in operation.parameters):
            yield f"{path}?{name}={value}", rest
        if rest is not None and operation.body is not None and name in operation.body.__struct_fields__:
            yield path, {key: item for key, item in rest.items() if key != "to"} | {name: value}
