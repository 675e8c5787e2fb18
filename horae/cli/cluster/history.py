"""`horae cluster forget-history`."""

from __future__ import annotations

import click

from horae.cli.support.api import call
from horae.cli.support.connection import server_option
from horae.cli.support.output import Json, output_option, plural, sanitize, show


@click.command("forget-history")
@click.option("-y", "--yes", is_flag=True, help="Remove the lost files. Without this, they are only listed.")
@server_option
@output_option
def forget_history(yes: bool, server: str, output: str | None) -> None:
    """Give up the history files of which no copy is left.

    Queries that need a lost file fail until it is removed from the archive. If a backup has the file, copy it into the
    history folder of a member instead (see docs/runbooks/archive.md).

    Warning: a member that does not respond may have a copy. It deletes that copy when it returns.

    \b
    Examples:
      horae cluster forget-history
      horae cluster forget-history --yes
    """
    result = call(server, lambda client: client.forget_history(dry_run=not yes))
    show(result, output, lambda body: _describe(body, removed=yes))


def _describe(result: Json, *, removed: bool) -> str:
    if not result["files"]:
        return "no history file is lost"
    lost = f"{plural(len(result['files']), 'file')} with {plural(result['runs'], 'run')}"
    lines = [
        *result["files"],
        f"Removed {lost}." if removed else f"Found no copy of {lost}. Pass --yes to remove them.",
    ]
    if result["unreachable"]:
        lines.append(f"These members did not respond, and may have copies: {', '.join(result['unreachable'])}.")
    return "\n".join(map(sanitize, lines))
