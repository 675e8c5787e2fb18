"""Pause, resume or delete the selected jobs, and report the result for each."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import click

from horae.cli.job.selection import Selection, for_each, within_rate_limit
from horae.cli.support.api import UNAUTHORIZED, CommandFailed, call, find_job, format_rejection
from horae.cli.support.output import Json, plural, sanitize, show
from horae.cli.support.progress import PROGRESS_MIN_ITEMS, progress

if TYPE_CHECKING:
    from httpapi.client.client import Client

CONFIRMATION_NAMES_MAX = 20


@dataclass(kw_only=True)
class BulkOperation:
    """An operation on several jobs. `result` names a changed job's result, such as "paused"."""

    result: str
    change: Callable[[Client, Json], Awaitable[Json]]
    is_needed: Callable[[Json], bool] = lambda job: True
    question: str | None = None
    """The verb with which to ask for confirmation, such as "Delete"."""
    _items: list[Json] = field(default_factory=list)

    def run(self, server: str, selection: Selection, output: str | None, *, is_dry_run: bool) -> None:
        """Change the jobs and print the results, even after an interruption. Exits with 1 if any job failed."""
        jobs = call(server, lambda client: self._find(client, selection))
        if not jobs and not self._items:
            raise CommandFailed("No jobs match the selection.")
        total = len(jobs) + len(self._items)
        self._items += [_item(job, "unchanged") for job in jobs if not self.is_needed(job)]
        jobs = [job for job in jobs if self.is_needed(job)]
        if jobs and self.question is not None and not is_dry_run:
            _confirm(self.question, jobs)
        try:
            if is_dry_run:
                self._items += [_item(job, self.result) for job in jobs]
            else:
                call(server, lambda client: self._change_all(client, jobs))
        finally:
            self._report(total, output, is_dry_run=is_dry_run)
        if any(item["result"] == "failed" for item in self._items):
            raise SystemExit(CommandFailed.exit_code)

    async def _find(self, client: Client, selection: Selection) -> list[Json]:
        if not selection.names:
            return await selection.matching(client)
        found: dict[str, Json] = {}

        async def find(name: str) -> None:
            try:
                job = await within_rate_limit(lambda: find_job(client, name, selection.team))
                found[job["job_id"]] = job
            except CommandFailed as error:
                self._items.append(_item({"team": selection.team, "name": name}, "failed", error=error.message))

        await for_each(selection.names, find)
        return list(found.values())

    async def _change_all(self, client: Client, jobs: Sequence[Json]) -> None:
        from httpapi.client.client import NoQuorum, Refused

        async def change(job: Json) -> None:
            try:
                changed = await within_rate_limit(lambda: self.change(client, job))
                self._items.append(_item(job, self.result, effective=changed["effective"]))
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
    for item in done["items"]:
        if item["result"] != "failed":
            would = "would be " if done["dry_run"] and item["result"] != "unchanged" else ""
            yield f"{would}{item['result']} {_name(item)}"
    counts = ", ".join(f"{count} {name.replace('_', ' ')}" for name, count in done["summary"].items() if count)
    yield ("dry run, nothing changed: " if done["dry_run"] else "") + counts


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
