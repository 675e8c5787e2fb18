"""The part of the scoped scheduler that keeps secrets."""

from __future__ import annotations

import msgspec

from httpapi.middleware.team_scope import TeamScope
from node.interface import LIST_LIMIT_DEFAULT, Consistency, Read, SecretDraft, SecretPage, SecretView


class ScopedSecrets(TeamScope):
    """Each does what its namesake of the scheduler does, for one team: of a team's token, its own is meant."""

    async def put_secret(self, name: str, draft: SecretDraft, *, expected_version: int | None = None) -> SecretView:
        draft = msgspec.structs.replace(draft, team=self.narrowed(draft.team))
        return await self.inner.put_secret(name, draft, expected_version=expected_version)

    async def secret(
        self, name: str, *, team: str | None = None, consistency: Consistency = "linearizable"
    ) -> tuple[SecretView, Read]:
        return await self.inner.secret(name, team=self.narrowed(team), consistency=consistency)

    async def secrets(
        self,
        *,
        team: str | None = None,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> SecretPage:
        team = self.narrowed(team)
        return await self.inner.secrets(team=team, limit=limit, cursor=cursor, consistency=consistency)

    async def delete_secret(self, name: str, *, team: str | None = None, expected_version: int | None = None) -> None:
        await self.inner.delete_secret(name, team=self.narrowed(team), expected_version=expected_version)
