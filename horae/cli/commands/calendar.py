"""The `horae calendar` commands."""

import datetime
from typing import Any, BinaryIO

import click

from horae.cli.commands.calendar_save import save, save_options, today
from horae.cli.support.api import call, client_options
from horae.cli.support.completers import complete_calendars
from horae.cli.support.connection import server_option
from horae.cli.support.output import Json, cell, sanitize, show, table
from horae.cli.support.paging import page_fetcher, page_options, with_page_hint
lazy from horae.cli.imports.icalendar_days import ImportedDays, Selection, read_days
lazy from horae.cli.imports.icalendar_events import InvalidCalendar
lazy from horae.cli.support.manifests import dump_yaml
lazy from horae_sdk import AsyncClient

IMPORT_YEARS = 10
"""Years after the present one for which an event that repeats forever is imported by default."""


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
@save_options
def set_calendar(name: str, days: tuple[str, ...], **options: Any) -> None:
    """Create a calendar or replace all its days.

    The change applies to all ticks that are not due yet. The command names the days that it removes. On a terminal,
    it asks before it removes one that is still to come.

    \b
    Example:
      horae calendar set holidays --day 2026-12-25 --day 2026-12-31/2027-01-01
    """
    save(name, days, **options)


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
    multiple=True,
    help="Import only events with this text in their title, description or categories, even if they are observances. "
    "Can be repeated.",
)
@click.option(
    "--exclude",
    multiple=True,
    help="Leave out events with this text in their title, description or categories. Can be repeated.",
)
@save_options
def import_calendar(
    name: str,
    file: BinaryIO,
    first: datetime.datetime | None,
    last: datetime.datetime | None,
    match: tuple[str, ...],
    exclude: tuple[str, ...],
    **options: Any,
) -> None:
    """Create a calendar or replace its days from an iCalendar (.ics) file, or from standard input with -.

    It takes the days of all-day events, including their repetitions. It leaves out observances and events with a time
    of day. Standard error lists the titles that were taken and left out, and the days that the calendar loses.

    \b
    Examples:
      horae calendar import holidays holidays.ics --dry-run
      horae calendar import holidays holidays.ics --exclude 'Half day'
      horae calendar import holidays holidays.ics --match 'Public holiday' --match 'Christmas Eve'
    """
    now = today()
    first_day = datetime.date(now.year - 1, 1, 1) if first is None else first.date()
    last_day = datetime.date(now.year + IMPORT_YEARS, 12, 31) if last is None else last.date()
    if last_day < first_day:
        raise click.BadParameter(f"must not be before the first day to import, {first_day}", param_hint="--until")
    if not all(text.strip() for text in (*match, *exclude)):
        raise click.UsageError("--match and --exclude need a text, because an empty one fits every event.")
    where = sanitize(click.format_filename(file.name))
    try:
        found = read_days(file, Selection(first=first_day, last=last_day, today=now, match=match, exclude=exclude))
    except InvalidCalendar as error:
        raise click.ClickException(f"{where}: {sanitize(str(error))}") from None
    if found.titles:
        click.echo(_titles_table(found), err=True)
    if not found.days:
        remedy = "check --from, --until, --match and --exclude"
        raise click.ClickException(f"{where}: has no day off from {first_day} to {last_day}; {remedy}")
    save(name, found.days, **options)


def _titles_table(found: ImportedDays) -> str:
    """Format a row for each title: first those that were taken, and then the others by their reason."""
    titles = sorted(found.titles.items(), key=lambda item: (item[0].reason or "", item[1][0]))
    rows = [
        (f"left out: {title.reason}" if title.reason else "taken", dates[0], len(dates), title.text)
        for title, dates in titles
    ]
    return table(("RESULT", "FIRST", "TIMES", "TITLE"), rows)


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
