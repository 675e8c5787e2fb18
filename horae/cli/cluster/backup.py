"""`horae cluster backup`, `verify-backup`, `restore` and `forget-history`."""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
lazy import asyncio

import click
lazy import msgspec

from horae.cli.cluster.lost_secrets import describe_lost, give_up_secrets, without_secrets_option
from horae.cli.support.api import CommandFailed, call, client_options
from horae.cli.support.config_file import toml_line
from horae.cli.support.member import read_secret_file
from horae.cli.support.options import FILE
from horae.cli.support.output import Json, fields, format_time, output_option, sanitize, show
from node.base.wording import plural
lazy from horae.cli.cluster.backup_sources import copy_stopped_node, download
lazy from horae.server.joining import request_membership
lazy from horae.server.needed_keys import require_keys
lazy from node.archive.store import open_archive_bucket
lazy from node.base.config import ConfigError
lazy from node.base.s3 import S3Store, StoreError
lazy from node.service.backups.format import (
    MAGIC,
    BackupHeader,
    BadBackup,
    NotEmpty,
    ReadHistory,
    check,
    checked,
    history_folder_of,
    needed_keys,
    newest_backups,
    trial_restore,
)
lazy from node.service.backups.format import restore as restore_backup
lazy from node.service.backups.stores import S3_SCHEME, FolderBackupStore, create_private, open_backup_store, publish
lazy from statemachine.model.history_files import HistoryFile

endpoint_option = click.option(
    "--endpoint",
    metavar="URL",
    envvar="HORAE_BACKUP_STORE_ENDPOINT",
    show_envvar=True,
    help="Endpoint of an S3-compatible server, if FILE is an s3:// address.",
)

no_history_option = click.option("--no-history", is_flag=True, help="Leave out the files of the history archive.")


@click.command()
@click.argument("file", type=FILE)
@click.option(
    "--data-dir", type=click.Path(path_type=Path), help="Read a stopped node's data directory instead of the cluster."
)
@click.option(
    "--archive-store",
    metavar="s3://BUCKET/PREFIX",
    help="With --data-dir: the node's archive_store setting, from which its history files are copied.",
)
@click.option(
    "--archive-store-endpoint", metavar="URL", help="Endpoint of an S3-compatible server for --archive-store."
)
@no_history_option
@client_options
def backup(
    file: Path,
    data_dir: Path | None,
    archive_store: str | None,
    archive_store_endpoint: str | None,
    no_history: bool,
    server: str,
    output: str | None,
) -> None:
    """Write a consistent backup of the cluster to FILE.

    The backup includes jobs, runs, teams and calendars. It contains job secrets, so FILE is readable only by its owner.
    FILE is created only after the backup is complete and verified. For regular backups, see `horae serve
    --backup-store`.

    Archived runs go to the folder horae-CLUSTER_ID-history next to FILE. Only new files are copied.

    \b
    Examples:
      horae cluster backup horae-$(date +%F).backup
      horae cluster backup horae.backup --data-dir /var/lib/horae/data
    """
    if archive_store is not None and data_dir is None:
        raise click.UsageError("--archive-store requires --data-dir. A running cluster reads its archive itself.")
    partial = file.with_name(f".{file.name}.partial")
    history_parent = None if no_history else file.parent
    try:
        _check_replaceable(file)
        partial.unlink(missing_ok=True)
        with create_private(partial) as opened:
            try:
                if data_dir is None:
                    left_out = call(server, lambda client: download(client, opened, partial, history_parent))
                else:
                    bucket = (
                        None if archive_store is None else open_archive_bucket(archive_store, archive_store_endpoint)
                    )
                    left_out = copy_stopped_node(data_dir, bucket, opened, partial, history_parent)
                opened.flush()
                header = check(partial)
                publish(opened, partial, file)
            finally:
                partial.unlink(missing_ok=True)
    except ConfigError as error:
        raise click.UsageError(str(error)) from None
    except BadBackup as error:
        raise CommandFailed(f"The downloaded backup is incomplete or corrupt: {error}") from None
    except StoreError as error:
        raise CommandFailed(f"The backup was not written: {error}. Retry, or pass --no-history.") from None
    except OSError as error:
        raise CommandFailed(f"Cannot write {file}: {error.strerror or error}") from None
    size = file.stat().st_size
    summary = {"file": str(file), "bytes": size, "applied_index": header.applied_index}
    text = f"{file}: {size} bytes, applied index {header.applied_index}"
    if left_out:
        summary["warning"] = f"{left_out}, or restore this backup with --no-history."
        click.echo(f"Warning: {summary['warning']}", err=True)
    elif history := _history_summary(header, no_history):
        summary |= history
        folder = file.with_name(history["history_folder"])
        text += f"\n{folder}: {plural(len(header.history), 'history file')}. Keep this folder next to the backup."
    show(summary, output, lambda _: text)


