"""The concurrency group service."""

from collections.abc import Callable, Iterator
from typing import Unpack

from node.base.names import identifier_error
from node.interface.errors import Conflict, Invalid, NotFound, PreconditionFailed, Unavailable
from node.interface.paging import Consistency, Page, PageOptions, Read
from node.interface.responses import GroupResponse
from node.policy.resources import GroupRequest, group_errors
from node.service.core.base import BaseService
from node.service.core.idempotency import is_next_version
from node.service.core.proposer import expect_ok, read_after_commit
from node.service.teams import TeamNames
from statemachine.model.groups import Group, GroupSpec, is_group_name
from statemachine.model.job_spec import DEFAULT_TEAM
from statemachine.model.limits import TEAM_LENGTH_MAX
from statemachine.protocol.commands import DeleteGroup, PutGroup
from statemachine.queries.read_view import ReadView

TRIES_MAX = 5
"""Maximum tries to change a group while other requests change it too."""


class Groups(BaseService):
    """Concurrency groups: limits that several jobs of one team share."""

    async def get(
        self, name: str, *, team: str = DEFAULT_TEAM, consistency: Consistency = "linearizable"
    ) -> tuple[GroupResponse, Read]:
        """Return a group, or raise NotFound."""
        _check_key(team, name)
        with await self._reads.open(consistency) as (view, read):
            found = view.group(team, name)
            if found is None:
                raise _not_found(team, name)
            return self._response(view, found), read

    async def list(self, *, team: str | None = None, **page: Unpack[PageOptions]) -> Page[GroupResponse]:
        """List the groups of one team or of all, by team and name."""

        def items_after(view: ReadView, after: str | None) -> Iterator[GroupResponse]:
            after_team, _, after_name = (after or "").partition("\0")
            groups = view.groups(team, None if after is None else (after_team, after_name))
            return (self._response(view, group) for group in groups)

        listing = "groups" if team is None else f"groups of {team}"
        return await self._reads.page(listing, items_after, lambda group: f"{group.team}\0{group.name}", page)

    async def put(
        self, name: str, request: GroupRequest, *, expected_version: int | None = None, may_repeat: bool = False
    ) -> GroupResponse:
        """Create a group or replace its limits. Saving the stored settings again changes nothing.

        See `is_next_version` for repeats.
        """
        if errors := group_errors(name, request):
            raise Invalid(errors=errors)
        await TeamNames(self._reads).check(request.team or DEFAULT_TEAM)

        def change(stored: Group | None) -> GroupSpec:
            was_paused = stored is not None and stored.paused
            return _spec(request, paused=was_paused if request.paused is None else request.paused)

        return await self._write(request.team or DEFAULT_TEAM, name, change, expected_version, may_repeat=may_repeat)

    async def set_paused(
        self, name: str, *, team: str = DEFAULT_TEAM, paused: bool, expected_version: int | None = None
    ) -> GroupResponse:
        """Pause or resume a group and keep its limits, or raise NotFound."""
        _check_key(team, name)

        def change(stored: Group | None) -> GroupSpec:
            if stored is None:
                raise _not_found(team, name)
            return _spec(stored, paused=paused)

        return await self._write(team, name, change, expected_version)

    async def delete(self, name: str, *, team: str = DEFAULT_TEAM, expected_version: int | None = None) -> None:
        """Delete a group. Raise NotFound, or Conflict if a job or an unfinished run uses it."""
        _check_key(team, name)
        command = DeleteGroup(now_ms=self._clock.wall_ms(), team=team, name=name, expected_version=expected_version)
        reply = await self._proposer.propose(command)
        if reply.code == "unknown_group":
            raise _not_found(team, name)
        if reply.code == "group_in_use" and reply.detail:
            job = self._reads.job_name(reply.detail)
            raise Conflict(f"Job {job} uses group {name}. Remove `group` from the job first.")
        if reply.code == "group_in_use":
            raise Conflict(f"Group {name} still has unfinished runs. Let them finish or cancel them first.")
        expect_ok(reply)

    async def _write(
        self,
        team: str,
        name: str,
        change: Callable[[Group | None], GroupSpec],
        expected_version: int | None,
        *,
        may_repeat: bool = False,
    ) -> GroupResponse:
        """Apply `change` as a compare-and-set, so that a pause and a new limit never undo each other."""
        for _ in range(TRIES_MAX):
            with await self._reads.open() as (view, _):
                stored, deleted = view.group(team, name), view.deleted_version("group", team, name)
            spec, version = change(stored), 0 if stored is None else stored.version
            is_saved = stored is not None and spec == _spec(stored, paused=stored.paused)
            is_repeat = may_repeat and is_saved and is_next_version(version, expected_version, deleted)
            if expected_version not in (None, version) and not is_repeat:
                raise PreconditionFailed
            if is_saved:
                return (await self.get(name, team=team, consistency="local"))[0]
            command = PutGroup(now_ms=self._clock.wall_ms(), team=team, name=name, spec=spec, expected_version=version)
            reply = await self._proposer.propose(command)
            if reply.code == "groups_limit":
                raise Conflict(f"The limit on groups is reached: {reply.detail}. Delete one first.")
            if reply.code != "version_conflict":
                expect_ok(reply)
                return (await read_after_commit("The group was saved", self.get(name, team=team)))[0]
        raise Unavailable("The group was modified concurrently; no change was applied. Retry the request.")

    def _response(self, view: ReadView, group: Group) -> GroupResponse:
        fields = {name: getattr(group, name) for name in GroupResponse.__struct_fields__}
        fields["waiting"] = view.due_in_group(group, self._clock.wall_ms())
        return GroupResponse(**fields)


def _spec(limits: GroupSpec, *, paused: bool) -> GroupSpec:
    return GroupSpec(max_concurrent=limits.max_concurrent, max_per_s=limits.max_per_s, paused=paused)


def _check_key(team: str, name: str) -> None:
    """Raise NotFound for an invalid name, which must not become a database key."""
    if not is_group_name(name) or identifier_error(team, TEAM_LENGTH_MAX) is not None:
        raise _not_found(team, name)


def _not_found(team: str, name: str) -> NotFound:
    return NotFound(f"Team {team} has no group {name}. For another team's group, set team (--team).")
