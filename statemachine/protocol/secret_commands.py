"""The commands about secrets (team_secrets.py)."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from statemachine.model.limits import SECRET_NAME_LENGTH_MAX, TEAM_LENGTH_MAX
from statemachine.model.secret_records import Secret
from statemachine.protocol.command_types import Command, Count, Reply


class PutSecret(Command, frozen=True, kw_only=True, tag="put_secret"):
    """Set a secret. Always a compare-and-set, from `expected_version` (0: there is none yet) to the next one: that is
    the version that the value was sealed for. The machine itself stamps the times."""

    secret: Secret
    expected_version: Count


class DeleteSecret(Command, frozen=True, kw_only=True, tag="delete_secret"):
    """Take a secret away. `expected_version` None: whatever it was."""

    team: Annotated[str, Meta(min_length=1, max_length=TEAM_LENGTH_MAX)]
    name: Annotated[str, Meta(min_length=1, max_length=SECRET_NAME_LENGTH_MAX)]
    expected_version: Count | None = None


class SecretReply(Reply, frozen=True, kw_only=True, tag="secret"):
    """code: ok | version_conflict | unknown_secret | secrets_limit (detail: how many there may be, and of whom)."""

    version: int | None = None