def _history_summary(header: BackupHeader, no_history: bool) -> dict[str, Any]:
    """Return the output fields about the history files that were copied or checked, if any."""
    if no_history or not header.history:
        return {}
    return {"history_folder": history_folder_of(header.cluster_id), "history_files": len(header.history)}


def _check_replaceable(file: Path) -> None:
    """Raise CommandFailed if `file` holds anything other than a backup, such as a node's database."""
    with suppress(FileNotFoundError), file.open("rb") as existing:
        if existing.read(len(MAGIC)) not in (b"", MAGIC):
            raise CommandFailed(f"{file} exists and is not a backup, so it was not replaced. Choose another file.")


@click.command("verify-backup")
@click.argument("file")
@click.option(
    "--cluster-secret-file",
    type=click.Path(path_type=Path),
    help="Also check that this file has the encryption keys that the backup's secrets need.",
)
@no_history_option
@endpoint_option
@output_option
def verify_backup(
    file: str, cluster_secret_file: Path | None, no_history: bool, endpoint: str | None, output: str | None
) -> None:
    """Check that a backup can be restored.

    FILE is given as for `restore`. It is restored into a temporary directory (under TMPDIR), which verifies every
    record, and the checksums of its history files are verified. The output lists the fingerprints of the encryption
    keys that its secrets need, and the storage settings of the node that took it.

    \b
    Example:
      horae cluster verify-backup horae.backup --cluster-secret-file secret
    """
    with _backup_file(file, endpoint, f"Cannot verify {file}") as (file, path):
        header, jobs, keys = trial_restore(path)
        for one in () if no_history else header.history:
            for _ in checked(one, _history_reader(file, endpoint)(header, one)):
                pass
    if cluster_secret_file is not None:
        check_keys(cluster_secret_file, keys)
    summary = {"cluster_id": header.cluster_id, "created_at": header.created_at, "applied_index": header.applied_index}
    summary |= _history_summary(header, no_history)
    text = fields([*summary.items(), ("jobs", jobs), ("encryption_keys", ", ".join(keys) or "none needed")])
    summary |= {"jobs": jobs, "encryption_keys": keys, "file": file, "settings": header.settings}
    show(summary, output, lambda _: f"{text}\n\nThe backup is valid.{_describe_settings(header)}")


def _describe_settings(header: BackupHeader) -> str:
    lines = "".join(f"\n  {sanitize(toml_line(key, value))}" for key, value in header.settings.items())
    return lines and f"\n\nThe old cluster had these settings. Check that each restored node has them too:{lines}"


def check_keys(cluster_secret_file: Path, needed: list[str]) -> None:
    """Raise CommandFailed unless the file has the encryption keys with these fingerprints."""
    present = read_secret_file(cluster_secret_file).encryption_key.fingerprints
    if missing := [key for key in needed if key not in present]:
        raise CommandFailed(
            f"The backup is valid, but its secrets need encryption key {sanitize(', '.join(missing))}, which is not in "
            f"{cluster_secret_file}. Use the cluster secret file from the time of the backup. If that is lost, pass "
            "--without-secrets to `horae cluster restore` or `horae cluster init`."
        )


@click.command()
@click.argument("file")
@click.option(
    "--data-dir",
    required=True,
    type=click.Path(path_type=Path),
    help="The node's data_dir setting, exactly. Must be empty or not exist.",
)
@no_history_option
@without_secrets_option
@endpoint_option
@output_option
def restore(
    file: str, data_dir: Path, no_history: bool, without_secrets: bool, endpoint: str | None, output: str | None
) -> None:
    """Restore a backup into a data directory for a new cluster.

    FILE is a path or an s3:// address. A folder or an S3 prefix stands for the newest scheduled backup in it.

    Stop all nodes, restore the same FILE for every member, then start them with `horae serve`. On new machines, restore
    only the first, and run `horae cluster init --from` there. A node starts only with the cluster secret file from the
    time of the backup, if the backup has secrets. The new cluster starts paused. A member that is restored with
    --no-history fetches the history files from the others.

    To replace one node of a running cluster, do not restore: start it with an empty data directory and it catches up
    from the others.

    \b
    Example:
      horae cluster restore horae.backup --data-dir /var/lib/horae/data
    """
    with _backup_file(file, endpoint, f"Cannot restore {file}") as (file, path):
        header = restore_backup(path, data_dir, None if no_history else _history_reader(file, endpoint))
        lost = give_up_secrets(data_dir) if without_secrets else None
        keys = needed_keys(data_dir)
        require_keys(data_dir, keys)
        request_membership(data_dir)  # A node that joined later is not among the peers of the one that founds.
    summary = {"data_dir": str(data_dir), "applied_index": header.applied_index, "created_at": header.created_at}
    secret_file = f"the backup's cluster secret file, with encryption key {sanitize(', '.join(keys))}"
    text = (
        f"Restored {data_dir} as of {format_time(header.created_at)}. Next:\n"
        f"  1. Check that the node's data_dir setting is {data_dir.resolve()}.\n"
        f"  2. Give the node {secret_file if keys else 'the same cluster secret file as the other members'}.\n"
        "  3. Start the members in one of two ways:\n"
        "     - On new machines, run `horae cluster init HOST --from SAVED_DIR` here, and join the others.\n"
        "     - Otherwise, restore the same backup on every member, list all members in each one's `peers`, and start\n"
        "       them all.\n"
        "  4. Run `horae context accept-cluster`, and restart the cluster workers and applications.\n"
        "  5. Run `horae cluster resume --dry-run`, then `horae cluster resume`. Until then, no job runs."
        f"{_describe_settings(header)}"
    )
    summary |= {"encryption_keys": keys, "file": file, "settings": header.settings}
    if lost is not None:
        summary["lost"] = msgspec.to_builtins(lost)
        text += f"\n\n{describe_lost(lost)}"
    show(summary, output, lambda _: text)


