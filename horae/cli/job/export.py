"""The `horae job export` command."""

from collections.abc import Sequence
from typing import Any

import click

from horae.cli.job.selection import Selection, selection_options
from horae.cli.support.api import CommandFailed, call
from horae.cli.support.connection import server_option
from horae.cli.support.output import Json, sanitize, show
lazy from executor.base.run_values import names_in, texts_with_run_values
lazy from horae.cli.apply.handover import Handover, OpenRuns
lazy from horae.cli.apply.resources import export_resources
lazy from horae.cli.job.manifest import manifest_of, masked_paths
lazy from horae.cli.support.manifests import dump_yaml
lazy from horae_sdk import AsyncClient
lazy from node.interface.jobs import has_interval_mode
lazy from node.interface.timeouts import LONG_TIMEOUTS_S

NODE_POSITIONS = (
    "has a position on each node, and these are not exported. A job that this manifest creates asks for everything "
    "since 1970. To keep the positions, restore a backup instead."
)
PLACEHOLDERS = (
    "Warning: these credentials were exported as placeholders. Applying them keeps the stored values. To create the "
    "jobs elsewhere, replace each placeholder with its value, which Horae cannot show."
)
LEFT_BEHIND = (
    "Warning: the jobs that this export creates will not do the work below. Let it end here, or start it there with "
    "`horae job backfill` or `horae job run`."
)


@click.command()
@selection_options(team_selects_all=True)
@server_option
@click.option(
    "-o", "--output", type=click.Choice(["yaml", "json"]), default="yaml", show_default=True, help="Output format."
)
def export(server: str, output: str, selection: Selection) -> None:
    """Print jobs as manifests for `horae job apply`.

    --all also prints the teams' settings, the groups and the calendars. Defaults and statistics are omitted.

    With each job's progress, a new cluster keeps its times, and runs what is left and nothing that is paused or done.
    Runs that cannot move are listed on standard error. See docs/how-to/jobs-as-files.md.

    Literal credentials cannot be read back, so they appear as placeholders. Applying a placeholder keeps the job's
    stored value, but cannot create a job. References such as ${secret:NAME} are exported as they are.

    \b
    Examples:
      horae job export nightly-report > nightly-report.yaml
      horae job export -l env=prod
      horae job export --team billing
      horae job export --all -o json
    """
    resources, handovers = call(server, lambda client: _read(client, selection))
    if not resources and not handovers:
        raise CommandFailed("No jobs match the selection.")
    manifests = [*resources, *map(_manifest, handovers)]
    if output == "json":
        show({"items": manifests}, "json", str)
    else:
        show(manifests, "table", _documents)
    _warn(PLACEHOLDERS, [f"{_name(one)}: {', '.join(paths)}" for one in manifests if (paths := masked_paths(one))])
    _warn(LEFT_BEHIND, [f"{_name(one.job)}: {work}" for one in handovers for work in one.left_behind()])
    for job in filter(_has_node_positions, (one.job for one in handovers)):
        click.echo(sanitize(f"Warning: {_name(job)} {NODE_POSITIONS}"), err=True)


async def _read(client: AsyncClient, selection: Selection) -> tuple[list[Json], list[Handover]]:
    """Read the runs after the jobs, so that the run of every tick that a job counts as fired is found."""
    pause = (await client.cluster())["pause"]
    jobs, runs = await selection.jobs(client), OpenRuns()
    if selection.names:
        await runs.read_jobs(client, jobs)
    else:
        await runs.read_team(client, selection.team)
    resources = await export_resources(client, selection.team, jobs) if selection.is_all else []
    paused_at = None if pause is None else pause["since_at"]
    return resources, [runs.handover(job, is_final=pause is not None, paused_at=paused_at) for job in jobs]


def _manifest(handover: Handover) -> Json:
    job = handover.job
    return manifest_of(job) | _timeout(job) | _interval_mode(job) | _pause(job) | handover.progress() | _source(job)


def _name(one: Json) -> str:
    return f"{one['team']}/{one['name']}" if "team" in one else f"team {one['name']}"


def _warn(heading: str, lines: Sequence[str]) -> None:
    if lines:
        click.echo("\n  ".join([heading, *map(sanitize, lines)]), err=True)


def _has_node_positions(job: Json) -> bool:
    return bool(job["all_nodes"]) and "previous_success_due_at" in names_in(texts_with_run_values(job["target"]))


def _timeout(job: Json) -> dict[str, Any]:
    """Return `timeout_s` if it is a long default, which a manifest must name to replace the short one."""
    is_long_default = job["timeout_s"] == LONG_TIMEOUTS_S.get(job["target"]["type"])
    return {"timeout_s": int(job["timeout_s"])} if is_long_default else {}


def _interval_mode(job: Json) -> dict[str, Any]:
    """Return `interval_mode` if the job's ticks depend on it."""
    expressions = [job["schedule"]] if isinstance(job["schedule"], str) else job["schedule"] or []
    has_mode = has_interval_mode(expressions, job["tz"], has_start=job["starts_at"] is not None)
    return {"interval_mode": job["interval_mode"]} if has_mode else {}


def _pause(job: Json) -> dict[str, Any]:
    """Return the fields that keep a paused job from running when the manifest creates it."""
    if job["paused_at"] is None:
        return {}
    return {"state": "paused"} | {name: job[name] for name in ("pause_reason", "paused_until") if job.get(name)}


def _source(job: Json) -> dict[str, Any]:
    """Return the field by which a later import or apply recognises a job that the manifest creates."""
    return {"source": job["source"]} if job.get("source") else {}


def _documents(manifests: Sequence[Json]) -> str:
    return "---\n".join(map(dump_yaml, manifests)).removesuffix("\n")
