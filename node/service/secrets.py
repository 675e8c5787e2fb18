"""The secret service. Values are encrypted before they are proposed, and are never returned."""

import hmac
from collections.abc import Iterator
from contextlib import suppress
from typing import Annotated, Unpack

import msgspec

from executor.base.secret_refs import NAME_RULE, SECRET_VALUE_CHARS_MIN, is_secret_name
from node.base.clock import rfc3339
from node.base.encryption import DecryptionError, MissingKey, SecretCipher
from node.base.names import identifier_error
from node.interface.errors import Conflict, FieldError, Invalid, NotFound, PreconditionFailed, Unavailable
from node.interface.paging import Consistency, Page, PageOptions, Read
from node.interface.responses import SecretResponse
from node.service.core.base import BaseService, Dependencies
from node.service.core.idempotency import is_next_version
from node.service.core.proposer import expect_ok, read_after_commit
from node.service.secret_users import users_of_secret
from node.service.teams import TeamNames
from node.session.key_check import uses_removed_key
from statemachine.model.fields import doc
from statemachine.model.job_spec import DEFAULT_TEAM
from statemachine.model.limits import TEAM_LENGTH_MAX
from statemachine.model.records import (
    Secret,
)
from statemachine.protocol.commands import DeleteSecret, PutSecret
from statemachine.queries.read_view import ReadView

TRIES_MAX = 5
"""Maximum tries to save a secret. Encryption is bound to the version, so a concurrent change forces a retry."""

SECRET_VALUE_BYTES_MAX = 16 * 1024


class SecretRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to create or replace a secret."""

    value: Annotated[
        str,
        doc(
            "Secret value. The API never returns it.",
            "Value",
            min_length=SECRET_VALUE_CHARS_MIN,
            max_length=SECRET_VALUE_BYTES_MAX,
        ),
    ]
    team: Annotated[
        str | None,
        doc(
            "Owning team. Defaults to the token's team, or `default`.", "Team", min_length=1, max_length=TEAM_LENGTH_MAX
        ),
    ] = None

    def __repr__(self) -> str:
        """Omit the value, so that it cannot leak into logs."""
        return f"SecretRequest(team={self.team!r})"


class Secrets(BaseService):
    """Team secrets. Values are write-only. A `team` of None means 'default', or all teams in `list`."""

    def __init__(self, deps: Dependencies, *, cipher: SecretCipher) -> None:
        super().__init__(deps)
        self._cipher = cipher

    async def get(
        self, name: str, *, team: str | None = None, consistency: Consistency = "linearizable"
    ) -> tuple[SecretResponse, Read]:
        """Return a secret's metadata, or raise NotFound."""
        team = team or DEFAULT_TEAM
        with await self._reads.open(consistency) as (view, read):
            found = view.secret(team, name)
        if found is None:
            raise _not_found(team, name)
        return _metadata(found), read

    async def list(self, *, team: str | None = None, **page: Unpack[PageOptions]) -> Page[SecretResponse]:
        """List secrets by team and name."""

        def items_after(view: ReadView, after: str | None) -> Iterator[SecretResponse]:
            after_team, _, after_name = (after or "").partition("\0")
            return map(_metadata, view.secrets(team, None if after is None else (after_team, after_name)))

        listing = "secrets" if team is None else f"secrets of {team}"
        return await self._reads.page(listing, items_after, lambda secret: f"{secret.team}\0{secret.name}", page)

    async def put(
        self, name: str, request: SecretRequest, *, expected_version: int | None = None, may_repeat: bool = False
    ) -> SecretResponse:
        """Create or replace a secret. Attempts that start later use the new value.

        Without `expected_version`, saving the stored value again changes nothing. See `is_next_version` for repeats.
        """
        team = DEFAULT_TEAM if request.team is None else request.team
        _validate(name, team, request.value)
        await TeamNames(self._reads).check(team)
        await self._check_key()
        for _ in range(TRIES_MAX):
            with await self._reads.open() as (view, _):
                stored, deleted = view.secret(team, name), view.deleted_version("secret", team, name)
            current = 0 if stored is None else stored.version
            is_repeat = may_repeat and is_next_version(current, expected_version, deleted)
            may_be_saved = expected_version is None or is_repeat
            if stored is not None and may_be_saved and self._has_value(stored, request.value):
                return _metadata(stored)
            if expected_version not in (None, current):
                raise PreconditionFailed
            secret = Secret(team=team, name=name, version=(current or deleted) + 1, sealed=b"")
            reply = await self._proposer.propose(self._put_command(secret, current, request.value))
            if reply.code == "secrets_limit":
                raise Conflict(f"The limit on secrets is reached: {reply.detail}. Delete one first.")
            if reply.code != "version_conflict":
                expect_ok(reply)
                return (await read_after_commit("The secret was saved", self.get(name, team=team)))[0]
        raise Unavailable("The secret was modified concurrently; no change was applied. Retry the request.")

    async def delete(
        self, name: str, *, team: str | None = None, expected_version: int | None = None, force: bool = False
    ) -> None:
        """Delete a secret. Raise NotFound or, unless `force` is set, Conflict with the names of its users."""
        team = team or DEFAULT_TEAM
        if not is_secret_name(name) or identifier_error(team, TEAM_LENGTH_MAX) is not None:
            raise _not_found(team, name)
        if not force:
            await self._check_unused(team, name)
        command = DeleteSecret(now_ms=self._clock.wall_ms(), team=team, name=name, expected_version=expected_version)
        reply = await self._proposer.propose(command)
        if reply.code == "unknown_secret":
            raise _not_found(team, name)
        expect_ok(reply)

    async def _check_unused(self, team: str, name: str) -> None:
        async with self._reads.scan_at(await self._reads.read_index()) as (view, _):
            users = [] if view.secret(team, name) is None else await users_of_secret(view, self._cipher, team, name)
        if users:
            raise Conflict(
                f"Secret {name} is used by {', '.join(users)}. Their attempts or notifications would fail without it. "
                "Remove the references first, or force the deletion."
            )

    def _put_command(self, secret: Secret, version: int, value: str) -> PutSecret:
        try:
            secret = self._cipher.encrypt(secret, value, self._deps.random_bytes)
        except MissingKey:
            raise Unavailable("The secret was not saved: this node has no cluster secret to encrypt it with.") from None
        return PutSecret(now_ms=self._clock.wall_ms(), secret=secret, expected_version=version)

    async def _check_key(self) -> None:
        """Raise Unavailable if this node would encrypt with a key that the others have removed."""
        with await self._reads.open() as (view, _):
            is_outdated = uses_removed_key(view, self._deps.keys)
        if is_outdated:
            raise Unavailable(
                "The secret was not saved: this node missed a rotation of the encryption key. Copy the current cluster "
                "secret file to it."
            )

    def _has_value(self, secret: Secret, value: str) -> bool:
        """Return whether a secret has this value. Guessing gains nothing, because a wrong value replaces it."""
        with suppress(DecryptionError, MissingKey):
            return hmac.compare_digest(self._cipher.decrypt(secret).encode(), value.encode())
        return False


def _validate(name: str, team: str, value: str) -> None:
    """Raise Invalid with all errors. No message quotes the value."""
    errors = []
    if not is_secret_name(name):
        errors.append(FieldError(path="name", message=f"must be {NAME_RULE}"))
    if (message := identifier_error(team, TEAM_LENGTH_MAX)) is not None:
        errors.append(FieldError(path="team", message=message))
    if len(value) < SECRET_VALUE_CHARS_MIN:
        errors.append(FieldError(path="value", message=f"must have at least {SECRET_VALUE_CHARS_MIN} characters"))
    if len(value.encode()) > SECRET_VALUE_BYTES_MAX:
        errors.append(FieldError(path="value", message=f"must be at most {SECRET_VALUE_BYTES_MAX} bytes"))
    if errors:
        raise Invalid(errors=errors)


def _metadata(secret: Secret) -> SecretResponse:
    return SecretResponse(
        name=secret.name,
        team=secret.team,
        version=secret.version,
        created_at=rfc3339(secret.created_ms),
        updated_at=rfc3339(secret.updated_ms),
    )


def _not_found(team: str, name: str) -> NotFound:
    return NotFound(f"Team {team} has no secret {name}.")
