"""The `horae task` commands."""

import sys
from collections.abc import Awaitable, Callable
from typing import Any

import click

from horae.cli.support.api import call, client_options, optional
from horae.cli.support.completers import complete_applications, complete_teams
from horae.cli.support.output import Json, combined, fields, format_cause, sanitize, show, table
from horae.cli.support.paging import page_fetcher, page_options, with_page_hint
from horae.cli.support.tasks import find_task
from horae.cli.support.times import format_elapsed, format_relative
from horae.cli.support.watch import show_or_watch, watch_option
from node.base.wording import plural
lazy from horae_sdk import AsyncClient

_list_options = combined(
    click.argument("application", required=False, shell_complete=complete_applications),
    click.option("--team", shell_complete=complete_teams, help="Filter by team. With APPLICATION, selects its team."),
    page_options(),
    watch_option,
    client_options,
)
_task_arguments = combined(
    click.argument("application", shell_complete=complete_applications),
    click.argument("name", metavar="TASK"),
    click.option(
        "--team",
        shell_complete=complete_teams,
        help="Team of the application. [default: the token's team, or 'default']",
    ),
)


@click.group()
def task() -> None:
    """Inspect and control applications' tasks.

    \b
    Examples:
      horae task list
      horae task pause shop remind
      horae run list --application shop --task remind
      horae run redrive --application shop --task remind
    """


