"""The options that all import commands share."""

import functools
from collections.abc import Callable
from dataclasses import dataclass, fields
from typing import Any

import click

from horae.cli.imports.entry import DEFAULT_CLUSTER
from horae.cli.support.api import client_options, own_team
from horae.cli.support.output import combined


@dataclass(frozen=True, kw_only=True, slots=True)
class ImportOptions:
    """The values of the shared options."""

    server: str
    output: str | None
    source: str | None
    dry_run: bool
    on_conflict: str
    store_secrets: bool
    prune: bool
    yes: bool

    @property
    def cluster(self) -> str | None:
        """The part of a source's name that tells clusters apart."""
        return None if self.source == DEFAULT_CLUSTER else self.source


_options = combined(
    click.option("--source", metavar="NAME", help="Name that identifies the input when you import it again."),
    click.option("--dry-run", is_flag=True, help="Show the jobs, changes and errors without changing anything."),
    click.option(
        "--on-conflict",
        type=click.Choice(["fail", "keep", "overwrite"]),
        default="fail",
        show_default=True,
        help="If a field changed both in the job and in the source: skip the job, keep the edit, or overwrite it.",
    ),
    click.option(
        "--store-secrets",
        is_flag=True,
        help="Store the credentials in variables and headers as team secrets, and refer to them. Also with -o yaml.",
    ),
    click.option("--prune", is_flag=True, help="Delete the jobs whose entries have disappeared from the source."),
    click.option("-y", "--yes", is_flag=True, help="Prune without asking for confirmation."),
    client_options,
)


def import_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the shared options to a command, which receives them as `options: ImportOptions`.

    The command's `team` defaults to the token's, except for YAML output, which does not use the cluster.
    """

    @functools.wraps(command)
    def with_options(**values: Any) -> None:
        shared = {field.name: values.pop(field.name) for field in fields(ImportOptions)}
        if values["team"] is None and (shared["output"] != "yaml" or shared["store_secrets"]):
            values["team"] = own_team(shared["server"])
        command(options=ImportOptions(**shared), **values)

    return _options(with_options)
