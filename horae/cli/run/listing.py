"""The `horae run list`, `horae run show` and `horae run request` commands."""

import shlex
from collections.abc import Sequence
from datetime import datetime
from functools import partial
from typing import Any

import click

from horae.cli.run.spreadsheet import write_runs
from horae.cli.support.api import call, client_options, find_job_id
from horae.cli.support.completers import complete_applications, complete_runs
from horae.cli.support.connection import server_option
from horae.cli.support.options import TIME, optional_job_argument, selector_option
from horae.cli.support.output import (
    Json,
    fields,
    fitted_table,
    format_cause,
    format_time,
    readable_time,
    run_output_option,
    table,
    terminal_width,
)
from horae.cli.support.paging import page_fetcher, page_options, with_page_hint
from horae.cli.support.times import format_elapsed, parse_time
from horae.cli.support.watch import show_or_watch, watch_option
lazy from horae_sdk import AsyncClient

LIST_DEFAULT = 20


def _reject_failed(context: click.Context, parameter: click.Parameter, texts: tuple[str, ...]) -> tuple[str, ...]:
    if {"failed", "failing"} & set(",".join(texts).lower().split(",")):
        raise click.BadParameter("a failed run is 'retrying' or, without retries left, 'dead'. Use dead,retrying.")
    return texts


@click.command("list")
@optional_job_argument
@click.option(
    "--state",
    "states",
    multiple=True,
    metavar="STATE,…",
    callback=_reject_failed,
    help="Filter by state: scheduled, queued, claimed, running, retrying, succeeded, dead, cancelled or skipped. "
    "Can be repeated.",
)
@click.option("--team", help="Filter by team.")
@selector_option
@click.option("--application", shell_complete=complete_applications, help="Show the runs of this application's tasks.")
@click.option("--task", help="With --application, only the runs of this task.")
@click.option("--node", help="Show runs that have an attempt on this node.")
@click.option("--since", "--from", "from_", type=TIME, help="Show runs due at or after this time, such as 1h or 07:00.")
@click.option("--until", "--to", "to", type=TIME, help="Show runs due before this time.")
@page_options(limit=LIST_DEFAULT)
@watch_option
@server_option
@run_output_option
def list_runs(
    server: str,
    output: str | None,
    watch: bool,
    job: str | None,
    team: str | None,
    selector: tuple[str, ...],
    application: str | None,
    task: str | None,
    node: str | None,
    limit: int,
    cursor: str | None,
    every: bool,
    **query: Any,
) -> None:
    """List the runs of all jobs or of one job, newest first.

    JOB is a job name or ID. Skipped ticks are listed as runs. Without JOB, runs that are not due yet are listed only
    with --until or --state scheduled,claimed. DELAY is the time from a run's release to its first attempt that was
    sent. A narrow terminal omits columns; -o wide shows them all. -o csv is for spreadsheets: its times are in UTC,
    and text that could start a formula gets an apostrophe before it.

    \b
    Examples:
      horae run list --state running
      horae run list --state dead,retrying --team billing --since 1h
      horae run list -l env=prod --node n2 --since 07:00 --until 08:00
      horae run list --application shop --task remind
      horae run list nightly-report --watch
      horae run list --team billing --since 2026-11-01 --until 2026-12-01 --all -o csv > november.csv
    """
    if task is not None and application is None:
        raise click.UsageError("--task requires --application.")
    if watch and (every or output == "csv"):
        raise click.UsageError("--watch cannot be combined with --all or -o csv.")

    async def page_at(client: AsyncClient, job_id: str | None, **at: Any) -> Json:
        if job_id is None or selector or node is not None or application is not None:
            return await client.search_runs(
                job_id=job_id, team=team, labels=selector, node=node, application=application, task=task, **query, **at
            )
        return await client.runs(job_id, **query, **at)

    async def work(client: AsyncClient) -> Json:
        job_id = None if job is None else await find_job_id(client, job, team)
        return await page_fetcher(partial(page_at, job_id=job_id), limit=limit, cursor=cursor, every=every)(client)

    async def write_spreadsheet(client: AsyncClient) -> None:
        job_id = None if job is None else await find_job_id(client, job, team)
        await write_runs(partial(page_at, client, job_id), limit=limit, cursor=cursor, every=every)

    if output == "csv":
        call(server, write_spreadsheet)
        return
    as_text = partial(_run_table, with_job=job is None, wide=output == "wide")
    show_or_watch(server, work, output, as_text, watch=watch)


def _run_table(page: Json, *, with_job: bool, wide: bool) -> str:
    rows = [_run_row(run) for run in page["items"]]
    if not rows:
        return with_page_hint("No runs found" + (" so far." if page["next_cursor"] else "."), page)
    hidden = {"JOB": not with_job, "TEAM": not wide and len({row["TEAM"] for row in rows}) == 1}
    columns = [name for name in rows[0] if not hidden.get(name)]
    today = readable_time(parse_time("now")).split()[0] + " "
    if terminal_width() is None:  # Scripts take the ID from the last field.
        columns[-2:] = "REASON", "RUN ID"
    elif not wide and all(row["DUE"].startswith(today) for row in rows):
        rows = [{**row, "DUE": row["DUE"].removeprefix(today)} for row in rows]
    optional = () if wide else ("RUN ID", "DELAY", "TEAM")
    text = fitted_table(columns, [[row[name] for name in columns] for row in rows], optional=optional)
    return with_page_hint(text, page)


