"""The part of the in-memory scheduler that keeps secrets."""

from __future__ import annotations

from dataclasses import replace

from node.interface import (
    LIST_LIMIT_DEFAULT,
    Consistency,
    NotFound,
    PreconditionFailed,
    Read,
    SecretPage,
    SecretRequest,
    SecretView,
)
from node.service.secrets import check_secret
from tests.support.httpapi.twin_checks import cut, decode_cursor


class TwinSecrets:
    """Secrets by (team, name); their values are in `values_by_place`."""

    now_ms: int
    secrets_by_place: dict[tuple[str, str], SecretView]
    values_by_place: dict[tuple[str, str], str]

    async def put_secret(self, name: str, draft: SecretRequest, *, expected_version: int | None = None) -> SecretView:
        self._check_alive()
        team = draft.team or "default"
        check_secret(name, draft.team if draft.team is not None else "default", draft.value)
        fresh = SecretView(name=name, team=team, version=0, created_ms=self.now_ms, updated_ms=self.now_ms)
        before = self.secrets_by_place.get((team, name), fresh)
        if expected_version not in (None, before.version):
            raise PreconditionFailed
        made = replace(before, version=before.version + 1, updated_ms=self.now_ms)
        self.secrets_by_place[team, name] = made
        self.values_by_place[team, name] = draft.value
        return made

    async def secret(
        self, name: str, *, team: str | None = None, consistency: Consistency = "linearizable"
    ) -> tuple[SecretView, Read]:
        self._check_alive()
        place = (team or "default", name)
        if place not in self.secrets_by_place:
            raise NotFound(f"Team {place[0]} has no secret {name}.")
        return self.secrets_by_place[place], self._read(consistency)

    async def secrets(
        self,
        *,
        team: str | None = None,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> SecretPage:
        self._check_alive()
        after = decode_cursor(cursor)
        views = {"\0".join(place): view for place, view in self.secrets_by_place.items() if team in (None, place[0])}
        shown, more = cut([key for key in sorted(views) if after is None or key > after], limit)
        return SecretPage(items=[views[key] for key in shown], next_cursor=more, read=self._read(consistency))

    async def delete_secret(self, name: str, *, team: str | None = None, expected_version: int | None = None) -> None:
        view, _ = await self.secret(name, team=team)
        if expected_version not in (None, view.version):
            raise PreconditionFailed
        del self.secrets_by_place[view.team, name]

    def _check_alive(self) -> None:
        raise NotImplementedError

    def _read(self, consistency: Consistency) -> Read:
        raise NotImplementedError
