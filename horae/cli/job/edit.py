"""The `horae job edit` command."""

from __future__ import annotations

import click

from horae.cli.support.api import call, find_job
from horae.cli.support.completers import complete_jobs
from horae.cli.support.connection import server_option
from horae.cli.support.options import team_option
from horae.cli.support.output import output_option


@click.command()
@click.argument("job", metavar="NAME|ID", shell_complete=complete_jobs)
@team_option
@server_option
@output_option
def edit(server: str, output: str | None, team: str | None, job: str) -> None:
    """Edit a job as YAML in $VISUAL or $EDITOR.

    If the job is invalid, the editor reopens with the errors at the top. Changes that others make in the meantime are
    merged, and the editor reopens if they touch the same fields. If the edit cannot be saved, its file is kept. Leave
    a masked secret as it is to keep its value.

    \b
    Examples:
      horae job edit nightly-report
      EDITOR='code --wait' horae job edit nightly-report --team billing
    """
    from horae.cli.job.change import show_outcome
    from horae.cli.job.edit_session import EditSession

    outcome = EditSession(server, call(server, lambda client: find_job(client, job, team))).run()
    if outcome is None:
        click.echo("Edit cancelled, no changes made.", err=True)
    else:
        show_outcome(outcome, output)
