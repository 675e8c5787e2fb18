"""The `horae k8s` commands."""

from __future__ import annotations

from typing import Any

import click

from horae.cli.imports.options import ImportOptions, import_options
from horae.cli.support.output import sanitize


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
@import_options
def import_manifests(
    options: ImportOptions,
    files: tuple[str, ...],
    tz: str | None,
    team: str | None,
    lossy: bool,
    recursive: bool,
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
    from horae.cli.imports.importer import run_import
    from horae.cli.imports.k8s_convert import convert_cronjob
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
    run_import(imported, options, noun="CronJobs")


def _kind(body: Any) -> str:
    return str(body.get("kind", "an object")) if isinstance(body, dict) else "a value"
