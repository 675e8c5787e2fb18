"""The `horae run` commands."""

from __future__ import annotations

from collections.abc import Sequence
from typing import IO, TYPE_CHECKING, Any

import click

from horae.cli.support.api import CommandFailed, call, find_job, looks_like_an_id
from horae.cli.support.completers import complete_dead_runs, complete_jobs, complete_runs
from horae.cli.support.connection import server_option
from horae.cli.support.output import Json, cell, fields, output_option, show, table
from horae.cli.support.paging import page_options, with_page_hint
from horae.cli.support.progress import PROGRESS_MIN_ITEMS, progress
from horae.cli.support.watch import show_or_watch, watch_option

if TYPE_CHECKING:
    from httpapi.client.client import Client, LogEvent

LIST_DEFAULT = 20

_run_argument = click.argument("run_id", envvar="HORAE_RUN_ID", shell_complete=complete_runs)
_fence_token_option = click.option(
    "--fence-token",
    envvar="HORAE_FENCE_TOKEN",
    show_envvar=True,
    required=True,
    type=click.IntRange(0),
    help="Fencing token that identifies the attempt. The target receives it in the Horae-Fence-Token header.",
)


@click.group()
def run() -> None:
    """Inspect and manage runs (to start one, use `horae job run`).

    A run is one execution of a job, including its retries. This command does not start runs: `horae job run JOB` starts
    one now.

    \b
    Example:
      horae run list hello
    """


@run.command("list")
@click.argument("job", metavar="[JOB]", required=False, shell_complete=complete_jobs)
@click.option("--state", "states", multiple=True, help="Filter by state. Can be repeated.")
@click.option("--from", "from_", help="Show runs due at or after this time (RFC 3339 with offset).")
@click.option("--to", help="Show runs due before this time.")
@page_options(limit=LIST_DEFAULT, has_all=False)
@click.option("--team", help="Team that owns JOB. If JOB is omitted, list only this team's dead runs.")
@watch_option
@server_option
@output_option
def list_runs(
    server: str,
    output: str | None,
    watch: bool,
    job: str | None,
    team: str | None,
    states: tuple[str, ...],
    from_: str | None,
    to: str | None,
    limit: int,
    cursor: str | None,
) -> None:
    """List a job's runs, newest first.

    JOB is a job name or ID. Skipped ticks are listed as runs. To list the dead runs of all jobs, omit JOB and pass
    --state dead.

    \b
    Examples:
      horae run list nightly-report
      horae run list nightly-report --state dead --state skipped --from 2026-11-01T00:00:00Z
      horae run list --state dead --team billing
      horae run list nightly-report --watch
    """
    if job is None and (states != ("dead",) or from_ is not None or to is not None):
        raise click.UsageError(
            "Missing argument JOB. To list the dead runs of all jobs, pass --state dead without --from or --to."
        )

    async def work(client: Client) -> Json:
        from httpapi.client.client import Refused

        if job is None:
            return await client.dead_runs(team=team, limit=limit, cursor=cursor)

        async def runs_of(job_id: str) -> Json:
            return await client.runs(job_id, states=states, from_=from_, to=to, limit=limit, cursor=cursor)

        if looks_like_an_id(job):
            try:
                return await runs_of(job)  # A deleted job keeps its history but is found only by ID.
            except Refused as rejection:
                if rejection.status != 404:
                    raise
        return await runs_of((await find_job(client, job, team))["job_id"])

    show_or_watch(server, work, output, lambda page: _run_table(page, with_job=job is None), watch=watch)


@run.command("show")
@click.argument("run_id", shell_complete=complete_runs)
@watch_option
@server_option
@output_option
def show_run(server: str, output: str | None, run_id: str, watch: bool) -> None:
    """Show a run and its attempts or, for a job with --all-nodes, its result on each node.

    \b
    Examples:
      horae run show 0193f2a0c0de-01JDZ5T6W8Q9R0S1T2V3W4X5Y6
      horae run show 0193f2a0c0de-01JDZ5T6W8Q9R0S1T2V3W4X5Y6 --watch
    """

    async def work(client: Client) -> Json:
        found = await client.run(run_id)
        return {**found, "node_runs": await _node_runs(client, run_id)} if "nodes" in found else found

    show_or_watch(server, work, output, _run_fields, watch=watch)


async def _node_runs(client: Client, run_id: str) -> list[Json]:
    return sorted([item async for item in client.node_runs(run_id)], key=lambda item: item["node"])


