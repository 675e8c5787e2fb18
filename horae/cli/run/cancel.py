"""The `horae run cancel` command."""

from __future__ import annotations

import click

from horae.cli.run.show import format_state
from horae.cli.support.api import call
from horae.cli.support.completers import complete_runs
from horae.cli.support.connection import server_option
from horae.cli.support.output import Json, output_option, sanitize, show


@click.command()
@click.argument("run_id", shell_complete=complete_runs)
@click.option("--reason", help="Reason for cancelling the run.")
@server_option
@output_option
def cancel(server: str, output: str | None, run_id: str, reason: str | None) -> None:
    """Cancel an unfinished run.

    A running attempt is stopped, and the run is not retried. A command or container gets its job's --kill-grace to
    exit, so it may still be running when this command returns.

    \b
    Example:
      horae run cancel 0193f2a0c0de-01JDZ5T6W8Q9R0S1T2V3W4X5Y6 --reason 'wrong input'
    """
    show(call(server, lambda client: client.cancel_run(run_id, reason=reason)), output, _cancelled)


def _cancelled(run: Json) -> str:
    if run["effective"]:
        return format_state(run)
    return f"run {run['run_id']} is being cancelled. {sanitize(run['detail'])}"
