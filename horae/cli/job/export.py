"""The `horae job export` command."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import click

from horae.cli.job.selection import Selection, selection_options
from horae.cli.support.api import CommandFailed, call
from horae.cli.support.connection import server_option
from horae.cli.support.output import Json, sanitize, show


@click.command()
@selection_options(team_selects_all=True)
@server_option
@click.option(
    "-o", "--output", type=click.Choice(["yaml", "json"]), default="yaml", show_default=True, help="Output format."
)
def export(server: str, output: str, selection: Selection) -> None:
    """Print jobs as manifests for `horae job apply`.

    Defaults and status are omitted. A paused job has `state: paused`. Literal signing secrets and
    notification URLs cannot be read back, so they appear as placeholders. Applying a placeholder keeps the job's stored
    value, but cannot create a job. References such as ${secret:NAME} are exported as they are.

    \b
    Examples:
      horae job export nightly-report > nightly-report.yaml
      horae job export -l env=prod
      horae job export --team billing
      horae job export --all -o json
    """
    from horae.cli.job.manifest import manifest_of, masked_paths

    jobs = call(server, selection.jobs)
    if not jobs:
        raise CommandFailed("No jobs match the selection.")
    manifests = [manifest_of(job) | _pause(job) | _source(job) for job in jobs]
    if output == "json":
        show({"items": manifests}, "json", str)
    else:
        show(manifests, "table", _documents)
    masked = [(manifest, paths) for manifest in manifests if (paths := masked_paths(manifest))]
    if masked:
        click.echo(
            "Warning: these credentials were exported as placeholders. Applying them keeps the stored values. To "
            "create the jobs elsewhere, replace them with the values or with ${secret:NAME}.",
            err=True,
        )
    for manifest, paths in masked:
        click.echo(sanitize(f"  {manifest['team']}/{manifest['name']}: {', '.join(paths)}"), err=True)


def _pause(job: Json) -> dict[str, Any]:
    """Return the fields that keep a paused job from running when the manifest creates it."""
    if job["paused_at"] is None:
        return {}
    return {"state": "paused"} | ({"pause_reason": job["pause_reason"]} if job["pause_reason"] else {})


def _source(job: Json) -> dict[str, Any]:
    """Return the field by which a later import recognises a job that the manifest creates."""
    return {"source": job["source"]} if job.get("source") else {}


def _documents(manifests: Sequence[Json]) -> str:
    from horae.cli.support.manifests import dump_yaml

    return "---\n".join(map(dump_yaml, manifests)).removesuffix("\n")