@run.command()
@click.argument("run_id", shell_complete=complete_runs)
@click.option("--reason", help="Reason for cancelling the run.")
@server_option
@output_option
def cancel(server: str, output: str | None, run_id: str, reason: str | None) -> None:
    """Cancel an unfinished run.

    A running attempt is stopped, and the run is not retried. A command or container gets its job's --kill-grace to
    exit, so it may still be running when this command returns.

    \b
    Example:
      horae run cancel 0193f2a0c0de-01JDZ5T6W8Q9R0S1T2V3W4X5Y6 --reason 'wrong input'
    """
    show(call(server, lambda client: client.cancel_run(run_id, reason=reason)), output, _cancelled)


@run.command()
@click.argument("run_id", shell_complete=complete_runs)
@click.option("--attempt", type=click.IntRange(1), help="Attempt number. [default: the latest attempt]")
@click.option("-f", "--follow", is_flag=True, help="Stream output, across retries, until the run finishes.")
@server_option
def logs(server: str, run_id: str, attempt: int | None, follow: bool) -> None:
    """Print the output of a run.

    With --follow, the command waits for the run to start and reports new attempts and the final state on stderr.
    Exits with 1 if any of the log is lost or cannot be reached. An empty log is not an error. For a job with
    --all-nodes, it prints the log of each node in turn.

    \b
    Examples:
      horae run logs 0193f2a0c0de-01JDZ5T6W8Q9R0S1T2V3W4X5Y6 --attempt 1
      horae run logs -f 0193f2a0c0de-01JDZ5T6W8Q9R0S1T2V3W4X5Y6
    """

    async def print_log(client: Client, run_id: str) -> None:
        if not follow:
            click.echo(await client.run_log(run_id, attempt=attempt), nl=False)
            return
        async for event in client.follow_log(run_id, attempt=attempt):
            _print_event(event)
            if event.name == "end" and (attempts := event.data.get("incomplete_attempts")):
                raise CommandFailed(f"The log is incomplete: output of attempt {cell(attempts)} is not available.")

    async def work(client: Client) -> None:
        from httpapi.client.client import NoQuorum, Refused

        try:
            node_runs = await _node_runs(client, run_id)
        except (Refused, NoQuorum):  # A log can be read without a quorum, and from a node of an older release.
            node_runs = []
        if not node_runs:
            await print_log(client, run_id)
        missing = []
        for item in node_runs:
            click.echo(f"==> {item['node']} <==")
            try:
                if follow or item["attempts"] or item["started_at"]:
                    await print_log(client, item["run_id"])
            except (Refused, CommandFailed):
                missing.append(item["node"])
        if missing:
            raise CommandFailed(f"The log of {', '.join(missing)} is not available.")

    call(server, work)


def _print_event(event: LogEvent) -> None:
    if event.piece is not None:
        if event.cut_bytes:
            click.echo(f"[{event.cut_bytes} bytes truncated]", err=True)
        click.echo(event.piece.data, nl=False)
        return
    click.echo(_format_event(event.name, event.data), err=True)


def _format_event(name: str, data: Json) -> str:
    """Format a log stream event that carries no output."""
    if name == "attempt":
        return f"--- attempt {data.get('attempt')} on {cell(data.get('node'))}"
    if name == "end":
        reason = data.get("reason")
        return f"--- {cell(data.get('state'))}" + ("" if reason is None else f": {cell(reason)}")
    return f"--- {cell(data.get('detail'))}"


@run.command()
@click.argument("run_ids", metavar="[RUN_ID]...", nargs=-1, shell_complete=complete_dead_runs)
@click.option("--job", shell_complete=complete_jobs, help="Retry all dead runs of this job (name or ID).")
@click.option("--team", help="Retry all dead runs of this team. With --job, only selects the job's team.")
@server_option
@output_option
def redrive(server: str, output: str | None, run_ids: tuple[str, ...], job: str | None, team: str | None) -> None:
    """Retry dead (permanently failed) runs using the job's current definition.

    --job and --team also retry runs whose result was lost (reason `lost`), which may repeat work that was already done.
    Exits with 1 if any run cannot be retried.

    \b
    Examples:
      horae run redrive 0193f2a0c0de-01JDZ5T6W8Q9R0S1T2V3W4X5Y6
      horae run redrive --job nightly-report
      horae run redrive --team billing
    """
    if bool(run_ids) == (job is not None or team is not None):
        raise click.UsageError("Specify either run IDs or a filter (--job, --team), but not both.")

    async def work(client: Client) -> Json:
        if run_ids:
            with progress("redriving", len(run_ids), min_total=PROGRESS_MIN_ITEMS) as advance:
                for run_id in run_ids:
                    await client.redrive_run(run_id)
                    advance()
            return {"redriven": len(run_ids), "refused": 0, "remaining": False}
        job_id = None if job is None else (await find_job(client, job, team))["job_id"]
        return await _redrive_all(client, job_id, team if job is None else None)

    done = call(server, work)
    show(done, output, _redriven)
    if done["refused"]:
        raise CommandFailed("Some runs were not redriven. Run `horae run redrive RUN_ID` to see the reason.")


