"""`horae k8s`: from Kubernetes CronJobs to the cluster."""

from __future__ import annotations

from typing import Any

import click

from horae.cli.support.api import server_option
from horae.cli.support.output import clean, output_option


@click.group()
def k8s() -> None:
    """Make jobs of Kubernetes CronJobs.

    \b
    Example:
      kubectl get cronjobs -A -o yaml | horae k8s import - --dry-run
    """


@k8s.command("import")
@click.argument("files", nargs=-1, required=True, metavar="FILE|DIR|-...")
@click.option("--tz", help="The zone of CronJobs without a timeZone. [default: UTC]")
@click.option("--team", help="Whose jobs they become. [default: the namespace]")
@click.option("--lossy", is_flag=True, help="Import also what loses something (volumes, secrets, …), and say what.")
@click.option("-R", "--recursive", is_flag=True, help="Folders with the folders in them.")
@click.option("--dry-run", is_flag=True, help="Only show what each becomes, and what is refused.")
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
    """Make a job of each CronJob of manifests; - reads standard input.

    Nothing is dropped without a word: what cannot be carried over is refused by its path, or with --lossy named. Other
    objects are passed over. With -o yaml nothing is created: what is printed is for `horae job apply`. The nodes need
    --docker-socket and, where tokens are required, the team needs a grant (`horae team set --target-types`). Suspend
    the CronJobs afterwards, or they run twice.

    \b
    Examples:
      horae k8s import cronjob.yaml --dry-run
      kubectl get cronjobs -A -o yaml | horae k8s import - --lossy -o yaml > jobs.yaml
    """
    from horae.cli.apply.importer import finish_import
    from horae.cli.apply.k8s_convert import job_of
    from horae.cli.support.manifests import read_manifests

    documents, faults = read_manifests(files, is_recursive=recursive, list_kind="List")
    if faults:
        raise click.UsageError("\n".join(faults))
    imported = []
    for document in documents:
        job = job_of(document, tz=tz, team=team, is_lossy=lossy)
        if job is None:
            click.echo(f"passed over {document.at('')}: {clean(_kind(document.body))} is no CronJob", err=True)
        else:
            imported.append(job)
    finish_import(imported, server=server, output=output, dry_run=dry_run, source_name="CronJob")


def _kind(body: Any) -> str:
    return str(body.get("kind", "an object")) if isinstance(body, dict) else "a value"
