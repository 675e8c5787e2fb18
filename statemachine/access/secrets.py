"""Store and delete team secrets. Nodes encrypt and decrypt them; the state machine sees only ciphertext."""

from collections.abc import Callable
from hashlib import sha256
from itertools import islice

import msgspec

from statemachine.model.fair_share import within_share
from statemachine.model.limits import (
    DATA_KEY_TEAM,
    SECRET_NAME_LENGTH_MAX,
    SECRET_SEALED_BYTES_MAX,
    SECRETS_MAX,
    SECRETS_TEAM_MAX,
    TEAM_LENGTH_MAX,
    WORD_LENGTH_MAX,
)
from statemachine.model.records import Secret
from statemachine.protocol.codec import decode_secret, encode
from statemachine.protocol.commands import AddDataKey, DeleteSecret, PutSecret, ReencryptSecrets, SecretReply
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.deleted_versions import deleted_version, keep_deleted_version
from statemachine.store.keys import secret_key, team_prefix
from statemachine.store.usage import add_to_count


def put_secret(ctx: ApplyContext, command: PutSecret) -> SecretReply:
    """Create or replace a secret. Attempts that start afterwards get the new value."""
    secret = command.secret
    error = next((field for field, is_valid in _CHECKS if not is_valid(secret)), None)
    if error is not None:
        return SecretReply(code="malformed", detail=f"secret.{error} is out of range")
    before = secret_of(ctx, secret.team, secret.name)
    version = 0 if before is None else before.version
    if command.expected_version != version:
        return SecretReply(code="version_conflict", version=version)
    if before is None:
        version = deleted_version(ctx.transaction, ctx.tables, "secret", secret.team, secret.name)
        if version and secret.version != version + 1:  # The ciphertext is bound to another version.
            return SecretReply(code="version_conflict", version=0)
    limit_error = None if before is not None else _limit_error(ctx, secret.team)
    if limit_error is not None:
        return SecretReply(code="secrets_limit", detail=limit_error)
    created_ms = ctx.now_ms if before is None else before.created_ms
    stored = msgspec.structs.replace(secret, version=version + 1, created_ms=created_ms, updated_ms=ctx.now_ms)
    _store(ctx, stored, before)
    return SecretReply(version=stored.version)


def add_data_key(ctx: ApplyContext, command: AddDataKey) -> SecretReply:
    """Store a data key. The first of a name stays, because texts may have been sealed with it. No limit applies."""
    secret = command.secret
    if secret.team != DATA_KEY_TEAM or not all(is_valid(secret) for _, is_valid in _CHECKS):
        return SecretReply(code="malformed", detail="the data key is out of range")
    if secret_of(ctx, secret.team, secret.name) is None:
        _store(ctx, secret, None)
    return SecretReply()


def reencrypt_secrets(ctx: ApplyContext, command: ReencryptSecrets) -> SecretReply:
    """Replace each ciphertext that is still the expected one."""
    if not all(is_valid(item.secret) for item in command.items for _, is_valid in _CHECKS):
        return SecretReply(code="malformed", detail="a secret is out of range")
    for item in command.items:
        before = secret_of(ctx, item.secret.team, item.secret.name)
        if before is not None and sha256(before.sealed).digest() == item.expected_digest:
            _store(ctx, msgspec.structs.replace(before, sealed=item.secret.sealed, key=item.secret.key), before)
    return SecretReply()


def _store(ctx: ApplyContext, secret: Secret, before: Secret | None) -> None:
    if before is not None:
        add_to_count(ctx.transaction, ctx.tables.secret_keys, before.key, -1)
    add_to_count(ctx.transaction, ctx.tables.secret_keys, secret.key, 1)
    ctx.transaction.put(secret_key(secret.team, secret.name), encode(secret), db=ctx.tables.secrets)


def delete_secret(ctx: ApplyContext, command: DeleteSecret) -> SecretReply:
    """Delete a secret, even if jobs refer to it. Their attempts fail until it is set again."""
    before = secret_of(ctx, command.team, command.name)
    if before is None:
        return SecretReply(code="unknown_secret")
    if command.expected_version not in (None, before.version):
        return SecretReply(code="version_conflict", version=before.version)
    keep_deleted_version(ctx, before.version, "secret", command.team, command.name)
    remove_secret(ctx.transaction, before)
    return SecretReply(version=before.version)


def remove_secret(transaction: Transaction, secret: Secret) -> None:
    add_to_count(transaction, transaction.tables.secret_keys, secret.key, -1)
    transaction.delete(secret_key(secret.team, secret.name), db=transaction.tables.secrets)


def secret_of(ctx: ApplyContext, team: str, name: str) -> Secret | None:
    """Return a team's secret, or None if it does not exist."""
    return ctx.transaction.read(secret_key(team, name), ctx.tables.secrets, decode_secret)


def _limit_error(ctx: ApplyContext, team: str) -> str | None:
    """Return an error message if the team cannot add a secret, else None."""
    own = sum(1 for _ in islice(ctx.transaction.rows(team_prefix(team), db=ctx.tables.secrets), SECRETS_TEAM_MAX))
    if not within_share(held=own, used=ctx.transaction.count(ctx.tables.secrets), capacity=SECRETS_MAX):
        return f"team {team} has used its share of the cluster's {SECRETS_MAX} secrets"
    return f"team {team} has reached its limit of {SECRETS_TEAM_MAX} secrets" if own == SECRETS_TEAM_MAX else None


_CHECKS: tuple[tuple[str, Callable[[Secret], bool]], ...] = (
    ("team", lambda secret: 1 <= len(secret.team) <= TEAM_LENGTH_MAX and "\0" not in secret.team),
    ("name", lambda secret: 1 <= len(secret.name) <= SECRET_NAME_LENGTH_MAX and "\0" not in secret.name),
    ("key", lambda secret: len(secret.key) <= WORD_LENGTH_MAX and "\0" not in secret.key),
    ("sealed", lambda secret: 1 <= len(secret.sealed) <= SECRET_SEALED_BYTES_MAX),
)
