"""Secrets of teams: set, listed, deleted. A value goes in, sealed before it is proposed, and never comes out here."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from executor.base.secret_refs import NAME_WORDS, is_secret_name
from node.base.clock import Clock
from node.base.encryption import NoClusterSecret, SecretCipher
from node.base.names import identifier_error
from node.interface import (
    TEAM_LENGTH_MAX,
    Conflict,
    Consistency,
    FieldError,
    Invalid,
    NotFound,
    PreconditionFailed,
    Read,
    SecretPage,
    SecretRequest,
    SecretView,
    Unavailable,
)
from node.interface.secrets import SECRET_VALUE_BYTES_MAX, SECRET_VALUE_CHARS_MIN
from node.service.core.cursors import SECRETS, secrets_of
from node.service.core.pages import page_of
from node.service.core.proposer import Proposing, expect_ok, seen_afterwards
from node.service.core.reads import Reads
from statemachine.model.records import Secret
from statemachine.protocol.commands import DeleteSecret, PutSecret

DEFAULT_TEAM = "default"
"""As of jobs."""
TRIES_MAX = 5
"""How often a value is sealed anew because somebody else set the same secret meanwhile."""
PLACE_SEPARATOR = "\0"


class TeamSecrets:
    """Reads and changes of secrets."""

    def __init__(
        self,
        *,
        reads: Reads,
        writes: Proposing,
        clock: Clock,
        random_bytes: Callable[[int], bytes],
        sealer: SecretCipher,
    ) -> None:
        self._reads = reads
        self._writes = writes
        self._clock = clock
        self._random_bytes = random_bytes
        self._sealer = sealer

    async def put(self, name: str, draft: SecretRequest, *, expected_version: int | None) -> SecretView:
        team = DEFAULT_TEAM if draft.team is None else draft.team
        check_secret(name, team, draft.value)
        for _ in range(TRIES_MAX):
            version = await self._version_of(team, name) if expected_version is None else expected_version
            reply = await self._writes.propose(self._sealed(team, name, version, draft.value))
            if reply.code == "secrets_limit":
                raise Conflict(f"There cannot be one more: {reply.detail}; delete some first.")
            if reply.code != "version_conflict":
                expect_ok(reply)
                return (await seen_afterwards("The secret was set", self.one(name, team=team)))[0]
            if expected_version is not None:
                raise PreconditionFailed
        raise Unavailable("Nothing was done: the secret was set by others again and again meanwhile.")

    def _sealed(self, team: str, name: str, version: int, value: str) -> PutSecret:
        secret = Secret(team=team, name=name, version=version + 1, sealed=b"")
        try:
            sealed = self._sealer.encrypt(secret, value, self._random_bytes)
        except NoClusterSecret:
            raise Unavailable("Nothing was done: this node has no cluster secret to seal it with.") from None
        secret = msgspec.structs.replace(secret, sealed=sealed)
        return PutSecret(now_ms=self._clock.wall_ms(), secret=secret, expected_version=version)

    async def _version_of(self, team: str, name: str) -> int:
        index = await self._reads.stand_at()
        with self._reads.open_at(index) as (snapshot, _):
            found = snapshot.secret(team, name)
        return 0 if found is None else found.version

    async def one(
        self, name: str, *, team: str | None, consistency: Consistency = "linearizable"
    ) -> tuple[SecretView, Read]:
        team = team or DEFAULT_TEAM
        index = await self._reads.stand_at(consistency)
        with self._reads.open_at(index) as (snapshot, read):
            found = snapshot.secret(team, name)
        if found is None:
            raise _no_secret(team, name)
        return _view(found), read

    async def page(self, *, team: str | None, limit: int, cursor: str | None, consistency: Consistency) -> SecretPage:
        return await page_of(
            self._reads,
            SECRETS if team is None else secrets_of(team),
            lambda snapshot, after: map(_view, snapshot.secrets(team, None if after is None else _split(after))),
            lambda secret: f"{secret.team}{PLACE_SEPARATOR}{secret.name}",
            limit=limit,
            cursor=cursor,
            consistency=consistency,
        )

    async def delete(self, name: str, *, team: str | None, expected_version: int | None) -> None:
        team = team or DEFAULT_TEAM
        if not is_secret_name(name) or identifier_error(team, TEAM_LENGTH_MAX) is not None:
            raise _no_secret(team, name)
        command = DeleteSecret(now_ms=self._clock.wall_ms(), team=team, name=name, expected_version=expected_version)
        reply = await self._writes.propose(command)
        if reply.code == "unknown_secret":
            raise _no_secret(team, name)
        if reply.code == "version_conflict":
            raise PreconditionFailed
        expect_ok(reply)


def check_secret(name: str, team: str, value: str) -> None:
    """Raises Invalid, naming all that is wrong, and nothing of the value."""
    errors = []
    if not is_secret_name(name):
        errors.append(FieldError(path="name", message=f"must be {NAME_WORDS}"))
    team_fault = identifier_error(team, TEAM_LENGTH_MAX)
    if team_fault is not None:
        errors.append(FieldError(path="team", message=team_fault))
    if len(value) < SECRET_VALUE_CHARS_MIN:
        message = f"must have at least {SECRET_VALUE_CHARS_MIN} characters; what is shorter is no secret"
        errors.append(FieldError(path="value", message=message))
    if len(value.encode()) > SECRET_VALUE_BYTES_MAX:
        message = f"is longer than {SECRET_VALUE_BYTES_MAX} bytes; keep a key that leads to it instead"
        errors.append(FieldError(path="value", message=message))
    if errors:
        raise Invalid(errors=errors)


def _view(secret: Secret) -> SecretView:
    return SecretView(
        name=secret.name,
        team=secret.team,
        version=secret.version,
        created_ms=secret.created_ms,
        updated_ms=secret.updated_ms,
    )


def _split(place: str) -> tuple[str, str]:
    team, _, name = place.partition(PLACE_SEPARATOR)
    return team, name


def _no_secret(team: str, name: str) -> NotFound:
    return NotFound(f"Team {team} has no secret {name}.")
