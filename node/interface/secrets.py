"""Secrets of teams, as users of the scheduler see them: all but their values. They take it from interface.py."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Protocol

import msgspec

from node.interface.paging import LIST_LIMIT_DEFAULT, Consistency, Page, Read
from statemachine.model.fields import doc
from statemachine.model.limits import TEAM_LENGTH_MAX

SECRET_VALUE_CHARS_MIN = 4
"""A shorter value could not be kept out of what is told about attempts, nor would it be one."""
SECRET_VALUE_BYTES_MAX = 16 * 1024


class SecretRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The body of PUT /v1/secrets/{name}."""

    value: Annotated[
        str,
        doc(
            "Secret value. The API never returns it.",
            min_length=SECRET_VALUE_CHARS_MIN,
            max_length=SECRET_VALUE_BYTES_MAX,
        ),
    ]
    team: Annotated[
        str | None,
        doc("Owning team. Defaults to the token's team, or `default`.", min_length=1, max_length=TEAM_LENGTH_MAX),
    ] = None

    def __repr__(self) -> str:
        """For logs and assertions: no value."""
        return f"SecretRequest(team={self.team!r})"


@dataclass(frozen=True, kw_only=True, slots=True)
class SecretView:
    """What is told of a secret."""

    name: str
    team: str
    version: int
    created_ms: int
    updated_ms: int


SecretPage = Page[SecretView]


class SecretScheduler(Protocol):
    """The part of a scheduler that keeps secrets. `team` None: 'default', and of lists every team."""

    async def put_secret(self, name: str, draft: SecretRequest, *, expected_version: int | None = None) -> SecretView:
        """Set a secret; `expected_version` 0: only if there is none yet. Attempts that begin from now on are given
        it."""
        ...

    async def secret(
        self, name: str, *, team: str | None = None, consistency: Consistency = "linearizable"
    ) -> tuple[SecretView, Read]: ...

    async def secrets(
        self,
        *,
        team: str | None = None,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> SecretPage:
        """In order of team and name."""
        ...

    async def delete_secret(self, name: str, *, team: str | None = None, expected_version: int | None = None) -> None:
        """NotFound if there is none. Attempts that refer to it fail from now on."""
        ...