def _run_row(run: Json) -> Json:
    # A redrive releases the run again, and keeps the earlier attempts.
    current = (each for each in run["attempts"] if not each["finished_at"] or each["finished_at"] >= run["release_at"])
    sent = (each for each in current if each["outcome"] != "unreachable")
    first = next((each for each in sent if each["outcome"] != "lost" or each["started_at"]), run)
    ended_at = parse_time("now") if run["state"] == "running" else run["finished_at"]
    return {
        "JOB": run.get("job_name") or run["job_id"],
        "STATE": run["state"],
        "DUE": format_time(run["due_at"][:19] + "Z"),
        "DELAY": _time_between(run["release_at"], first["started_at"]),
        "DURATION": _time_between(run["started_at"], ended_at),
        "NODE": f"all ({run['nodes']['total']})" if "nodes" in run else run.get("worker") or run["node"],
        "TEAM": run["team"],
        "RUN ID": run["run_id"],
        "REASON": _reason(run),
    }


def _reason(run: Json) -> str:
    """Return the run's reason and the error of its last attempt, followed by what else is unusual about it."""
    text = format_cause(run)
    notes = {
        run["kind"]: run["kind"] != "scheduled",
        f"attempt {run['attempt']}": run["attempt"] > 1,
        f"{run.get('count')} ticks": run.get("count", 1) > 1,
    }
    note = ", ".join(note for note, applies in notes.items() if applies)
    return f"{text} ({note})".lstrip() if note else text


def _time_between(start: str | None, end: str | None) -> str | None:
    if start is None or end is None:
        return None
    return format_elapsed(max((datetime.fromisoformat(end) - datetime.fromisoformat(start)).total_seconds(), 0))


@click.command("show")
@click.argument("run_id", shell_complete=complete_runs)
@watch_option
@client_options
def show_run(server: str, output: str | None, run_id: str, watch: bool) -> None:
    """Show a run and its attempts or, for a job with --all-nodes, its result on each node.

    \b
    Examples:
      horae run show 0193f2a0c0de-01JDZ5T6W8Q9R0S1T2V3W4X5Y6
      horae run show 0193f2a0c0de-01JDZ5T6W8Q9R0S1T2V3W4X5Y6 --watch
    """

    async def work(client: AsyncClient) -> Json:
        found = await client.run(run_id)
        return {**found, "node_runs": await fetch_node_runs(client, run_id)} if "nodes" in found else found

    show_or_watch(server, work, output, _run_fields, watch=watch)


@click.command("request")
@click.argument("run_id", shell_complete=complete_runs)
@click.option("--attempt", type=click.IntRange(min=1), help="Attempt number. [default: the latest]")
@client_options
def show_request(server: str, output: str | None, run_id: str, attempt: int | None) -> None:
    """Show the request or command of an attempt, with secrets masked.

    It comes from the job version that the attempt used, even if the job has been edited since.

    \b
    Example:
      horae run request 0193f2a0c0de-01JDZ5T6W8Q9R0S1T2V3W4X5Y6 --attempt 1
    """
    show_or_watch(
        server, lambda client: client.run_request(run_id, attempt=attempt), output, _request_text, watch=False
    )


def _request_text(sent: Json) -> str:
    lines = [
        f"# Attempt {sent['attempt']}, job version {sent['job_version']}",
        *(f"# {note}" for note in sent["notes"]),
        " ".join(filter(None, (sent["method"], sent["url"], sent["image"], shlex.join(sent["argv"])))),
        *(f"{name}: {value}" for name, value in sent["headers"].items()),
        *(f"{name}={value}" for name, value in sent["env"].items()),
    ]
    text = "\n".join([*filter(None, lines), "", sent["body"] or ""]).rstrip("\n")
    # A job's body must not send escape sequences to the reader's terminal.
    return "".join(char if char.isprintable() or char in "\n\t" else repr(char)[1:-1] for char in text)


async def fetch_node_runs(client: AsyncClient, run_id: str) -> list[Json]:
    return sorted([item async for item in client.node_runs(run_id)], key=lambda item: item["node"])


def _node_counts(item: Json) -> str:
    return ", ".join(f"{count} {state}" for state, count in item["nodes"].items() if count and state != "total") or "0"


def _node_table(runs: Sequence[Json]) -> str:
    rows = []
    for item in runs:
        last = item["attempts"][-1] if item["attempts"] else {}
        rows.append(
            (item["node"], item["state"], len(item["attempts"]), last.get("status"), item["reason"], item["run_id"])
        )
    return table(("NODE", "STATE", "ATTEMPTS", "STATUS", "REASON", "RUN ID"), rows, truncate=False)


def _run_fields(item: Json) -> str:
    item = {**item, "nodes": _node_counts(item)} if "nodes" in item else item
    head = fields([(name, value) for name, value in item.items() if name not in ("attempts", "node_runs")])
    if item.get("node_runs"):
        return f"{head}\n\n{_node_table(item['node_runs'])}"
    if not item["attempts"]:
        return head
    columns = ("ATTEMPT", "OUTCOME", "NODE", "STATUS", "STARTED", "FINISHED", "DETAIL")
    rows = [
        (
            *(attempt["attempt"], attempt["outcome"], attempt["node"], attempt["status"]),
            *(attempt["started_at"], attempt["finished_at"], attempt.get("detail")),
        )
        for attempt in item["attempts"]
    ]
    return f"{head}\n\n{table(columns, rows, truncate=False)}"
