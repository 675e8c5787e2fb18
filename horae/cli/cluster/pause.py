"""`horae cluster pause` and `resume`."""

from collections.abc import Iterator

import click

from horae.cli.support.api import CommandFailed, call, client_options
from horae.cli.support.effects import format_effects
from horae.cli.support.output import Json, format_missed, format_time, sanitize, show, table
from node.base.wording import plural


@click.command()
@click.option("--reason", help="Reason for the pause, shown to all users.")
@client_options
def pause(server: str, output: str | None, reason: str | None) -> None:
    """Pause all jobs in the cluster.

    No attempt starts until `horae cluster resume`, including retries, backfills and manual runs. Running attempts
    continue, and jobs can still be changed.

    \b
    Example:
      horae cluster pause --reason "database maintenance"
    """
    response = call(server, lambda client: client.pause_cluster(reason=reason))
    if not response["effective"]:
        raise CommandFailed(
            "The pause was recorded, but a node has not confirmed it and may still start runs. Run the command again."
        )
    show(response, output, lambda _: "the cluster is paused; running attempts continue")


@click.command()
@click.option("--dry-run", is_flag=True, help="Show what would run, without resuming.")
@click.option(
    "--skip-missed", is_flag=True, help="Record the missed ticks as skipped, regardless of each job's misfire policy."
)
@click.option("--limit", type=click.IntRange(1), help="Maximum number of jobs to list.  [default: 50]")
@client_options
def resume(server: str, output: str | None, dry_run: bool, skip_missed: bool, limit: int | None) -> None:
    """Resume a paused or restored cluster.

    Waiting runs start, and each job's misfire policy applies to the ticks that it missed. The skipped ticks are listed,
    with the commands that run them. Jobs that were paused individually stay paused.

    \b
    Examples:
      horae cluster resume --dry-run
      horae cluster resume
      horae cluster resume --skip-missed
    """
    if dry_run and not skip_missed:
        show(call(server, lambda client: client.preview_resume(limit=limit)), output, _preview)
        return
    result: Json = {"paused": False}
    note = ""
    if skip_missed and (due := call(server, lambda client: client.preview_resume(limit=1)))["pause"] is not None:
        result = {"paused": dry_run, "dropped_runs": due.get("due_ticks", 0), "complete": due["complete"]}
        note = format_effects(result) + ("" if due["complete"] else "; more were due than could be counted")
    if not dry_run:
        report: Json = call(server, lambda client: client.resume_cluster(skip_missed=skip_missed, limit=limit))
        result = {**result, **report}
    headline = f"the cluster {'would be' if dry_run else 'is'} running{note}"
    show(result, output, lambda _: headline if dry_run else "\n".join([headline, *_skipped(result, skip_missed)]))


def _skipped(report: Json, is_requested: bool) -> Iterator[str]:
    """Yield the lines about the ticks that a resume has skipped."""
    if report["jobs"]:
        ticks, jobs = plural(report["skipped_ticks"], "missed tick"), plural(report["jobs_affected"], "job")
        yield f"Skipped {ticks} of {jobs}. If the work is still needed, use these commands."
    for job in report["jobs"]:
        yield ""
        yield sanitize(f"{job['team']}/{job['name']}: {format_missed(job['missed'])}")
        yield from (f"  {sanitize(command)}" for command in job["missed"]["commands"])
    unlisted = report["jobs_affected"] - len(report["jobs"])
    if unlisted or not report["complete"]:
        more = f"{plural(unlisted, 'more job')} skipped ticks" if report["complete"] else "More jobs may skip ticks"
        yield ""
        yield f"{more}; see `{'horae run list --state skipped' if is_requested else 'horae job list --health late'}`."


def describe_pause(pause: Json) -> str:
    """Return one line with the time and reason of a cluster pause."""
    reason = f" ({pause['reason']})" if pause["reason"] else ""
    return sanitize(f"The cluster has been paused since {format_time(pause['since_at'])}{reason}.")


def _preview(preview: Json) -> str:
    if preview["pause"] is None:
        return "The cluster is not paused."
    lines = [
        describe_pause(preview["pause"]),
        f"A resume would run up to {plural(preview['missed_to_run'], 'missed tick')} and "
        f"{plural(preview['waiting_runs'], 'waiting run')}, and skip {plural(preview['missed_to_skip'], 'tick')}, "
        f"in {plural(preview['jobs_affected'], 'job')}.",
    ]
    if not preview["complete"]:
        lines.append("The backlog is too large to count completely, so the real numbers are higher.")
    keys = ("team", "name", "misfire_policy", "missed_to_run", "missed_to_skip", "waiting_runs")
    if preview["jobs"]:
        rows = [[job[key] for key in keys] for job in preview["jobs"]]
        lines += ["", table([key.upper().replace("_", " ") for key in keys], rows)]
    return "\n".join(lines)
