"""The `horae job list` and `horae job show` commands."""

from collections.abc import Iterator, Sequence
from typing import Any

import click

from horae.cli.support.api import client_options, find_job
from horae.cli.support.completers import complete_teams
from horae.cli.support.connection import server_option
from horae.cli.support.job_options import TargetTypeChoice
from horae.cli.support.options import job_argument, selector_option, team_option
from horae.cli.support.output import (
    Json,
    cell,
    fields,
    fitted_table,
    format_error,
    format_missed,
    format_time,
    wide_output_option,
)
from horae.cli.support.paging import page_fetcher, page_options, with_page_hint
from horae.cli.support.times import format_relative
from horae.cli.support.watch import show_or_watch, watch_option
from node.base.durations import format_duration

HEALTHS = ("failing", "late", "paused", "quarantined", "new", "healthy")
"""Copy of `statemachine.model.health.HEALTHS`, which is too slow to import for --help."""


def _parse_healths(context: click.Context, parameter: click.Parameter, texts: Sequence[str]) -> tuple[str, ...]:
    words = (word.strip() for text in texts for word in text.split(","))
    return tuple(dict.fromkeys(click.Choice(HEALTHS).convert(word, parameter, context) for word in words))


@click.command("list")
@click.option("--team", shell_complete=complete_teams, help="Filter by team.")
@click.option("--name", help="Filter by name.")
@click.option("--prefix", help="Show jobs whose name starts with this text.")
@click.option("-q", "--search", "q", help="Show jobs whose name contains this text.")
@selector_option
@click.option(
    "--health",
    multiple=True,
    metavar="HEALTH,…",
    callback=_parse_healths,
    help=f"Show jobs with any of these: {', '.join(HEALTHS)}. Can be repeated.",
)
@click.option("--state", type=click.Choice(["active", "paused", "quarantined"]), help="Filter by state.")
@click.option(
    "--finished/--unfinished",
    default=None,
    help="Show only the jobs that have no tick left and whose last runs have ended, or only the others.",
)
@click.option("--target", type=TargetTypeChoice(), help="Filter by target type.")
@click.option("--calls/--no-calls", default=None, help="Show only the calls of tasks, or only the other jobs.")
@click.option("--source", help="Show the jobs imported from this source, such as prod or kubernetes:prod:default.")
@click.option("--calendar", help="Show the jobs that exclude this calendar.")
@click.option("--sort", type=click.Choice(["name", "-name", "next_run_at"]), help="Sort order. [default: oldest first]")
@page_options()
@watch_option
@server_option
@wide_output_option
def list_jobs(server: str, output: str | None, watch: bool, selector: tuple[str, ...], **query: Any) -> None:
    """List jobs with their health and last error.

    The calls of tasks are left out, unless a name, label, health or target selects them. -o wide adds each job's
    target and ID, and the schedule if the terminal is too narrow for it.

    \b
    Examples:
      horae job list
      horae job list --health failing,late,quarantined
      horae job list --sort next_run_at --watch
      horae job list --team billing --label tier=gold -o json | jq -r '.items[].name'
    """
    if query["calls"] is None and not (
        selector or any(query[name] for name in ("name", "prefix", "q", "health", "target"))
    ):
        query["calls"] = False
    work = page_fetcher(lambda client, **at: client.jobs(**at), label=selector, **query)
    show_or_watch(server, work, output, lambda page: _table(page, wide=output == "wide"), watch=watch)


@click.command("show")
@job_argument
@team_option
@watch_option
@client_options
def show_job(server: str, output: str | None, team: str | None, job: str, watch: bool) -> None:
    """Show a job's health, last error, definition and run statistics.

    \b
    Examples:
      horae job show nightly-report --team billing
      horae job show nightly-report --watch
    """
    show_or_watch(server, lambda client: find_job(client, job, team), output, _job_fields, watch=watch)


def _table(page: Json, *, wide: bool) -> str:
    columns = ("NAME", "TEAM", "HEALTH", "NEXT RUN", "SCHEDULE", *(("TARGET", "JOB ID") if wide else ()), "LAST ERROR")
    rows = [_row(job, wide=wide) for job in page["items"]]
    return with_page_hint(fitted_table(columns, rows, optional=() if wide else ("SCHEDULE",)), page)


