"""The `horae job` commands that pause, resume, release and delete jobs."""

import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import click

from horae.cli.job.selection import Selection, selection_options
from horae.cli.support.api import (
    UNAUTHORIZED,
    CommandFailed,
    call,
    client_options,
    find_job,
    for_each,
    format_rejection,
)
from horae.cli.support.effects import effects_of, format_effects
from horae.cli.support.options import job_argument, key_option, team_option, version_option
from horae.cli.support.output import (
    PROGRESS_MIN_ITEMS,
    Json,
    cell,
    format_next_run,
    format_time,
    progress,
    sanitize,
    show,
)
from horae.cli.support.times import parse_end
from node.base.clock import SystemClock, unix_ms
from node.base.durations import parse_duration, terms_of
from node.base.wording import plural

if TYPE_CHECKING:
    from horae_sdk import AsyncClient

_dry_run_option = click.option("--dry-run", is_flag=True, help="List the jobs that would change without changing them.")

CONFIRMATION_NAMES_MAX = 20


def _parse_until(context: click.Context, parameter: click.Parameter, text: str | None) -> str | None:
    try:
        return None if text is None else parse_end(text)
    except ValueError:
        examples = "07:00, 'tomorrow 07:00' or '2030-01-01 07:00'"
        raise click.BadParameter(
            f"{text!r} is not a duration such as 2h, or a local time such as {examples}."
        ) from None


@click.command()
@selection_options()
@click.option("--reason", help="Reason for pausing the jobs.")
@click.option(
    "--until",
    metavar="TIME|DURATION",
    callback=_parse_until,
    help="Resume automatically at this local time, or after this duration.",
)
@_dry_run_option
@version_option
@key_option
@client_options
def pause(server: str, output: str | None, selection: Selection, dry_run: bool, **options: Any) -> None:
    """Pause jobs.

    No tick starts until `horae job resume`. Ticks that are already due wait for it. If one of several jobs fails, the
    others are still paused and the command exits with 1.

    Pausing a paused job by name sets or removes the end of its pause. With -l or --all, a pause is never shortened.

    \b
    Examples:
      horae job pause nightly-report --reason 'database migration'
      horae job pause nightly-report --until 2h
      horae job pause -l db=orders,env=prod --dry-run
      horae job pause --all --team billing
    """

    def is_needed(job: Json) -> bool:
        until, current = options["until"], job.get("paused_until")
        if job["paused_at"] is None or (until and selection.names):
            return True
        return current is not None and (until is None or _end_ms(until) > unix_ms(current))

    operation = BulkOperation(
        result="paused",
        change=lambda client, job: client.pause_job(job["job_id"], **options),
        is_needed=is_needed,
    )
    _change_state(server, output, selection, operation, options, is_dry_run=dry_run)


@click.command()
@selection_options()
@click.option(
    "--from",
    "from_",
    type=click.Choice(["now", "paused_at"]),
    default="now",
    show_default=True,
    help="Time from which to resume. 'now' skips a schedule's ticks during the pause, and 'paused_at' applies the "
    "job's misfire policy to them. Waiting runs and one-off jobs are always kept.",
)
@_dry_run_option
@version_option
@key_option
@client_options
def resume(server: str, output: str | None, selection: Selection, dry_run: bool, **options: Any) -> None:
    """Resume paused jobs.

    \b
    Examples:
      horae job resume nightly-report
      horae job resume nightly-report --from paused_at
      horae job resume -l db=orders,env=prod
    """
    operation = BulkOperation(
        result="resumed",
        change=lambda client, job: client.resume_job(job["job_id"], **options),
        is_needed=lambda job: job["paused_at"] is not None,
        trial=("resume_job", {"from": options["from_"]}),
    )
    _change_state(server, output, selection, operation, options, is_dry_run=dry_run)


@click.command()
@job_argument
@team_option
@client_options
def release(server: str, output: str | None, team: str | None, job: str) -> None:
    """Release a job from quarantine so that it runs again.

    The cluster quarantines a job that triggers an internal error. Requires the admin role.

    \b
    Example:
      horae job release nightly-report
    """

    async def work(client: AsyncClient) -> Json:
        found = await find_job(client, job, team)
        released = await client.release_job(found["job_id"])
        if found["state"] != "quarantined":
            click.echo(f"Job {cell(found['name'])} was not quarantined.", err=True)
        return released

    show(call(server, work), output, lambda job: f"{cell(job['name'])} is {job['state']}")


