"""The `horae run logs` command."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from horae.cli.run.show import fetch_node_runs
from horae.cli.support.api import CommandFailed, call
from horae.cli.support.completers import complete_runs
from horae.cli.support.connection import server_option
from horae.cli.support.output import Json, cell

if TYPE_CHECKING:
    from httpapi.client.client import Client, LogEvent


@click.command()
@click.argument("run_id", shell_complete=complete_runs)
@click.option("--attempt", type=click.IntRange(1), help="Attempt number. [default: the latest attempt]")
@click.option("-f", "--follow", is_flag=True, help="Stream output, across retries, until the run finishes.")
@server_option
def logs(server: str, run_id: str, attempt: int | None, follow: bool) -> None:
    """Print the output of a run.

    With --follow, the command waits for the run to start and reports new attempts and the final state on stderr.
    Exits with 1 if any of the log is lost or cannot be reached. An empty log is not an error. For a job with
    --all-nodes, it prints the log of each node in turn.

    \b
    Examples:
      horae run logs 0193f2a0c0de-01JDZ5T6W8Q9R0S1T2V3W4X5Y6 --attempt 1
      horae run logs -f 0193f2a0c0de-01JDZ5T6W8Q9R0S1T2V3W4X5Y6
    """

    async def print_log(client: Client, run_id: str) -> None:
        if not follow:
            click.echo(await client.run_log(run_id, attempt=attempt), nl=False)
            return
        async for event in client.follow_log(run_id, attempt=attempt):
            _print_event(event)
            if event.name == "end" and (attempts := event.data.get("incomplete_attempts")):
                raise CommandFailed(f"The log is incomplete: output of attempt {cell(attempts)} is not available.")

    async def work(client: Client) -> None:
        from httpapi.client.client import NoQuorum, Refused

        try:
            node_runs = await fetch_node_runs(client, run_id)
        except (Refused, NoQuorum):  # A log can be read without a quorum, and from a node of an older release.
            node_runs = []
        if not node_runs:
            await print_log(client, run_id)
        missing = []
        for item in node_runs:
            click.echo(f"==> {item['node']} <==")
            try:
                if follow or item["attempts"] or item["started_at"]:
                    await print_log(client, item["run_id"])
            except (Refused, CommandFailed):
                missing.append(item["node"])
        if missing:
            raise CommandFailed(f"The log of {', '.join(missing)} is not available.")

    call(server, work)


def _print_event(event: LogEvent) -> None:
    if event.piece is not None:
        if event.cut_bytes:
            click.echo(f"[{event.cut_bytes} bytes truncated]", err=True)
        click.echo(event.piece.data, nl=False)
        return
    click.echo(_format_event(event.name, event.data), err=True)


def _format_event(name: str, data: Json) -> str:
    """Format a log stream event that carries no output."""
    if name == "attempt":
        return f"--- attempt {data.get('attempt')} on {cell(data.get('node'))}"
    if name == "end":
        reason = data.get("reason")
        return f"--- {cell(data.get('state'))}" + ("" if reason is None else f": {cell(reason)}")
    return f"--- {cell(data.get('detail'))}"
