"""The `horae calendar` commands."""

from typing import Any

import click

from horae.cli.support.api import call, client_options
from horae.cli.support.completers import complete_calendars
from horae.cli.support.connection import server_option
from horae.cli.support.output import Json, cell, show, table
from horae.cli.support.paging import page_fetcher, page_options, with_page_hint


@click.group()
def calendar() -> None:
    """Manage calendars of days on which jobs do not run.

    A job skips its ticks on the days of every calendar that it references.

    \b
    Example:
      horae calendar set holidays --day 2026-12-25 --day 2026-12-31/2027-01-01 --tz Europe/Berlin
    """


@calendar.command("set")
@click.argument("name", shell_complete=complete_calendars)
@click.option(
    "--day",
    "days",
    multiple=True,
    required=True,
    help="Date (2026-12-25) or date range (2026-12-24/2027-01-01). Can be repeated.",
)
@click.option("--tz", help="Time zone of the dates. [default: each job's time zone]")
@click.option(
    "--version",
    type=click.IntRange(0),
    help="Fail unless the calendar has this version. With 0, fail if it already exists.",
)
@client_options
def set_calendar(
    server: str, output: str | None, name: str, days: tuple[str, ...], tz: str | None, version: int | None
) -> None:
    """Create a calendar or replace its days.

    The change applies to all ticks that have not fired yet.

    \b
    Example:
      horae calendar set holidays --day 2026-12-25 --day 2026-12-31/2027-01-01
    """
    response = call(server, lambda client: client.put_calendar(name, days, tz=tz, version=version))
    show(response, output, lambda item: f"calendar {cell(item['name'])}, version {item['version']}")


@calendar.command("list")
@page_options()
@client_options
def list_calendars(server: str, output: str | None, **paging: Any) -> None:
    """List calendars.

    \b
    Example:
      horae calendar list
    """
    work = page_fetcher(lambda client, **at: client.calendars(**at), **paging)
    show(call(server, work), output, _table)


@calendar.command("show")
@click.argument("name", shell_complete=complete_calendars)
@client_options
def show_calendar(server: str, output: str | None, name: str) -> None:
    """Show the days of a calendar.

    \b
    Example:
      horae calendar show holidays
    """
    show(call(server, lambda client: client.calendar(name)), output, lambda item: "\n".join(map(cell, item["days"])))


@calendar.command()
@click.argument("name", shell_complete=complete_calendars)
@click.option("--version", type=click.IntRange(1), help="Fail unless the calendar has this version.")
@server_option
def delete(server: str, name: str, version: int | None) -> None:
    """Delete a calendar that no job references.

    \b
    Example:
      horae calendar delete holidays
    """
    call(server, lambda client: client.delete_calendar(name, version=version))
    click.echo(f"deleted calendar {cell(name)}", err=True)


def _table(page: Json) -> str:
    rows = [(item["name"], item["tz"], len(item["days"]), item["version"]) for item in page["items"]]
    return with_page_hint(table(("NAME", "TZ", "RANGES", "VERSION"), rows), page)
