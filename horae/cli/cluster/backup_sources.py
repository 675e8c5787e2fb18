"""Write a backup and its history files, from a cluster or from a stopped node.

Both functions write to `file`, which is open at `path`, and put the history folder into `history_parent` unless that
is None. If history files were left out, they return the cause and a remedy. They raise BadBackup, StoreError or
OSError.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing, suppress
from pathlib import Path
from typing import BinaryIO

import click
from msgspec.structs import replace

from horae.cli.cluster.offline import store_errors
from horae.cli.support.api import CommandFailed
from horae_sdk import AsyncClient
from horae_sdk.errors import ClientError
from node.archive.folder import FOLDER_NAME
from node.archive.store import s3_key
from node.base.clock import SystemClock
from node.base.s3 import S3Store, StoreError, in_store_thread
from node.base.wording import plural
from node.service.backups.format import BackupHeader, BadBackup, history_folder_of, read_backup
from node.service.backups.history import Read, copy_history
from node.service.backups.offline import reading_backup
from node.service.backups.stores import FolderBackupStore
from statemachine.model.history_files import HistoryFile


async def download(client: AsyncClient, file: BinaryIO, path: Path, history_parent: Path | None) -> str | None:
    """Copy the history files as soon as the header lists them.

    A large backup takes minutes, in which a busy cluster merges its newest files into others.
    """
    async with aclosing(client.backup()) as parts:
        header = await _receive_header(parts, file, path)
        rest = asyncio.create_task(_receive(parts, file))
        try:
            left_out = await _download_history(client, header, history_parent)
            await rest
        finally:
            rest.cancel()
            await asyncio.gather(rest, return_exceptions=True)
    return left_out


async def _receive_header(parts: AsyncIterator[bytes], file: BinaryIO, path: Path) -> BackupHeader:
    async for part in parts:
        file.write(part)
        with suppress(BadBackup):  # The header may have several parts.
            return _written_header(file, path)
    return _written_header(file, path)


async def _receive(parts: AsyncIterator[bytes], file: BinaryIO) -> None:
    async for part in parts:
        file.write(part)


async def _download_history(client: AsyncClient, header: BackupHeader, parent: Path | None) -> str | None:
    async def read(file: HistoryFile) -> AsyncIterator[bytes]:
        parts = client.history_file(file.name)
        streams.push_async_callback(parts.aclose)
        try:
            async for part in parts:
                yield part
        except ClientError as error:
            raise StoreError(str(error)) from None

    async with AsyncExitStack() as streams:
        return await _copy_history(header, parent, read)


def copy_stopped_node(
    data_dir: Path, bucket: S3Store | None, file: BinaryIO, path: Path, history_parent: Path | None
) -> str | None:
    """Copy the database, and then the history files from the node's folder or from `bucket`, its archive in S3."""
    folder = data_dir / FOLDER_NAME

    def is_only_in_s3(one: HistoryFile) -> bool:
        return one.store is not None and not (folder / one.path).exists()  # A restore leaves local copies.

    async def read(one: HistoryFile) -> AsyncIterator[bytes]:
        if bucket is not None and is_only_in_s3(one):
            parts = bucket.read(s3_key(one.store, one.path))
        else:
            parts = FolderBackupStore(folder).read(one.path)
        while part := await in_store_thread(next, parts, b""):
            yield part

    _copy_database(data_dir, file)
    header = _written_header(file, path)
    readable = [one for one in header.history if bucket is not None or not is_only_in_s3(one)]
    left_out = asyncio.run(_copy_history(replace(header, history=tuple(readable)), history_parent, read))
    if history_parent is None or len(readable) == len(header.history):
        return left_out
    return (
        f"{len(header.history) - len(readable)} of {len(header.history)} history files were not copied, because they "
        "are in S3 and not in the data directory. Pass the node's --archive-store"
    )


def _copy_database(data_dir: Path, file: BinaryIO) -> None:
    with store_errors(f"Cannot back up {data_dir}"), reading_backup(data_dir, SystemClock()) as (position, parts):
        for part in parts:
            try:
                file.write(part)
            except OSError as error:  # Otherwise it would be blamed on the data directory's disk.
                raise CommandFailed(f"Cannot write the backup: {error.strerror or error}") from None
    if unapplied := position.last_index - position.applied_index:
        click.echo(
            f"Warning: the backup omits {plural(unapplied, 'log entry', 'log entries')} that the node had not applied "
            "yet. `horae cluster recover` keeps them.",
            err=True,
        )


def _written_header(file: BinaryIO, path: Path) -> BackupHeader:
    file.flush()
    with path.open("rb") as written:
        return read_backup(written)[0]


async def _copy_history(header: BackupHeader, parent: Path | None, read: Read) -> str | None:
    if parent is None:
        return None
    target = FolderBackupStore(parent / history_folder_of(header.cluster_id))
    left_out = await copy_history(header.history, target, read)
    return left_out and f"{left_out}. Try again later"