@click.command()
@selection_options()
@_dry_run_option
@click.option("-y", "--yes", is_flag=True, help="Delete several jobs without asking for confirmation.")
@version_option
@client_options
def delete(
    server: str, output: str | None, selection: Selection, dry_run: bool, yes: bool, version: int | None
) -> None:
    """Delete jobs. Their run history is kept.

    Unless exactly one job is named, the command asks for confirmation, and does not delete a job that changes after it
    was listed.

    \b
    Examples:
      horae job delete nightly-report
      horae job delete -l env=staging --team billing --yes
    """
    if _is_bulk(selection, {"version": version}, is_dry_run=dry_run):
        BulkOperation(
            result="deleted",
            change=lambda client, job: client.delete_job_by_id(job["job_id"], version=job["version"]),
            question=None if yes else "Delete",
            trial=("delete_job", {}),
        ).run(server, selection, output, is_dry_run=dry_run)
        return

    async def work(client: AsyncClient) -> tuple[Json, Json]:
        [found] = await selection.jobs(client)
        return found, await client.delete_job_by_id(found["job_id"], version=version)

    found, deleted = call(server, work)
    if output in ("json", "yaml"):
        show(deleted, output, str)
    click.echo(f"deleted {cell(found['name'])} ({found['job_id']}){format_effects(deleted)}", err=True)
    if not deleted["effective"]:
        warn_not_effective()


def _end_ms(until: str) -> float:
    return SystemClock().wall_ms() + parse_duration(until) * 1000 if terms_of(until) else unix_ms(until)


def _outlook(job: Json) -> str:
    return f"resumes at {format_time(job['paused_until'])}" if job.get("paused_until") else format_next_run(job)


def _is_bulk(selection: Selection, options: Json, *, is_dry_run: bool) -> bool:
    """Return False for a change to one named job. Raises UsageError for options that apply only to such a change."""
    if len(selection.names) == 1:
        return is_dry_run
    for name in ("version", "idempotency_key"):
        if options.get(name) is not None:
            raise click.UsageError(f"--{name.replace('_', '-')} requires exactly one job name.")
    return True


def _change_state(
    server: str, output: str | None, selection: Selection, operation: BulkOperation, options: Json, *, is_dry_run: bool
) -> None:
    if _is_bulk(selection, options, is_dry_run=is_dry_run):
        operation.run(server, selection, output, is_dry_run=is_dry_run)
        return

    async def work(client: AsyncClient) -> Json:
        [found] = await selection.jobs(client)
        return await operation.change(client, found)

    changed = call(server, work)
    show(changed, output, lambda job: f"{operation.result} {cell(job['name'])}, {_outlook(job)}{format_effects(job)}")
    if not changed["effective"]:
        warn_not_effective()


