"""The `horae crontab` commands."""

import os
import re
import socket
from pathlib import Path

import click

from horae.cli.imports.entry import Scope
from horae.cli.imports.options import ImportOptions, import_options
from horae.cli.support.options import parse_tags
from horae.cli.support.output import sanitize
lazy from horae.cli.imports.crontab_convert import Crontab, convert_crontab
lazy from horae.cli.imports.importer import run_import
lazy from horae.cli.support.manifests import ManifestError, file_path, read_text

STANDARD_INPUT = "-"
SYSTEM_FILE = re.compile(r".*/etc/crontab|.*/cron\.d/[^/]+")
USER_FILE = re.compile(r".*/spool/cron/(?:crontabs/|tabs/)?(?P<user>[^/]+)")
FILE_NAME = re.compile(r"[A-Za-z0-9_-]+")
"""The files of a directory that Debian's cron reads. This excludes backups such as `shop.dpkg-old`."""


@click.group()
def crontab() -> None:
    """Import jobs from crontab files.

    \b
    Example:
      crontab -l | horae crontab import - --tz Europe/Berlin --dry-run
    """


@crontab.command("import")
@click.argument("files", nargs=-1, required=True, metavar="FILE|DIR|-...")
@click.option("--tz", help="Time zone of the schedules, such as Europe/Berlin. CRON_TZ overrides it.")
@click.option("--team", help="Team that will own the jobs. [default: the token's team, or default]")
@click.option("--user", help="User that runs the commands of a crontab without a user column.")
@click.option(
    "--system/--no-system",
    default=None,
    help="Expect a user column, or none. By default, only /etc/crontab and the files in cron.d have one.",
)
@click.option("--run-on", multiple=True, metavar="NAME=VALUE", help="Run only on nodes with this tag. Repeatable.")
@click.option("--all-nodes", is_flag=True, help="Run each tick on every node that matches --run-on.")
@click.option("--notify-url", help="Webhook to notify of dead runs and recoveries.")
@import_options
def import_crontab(
    options: ImportOptions,
    files: tuple[str, ...],
    tz: str | None,
    team: str | None,
    user: str | None,
    system: bool | None,
    run_on: tuple[str, ...],
    all_nodes: bool,
    notify_url: str | None,
) -> None:
    """Create or update a job for each entry of a crontab.

    Use - to read standard input. Each job records the host and path of its crontab; --source replaces the host name.
    Importing a crontab again applies its changes and keeps edits to the jobs. Standard input can only add jobs unless
    --source is set. With -o yaml, the command prints manifests for `horae job apply` and changes no job. If an entry
    is rejected or has a conflict, the exit code is 1, and the others are still imported unless --prune is set.

    Nodes need --allow-commands, and --allow-users for the users. If tokens are required, the team needs permission
    (`horae team set --target-types`). Disable the crontab afterwards, or its entries will run twice.

    \b
    Examples:
      crontab -l | horae crontab import - --tz Europe/Berlin --dry-run
      horae crontab import /etc/crontab /etc/cron.d --tz UTC --run-on host=web1
      ssh web2 crontab -l | horae crontab import - --source web2 --user deploy --tz UTC --run-on host=web2
    """
    team, tags = team or "default", parse_tags("--run-on", run_on)
    given = {
        "team": team,
        "tz": tz,
        "run_on": tags,
        "all_nodes": all_nodes,
        "notify": notify_url and {"url": notify_url},
    }
    settings = {name: value for name, value in given.items() if value}
    listed = [_files_in(file) for file in files]
    if options.prune and (empty := [file for file, (read, _) in zip(files, listed, strict=True) if not read]):
        raise click.UsageError(f"{empty[0]} has no crontabs, so nothing was pruned. Use `horae job delete`.")
    crontabs = [_read(path, options, user, system) for read, _ in listed for path in read]
    imported = [entry for one in crontabs for entry in convert_crontab(one, settings)]
    if any("tz" not in entry.body for entry in imported if entry.body and not entry.errors):
        local = local_zone()
        raise click.UsageError(
            f"A time zone is required. Pass --tz, for example --tz {local or 'Europe/Berlin'}"
            + (" (this machine's zone)." if local else ".")
        )
    sources = [one.source for one in crontabs if one.update_error is None]
    sources += [f"{_source(os.path.abspath(file), options)}/" for file in files if Path(file).is_dir()]  # noqa: PTH100
    skipped = {_source(os.path.abspath(path), options) for _, paths in listed for path in paths}  # noqa: PTH100
    scope = Scope(sources=sources, team=team, run_on=tags, unread=sorted(skipped - set(sources)))
    run_import(imported, options, noun="crontab entries", scope=scope)


def local_zone() -> str | None:
    """Return this machine's time zone according to /etc/localtime, or None if unknown."""
    try:
        target = str(Path("/etc/localtime").readlink())
    except OSError:
        return None
    _, found, name = target.partition("zoneinfo/")
    return name if found else None


def _source(path: str, options: ImportOptions) -> str:
    return f"crontab:{options.source or socket.gethostname()}:{path}"


def _files_in(file: str) -> tuple[list[str], list[str]]:
    """Return the files of a directory that cron would read, or the file itself, and those that cron would skip."""
    if file == STANDARD_INPUT or not Path(file).is_dir():
        return [file], []
    try:
        paths = sorted(Path(file).iterdir())
    except OSError as error:
        raise click.UsageError(f"{file}: {error.strerror}") from None
    files = []
    for path in paths:
        if path.name.startswith("."):
            continue
        if path.is_file() and (FILE_NAME.fullmatch(path.name) or USER_FILE.fullmatch(str(path.absolute()))):
            files.append(str(path))
        else:
            click.echo(f"skipped {sanitize(str(path))}: cron does not read it; name it to import it", err=True)
    return files, [str(path) for path in paths if str(path) not in files]


def _read(file: str, options: ImportOptions, user: str | None, is_system: bool | None) -> Crontab:
    try:
        text = read_text(file, errors="replace")  # Old crontabs have comments in Latin-1.
    except ManifestError as error:
        raise click.UsageError(str(error)) from None
    path, update_error = file_path(file), None
    if options.prune and not text.strip():
        raise click.UsageError(f"{file} is empty, so nothing was pruned. To prune its jobs, add a comment to it.")
    if options.prune and path is None and not text.endswith("\n"):
        raise click.UsageError(f"{file} ends in the middle of a line, so nothing was pruned or changed.")
    if path is None:
        path = STANDARD_INPUT + (user or "")
        if options.source is None:
            if options.prune:
                raise click.UsageError("--prune requires --source to identify a crontab that is read from a pipe.")
            update_error = (
                "a crontab from a pipe has no identity. "
                f"Pass --source {socket.gethostname()} to update that job, or another --source to add a second one"
            )
    owned = USER_FILE.fullmatch(path)
    if is_system is None and (owned or SYSTEM_FILE.fullmatch(path)):
        is_system = not owned
    return Crontab(
        file=file,
        text=text,
        source=_source(path, options),
        is_system=is_system,
        user=user or (owned["user"] if owned else None),
        update_error=update_error,
    )
