"""The `horae calendar` commands."""

import datetime
from collections.abc import Sequence
from typing import Any, BinaryIO

import click

from horae.cli.support.api import call, client_options
from horae.cli.support.completers import complete_calendars
from horae.cli.support.connection import server_option
from horae.cli.support.output import Json, cell, sanitize, show, table
from horae.cli.support.paging import page_fetcher, page_options, with_page_hint
from node.base.wording import plural
lazy from horae.cli.imports.icalendar_days import InvalidCalendar, read_days  # Its libraries are slow to load.
lazy from horae.cli.support.manifests import dump_yaml
lazy from horae_sdk import AsyncClient
lazy from node.base.clock import SystemClock

IMPORT_YEARS = 10
"""Years after the present one for which an event that repeats forever is imported by default."""
tz_option = click.option("--tz", help="Time zone of the dates. [default: each job's time zone]")
version_option = click.option(
    "--version",
    type=click.IntRange(0),
    help="Fail unless the calendar has this version. With 0, fail if it already exists.",
)


@click.group()
def calendar() -> None:
    """Manage calendars of days on which jobs do not run.

    A job skips its ticks on the days of every calendar that it references, or moves them with --move-ticks.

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
@tz_option
@version_option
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
    _save(server, output, name, days, tz, version)


@calendar.command("import")
@click.argument("name", shell_complete=complete_calendars)
@click.argument("file", type=click.File("rb"))
@click.option(
    "--from",
    "first",
    type=click.DateTime(["%Y-%m-%d"]),
    metavar="DATE",
    help="First day to import. [default: the start of last year]",
)
@click.option(
    "--until",
    "last",
    type=click.DateTime(["%Y-%m-%d"]),
    metavar="DATE",
    help=f"Last day to import. [default: the end of the year in {IMPORT_YEARS} years]",
)
@click.option(
    "--match",
    "texts",
    multiple=True,
    help="Import only events with this text in their title, description or categories. Can be repeated.",
)
@tz_option
@version_option
@client_options
def import_calendar(
    server: str,
    output: str | None,
    name: str,
    file: BinaryIO,
    first: datetime.datetime | None,
    last: datetime.datetime | None,
    texts: tuple[str, ...],
    tz: str | None,
    version: int | None,
) -> None:
    """Create a calendar or replace its days from an iCalendar (.ics) file, or from standard input with -.

    It takes the days of all-day events, including their repetitions. Events with a time of day are left out.

    \b
    Example:
      horae calendar import holidays holidays.ics --match 'Public holiday'
    """
    year = datetime.datetime.fromtimestamp(SystemClock().wall_ms() / 1000, datetime.UTC).year
    first_day = datetime.date(year - 1, 1, 1) if first is None else first.date()
    last_day = datetime.date(year + IMPORT_YEARS, 12, 31) if last is None else last.date()
    if last_day < first_day:
        raise click.BadParameter(f"must not be before the first day to import, {first_day}", param_hint="--until")
    try:
        found = read_days(file, first_day, last_day, texts)
    except InvalidCalendar as error:
        raise click.ClickException(sanitize(f"{click.format_filename(file.name)}: {error}")) from None
    _save(server, output, name, found.days, tz, version)
    if found.timed_titles:
        example = f"such as {found.timed_titles[0]!r}"
        _warn(f"left out the events that have a time of day, {example} ({len(found.timed_titles)} in all)")


def _save(server: str, output: str | None, name: str, days: Sequence[str], tz: str | None, version: int | None) -> None:
    response = call(server, lambda client: client.put_calendar(name, days, tz=tz, version=version))
    show(response, output, _saved_line)
    for warning in response.get("warnings", ()):
        _warn(warning)


def _saved_line(item: Json) -> str:
    spans = ([datetime.date.fromisoformat(day) for day in text.split("/")] for text in item["days"])
    count = sum((span[-1] - span[0]).days + 1 for span in spans)
    return f"calendar {cell(item['name'])}, {plural(count, 'day')}, version {item['version']}"


def _warn(message: str) -> None:
    click.echo(sanitize(f"warning: {message}"), err=True)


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

    For a manifest, use `horae calendar export`.

    \b
    Example:
      horae calendar show holidays
    """
    show(call(server, lambda client: client.calendar(name)), output, lambda item: "\n".join(map(cell, item["days"])))


@calendar.command()
@click.argument("names", nargs=-1, required=True, metavar="NAME...", shell_complete=complete_calendars)
@server_option
def export(server: str, names: tuple[str, ...]) -> None:
    """Print calendars as YAML manifests for `horae job apply`.

    \b
    Example:
      horae calendar export holidays > holidays.yaml
    """

    async def work(client: AsyncClient) -> list[Json]:
        return [_manifest(await client.calendar(name)) for name in dict.fromkeys(names)]

    click.echo("---\n".join(map(dump_yaml, call(server, work))), nl=False)


def _manifest(item: Json) -> Json:
    return {"kind": "Calendar"} | {name: item[name] for name in ("name", "tz", "days") if item[name] is not None}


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