@task.command("list")
@_list_options
def list_tasks(server: str, output: str | None, watch: bool, **selection: Any) -> None:
    """List tasks with their health and their waiting, running and dead runs.

    WAITING counts the due runs that no task worker has taken, and OLDEST is their longest wait. RUNNING includes
    the task's limit, as in 1/2. DONE/MIN is the rate of successes over five minutes. --limit counts applications.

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


@task.command("show")
@_task_arguments
@watch_option
@client_options
def show_task(server: str, output: str | None, watch: bool, application: str, name: str, team: str | None) -> None:
    """Show a task's health, rates, last failure and the causes of its dead runs.

    \b
    Example:
      horae task show shop remind
    """

    async def work(client: AsyncClient) -> Json:
        return find_task(await client.application(application, team=team), name)

    show_or_watch(server, work, output, _task_fields, watch=watch)


@task.command()
@_task_arguments
@click.option("--reason", help="Reason to show on the task.")
@client_options
def pause(server: str, output: str | None, application: str, name: str, team: str | None, reason: str | None) -> None:
    """Keep task workers from taking a task's runs.

    Attempts in progress finish. Calls and ticks are still stored, and wait.

    \b
    Example:
      horae task pause shop remind --reason 'the mail server is down'
    """
    call(server, lambda client: client.pause_task(application, name, team, reason=reason))
    show({"paused": True}, output, lambda _: f"paused {name}")


@task.command()
@_task_arguments
@client_options
def resume(server: str, output: str | None, application: str, name: str, team: str | None) -> None:
    """Let task workers take a paused task's runs again.

    \b
    Example:
      horae task resume shop remind
    """
    call(server, lambda client: client.resume_task(application, name, team))
    show({"paused": False}, output, lambda _: f"resumed {name}")


@task.command()
@_task_arguments
@click.option("--future", is_flag=True, help="Also delete the calls that are not due yet.")
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@client_options
def purge(
    server: str, output: str | None, application: str, name: str, team: str | None, future: bool, yes: bool
) -> None:
    """Delete the calls of a task that wait for a task worker or a retry.

    Running and dead calls and the task's schedule stay.

    \b
    Example:
      horae task purge shop remind --yes
    """
    as_of = None
    if not yes:
        if not sys.stdin.isatty():
            raise click.UsageError("Purging needs confirmation, but input is not interactive. Pass --yes.")
        counted = call(server, lambda client: client.preview_purge(application, name, team, future=future))
        if counted["deleted"]:
            calls = plural(counted["deleted"], "waiting or future call" if future else "waiting call")
            click.confirm(f"Delete {calls} of {name}?", abort=True, err=True)
        as_of = counted["as_of"]
    deleted = call(server, lambda client: client.purge_task(application, name, team, future=future, as_of=as_of))
    hint = "" if deleted or future else "; --future also deletes those that are not due"
    show({"deleted": deleted}, output, lambda _: f"{plural(deleted, 'call')} deleted{hint}")


@task.command()
@_task_arguments
@click.argument("key")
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
            *(item["application"], item["team"], item["name"], item["health"], item["workers"], item["waiting"]),
            None if item["oldest_waiting_s"] is None else format_elapsed(item["oldest_waiting_s"]),
            item["running"] if item["max_concurrent"] is None else f"{item['running']}/{item['max_concurrent']}",
            item["succeeded_per_min"],
            item["dead"],
            _note(item),
        )
        for item in page["items"]
    ]
    columns = (
        "APPLICATION",
        "TEAM",
        "TASK",
        "HEALTH",
        "WORKERS",
        "WAITING",
        "OLDEST",
        "RUNNING",
        "DONE/MIN",
        "DEAD",
        "NOTE",
    )
    return with_page_hint(table(columns, rows, truncate=False) if rows else "No tasks found.", page)


def _note(item: Json) -> str | None:
    if item["rejected"]:
        return f"no task worker accepts the arguments of {plural(item['rejected'], 'call')}"
    if item["unserved_queues"]:
        return f"no task worker takes queue {', '.join(item['unserved_queues'])}"
    return "in no live release" if item["current_release"] and not item["declared"] else None


def _task_fields(found: Json) -> str:
    pairs = [(name, value) for name, value in found.items() if name not in ("last_failure", "dead_causes")]
    if failure := found["last_failure"]:
        pairs.append(("last_failure", f"{failure['error']} ({format_relative(failure['at'])})"))
        pairs.append(("its_log", f"horae run logs {failure['run_id']}"))
    head = fields([(name, value) for name, value in pairs if value not in (None, [])])
    causes = [(one["cause"], one["runs"], one["sample_run_id"]) for one in found["dead_causes"]]
    return f"{head}\n\n{table(('CAUSE', 'DEAD RUNS', 'LAST RUN'), causes, truncate=False)}" if causes else head


def _worker_table(page: Json) -> str:
    rows = [
        (
            *(item["application"], item["team"], item["name"], item["concurrency"], ",".join(item["queues"]) or "all"),
            format_relative(item["seen_at"]),
            item["release"] and item["release"] + " (not the newest)" * (item["release"] != item["current_release"]),
        )
        for item in page["items"]
    ]
    columns = ("APPLICATION", "TEAM", "WORKER", "CONCURRENCY", "QUEUES", "SEEN", "RELEASE")
    none = "No task workers found. Start one with `python -m horae_sdk worker MODULE:TASKS`."
    return with_page_hint(table(columns, rows) if rows else none, page)


def _status_text(found: Json) -> str:
    job, run = found["job"], found["run"]
    state = run["state"] if run else "scheduled" if job["state"] == "active" else job["state"]
    pairs = [("job", job["name"]), ("state", state), ("args", job["args"]), ("due_at", job["run_at"])]
    if run is None:
        return fields(pairs)
    last_time = "retry_at" if run["state"] == "retrying" else "finished_at"
    pairs += [(name, run.get(name)) for name in ("started_at", last_time, "run_id", "attempt", "worker", "result")]
    head = fields([*pairs, ("reason", format_cause(run) or None)])
    if not found["output"] and run["attempts"] and (last := run["attempts"][-1])["outcome"] == "lost":
        return f"{head}\n\nAttempt {last['attempt']} was lost. Look for its output in the task worker's own log."
    if found["output"] is None:
        return f"{head}\n\nThe output could not be read. Try `horae run logs {run['run_id']}`."
    return "\n".join([head, "", *map(sanitize, found["output"].splitlines())]).rstrip()