def _row(job: Json, *, wide: bool) -> Sequence[Any]:
    next_run = job["state"] if job["state"] != "active" else job["next_run_at"] and format_relative(job["next_run_at"])
    more = (cell(_target(job["target"])), job["job_id"]) if wide else ()
    return job["name"], job["team"], job.get("health"), next_run, cell(_schedule(job)), *more, _problem(job)


def _schedule(job: Json) -> str:
    if job["schedule"] is None:
        return f"once {format_time(job['run_at'])}"
    text = job["schedule"] if isinstance(job["schedule"], str) else "; ".join(job["schedule"])
    return text if job["tz"] == "UTC" else f"{text} {job['tz']}"


def _problem(job: Json) -> str | None:
    """Describe what is wrong with a job now. An error that it has recovered from is left out."""
    if job["state"] == "quarantined":
        return str(job["quarantine_reason"])
    return None if job.get("last_error") is None or _has_recovered(job) else _error(job["last_error"])


def _has_recovered(job: Json) -> bool:
    success = job["stats"]["last_success"]
    return job["health"] not in ("failing", "late") and success is not None and success["at"] >= job["last_error"]["at"]


def _error(error: Json) -> str:
    return f"{format_error(error['reason'], error['detail'])} ({format_relative(error['at'])})"


def _target(target: Json) -> str:
    if target["type"] == "task":
        return f"task {target['application']} {target['task']}"
    return f"{target['method']} {target['url']}" if target["type"] == "http" else str(target["type"])


_OWN_ROWS = ("name", "team", "health", "last_error", "stats", "notification_failures", "next_tick_at")
_ABOUT_ROWS = ("description", "runbook_url")
_STATUS_ROWS = (
    "state",
    "paused_at",
    "paused_until",
    "paused_by",
    "pause_reason",
    "quarantined_at",
    "quarantine_reason",
    "next_run_at",
)


def _job_fields(job: Json) -> str:
    job = {**job, "source": (job.get("source") or {}).get("name"), "finished": job.get("finished") or None}
    job["runs_used"] = job.get("runs_used") if job.get("max_runs") else None
    keys = [key for key in dict.fromkeys([*_ABOUT_ROWS, *_STATUS_ROWS, *job]) if key not in _OWN_ROWS]
    shown = [(key, _value(key, job[key])) for key in keys if job.get(key) is not None or key == "next_run_at"]
    failures = [("notification_failed", _failure(failure)) for failure in job.get("notification_failures", ())]
    return fields([*_summary(job), *shown, *_history(job["stats"]), *failures])


def _summary(job: Json) -> Iterator[tuple[str, Any]]:
    yield from ((key, job[key]) for key in ("name", "team", "health"))
    if (error := job.get("last_error")) is not None:
        yield "last_error", _error(error) + (", succeeded since" if _has_recovered(job) else "")
        yield "last_error_run", error["run_id"]
        if missed := error.get("missed"):
            yield "missed", format_missed(missed)
            yield from (("run_missed_with", command) for command in missed["commands"])


def _value(key: str, value: Any) -> Any:
    return format_duration(value) if key.endswith("_s") and isinstance(value, int | float) else value


def _failure(failure: Json) -> str:
    outlook = "dropped" if failure["retry_at"] is None else f"next try at {format_time(failure['retry_at'])}"
    return f"{failure['destination']}: {failure['error']} ({outlook})"


def _history(stats: Json) -> Iterator[tuple[str, Any]]:
    """Yield the job's run statistics as (label, value) pairs, omitting empty ones."""
    yield "runs", ", ".join(f"{count} {outcome}" for outcome, count in stats["runs"].items() if count) or "none yet"
    for name in ("last_run", "last_success", "last_failure"):
        if stats[name] is not None:
            yield name, f"{format_time(stats[name]['at'])} {stats[name]['run_id']}"
    for name in ("consecutive_failures", "attempts_retried", "ticks_skipped"):
        if stats[name]:
            yield name, stats[name]
