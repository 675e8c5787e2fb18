"""The `horae k8s` commands."""

from typing import Any

import click

from horae.cli.imports.options import ImportOptions, import_options
from horae.cli.support.output import sanitize
lazy from horae.cli.imports.importer import read_input, run_cluster_import
lazy from horae.cli.imports.kubernetes.cronjob import Settings, convert_cronjob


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
@click.option("--team", help="Team that will own the jobs. [default: the token's team, or the namespace]")
@click.option("-n", "--namespace", help="Namespace of CronJobs that do not name one. [default: default]")
@click.option(
    "--target",
    type=click.Choice(["kubernetes", "container"]),
    default="kubernetes",
    show_default=True,
    help="Run the jobs as Kubernetes Jobs, or as Docker containers on Horae's nodes.",
)
@click.option("--lossy", is_flag=True, help="With --target container, drop and report fields such as volumes.")
@click.option("-R", "--recursive", is_flag=True, help="Read directories recursively.")
@import_options
def import_manifests(
    options: ImportOptions, files: tuple[str, ...], lossy: bool, recursive: bool, **given: Any
) -> None:
    """Create a job for each CronJob in Kubernetes manifests.

    Use - to read standard input. Each job keeps the CronJob's jobTemplate unchanged. Other kinds of object are
    skipped. To keep the CronJobs of several clusters apart, name each cluster with --source.

    Nodes need --kubernetes or --kubeconfig. If tokens are required, the team needs permission (`horae team set
    --target-types --namespaces`). Suspend the CronJobs afterwards, or they will run twice.

    \b
    Examples:
      horae k8s import cronjob.yaml --dry-run
      kubectl get cronjobs -A -o yaml | horae k8s import - --source prod
    """
    settings = Settings(cluster=options.cluster, is_lossy=lossy, **given)
    if lossy and settings.target != "container":
        raise click.UsageError("--lossy needs --target container. A kubernetes target keeps every field.")
    documents = read_input(files, options, is_recursive=recursive, is_kubernetes=True)
    imported = []
    for document in documents:
        job = convert_cronjob(document, settings)
        if job is None:
            click.echo(f"skipped {document.at('')}: {sanitize(_kind(document.body))} is not a CronJob", err=True)
        else:
            imported.append(job)
    run_cluster_import(imported, options, noun="CronJobs", files=files)


def _kind(body: Any) -> str:
    return str(body.get("kind", "an object")) if isinstance(body, dict) else "a value"
