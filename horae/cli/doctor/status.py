"""`horae status`: the dashboard's overview on one terminal screen."""

import textwrap
from contextlib import suppress
from datetime import datetime

import click

from horae.cli.support.api import ClusterUnavailable, client_options, optional
from horae.cli.support.findings import NO_QUORUM, describe_findings
from horae.cli.support.output import Json, cell, fields, fitted_table, format_error, sanitize
from horae.cli.support.watch import show_or_watch, watch_option
from node.base.shell import job_arguments
from node.base.wording import plural
lazy from horae_sdk import AsyncClient, NoQuorum

UNHEALTHY = ("failing", "late", "quarantined")
OUTCOMES = ("succeeded", "dead", "retried", "skipped", "cancelled")
LATE_CODES = ("tick_overdue", "cluster_behind", "started_late")
"""The findings about late work that no job's health may show."""
JOBS_SHOWN_MAX = 6
CAUSE_LENGTH_MAX = 120


@click.command()
@click.option("--team", help="Only this team's jobs and runs.")
@click.option(
    "--period",
    type=click.Choice(["1h", "24h"]),
    default="1h",
    show_default=True,
    help="How far back to count results and start delays.",
)
@watch_option
@client_options
def status(server: str, output: str | None, team: str | None, period: str, watch: bool) -> None:
    """Show what is failing, what is running and the cluster's health.

    Without a quorum, the command shows what the contacted node knows and exits with 3.

    \b
    Examples:
      horae status
      horae status --team billing --period 24h
      horae status -o json
    """

    async def work(client: AsyncClient) -> Json:
        overview = None
        with suppress(NoQuorum):
            overview = await client.overview(team=team, period=period)
        overview = overview or await client.overview(team=team, period=period, consistency="local")
        verdict = await client.findings(team=team)
        forecast = await optional(client.forecast(team=team, consistency="local"))
        return {**overview, "forecast": forecast, "severity": verdict["severity"], "findings": verdict["findings"]}

    view = show_or_watch(server, work, output, lambda value: _describe(value, period), watch=watch)
    if view is not None and not view["cluster"]["quorum"]:
        raise ClusterUnavailable(NO_QUORUM)


def _describe(view: Json, period: str) -> str:
    if view["cluster"]["stale_s"] is None:  # The node has no data, so every count would be a false zero.
        return f"This node has no data, so the jobs are unknown.\n\n{describe_findings(view['findings'])}"
    counts, total = _job_counts(view), view["total"]
    healths = ", ".join(f"{count:,} {health}" for health, count in counts.items() if count and health != "total")
    if not view["cluster"]["quorum"]:  # A job becomes late only through a write.
        healths = "health unknown without a quorum"
    summary = [
        ("Jobs", f"{counts['total']:,}" + (f" ({healths})" if healths else "")),
        ("Running", _running(view)),
        (
            "Queued",
            "unknown: the queues are too long to count by team" if view["queued"] is None else f"{view['queued']:,}",
        ),
        ("Dead runs", _dead(view["dead"])),
        (f"Last {period}", _results(view)),
        ("Start delay", _delays(total)),
        ("Peak next 1h", _peak(view["forecast"], "peak_1h")),
        ("Peak next 24h", _peak(view["forecast"], "peak_24h")),
        ("Cluster", _cluster(view["cluster"])),
    ]
    problems = list(filter(None, (_unhealthy(view), _tasks(view), _missed(view, period))))
    parts = (*(problems or [_all_clear(view)]), fields(summary), describe_findings(view["findings"]))
    return "\n\n".join(filter(None, parts))


def _missed(view: Json, period: str) -> str:
    if not (count := view["total"].get("missed_ticks")):
        return ""
    text = f"{plural(count, 'tick was', 'ticks were')} missed and skipped in the last {period}."
    note = "The summary counts skipped runs, and one run can stand for many ticks."
    return f"{click.style(text, fg='yellow')}\n{note}\nDetails: horae run list --state skipped"


def _all_clear(view: Json) -> str:
    """Return the first line if no job needs attention, or "" if a finding says that work is held up."""
    team, cluster = view["team"], view["cluster"]
    # The calls of tasks delete themselves, so a busy cluster can have no jobs.
    if not view["jobs"]["total"] and not any(view["total"][outcome] for outcome in OUTCOMES):
        return f"{f'Team {team} has no' if team else 'There are no'} jobs. Create one with `horae job create`."
    is_stopped = cluster["pause"] or not cluster["quorum"] or view["unavailable_destinations"]
    is_late = any(finding["code"] in LATE_CODES for finding in view["findings"])
    return "" if is_stopped or is_late else click.style("Nothing is failing or late.", fg="green")


