"""The `horae crontab` commands, and the conversion of crontab entries to jobs."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from horae.cli.imports.crontab_parser import Entry, job_name, read_crontab, unique_names
from horae.cli.imports.entry import Imported
from horae.cli.imports.importer import run_import
from horae.cli.imports.options import ImportOptions, import_options
from statemachine.model.job_spec import TIMEOUT_S_MAX

SYSTEM_FILE = "/etc/crontab"
SYSTEM_FOLDER = "/etc/cron.d"
SHELL_DEFAULT = "/bin/sh"
CRON_ONLY_VARIABLES = frozenset({"CRON_TZ", "MAILTO", "MAILFROM", "SHELL", "RANDOM_DELAY", "CONTENT_TYPE"})
"""Variables that configure cron itself and are not passed to the command."""
VARIABLE_NOTES = {
    "MAILTO": "no mail is sent; output goes to the run log, and --notify-url reports failures",
    "TZ": "affects only the command; the schedule uses --tz or CRON_TZ",
    "CONTENT_TYPE": "ignored because no mail is sent",
    "MAILFROM": "ignored because no mail is sent",
    "START_HOURS_RANGE": "ignored because it is an anacron setting",
}
"""Notes for variables that behave differently than they do in cron."""


@click.group()
def crontab() -> None:
    """Import jobs from crontab files.

    \b
    Example:
      crontab -l | horae crontab import - --tz Europe/Berlin --dry-run
    """


@crontab.command("import")
@click.argument("files", nargs=-1, required=True, metavar="FILE|-...")
@click.option("--tz", help="Time zone of the schedules, such as Europe/Berlin. CRON_TZ overrides it.")
@click.option("--team", help="Team that will own the jobs. [default: default]")
@click.option("--user", help="Owner of the crontab, recorded in the job label 'user'.")
@click.option(
    "--system", is_flag=True, help="Expect a user field before each command, as in /etc/crontab and /etc/cron.d."
)
@click.option("--notify-url", help="Webhook to notify of dead runs and recoveries, replacing cron's mail.")
@import_options
def import_crontab(
    options: ImportOptions,
    files: tuple[str, ...],
    tz: str | None,
    team: str | None,
    user: str | None,
    system: bool,
    notify_url: str | None,
) -> None:
    """Create a job for each entry of a crontab.

    Use - to read standard input. Jobs are named after the program they run, so importing again updates them. With
    -o yaml, the command prints manifests for `horae job apply` and creates nothing. Unsupported entries are rejected
    with exit code 1; the others are still imported.

    Nodes need --allow-commands. If tokens are required, the team needs permission (`horae team set --target-types`).
    Remove imported entries from the crontab afterwards, or they will run twice.

    \b
    Examples:
      crontab -l | horae crontab import - --tz Europe/Berlin --dry-run
      horae crontab import /etc/crontab --system --tz UTC --team ops
      crontab -l | horae crontab import - --tz UTC -o yaml > jobs.yaml
    """
    entries = []
    for file in files:
        is_system = system or file == SYSTEM_FILE or str(Path(file).parent) == SYSTEM_FOLDER
        entries += [(file, entry) for entry in read_crontab(_text(file), is_system=is_system)]
    if tz is None and any("CRON_TZ" not in entry.environment for _, entry in entries if entry.error is None):
        local = local_zone()
        raise click.UsageError(
            f"A time zone is required. Pass --tz, for example --tz {local or 'Europe/Berlin'}"
            + (" (this machine's zone)." if local else ".")
        )
    imported = convert_entries(entries, tz=tz, team=team, user=user, notify_url=notify_url)
    run_import(imported, options, noun="crontab entries")


def local_zone() -> str | None:
    """Return this machine's time zone according to /etc/localtime, or None if unknown."""
    try:
        target = str(Path("/etc/localtime").readlink())
    except OSError:
        return None
    _, found, name = target.partition("zoneinfo/")
    return name if found else None


def _text(file: str) -> str:
    from horae.cli.support.manifests import ManifestError, read_text

    try:
        return read_text(file)
    except ManifestError as error:
        raise click.UsageError(str(error)) from None


def convert_entries(
    entries: Sequence[tuple[str, Entry]], *, tz: str | None, team: str | None, user: str | None, notify_url: str | None
) -> list[Imported]:
    """Convert (file, entry) pairs to jobs, in order. `tz` applies to entries without CRON_TZ."""
    names = unique_names([job_name(entry.command) for _, entry in entries])
    return [
        _imported(file, entry, name, tz=tz, team=team, user=entry.user or user, notify_url=notify_url)
        for (file, entry), name in zip(entries, names, strict=True)
    ]


def _imported(
    file: str, entry: Entry, name: str, *, tz: str | None, team: str | None, user: str | None, notify_url: str | None
) -> Imported:
    if entry.error is not None:
        return Imported(file=file, line=entry.line, text=entry.text, source=file, key=name, errors=[entry.error])
    notes = [f"{name}: {note}" for name, note in VARIABLE_NOTES.items() if entry.environment.get(name)]
    errors = []
    zone = entry.environment.get("CRON_TZ") or tz
    body: dict[str, Any] = {"name": name}
    if team is not None:
        body["team"] = team
    body |= {"schedule": entry.schedule, "tz": zone, "target": _target(entry), "timeout_s": TIMEOUT_S_MAX}
    # Match cron, which neither times out nor retries.
    body["max_retries"] = 0
    delay = entry.environment.get("RANDOM_DELAY", "")
    if delay:
        if delay.isascii() and delay.isdigit():
            body["jitter_s"] = int(delay) * 60
            notes.append(f"RANDOM_DELAY becomes jitter_s {int(delay) * 60}, a fixed random delay per job")
        else:
            errors.append(f"RANDOM_DELAY {delay!r} is not a number of minutes")
    body["labels"] = {"source": "crontab"} | ({} if user is None else {"user": user})
    if user is not None:
        notes.append(f"runs as the node's user, not as {user}")
    if "HOME" not in entry.environment:
        notes.append("runs in /, not in a home directory; set HOME in the crontab to change that")
    if notify_url is not None:
        body["notify"] = {"url": notify_url}
    return Imported(
        file=file, line=entry.line, text=entry.text, source=file, key=name, body=body, notes=notes, errors=errors
    )


def _target(entry: Entry) -> dict[str, Any]:
    shell = entry.environment.get("SHELL") or SHELL_DEFAULT
    target: dict[str, Any] = {"type": "command", "argv": [shell, "-c", entry.command]}
    environment = {name: value for name, value in entry.environment.items() if name not in CRON_ONLY_VARIABLES}
    if environment:
        target["env"] = environment
    if "HOME" in environment:
        target["cwd"] = environment["HOME"]
    return target
