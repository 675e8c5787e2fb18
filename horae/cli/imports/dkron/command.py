"""The `horae dkron` commands."""

import click

from horae.cli.imports.options import ImportOptions, import_options
lazy from horae.cli.imports.dkron.job import Settings, convert_job
lazy from horae.cli.imports.importer import read_input, run_cluster_import


@click.group()
def dkron() -> None:
    """Import jobs from Dkron.

    \b
    Example:
      curl -s http://dkron:8080/v1/jobs | horae dkron import - --dry-run
    """


@dkron.command("import")
@click.argument("files", nargs=-1, required=True, metavar="FILE|DIR|-...")
@click.option("--tz", help="Time zone of Dkron's servers, for jobs without their own. [default: UTC]")
@click.option("--team", help="Team that will own the jobs. [default: the token's team, or default]")
@click.option("--one-node", is_flag=True, help="Run each tick on one node, even if Dkron runs it on several.")
@click.option("--notify-owner", is_flag=True, help="Send failure and recovery notifications to owner_email.")
@import_options
def import_jobs(
    options: ImportOptions, files: tuple[str, ...], tz: str | None, team: str | None, one_node: bool, notify_owner: bool
) -> None:
    """Create a job for each Dkron job in the JSON from GET /v1/jobs.

    Use - to read standard input. Jobs with the shell, http and grpc executors are supported. To keep the jobs of
    several Dkron clusters apart, name each cluster with --source. Disable the jobs in Dkron afterwards, or they will
    run twice.

    \b
    Examples:
      curl -s http://dkron:8080/v1/jobs | horae dkron import - --dry-run
      horae dkron import backup.json --team ops --one-node
    """
    settings = Settings(tz=tz, team=team, cluster=options.cluster, is_one_node=one_node, notifies_owner=notify_owner)
    imported = [convert_job(document, settings) for document in read_input(files, options)]
    run_cluster_import(imported, options, noun="Dkron jobs", files=files)
