"""`horae cluster backup` and `restore`."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import TYPE_CHECKING

import click

from horae.cli.support.api import CallRefused, call, server_option
from horae.cli.support.output import Json, output_option, show

if TYPE_CHECKING:
    from httpapi.client.client import Client


@click.command()
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
@server_option
@output_option
def backup(file: Path, server: str, output: str | None) -> None:
    """Write a backup of the whole cluster to FILE: jobs, runs, teams, calendars, as of one moment.

    FILE holds secrets of jobs, so nobody else may read it. It appears when all of it is there and checked.

    \b
    Example:
      horae cluster backup horae-$(date +%F).backup
    """
    from node.service.backup import BadBackup
    from node.service.restore import check

    partial = file.with_name(f".{file.name}.partial")

    async def work(client: Client) -> None:
        await _write(partial, client.backup())

    try:
        call(server, work)
        header = check(partial)
        partial.replace(file)
    except BadBackup as fault:
        raise CallRefused(f"What came is no whole backup: {fault}") from None
    except OSError as fault:
        raise CallRefused(f"{file} cannot be written: {fault.strerror or fault}") from None
    finally:
        partial.unlink(missing_ok=True)
    about: Json = {"file": str(file), "bytes": file.stat().st_size, "applied_index": header.applied_index}
    show(about, output, lambda said: f"{said['file']}: {said['bytes']} bytes, applied index {said['applied_index']}")


@click.command()
@click.argument("file", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option(
    "--data-dir",
    required=True,
    type=click.Path(path_type=Path),
    help="Of the node that is to start with it; missing or empty.",
)
@output_option
def restore(file: Path, data_dir: Path, output: str | None) -> None:
    """Make the data directory of a node of a NEW cluster of a backup. No node may be running.

    Do it for every member, with the same FILE, then start them all (`horae serve`). A single node of a cluster that
    lives needs none: an empty directory is filled by the others.

    \b
    Example:
      for n in 1 2 3; do horae cluster restore horae.backup --data-dir /var/lib/horae/n$n; done
    """
    from node.service.backup import BadBackup
    from node.service.restore import NotEmpty
    from node.service.restore import restore as make

    try:
        header = make(file, data_dir)
    except (BadBackup, NotEmpty) as fault:
        raise CallRefused(f"{file} was not restored: {fault}") from None
    except OSError as fault:
        raise CallRefused(f"{data_dir} cannot be made: {fault.strerror or fault}") from None
    about: Json = {
        "data_dir": str(data_dir),
        "applied_index": header.applied_index,
        "created_at": header.created_at,
    }
    show(about, output, lambda said: f"{said['data_dir']} is as of {said['created_at']}; now the other members")


async def _write(path: Path, parts: AsyncIterator[bytes]) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    with os.fdopen(descriptor, "wb") as file:
        async for part in parts:
            file.write(part)
        file.flush()
        os.fsync(file.fileno())
