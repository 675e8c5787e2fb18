"""The `horae task` commands."""

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

import click

from horae.cli.support.api import client_options, optional
from horae.cli.support.completers import complete_applications, complete_teams
from horae.cli.support.output import Json, combined, fields, format_cause, sanitize, table
from horae.cli.support.paging import page_fetcher, page_options, with_page_hint
from horae.cli.support.times import format_elapsed, format_relative
from horae.cli.support.watch import show_or_watch, watch_option

if TYPE_CHECKING:
    from horae_sdk import AsyncClient

_list_options = combined(
    click.argument("application", required=False, shell_complete=complete_applications),
    click.option("--team", shell_complete=complete_teams, help="Filter by team. With APPLICATION, selects its team."),
    page_options(),
    watch_option,
    client_options,
)


@click.group()
def task() -> None:
    """Inspect applications' tasks and the workers that run them.

    \b
    Examples:
      horae task list
      horae run redrive --application shop --task remind
    """


@task.command("list")
@_list_options
def list_tasks(server: str, output: str | None, watch: bool, **selection: Any) -> None:
    """List tasks with their waiting, running and dead runs.

    WAITING counts the due runs that no worker has taken, and OLDEST is the longest wait among them. RUNNING includes
    the task's limit, as in 1/2. --limit counts applications.

    \b
    Examples:
      horae task list
      horae task list shop --watch
    """
    show_or_watch(server, _fetcher("tasks", **selection), output, _task_table, watch=watch)


@task.command()
@_list_options
def workers(server: str, output: str | None, watch: bool, **selection: Any) -> None:
    """List the task workers that have polled in the last 90 seconds.

    --limit counts applications.

    \b
    Example:
      horae task workers shop
    """
    show_or_watch(server, _fetcher("workers", **selection), output, _worker_table, watch=watch)


@task.command()
@click.argument("application", shell_complete=complete_applications)
@click.argument("name", metavar="TASK")
@click.argument("key")
@click.option(
    "--team", shell_complete=complete_teams, help="Team of the application. [default: the token's team, or 'default']"
)
@watch_option
@client_options
def status(
    server: str, output: str | None, watch: bool, application: str, name: str, key: str, team: str | None
) -> None:
    """Show the state, times, result and output of a task's one-off job.

    KEY is the key that the application scheduled it with. A finished job is found for seven days. The output is that of
    the last attempt that has ended.

    \b
    Example:
      horae task status shop remind order-7
    """

    async def work(client: AsyncClient) -> Json:
        found = await client.task_status(application, name, key, team)
        run = found["run"]
        if run is None or not run["attempts"]:
            return {**found, "output": ""}
        log = await optional(client.run_log(run["run_id"], attempt=run["attempts"][-1]["attempt"]))
        return {**found, "output": None if log is None else log.decode(errors="replace")}

    show_or_watch(server, work, output, _status_text, watch=watch)


def _fetcher(
    part: str, application: str | None, team: str | None, **paging: Any
) -> Callable[[AsyncClient], Awaitable[Json]]:
    """Return a function that fetches a page of the applications' "tasks" or "workers"."""

    async def page_at(client: AsyncClient, **at: Any) -> Json:
        page: Json
        if application is None:
            page = await client.applications(team=team, **at)
        else:
            page = {"items": [await client.application(application, team=team)], "next_cursor": None}
        owners: list[Any] = list(page["items"])
        items = [
            {"team": owner["team"], "application": owner["name"], "current_release": owner["release"], **item}
            for owner in owners
            for item in owner[part]
        ]
        return {**page, "items": items}

    return page_fetcher(page_at, **paging)


def _task_table(page: Json) -> str:
    rows = [
        (
            *(item["application"], item["team"], item["name"], item["workers"], item["waiting"]),
            None if item["oldest_waiting_s"] is None else format_elapsed(item["oldest_waiting_s"]),
            item["running"] if item["max_concurrent"] is None else f"{item['running']}/{item['max_concurrent']}",
            item["dead"],
            "not in the current release" if item["current_release"] and not item["declared"] else None,
        )
        for item in page["items"]
    ]
    columns = ("APPLICATION", "TEAM", "TASK", "WORKERS", "WAITING", "OLDEST", "RUNNING", "DEAD", "NOTE")
    return with_page_hint(table(columns, rows, truncate=False) if rows else "No tasks found.", page)


def _worker_table(page: Json) -> str:
    rows = [
        (
            *(item["application"], item["team"], item["name"], item["concurrency"], format_relative(item["seen_at"])),
            item["release"] and item["release"] + " (not current)" * (item["release"] != item["current_release"]),
        )
        for item in page["items"]
    ]
    columns = ("APPLICATION", "TEAM", "WORKER", "CONCURRENCY", "SEEN", "RELEASE")
    none = "No workers found. Start one with `python -m horae_sdk worker MODULE:TASKS`."
    return with_page_hint(table(columns, rows) if rows else none, page)


def _status_text(found: Json) -> str:
    job, run = found["job"], found["run"]
    state = run["state"] if run else "scheduled" if job["state"] == "active" else job["state"]
    pairs = [("job", job["name"]), ("state", state), ("args", job["args"]), ("due_at", job["run_at"])]
    if run is None:
        return fields(pairs)
    pairs += [(name, run.get(name)) for name in ("started_at", "finished_at", "run_id", "attempt", "worker", "result")]
    head = fields([*pairs, ("reason", format_cause(run) or None)])
    if not found["output"] and run["attempts"] and (last := run["attempts"][-1])["outcome"] == "lost":
        return f"{head}\n\nAttempt {last['attempt']} was lost. Look for its output in the worker's own log."
    if found["output"] is None:
        return f"{head}\n\nThe output could not be read. Try `horae run logs {run['run_id']}`."
    return "\n".join([head, "", *map(sanitize, found["output"].splitlines())]).rstrip()
