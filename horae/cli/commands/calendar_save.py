"""Replace a calendar's days, and name those that it loses."""

import datetime
import sys
from collections.abc import Callable, Iterator, Sequence
from typing import Any, cast

import click

from horae.cli.support.api import CommandFailed, call, client_options, if_found
from horae.cli.support.output import Json, cell, combined, sanitize, show
from node.base.wording import plural
lazy from horae.cli.apply.writes import format_errors
lazy from horae.cli.support.changes import Step, raise_problem, try_steps
lazy from horae_sdk import AsyncClient
lazy from node.base.clock import SystemClock
lazy from node.interface.errors import Invalid
lazy from node.policy.resources import CalendarRequest, calendar_of, days_of

type Span = tuple[int, int]
"""The ordinals of a first and a last day."""

save_options: Callable[[Any], Any] = combined(
    click.option("--tz", help="Time zone of the dates. [default: each job's time zone]"),
    click.option(
        "--version",
        type=click.IntRange(0),
        help="Fail unless the calendar has this version. With 0, fail if it already exists.",
    ),
    click.option("--dry-run", is_flag=True, help="Show the result without changing anything."),
    click.option("-y", "--yes", is_flag=True, help="Remove days without asking on a terminal."),
    client_options,
)


def today() -> datetime.date:
    return datetime.datetime.fromtimestamp(SystemClock().wall_ms() / 1000, datetime.UTC).date()


def save(
    name: str,
    days: Sequence[str],
    *,
    server: str,
    output: str | None,
    tz: str | None,
    version: int | None,
    dry_run: bool,
    yes: bool,
) -> None:
    """Save a calendar and print it. On a terminal, ask before removing a day that is still to come."""
    try:
        new = calendar_of(name, CalendarRequest(days=list(days)))
    except Invalid as invalid:
        raise CommandFailed("\n  ".join(["The calendar is invalid.", *map(sanitize, format_errors(invalid))])) from None
    old = call(server, lambda client: if_found(client.calendar(name)))
    removed = list(_without(map(_span, old["days"]), new.spans)) if old else []
    if removed:
        listed = ", ".join(map(_text, removed))
        click.echo(f"This removes {plural(_count(removed), 'day')} from the calendar: {listed}", err=True)
    if old and old["tz"] and tz is None:
        click.echo(sanitize(f"This removes the calendar's time zone. To keep it, pass --tz {old['tz']}."), err=True)
    has_lost_day = bool(removed) and removed[-1][1] >= today().toordinal()
    if old and has_lost_day and not (yes or dry_run) and sys.stdin.isatty():
        click.confirm("Replace the calendar?", abort=True, err=True)
        version = old["version"] if version is None else version
    saved: Json
    if dry_run:
        saved = _try(server, {"name": name, "tz": tz, "days": days_of(new)}, version)
    else:
        saved = call(server, lambda client: client.put_calendar(name, days_of(new), tz=tz, version=version))
    state = "not saved (dry run)" if dry_run else f"version {saved['version']}"
    line = f"calendar {cell(name)}, {plural(_count(new.spans), 'day')}, {state}"
    show({**saved, "removed": list(map(_text, removed)), "dry_run": dry_run}, output, lambda _: line)
    for warning in saved.get("warnings", ()):
        click.echo(sanitize(f"warning: {warning}"), err=True)


def _try(server: str, calendar: Json, version: int | None) -> Json:
    """Return a calendar if the cluster would save it."""
    body = {"days": calendar["days"], "tz": calendar["tz"]}
    step = cast("Step", {"operation": "put_calendar", "name": calendar["name"], "body": body, "version": version})

    async def work(client: AsyncClient) -> None:
        [result] = await try_steps(client, [step])
        raise_problem(result)

    call(server, work)
    return calendar


def _without(spans: Iterator[Span], others: Sequence[Span]) -> Iterator[Span]:
    """Yield the parts of spans that the sorted `others` do not cover."""
    for first, last in spans:
        start = first
        for other_first, other_last in (other for other in others if other[0] <= last and other[1] >= first):
            if start < other_first:
                yield start, other_first - 1
            start = other_last + 1
        if start <= last:
            yield start, last


def _span(text: str) -> Span:
    days = [datetime.date.fromisoformat(day).toordinal() for day in text.split("/")]
    return days[0], days[-1]


def _text(span: Span) -> str:
    return "/".join(datetime.date.fromordinal(day).isoformat() for day in dict.fromkeys(span))


def _count(spans: Sequence[Span]) -> int:
    return sum(last - first + 1 for first, last in spans)