@run.command()
@_run_argument
@_fence_token_option
@click.option(
    "--outcome",
    type=click.Choice(["succeeded", "failed"]),
    default="succeeded",
    show_default=True,
    help="Outcome of the attempt.",
)
@click.option("--detail", help="One-line message to record with the attempt.")
@click.option("--log-file", type=click.File("rb"), help="File to store as the attempt's log. Use - for standard input.")
@server_option
@output_option
def complete(server: str, output: str | None, run_id: str, log_file: IO[bytes] | None, **report: Any) -> None:
    """Report the result of an asynchronous attempt.

    An attempt is asynchronous if its target responded with status 202 and the header `Horae-Completion: async`.

    \b
    Examples:
      horae run complete 0193f2a0c0de-01JDZ5T6W8Q9R0S1T2V3W4X5Y6 --fence-token 1 --log-file work.log
      horae run complete 0193f2a0c0de-01JDZ5T6W8Q9R0S1T2V3W4X5Y6 --fence-token 1 --outcome failed --detail 'disk full'
    """
    log = None if log_file is None else log_file.read().decode("utf-8", "replace")
    show(call(server, lambda client: client.complete_run(run_id, output=log, **report)), output, _state)


@run.command()
@_run_argument
@_fence_token_option
@click.option("--progress", help="Progress message to show with the run.")
@server_option
@output_option
def heartbeat(server: str, output: str | None, run_id: str, fence_token: int, progress: str | None) -> None:
    """Report that an asynchronous attempt is still running.

    This resets the attempt's heartbeat timeout. Exits with 1 if the attempt has already ended, in which case the target
    should stop working on it.

    \b
    Example:
      horae run heartbeat 0193f2a0c0de-01JDZ5T6W8Q9R0S1T2V3W4X5Y6 --fence-token 1 --progress '40 of 100 files'
    """
    response = call(server, lambda client: client.heartbeat_run(run_id, fence_token=fence_token, progress=progress))
    show(response, output, _extended)


async def _redrive_all(client: Client, job_id: str | None, team: str | None) -> Json:
    """Redrive dead runs page by page, newest first, visiting each run once."""
    redriven = rejected = 0
    cursor: str | None = None
    with progress("redriving", None) as advance:
        while True:
            done = await client.redrive_dead(job_id=job_id, team=team, cursor=cursor)
            redriven += done["redriven"]
            rejected += done["refused"]
            advance(done["redriven"])
            cursor = done.get("next_cursor")
            if cursor is None:
                return {"redriven": redriven, "refused": rejected, "remaining": False}


def _redriven(done: Json) -> str:
    rejected = f", {done['refused']} rejected" if done["refused"] else ""
    return f"{done['redriven']} redriven{rejected}"


def _state(run: Json) -> str:
    return f"run {run['run_id']} is {run['state']}"


def _extended(run: Json) -> str:
    until = run["lease_until"]
    return f"run {run['run_id']} is in progress" + (f"; send the next heartbeat before {until}" if until else "")


def _cancelled(run: Json) -> str:
    if run["effective"]:
        return _state(run)
    return f"run {run['run_id']} is being cancelled. {run['detail']}"


def _run_table(page: Json, *, with_job: bool) -> str:
    job_columns = {"TEAM": "team", "JOB ID": "job_id"} if with_job else {}
    columns = (*job_columns, "DUE", "STATE", "KIND", "ATTEMPT", "NODE", "STARTED", "FINISHED", "REASON", "RUN ID")
    rows = [(*(item[name] for name in job_columns.values()), *_run_row(item)) for item in page["items"]]
    return with_page_hint(table(columns, rows), page, has_all=False)


def _run_row(item: Json) -> Sequence[Any]:
    reason = item["reason"] if item.get("count", 1) == 1 else f"{item['reason']} ({item['count']} ticks)"
    node = f"all ({item['nodes']['total']})" if "nodes" in item else item["node"]
    return (
        *(item["due_at"], item["state"], item["kind"], item["attempt"], node),
        *(item["started_at"], item["finished_at"], reason, item["run_id"]),
    )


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