@dataclass(kw_only=True)
class BulkOperation:
    """An operation on several jobs. `result` names a changed job's result, such as "paused"."""

    result: str
    change: Callable[[AsyncClient, Json], Awaitable[Json]]
    is_needed: Callable[[Json], bool] = lambda job: True
    question: str | None = None
    """The verb with which to ask for confirmation, such as "Delete"."""
    trial: tuple[str, Json] | None = None
    """The operation and body with which a dry run counts the runs that would be dropped."""
    _items: list[Json] = field(default_factory=list)

    def run(self, server: str, selection: Selection, output: str | None, *, is_dry_run: bool) -> None:
        """Change the jobs and print the results, even after an interruption. Exits with 1 if any job failed."""

        def on_unknown(name: str, error: str) -> None:
            self._items.append(_item({"team": selection.team, "name": name}, "failed", error=error))

        jobs = call(server, lambda client: selection.jobs(client, on_unknown))
        if not jobs and not self._items:
            raise CommandFailed("No jobs match the selection.")
        total = len(jobs) + len(self._items)
        self._items += [_item(job, "unchanged") for job in jobs if not self.is_needed(job)]
        jobs = [job for job in jobs if self.is_needed(job)]
        if jobs and self.question is not None and not is_dry_run:
            _confirm(self.question, jobs)
        try:
            if is_dry_run:
                call(server, lambda client: self._try_all(client, jobs))
            else:
                call(server, lambda client: self._change_all(client, jobs))
        finally:
            self._report(total, output, is_dry_run=is_dry_run)
        if any(item["result"] == "failed" for item in self._items):
            raise SystemExit(CommandFailed.exit_code)

    async def _try_all(self, client: AsyncClient, jobs: Sequence[Json]) -> None:
        from horae.cli.apply.writes import step, try_steps

        results: list[Json] = [{}] * len(jobs)
        if self.trial is not None:
            operation, body = self.trial
            results = await try_steps(client, [step(operation, job, body) for job in jobs])
        self._items += [{**_item(job, self.result), **effects_of(one)} for job, one in zip(jobs, results, strict=True)]

    async def _change_all(self, client: AsyncClient, jobs: Sequence[Json]) -> None:
        from horae_sdk import NoQuorum, Refused

        async def change(job: Json) -> None:
            try:
                changed = await self.change(client, job)
                self._items.append({**_item(job, self.result, effective=changed["effective"]), **effects_of(changed)})
            except Refused as rejection:
                if isinstance(rejection, NoQuorum) or rejection.status == UNAUTHORIZED:
                    raise
                self._items.append(_item(job, "failed", error=format_rejection(rejection)))
            advance()

        with progress("changing jobs", len(jobs), min_total=PROGRESS_MIN_ITEMS) as advance:
            await for_each(jobs, change)

    def _report(self, total: int, output: str | None, *, is_dry_run: bool) -> None:
        items = sorted(self._items, key=lambda item: (item["team"] or "", item["name"]))
        counts = Counter(item["result"] for item in items)
        summary = {name: counts[name] for name in (self.result, "unchanged", "failed")}
        summary["not_confirmed"] = total - len(items)
        show({"dry_run": is_dry_run, "items": items, "summary": summary}, output, lambda done: "\n".join(_lines(done)))
        for item in items:
            if item["result"] == "failed":
                click.echo(f"{click.style('failed', fg='red')} {_name(item)}: {item['error']}", err=True)
        if not all(item["effective"] for item in items):
            warn_not_effective()


def warn_not_effective() -> None:
    """Warn that a node has not confirmed a change. It can still start its claimed runs until its session expires."""
    click.echo("not effective yet: an unresponsive node may still start a run in the next few seconds", err=True)


def _item(job: Json, result: str, *, error: str | None = None, effective: bool = True) -> Json:
    identity = {name: job.get(name) for name in ("team", "name", "job_id")}
    return {"result": result, **identity, "effective": effective, "error": error}


def _name(job: Json) -> str:
    return sanitize(f"{job['team']}/{job['name']}" if job["team"] else job["name"])


def _lines(done: Json) -> Iterator[str]:
    def label(result: str) -> str:
        is_planned = done["dry_run"] and result not in ("unchanged", "failed", "not_confirmed")
        return f"would be {result}" if is_planned else result.replace("_", " ")

    for item in done["items"]:
        if item["result"] != "failed":
            yield f"{label(item['result'])} {_name(item)}{format_effects(item)}"
    counts = ", ".join(f"{count} {label(name)}" for name, count in done["summary"].items() if count)
    yield ("dry run: " if done["dry_run"] else "") + counts + format_effects(effects_of(*done["items"]))


def _confirm(verb: str, jobs: Sequence[Json]) -> None:
    """Ask for confirmation. Raises Abort, or UsageError if nobody can answer."""
    question = f"{verb} {plural(len(jobs), 'job')}?"
    if not is_interactive():
        raise click.UsageError(f"{question} Input is not interactive, so pass --yes, or list them with --dry-run.")
    for job in jobs[:CONFIRMATION_NAMES_MAX]:
        click.echo(f"  {_name(job)}", err=True)
    if len(jobs) > CONFIRMATION_NAMES_MAX:
        click.echo(f"  and {len(jobs) - CONFIRMATION_NAMES_MAX} more (--dry-run lists them all)", err=True)
    click.confirm(question, abort=True, err=True)


def is_interactive() -> bool:
    return sys.stdin is not None and sys.stdin.isatty()
