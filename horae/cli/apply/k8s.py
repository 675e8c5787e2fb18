"""The `horae k8s` commands."""

from __future__ import annotations

from typing import Any

import click

from horae.cli.support.connection import server_option
from horae.cli.support.output import output_option, sanitize


@click.group()
def k8s() -> None:
    """Import jobs from Kubernetes CronJobs.

    \b
    Example:
      kubectl get cronjobs -A -o yaml | horae k8s import - --dry-run
    """


@k8s.command("import")
@click.argument("files", nargs=-1, required=True, metavar="FILE|DIR|-...")
@click.option("--tz", help="Time zone for CronJobs without spec.timeZone. [default: UTC]")
@click.option("--team", help="Team that will own the jobs. [default: the namespace]")
@click.option(
    "--lossy",
    is_flag=True,
    help="Import CronJobs that have unsupported fields, such as volumes. Those fields are dropped and reported.",
)
@click.option("-R", "--recursive", is_flag=True, help="Read directories recursively.")
@click.option("--dry-run", is_flag=True, help="Show the resulting jobs and errors without creating anything.")
@server_option
@output_option
def import_manifests(
    server: str,
    output: str | None,
    files: tuple[str, ...],
    tz: str | None,
    team: str | None,
    lossy: bool,
    recursive: bool,
    dry_run: bool,
) -> None:
    """Create a job for each CronJob in Kubernetes manifests.

    Use - to read standard input. A CronJob with unsupported fields is rejected unless you pass --lossy. Other kinds of
    object are skipped. With -o yaml, the command prints manifests for `horae job apply` and creates nothing.

    Nodes need --docker-socket. If tokens are required, the team needs permission (`horae team set --target-types`).
    Suspend the CronJobs afterwards, or they will run twice.

    \b
    Examples:
      horae k8s import cronjob.yaml --dry-run
      kubectl get cronjobs -A -o yaml | horae k8s import - --lossy -o yaml > jobs.yaml
    """
    from horae.cli.apply.importer import finish_import
    from horae.cli.apply.k8s_convert import convert_cronjob
    from horae.cli.support.manifests import read_manifests

    documents, read_errors = read_manifests(files, is_recursive=recursive, list_kind="List")
    if read_errors:
        raise click.UsageError("\n".join(read_errors))
    imported = []
    for document in documents:
        job = convert_cronjob(document, tz=tz, team=team, is_lossy=lossy)
        if job is None:
            click.echo(f"skipped {document.at('')}: {sanitize(_kind(document.body))} is not a CronJob", err=True)
        else:
            imported.append(job)
    finish_import(imported, server=server, output=output, dry_run=dry_run, source_name="CronJobs")


def _kind(body: Any) -> str:
    return str(body.get("kind", "an object")) if isinstance(body, dict) else "a value"
