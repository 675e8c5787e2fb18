"""Manifests that declare a team, a calendar or a group."""

from collections.abc import Awaitable, Sequence
from dataclasses import dataclass
from typing import Any, cast

import msgspec

from horae.cli.apply.diff import has_secret
from horae.cli.apply.documents import CALENDAR, GROUP, KINDS, TEAM, kind_of
from horae.cli.support.api import FORBIDDEN, if_found
from horae.cli.support.changes import Step
from horae.cli.support.manifests import Document
from horae.cli.support.output import Json
from horae_sdk import AsyncClient, Refused
from httpapi.formats.decode import build, wrong_choice
from httpapi.formats.job_definition import Change, differences, with_secrets_masked
from node.interface.errors import FieldError, Invalid
from node.policy.resources import (
    CalendarRequest,
    GroupRequest,
    TeamRequest,
    calendar_of,
    days_of,
    group_errors,
    team_errors,
)
from statemachine.model.job_spec import DEFAULT_TEAM

REQUESTS: dict[str, type[msgspec.Struct]] = {TEAM: TeamRequest, CALENDAR: CalendarRequest, GROUP: GroupRequest}
"""The body of each kind's PUT request. A manifest has its fields, `kind` and `name`."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Resource:
    """A validated manifest. `request` is the body of its PUT; `definition` has the fields as the API returns them."""

    kind: str
    name: str
    request: Any
    definition: dict[str, Any]
    expects_no_pause: bool = False
    """Whether a group's manifest has `paused: false`, which is compared but never sent."""

    @property
    def step(self) -> Step:
        """The write as a step of a dry run."""
        return cast("Step", {"operation": f"put_{self.kind.lower()}", "name": self.name, "body": self.request})

    def is_used_by(self, job: Json) -> bool:
        """Return whether a job's definition refers to this resource."""
        if self.kind == GROUP:
            return (self.request["team"], self.name) == (job["team"], job["group"])
        return self.name in (job["exclude_calendars"] if self.kind == CALENDAR else [job["team"]])

    def diff(self, current: Json | None) -> list[Change]:
        """Return the changes that a write makes to `current`, which is None if the resource does not exist."""
        if current is None:
            return list(differences("", {}, {k: v for k, v in self.definition.items() if k in self.request}))
        return list(differences("", {name: current.get(name) for name in self.definition}, self.definition))

    def kept(self, current: Json | None) -> list[Change]:
        """Return the differences that a write leaves: the pause of a group whose manifest has `paused: false`."""
        stays_paused = self.expects_no_pause and current is not None and current["paused"]
        return [Change(path="paused", old=True, new=False)] if stays_paused else []

    def check_nothing_is_lost(self, changes: Sequence[Change]) -> None:
        """Raise Invalid if a team's manifest has only its name, and would reset settings by `changes`."""
        if self.kind == TEAM and not self.request and changes:
            fields = list(dict.fromkeys(change.path.partition(".")[0] for change in changes))
            lost = f"has no settings, so it would clear the team's {', '.join(fields)}"
            default = msgspec.json.encode(self.definition[fields[0]]).decode()
            raise Invalid.of_field("", f"{lost}. Add them here or, to clear them all, write `{fields[0]}: {default}`")

    def may_differ_unseen(self, current: Json) -> bool:
        """Return whether a write can matter without a diff: secrets are masked, and a team may have only jobs."""
        return has_secret(self.definition) or not current["version"]

    async def get(self, client: AsyncClient) -> Json | None:
        """Return the resource, or None if it does not exist or is hidden from the caller."""
        if self.kind == GROUP:
            return await if_found(client.group(self.name, team=self.request["team"]))
        request: Awaitable[Json] = client.team(self.name) if self.kind == TEAM else client.calendar(self.name)
        return await if_found(request)

    async def is_foreign_team(self, client: AsyncClient) -> bool:
        """Return whether this is a team that the caller may not read, and so cannot compare."""
        try:
            if self.kind == TEAM:
                await client.jobs(team=self.name, limit=1)
        except Refused as rejected:
            if rejected.status != FORBIDDEN:
                raise
            return True
        return False

    async def put(self, client: AsyncClient, version: int) -> Json:
        """Write the resource and return it. Raises Refused, with 412 unless it still has `version` (0 if it is new)."""
        if self.kind == CALENDAR:
            return await client.put_calendar(self.name, **self.request, version=version)
        if self.kind == TEAM:
            return await client.put_team(self.name, self.request, version=version)
        return await client.put_group(self.name, self.request, version=version)


def read_resource(document: Document) -> Resource:
    """Validate a manifest that is not a job with the server's code. Raises Invalid."""
    kind, name = kind_of(document), document.body.get("name")
    if kind not in REQUESTS:
        raise Invalid.of_field("kind", wrong_choice(kind, KINDS))
    if not isinstance(name, str):
        raise Invalid.of_field("name", "is required" if name is None else "must be a string")
    body = {field: value for field, value in document.body.items() if field not in ("kind", "name")}
    if kind == GROUP and body.get("team") is None:
        body["team"] = DEFAULT_TEAM
    request = build(REQUESTS[kind], body)
    definition, errors = msgspec.to_builtins(request), []
    expects_no_pause = body.get("paused") is False
    if isinstance(request, CalendarRequest):
        definition["days"] = days_of(calendar_of(name, request))
    elif isinstance(request, TeamRequest):
        definition["notify"] = with_secrets_masked(request.notify)
        found = team_errors(name, request, allow_link_local=True)
        errors = [FieldError(path="name", message=error.message) if error.path == "team" else error for error in found]
    elif isinstance(request, GroupRequest):
        errors = group_errors(name, request)
        if not request.paused:
            # A group does not record who paused it, so a resume could undo an operator's pause.
            body.pop("paused", None)
            definition.pop("paused", None)
    if errors:
        raise Invalid(errors=errors)
    return Resource(kind=kind, name=name, request=body, definition=definition, expects_no_pause=expects_no_pause)


async def export_resources(client: AsyncClient, team: str | None, jobs: Sequence[Json]) -> list[Json]:
    """Return the manifests of all teams, calendars and groups, or those of `team` and the calendars of its `jobs`."""
    used = {name for job in jobs for name in job["exclude_calendars"]}
    teams = [one async for one in client.all_teams() if one["version"] and team in (None, one["team"])]
    calendars = [one async for one in client.all_calendars() if team is None or one["name"] in used]
    groups = [one async for one in client.all_groups(team=team)]
    return [
        *(_manifest_of(TEAM, one["team"], one) for one in teams),
        *(_manifest_of(CALENDAR, one["name"], one) for one in calendars),
        *(_manifest_of(GROUP, one["name"], one) for one in groups),
    ]


def _manifest_of(kind: str, name: str, resource: Json) -> Json:
    """Return the settings that are set. `paused: false` is left out, because it would report a later pause as drift."""
    settings = {field: resource[field] for field in REQUESTS[kind].__struct_fields__}
    return {"kind": kind, "name": name} | {k: v for k, v in settings.items() if v is not None and v is not False}
