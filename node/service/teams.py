"""The team service."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Annotated, Unpack

import msgspec

from executor.kubernetes.validation import NAMESPACE, NAMESPACE_RULE
from node.base.names import identifier_error
from node.interface.errors import Conflict, FieldError, Invalid, NotFound
from node.interface.paging import Consistency, Page, PageOptions, Read
from node.policy.validation import field_errors, notify_errors, with_stored_secret
from node.service.core.base import BaseService
from node.service.core.proposer import expect_ok, read_after_commit
from node.service.notifications import with_destinations
from statemachine.access.grants import ALL_NAMESPACES
from statemachine.model.fields import doc, limit_errors
from statemachine.model.job_spec import KeepDays, KeepRuns, Notify
from statemachine.model.limits import INT_MAX, TEAM_LENGTH_MAX, TEAMS_MAX, WEIGHT_MAX
from statemachine.model.records import (
    Team,
)
from statemachine.model.targets import TargetType
from statemachine.protocol.commands import DeleteTeam, PutTeam
from statemachine.queries.read_view import ReadView


class TeamRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A team's settings. Omitted fields are reset to their defaults."""

    max_concurrent: Annotated[
        int | None,
        doc("Maximum number of runs claimed at once. Unlimited by default.", "Concurrent run quota", ge=0, le=INT_MAX),
    ] = None
    weight: Annotated[int, doc("Share of contended slots, relative to other teams.", "Weight", ge=1, le=WEIGHT_MAX)] = 1
    max_jobs: Annotated[
        int | None, doc("Maximum number of jobs. Unlimited by default.", "Job quota", ge=0, le=INT_MAX)
    ] = None
    notify: Annotated[Notify | None, doc("Default notification settings for the team's jobs.", "Notifications")] = None
    keep_runs: KeepRuns = None
    keep_days: KeepDays = None
    target_types: Annotated[
        tuple[TargetType, ...] | None,
        doc(
            "Target types allowed besides noop. Defaults to http if tokens are required, otherwise all types.",
            "Target types",
        ),
    ] = None
    namespaces: Annotated[
        tuple[str, ...] | None,
        doc(
            "Kubernetes namespaces allowed, or `*` for all. Defaults to none if tokens are required, otherwise all.",
            "Namespaces",
            max_items=256,
            item_length=63,
        ),
    ] = None


@dataclass(frozen=True, kw_only=True, slots=True)
class TeamView:
    """A team's settings (version 0 for the defaults), its number of jobs, and its number of claimed runs."""

    team: Team
    jobs: int
    held: int


class Teams(BaseService):
    """Team settings and usage."""

    async def get(self, team: str, *, consistency: Consistency = "linearizable") -> tuple[TeamView, Read]:
        """Return a team. Raise NotFound if it has no settings, jobs or claims."""
        with await self._reads.open(consistency) as (view, read):
            found = _team_view(view, team)
        if not (found.team.version or found.jobs or found.held):
            raise NotFound.of("team", team)
        return found, read

    async def list(self, **page: Unpack[PageOptions]) -> Page[TeamView]:
        """List teams by name."""

        def items_after(view: ReadView, after: str | None) -> Iterator[TeamView]:
            return (_team_view(view, name) for name in view.team_names(after))

        return await self._reads.page("teams", items_after, lambda item: item.team.team, page)

    async def put(self, team: str, request: TeamRequest, *, expected_version: int | None = None) -> TeamView:
        """Replace a team's settings."""
        stored = await self._stored_notify(team) if request.notify is not None else None
        request = msgspec.structs.replace(request, notify=with_stored_secret(request.notify, stored))
        if errors := _validation_errors(team, request, allow_link_local=self._deps.allow_link_local):
            raise Invalid(errors=errors)
        request = msgspec.structs.replace(request, notify=with_destinations(self._deps, request.notify, stored))
        record = Team(team=team, **msgspec.structs.asdict(request))
        command = PutTeam(now_ms=self._clock.wall_ms(), team=record, expected_version=expected_version)
        reply = await self._proposer.propose(command)
        if reply.code == "teams_limit":
            raise Conflict(f"The limit of {TEAMS_MAX} teams with settings is reached. Delete one first.")
        expect_ok(reply)
        return (await read_after_commit("The team was saved", self.get(team)))[0]

    async def delete(self, team: str, *, expected_version: int | None = None) -> None:
        """Reset a team's settings to the defaults. Raise NotFound if it has no saved settings."""
        command = DeleteTeam(now_ms=self._clock.wall_ms(), team=team, expected_version=expected_version)
        reply = await self._proposer.propose(command)
        if reply.code == "unknown_team":
            raise NotFound(f"Team {team} has no saved settings to delete.")
        expect_ok(reply)

    async def _stored_notify(self, team: str) -> Notify | None:
        with await self._reads.open() as (view, _):
            return _team_view(view, team).team.notify


def _validation_errors(team: str, request: TeamRequest, *, allow_link_local: bool) -> list[FieldError]:
    """Return the errors in a team's name and settings."""
    name_error = identifier_error(team, TEAM_LENGTH_MAX)
    errors = [] if name_error is None else [("team", name_error)]
    errors += notify_errors(request.notify, allow_link_local=allow_link_local)
    if request.target_types and len(set(request.target_types)) != len(request.target_types):
        errors.append(("target_types", "contains a duplicate; list each type once"))
    errors += [
        (f"namespaces[{index}]", f"is not a valid namespace; use {NAMESPACE_RULE}, or * for all")
        for index, name in enumerate(request.namespaces or ())
        if name != ALL_NAMESPACES and not NAMESPACE.fullmatch(name)
    ]
    return field_errors(errors, limit_errors(request))


def _team_view(view: ReadView, team: str) -> TeamView:
    record, use = view.team(team), view.team_use(team)
    return TeamView(team=record or Team(team=team, version=0), jobs=use.jobs, held=use.held)