def _history_reader(file: str, endpoint: str | None) -> ReadHistory:
    """Return the function that reads the history files next to the backup `file`."""
    parent = file.rpartition("/")[0] if file.startswith(S3_SCHEME) else str(Path(file).absolute().parent)

    def read(header: BackupHeader, one: HistoryFile) -> Iterator[bytes]:
        store = open_backup_store(parent, endpoint).child(history_folder_of(header.cluster_id))
        try:
            yield from store.read(one.name)
        except StoreError as error:
            raise BadBackup(
                f"cannot read the history file {store.address}/{one.name}: {error}; keep that folder next to the "
                "backup, or pass --no-history"
            ) from None

    return read


def _select_backup(file: str, endpoint: str | None) -> str:
    """Return `file`, or its newest backup if it is a folder or a prefix. Raises BadBackup and the store's errors."""
    if in_s3 := file.startswith(S3_SCHEME):
        prefix, _, name = file.rpartition("/")
        has_key = name and prefix.startswith(S3_SCHEME)
        if has_key and (name.endswith(".backup") or S3Store(prefix, endpoint, "FILE").size(name)):
            return file
    elif not Path(file).is_dir():
        return file
    store = S3Store(file.rstrip("/"), endpoint, "FILE") if in_s3 else FolderBackupStore(Path(file))
    found = [f"{file.rstrip('/')}/{name}" for name in newest_backups(asyncio.run(store.names()))]
    if not found:
        raise BadBackup("it contains no scheduled backup; give the backup_store setting, or a backup's full name")
    if len(found) > 1:  # The newest may be that of an empty cluster that was started by mistake.
        lines = "".join(f"\n  {one}" for one in found)
        raise BadBackup(f"it contains backups of {len(found)} clusters; choose among the newest of each:{lines}")
    click.echo(f"Using the newest backup, {found[0]}", err=True)
    return found[0]


@contextmanager
def _backup_file(file: str, endpoint: str | None, action: str) -> Iterator[tuple[str, Path]]:
    """Yield the backup's address and a local path with its content. Errors get a message that starts with `action`."""
    try:
        file = _select_backup(file, endpoint)
        if not file.startswith(S3_SCHEME):
            yield file, Path(click.Path(exists=True, dir_okay=False).convert(file, None, None))  # type: ignore[arg-type]
            return
        prefix, _, name = file.rpartition("/")
        with tempfile.NamedTemporaryFile(prefix="horae-backup-") as download:
            download.writelines(S3Store(prefix, endpoint, "FILE").read(name))
            download.flush()
            yield file, Path(download.name)
    except ConfigError as error:
        raise click.UsageError(str(error).replace("FILE-endpoint", "--endpoint")) from None
    except (BadBackup, NotEmpty, StoreError) as error:
        raise CommandFailed(f"{action}: {error}") from None
    except OSError as error:
        raise CommandFailed(f"{action}: {error.filename or 'write error'}: {error.strerror or error}") from None


@click.command("forget-history")
@click.option("-y", "--yes", is_flag=True, help="Remove the lost files. Without this, they are only listed.")
@client_options
def forget_history(yes: bool, server: str, output: str | None) -> None:
    """Give up the history files of which no copy is left.

    Queries that need a lost file fail until it is removed from the archive. If a backup has the file, copy it into the
    history folder of a member instead (see docs/runbooks/archive.md).

    Warning: a member that does not respond may have a copy. It deletes that copy when it returns.

    \b
    Examples:
      horae cluster forget-history
      horae cluster forget-history --yes
    """
    result = call(server, lambda client: client.forget_history(dry_run=not yes))
    show(result, output, lambda body: _lost_files(body, removed=yes))


def _lost_files(result: Json, *, removed: bool) -> str:
    if not result["files"]:
        return "no history file is lost"
    lost = f"{plural(len(result['files']), 'file')} with {plural(result['runs'], 'run')}"
    lines = [
        *result["files"],
        f"Removed {lost}." if removed else f"Found no copy of {lost}. Pass --yes to remove them.",
    ]
    if result["unreachable"]:
        lines.append(f"These members did not respond, and may have copies: {', '.join(result['unreachable'])}.")
    return "\n".join(map(sanitize, lines))
