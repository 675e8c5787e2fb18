"""Pause, resume or delete many jobs, and report the result of each."""

import sys
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Literal

import click

from horae.cli.job.selection import Selection
from horae.cli.support.api import CommandFailed, call, format_rejection
from horae.cli.support.changes import Step, StepResult, rejection_of, send_steps, try_steps
from horae.cli.support.effects import effects_of, format_effects, warn_not_effective
from horae.cli.support.output import PROGRESS_MIN_ITEMS, Json, progress, sanitize, show
from node.base.wording import plural
lazy from horae_sdk import AsyncClient, NoQuorum

NAMES_SHOWN_MAX = 20
"""Jobs that are named in a question, a result or a list of errors. A dry run and `--output json` name all."""


@dataclass(kw_only=True)
class BulkOperation:
    """An operation on several jobs. `result` names a changed job's result, such as "paused"."""

    result: str
    operation: Literal["pause_job", "resume_job", "delete_job"]
    body: Json = field(default_factory=dict)
    is_needed: Callable[[Json], bool] = lambda job: True
    question: str | None = None
    """The verb with which to ask for confirmation, such as "Delete"."""
    requires_version: bool = False
    """Whether a job that has changed since it was listed fails."""
    _items: list[Json] = field(default_factory=list)

    def run(self, server: str, selection: Selection, output: str | None, *, is_dry_run: bool) -> None:
        """Change the jobs and print the results, even after an interruption. Exits with 1 if any job failed."""

        def on_unknown(name: str, error: str) -> None:
            self._items.append(_item({"team": selection.team, "name": name}, "failed", error=error))

        jobs = call(server, lambda client: selection.jobs(client, on_unknown, is_brief=True))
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

    def _step(self, job: Json) -> Step:
        version = job["version"] if self.requires_version else None
        return {"operation": self.operation, "job_id": job["job_id"], "version": version, "body": self.body}

    async def _try_all(self, client: AsyncClient, jobs: Sequence[Json]) -> None:
        results = await try_steps(client, list(map(self._step, jobs)))
        for job, result in zip(jobs, results, strict=True):
            self._record(job, result)

    async def _change_all(self, client: AsyncClient, jobs: Sequence[Json]) -> None:
        remaining = iter(jobs)
        with progress("changing jobs", len(jobs), min_total=PROGRESS_MIN_ITEMS) as advance:
            async for result in send_steps(client, list(map(self._step, jobs))):
                self._record(next(remaining), result)
                advance()

    def _record(self, job: Json, result: StepResult) -> None:
        rejection = rejection_of(result)
        if rejection is None:
            item = _item(job, self.result, effective=result.get("effective", True))  # A dry run does not report it.
            self._items.append({**item, **effects_of(result)})
        elif not isinstance(rejection, NoQuorum):  # Its outcome is unknown, so it counts as not confirmed.
            self._items.append(_item(job, "failed", error=format_rejection(rejection)))

    def _report(self, total: int, output: str | None, *, is_dry_run: bool) -> None:
        items = sorted(self._items, key=lambda item: (item["team"] or "", item["name"]))
        counts = Counter(item["result"] for item in items)
        summary = {name: counts[name] for name in (self.result, "unchanged", "failed")}
        summary["not_confirmed"] = total - len(items)
        show({"dry_run": is_dry_run, "items": items, "summary": summary}, output, lambda done: "\n".join(_lines(done)))
        failures = [item for item in items if item["result"] == "failed"]
        for item in failures[:NAMES_SHOWN_MAX]:
            click.echo(f"{click.style('failed', fg='red')} {_name(item)}: {item['error']}", err=True)
        if len(failures) > NAMES_SHOWN_MAX:
            click.echo(f"and {len(failures) - NAMES_SHOWN_MAX} more (--output json lists them all)", err=True)
        if not all(item["effective"] for item in items):
            warn_not_effective()


def _item(job: Json, result: str, *, error: str | None = None, effective: bool = True) -> Json:
    identity = {name: job.get(name) for name in ("team", "name", "job_id")}
    return {"result": result, **identity, "effective": effective, "error": error}


def _name(job: Json) -> str:
    return sanitize(f"{job['team']}/{job['name']}" if job["team"] else job["name"])


def _lines(done: Json) -> Iterator[str]:
    def label(result: str) -> str:
        is_planned = done["dry_run"] and result not in ("unchanged", "failed", "not_confirmed")
        return f"would be {result}" if is_planned else result.replace("_", " ")

    is_listed = done["dry_run"] or len(done["items"]) <= NAMES_SHOWN_MAX
    for item in done["items"]:
        if is_listed and item["result"] != "failed":
            yield f"{label(item['result'])} {_name(item)}{format_effects(item)}"
    counts = ", ".join(f"{count} {label(name)}" for name, count in done["summary"].items() if count)
    yield ("dry run: " if done["dry_run"] else "") + counts + format_effects(effects_of(*done["items"]))


def _confirm(verb: str, jobs: Sequence[Json]) -> None:
    """Ask for confirmation. Raises Abort, or UsageError if nobody can answer."""
    question = f"{verb} {plural(len(jobs), 'job')}?"
    if not is_interactive():
        raise click.UsageError(f"{question} Input is not interactive, so pass --yes, or list them with --dry-run.")
    for job in jobs[:NAMES_SHOWN_MAX]:
        click.echo(f"  {_name(job)}", err=True)
    if len(jobs) > NAMES_SHOWN_MAX:
        click.echo(f"  and {len(jobs) - NAMES_SHOWN_MAX} more (--dry-run lists them all)", err=True)
    click.confirm(question, abort=True, err=True)


def is_interactive() -> bool:
    return sys.stdin is not None and sys.stdin.isatty()
