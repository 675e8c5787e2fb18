"""`horae crontab`: from a machine's cron to the cluster."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from horae.cli.apply.crontab_parser import Entry, name_of, unique_names
from horae.cli.apply.importer import Imported
from horae.cli.support.api import server_option
from horae.cli.support.output import output_option
from node.interface.jobs import TIMEOUT_S_MAX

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
    from horae.cli.apply.crontab import jobs_of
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


SHELL_DEFAULT = "/bin/sh"
NOT_FOR_COMMANDS = frozenset({"CRON_TZ", "MAILTO", "MAILFROM", "SHELL", "RANDOM_DELAY", "CONTENT_TYPE"})
"""Settings of cron's own, that a command does not need to see."""
REMARKS = {
    "MAILTO": "nobody is mailed: the output is the run's log, and --notify-url tells of failures",
    "TZ": "it is for the commands; the schedule goes by --tz or CRON_TZ",
    "CONTENT_TYPE": "it is for mails, and none are sent",
    "MAILFROM": "it is for mails, and none are sent",
    "START_HOURS_RANGE": "it is anacron's, and not heeded",
}
"""What is said of a setting that does not do here what it did there."""


def jobs_of(
    entries: Sequence[tuple[str, Entry]],
    *,
    tz: str | None,
    team: str | None,
    user: str | None,
    notify_url: str | None,
) -> list[Imported]:
    """One for each entry of a file, in order. `tz` counts where the crontab itself names none."""
    names = unique_names([name_of(entry.command) for _, entry in entries])
    return [
        _imported(file, entry, name, tz=tz, team=team, user=entry.user or user, notify_url=notify_url)
        for (file, entry), name in zip(entries, names, strict=True)
    ]


def _imported(
    file: str,
    entry: Entry,
    name: str,
    *,
    tz: str | None,
    team: str | None,
    user: str | None,
    notify_url: str | None,
) -> Imported:
    if entry.fault is not None:
        return Imported(file=file, line=entry.line, source=entry.text, refusals=[entry.fault])
    notes = [f"{name}: {remark}" for name, remark in REMARKS.items() if entry.environment.get(name)]
    refusals = []
    zone = entry.environment.get("CRON_TZ") or tz
    body: dict[str, Any] = {"name": name}
    if team is not None:
        body["team"] = team
    body |= {"schedule": entry.schedule, "tz": zone, "target": _target(entry), "timeout_s": TIMEOUT_S_MAX}
    # cron kills nothing and does not retry failures.
    body["max_retries"] = 0
    delay = entry.environment.get("RANDOM_DELAY", "")
    if delay:
        if delay.isascii() and delay.isdigit():
            body["jitter_s"] = int(delay) * 60
            notes.append(f"RANDOM_DELAY is jitter_s {int(delay) * 60}: drawn once for the job, not each day anew")
        else:
            refusals.append(f"RANDOM_DELAY {delay!r} is not a number of minutes")
    body["labels"] = {"source": "crontab"} | ({} if user is None else {"user": user})
    if user is not None:
        notes.append(f"runs as the user of the node, not as {user}")
    if "HOME" not in entry.environment:
        notes.append("runs in /, not in a home folder: HOME=/some/folder in the crontab sets both")
    if notify_url is not None:
        body["notify"] = {"url": notify_url}
    return Imported(file=file, line=entry.line, source=entry.text, body=body, notes=notes, refusals=refusals)


def _target(entry: Entry) -> dict[str, Any]:
    shell = entry.environment.get("SHELL") or SHELL_DEFAULT
    target: dict[str, Any] = {"type": "command", "argv": [shell, "-c", entry.command]}
    environment = {name: value for name, value in entry.environment.items() if name not in NOT_FOR_COMMANDS}
    if environment:
        target["env"] = environment
    if "HOME" in environment:
        target["cwd"] = environment["HOME"]
    return target