def _job_counts(view: Json) -> Json:
    """Return the numbers of jobs by health, with the calls of unhealthy tasks counted apart."""
    counts = dict(view["jobs"])
    for task in view["unhealthy_tasks"]:
        counts[task["health"]] -= task["calls"]
        calls = f"{task['health']} calls"
        counts[calls] = counts.get(calls, 0) + task["calls"]
    return counts


def _tasks(view: Json) -> str:
    tasks = view["unhealthy_tasks"]
    if not tasks:
        return ""
    rows = [
        (one["health"], one["application"], one["task"], one["team"], one["calls"], _task_cause(one))
        for one in tasks[:JOBS_SHOWN_MAX]
    ]
    lines = [fitted_table(("HEALTH", "APPLICATION", "TASK", "TEAM", "CALLS", "CAUSE"), rows)]
    if len(tasks) > len(rows):
        lines.append(f"and {len(tasks) - len(rows):,} more: horae task list")
    lines.append("Details: horae task show {application} {task} --team {team}".format_map(tasks[0]))
    return "\n".join(lines)


def _task_cause(task: Json) -> str | None:
    return (
        "its calls wait for a task worker"
        if task["health"] == "late"
        else task["last_failure"] and task["last_failure"]["error"]
    )


def _unhealthy(view: Json) -> str:
    jobs, team = view["unhealthy_jobs"][:JOBS_SHOWN_MAX], view["team"]
    if not jobs:
        return ""
    rows = [(job["health"], cell(job["name"]), job["team"], _cause(job)) for job in jobs]
    lines = [fitted_table(("HEALTH", "JOB", "TEAM", "CAUSE"), rows)]
    if (more := sum(map(_job_counts(view).__getitem__, UNHEALTHY)) - len(jobs)) > 0:
        lines.append(
            f"and {more:,} more: horae job list --health {','.join(UNHEALTHY)}" + (f" --team {team}" if team else "")
        )
    first = job_arguments(name=jobs[0]["name"], job_id=jobs[0]["job_id"], team=jobs[0]["team"])
    lines.append(sanitize(f"Details: horae job explain {first}"))
    return "\n".join(lines)


def _dead(count: int) -> str:
    return f"{count:,} (see `horae run dead`)" if count else "0"


def _cause(job: Json) -> str:
    error = job["last_error"]
    text = cell(error and format_error(error["reason"], error["detail"]), truncate=False)
    return text if len(text) <= CAUSE_LENGTH_MAX else text[: CAUSE_LENGTH_MAX - 1] + "…"


def _running(view: Json) -> str:
    names = list(dict.fromkeys(run["job_name"] or run["job_id"] for run in view["running_runs"]))
    text = f"{view['running']:,}{'+' * view['has_more_running']}"
    return f"{text} ({textwrap.shorten(', '.join(names), 56, placeholder=' …')})" if names else text


def _results(view: Json) -> str:
    total = view["total"]
    if total["succeeded"] is None:
        return "no data"
    minutes = sum(interval["succeeded"] is not None for interval in view["intervals"]) * view["step_s"] / 60
    rate = (total["succeeded"] + total["dead"]) / minutes
    results = ", ".join(f"{total[outcome]:,} {outcome}" for outcome in OUTCOMES if total[outcome])
    return f"{results} ({rate:,.1f} runs/min)" if results else "no runs"


def _delays(total: Json) -> str | None:
    if total["start_delay_p50_ms"] is None:
        return None
    delays_ms = {name: total[f"start_delay_{name}_ms"] for name in ("p50", "p99")}
    return ", ".join(f"{name} {ms}ms" if ms < 1000 else f"{name} {ms / 1000:,.1f}s" for name, ms in delays_ms.items())


def _peak(forecast: Json | None, name: str) -> str:
    if forecast is None:
        return "not known yet; try again in a moment"
    if (peak := forecast[name]) is None:
        return "no runs are scheduled"
    at = datetime.fromisoformat(peak["at"]).astimezone()
    return f"{'about ' * forecast['is_estimate']}{plural(peak['runs'], 'run')} in the minute at {at:%H:%M %Z}"


def _cluster(cluster: Json) -> str:
    nodes = cluster["nodes"]
    live = f"{sum(bool(node['live']) for node in nodes)} of {plural(len(nodes), 'node')} live"
    return f"{live}, leader {cluster['leader']}" if cluster["quorum"] else f"NO QUORUM, {live}"
