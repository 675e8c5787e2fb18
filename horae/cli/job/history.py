"""The `horae job history`, `diff` and `rollback` commands."""

from collections.abc import Sequence
from typing import Any

import click

from horae.cli.support.api import call, client_options, find_job, find_job_id
from horae.cli.support.effects import effects_of
from horae.cli.support.options import job_argument, team_option
from horae.cli.support.output import Json, fitted_table, format_time, show
from horae.cli.support.paging import page_fetcher, page_options, with_page_hint
lazy from horae.cli.apply.diff import format_diff
lazy from horae.cli.job.manifest import Outcome, show_outcome
lazy from horae.cli.support.changes import raise_problem, step, try_steps
lazy from horae_sdk import AsyncClient
lazy from httpapi.formats.job_definition import Change

_VERSION = click.IntRange(1)


@click.command()
@job_argument
@team_option
@page_options()
@client_options
def history(server: str, output: str | None, team: str | None, job: str, **paging: Any) -> None:
    """List who changed a job, when, and what they changed.

    Every edit, pause and resume is a version. JSON and YAML output include each version's definition. For the job's
    runs, use `horae run list`.

    \b
    Example:
      horae job history nightly-report
    """

    async def work(client: AsyncClient) -> Json:
        job_id = await find_job_id(client, job, team)
        return await page_fetcher(lambda client, **page: client.job_versions(job_id, **page), **paging)(client)

    show(call(server, work), output, _table)


def _table(page: Json) -> str:
    items = page["items"]
    rows = [(one["version"], one["updated_at"], one["updated_by"], one["change"], _details(one)) for one in items]
    text = fitted_table(("VERSION", "TIME", "AUTHOR", "CHANGE", "DETAILS"), rows)
    if items and page["next_cursor"] is None and items[-1]["version"] > 1:
        text += f"\nThe versions before {items[-1]['version']} are no longer kept."
    return with_page_hint(text, page)


def _details(version: Json) -> str | None:
    if version["change"] == "pause":
        parts = [version["paused_until"] and f"until {format_time(version['paused_until'])}", version["pause_reason"]]
    else:
        restored = version["restored_version"]
        parts = [restored and f"to version {restored}", ", ".join(change["path"] for change in version["changes"])]
    return ": ".join(filter(None, parts)) or None


@click.command()
@job_argument
@click.argument("first", metavar="[FROM]", type=_VERSION, required=False)
@click.argument("second", metavar="[TO]", type=_VERSION, required=False)
@team_option
@client_options
def diff(server: str, output: str | None, team: str | None, job: str, first: int | None, second: int | None) -> None:
    """Show what changed between two versions of a job.

    Without FROM, shows the last edit. TO defaults to the current version. To compare a job with its file, use
    `horae job apply --diff`.

    \b
    Examples:
      horae job diff nightly-report
      horae job diff nightly-report 3 5
    """

    async def work(client: AsyncClient) -> Json:
        return await client.diff_job(await find_job_id(client, job, team), from_version=first, to_version=second)

    def as_text(found: Json) -> str:
        lines = list(format_diff(_changes(found))) or ["  no differences"]
        return "\n".join([f"version {found['from_version']} → {found['to_version']}", *lines])

    show(call(server, work), output, as_text)


def _changes(found: Json) -> Sequence[Change]:
    return [Change(**change) for change in found["changes"]]


@click.command()
@job_argument
@click.argument("number", metavar="[VERSION]", type=_VERSION, required=False)
@click.option("--dry-run", is_flag=True, help="Show what would change without changing it.")
@team_option
@client_options
def rollback(server: str, output: str | None, team: str | None, job: str, number: int | None, dry_run: bool) -> None:
    """Restore an earlier definition of a job.

    Without VERSION, undoes the last edit. A rollback is itself an edit, so a second one undoes the first. A paused job
    stays paused.

    \b
    Examples:
      horae job rollback nightly-report
      horae job rollback nightly-report 3 --dry-run
    """

    async def work(client: AsyncClient) -> tuple[int, Outcome]:
        found: Json = await find_job(client, job, team)
        job_id, current = found["job_id"], found["version"]
        wanted = number or (await client.diff_job(job_id, to_version=current))["from_version"]
        changes = _changes(await client.diff_job(job_id, from_version=current, to_version=wanted))
        if dry_run:
            [result] = await try_steps(client, [step("rollback_job", found, {"to_version": wanted})])
            raise_problem(result)
            found = {**found, **effects_of(result)}
        else:
            found = await client.rollback_job(job_id, to_version=wanted, version=current)
        return wanted, Outcome(found, changes, dry_run)

    wanted, outcome = call(server, work)
    show_outcome(outcome, output, note=f" (definition of version {wanted})")
    if outcome.job["state"] == "paused":
        click.echo("The job is paused. `horae job resume` starts it again.", err=True)
