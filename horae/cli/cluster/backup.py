"""`horae cluster backup` and `restore`."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from pathlib import Path

import click

from horae.cli.support.api import CommandFailed, call
from horae.cli.support.connection import server_option
from horae.cli.support.output import output_option, show


@click.command()
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
@server_option
@output_option
def backup(file: Path, server: str, output: str | None) -> None:
    """Write a consistent backup of the cluster to FILE.

    The backup includes jobs, runs, teams and calendars. It contains job secrets, so FILE is readable only by its owner.
    FILE is created only after the download is complete and verified.

    \b
    Example:
      horae cluster backup horae-$(date +%F).backup
    """
    from node.service.backup import BadBackup, check

    partial = file.with_name(f".{file.name}.partial")
    try:
        call(server, lambda client: _write_private(partial, client.backup()))
        header = check(partial)
        partial.replace(file)
    except BadBackup as error:
        raise CommandFailed(f"The downloaded backup is incomplete or corrupt: {error}") from None
    except OSError as error:
        raise CommandFailed(f"Cannot write {file}: {error.strerror or error}") from None
    finally:
        partial.unlink(missing_ok=True)
    size = file.stat().st_size
    summary = {"file": str(file), "bytes": size, "applied_index": header.applied_index}
    show(summary, output, lambda _: f"{file}: {size} bytes, applied index {header.applied_index}")


@click.command()
@click.argument("file", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option(
    "--data-dir",
    required=True,
    type=click.Path(path_type=Path),
    help="Data directory to restore into. Must be empty or not exist.",
)
@output_option
def restore(file: Path, data_dir: Path, output: str | None) -> None:
    """Restore a backup into a data directory for a new cluster.

    Stop all nodes, restore the same FILE for every member, then start them with `horae serve`. To replace one node of a
    running cluster, do not restore: start it with an empty data directory and it catches up from the others.

    \b
    Example:
      for n in 1 2 3; do horae cluster restore horae.backup --data-dir /var/lib/horae/n$n; done
    """
    from node.service.backup import BadBackup, NotEmpty
    from node.service.backup import restore as restore_backup

    try:
        header = restore_backup(file, data_dir)
    except (BadBackup, NotEmpty) as error:
        raise CommandFailed(f"Cannot restore {file}: {error}") from None
    except OSError as error:
        raise CommandFailed(f"Cannot create {data_dir}: {error.strerror or error}") from None
    summary = {"data_dir": str(data_dir), "applied_index": header.applied_index, "created_at": header.created_at}
    show(summary, output, lambda _: f"restored {data_dir} as of {header.created_at}; repeat for the other members")


async def _write_private(path: Path, chunks: AsyncIterator[bytes]) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    with os.fdopen(descriptor, "wb") as file:
        async for chunk in chunks:
            file.write(chunk)
        file.flush()
        os.fsync(file.fileno())
