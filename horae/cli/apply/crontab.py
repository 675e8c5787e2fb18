"""`horae crontab`: from a machine's cron to the cluster."""

from __future__ import annotations

from pathlib import Path

import click

from horae.cli.support.api import server_option
from horae.cli.support.output import output_option

SYSTEM_FILE = "/etc/crontab"
SYSTEM_FOLDER = "/etc/cron.d"


@click.group()
def crontab() -> None:
    """Make jobs of crontabs.

    \b
    Example:
      crontab -l | horae crontab import - --tz Europe/Berlin --dry-run
    """


@crontab.command("import")
@click.argument("files", nargs=-1, required=True, metavar="FILE|-...")
@click.option("--tz", help="The zone of its times, such as Europe/Berlin, where the crontab has no CRON_TZ.")
@click.option("--team", help="Whose jobs they become. [default: default]")
@click.option("--user", help="Whose crontab it is: the label user=NAME of its jobs.")
@click.option("--system", is_flag=True, help="A user stands before each command, as in /etc/crontab and /etc/cron.d.")
@click.option("--notify-url", help="Tell this URL of runs that died and recovered, in place of mails.")
@click.option("--dry-run", is_flag=True, help="Only show what each line becomes, and what is refused.")
@server_option
@output_option
def import_crontab(
    server: str,
    output: str | None,
    files: tuple[str, ...],
    tz: str | None,
    team: str | None,
    user: str | None,
    system: bool,
    notify_url: str | None,
    dry_run: bool,
) -> None:
    """Make a job of each line of a crontab; - reads standard input.

    A job is known by the name of its program, so importing again updates it. With -o yaml nothing is created: what is
    printed is for `horae job apply`. What cron does and a cluster cannot is refused, line by line, and the exit code is
    1; the other lines are imported. The nodes need --allow-commands and, where tokens are required, the team needs a
    grant (`horae team set --target-types`). Take the lines out of the crontab afterwards, or they run twice.

    \b
    Examples:
      crontab -l | horae crontab import - --tz Europe/Berlin --dry-run
      horae crontab import /etc/crontab --system --tz UTC --team ops
      crontab -l | horae crontab import - --tz UTC -o yaml > jobs.yaml
    """
    from horae.cli.apply.cli_crontab_jobs import jobs_of
    from horae.cli.apply.crontab_parser import read_crontab
    from horae.cli.apply.importer import finish_import

    entries = []
    for file in files:
        is_system = system or file == SYSTEM_FILE or str(Path(file).parent) == SYSTEM_FOLDER
        entries += [(file, entry) for entry in read_crontab(_text(file), is_system=is_system)]
    if tz is None and any("CRON_TZ" not in entry.environment for _, entry in entries if entry.fault is None):
        local = local_zone()
        raise click.UsageError(f"Say in which zone its times are: --tz {local or 'Europe/Berlin'}" + _whose(local))
    imported = jobs_of(entries, tz=tz, team=team, user=user, notify_url=notify_url)
    finish_import(imported, server=server, output=output, dry_run=dry_run, source_name="line that runs something")


def local_zone() -> str | None:
    """This machine's zone, as far as its /etc/localtime says."""
    try:
        target = str(Path("/etc/localtime").readlink())
    except OSError:
        return None
    _, found, name = target.partition("zoneinfo/")
    return name if found else None


def _whose(zone: str | None) -> str:
    return "." if zone is None else " (this machine's)."


def _text(file: str) -> str:
    from horae.cli.support.manifests import ManifestFault, read_text

    try:
        return read_text(file)
    except ManifestFault as fault:
        raise click.UsageError(str(fault)) from None
