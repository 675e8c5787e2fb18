"""The credentials of converted entries: their placeholders in manifests, and the --store-secrets option."""

import re
from collections.abc import Iterator, Sequence

import click

from executor.base.credentials import with_texts
from executor.base.secret_refs import SECRET_VALUE_CHARS_MIN, is_secret_name
from horae.cli.imports.entry import Imported, Outcome
from horae.cli.imports.merge import digest
from horae.cli.support.api import call
from horae.cli.support.output import sanitize
from horae_sdk import AsyncClient
from node.interface.placeholders import Credential, credentials_of

MOVABLE_FIELDS = ("env", "headers", "metadata")
"""The target fields in which a reference can stand for a whole value."""
STEM_LENGTH_MAX, SUFFIX_LENGTH = 48, 6
PLACEHOLDER_NOTES_MAX = 100


def movable_credentials(entry: Imported) -> Iterator[Credential]:
    """Yield the credentials that a secret can replace. An escaped reference would not be unescaped in a secret."""
    for one in credentials_of(entry.body or {}):
        is_valid_secret = len(one.value) >= SECRET_VALUE_CHARS_MIN and "${" not in one.value
        if one.keys[1] in MOVABLE_FIELDS and is_valid_secret and not one.is_placeholder:
            yield one


def note_placeholders(imported: Sequence[Imported]) -> None:
    """Say how to replace each credential that a printed manifest has as a placeholder."""
    for entry in imported:
        movable = list(movable_credentials(entry))
        for one in credentials_of(entry.body or {})[:PLACEHOLDER_NOTES_MAX]:
            remedy = "pass --store-secrets" if one in movable else "import without -o yaml"
            entry.notes.append(f"{one.path} has a credential, which is not shown; fill it in, or {remedy}")


def refer_to_secrets(imported: Sequence[Imported]) -> None:
    """Put references in place of the entries' credentials, and keep the values in their `secrets`.

    A name depends on the entry's source and job, and not on the value, so the next import replaces the same secret.
    """
    values: dict[str, str] = {}
    for entry in imported:
        references = {}
        for one in movable_credentials(entry):
            assert entry.body is not None
            stem = _stem(one)
            name = f"{stem}-{digest([entry.source, entry.body.get('name'), one.path])[:SUFFIX_LENGTH]}"
            if values.setdefault(name, one.value) != one.value:  # Two entries want the same job name.
                name = f"{stem}-{digest([entry.source, entry.key, one.path])[:SUFFIX_LENGTH]}"
            entry.secrets[name], references[one.keys] = one.value, f"${{secret:{name}}}"
            entry.notes.append(f"{one.path} refers to the secret {name}")
        entry.body = with_texts(entry.body, references)


def _stem(credential: Credential) -> str:
    """Return the start of its secret's name, after its header or variable."""
    name = re.sub(r"[^a-z0-9]+", "-", credential.name.lower()).strip("-")
    return name[:STEM_LENGTH_MAX] if is_secret_name(name) else "name"


def store_secrets(outcomes: Sequence[Outcome], server: str) -> None:
    """Create or replace the secrets of the valid entries."""
    secrets = {
        (item.team, name): value
        for item in outcomes
        if item.entry is not None and item.result != "refused"
        for name, value in item.entry.secrets.items()
    }

    async def work(client: AsyncClient) -> None:
        for (team, name), value in secrets.items():
            await client.put_secret(name, value, team=team)
            click.echo(sanitize(f"stored secret {name} of team {team}"), err=True)

    if secrets:
        call(server, work)
