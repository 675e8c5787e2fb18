"""The loop of `horae job edit`: open the editor, save the job, and reopen the editor after an error or a conflict."""

import os
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import dropwhile
from pathlib import Path
from typing import Any

import click

from horae.cli.apply.diff import format_diff
from horae.cli.apply.writes import TRIES_MAX, VERSION_CONFLICT, format_errors
from horae.cli.job.manifest import Outcome, change_job, manifest_of, merge
from horae.cli.support.api import TARGET_NOT_GRANTED, CommandFailed, call
from horae.cli.support.manifests import dump_yaml, read_manifests
from horae.cli.support.output import Json, sanitize
from horae_sdk import AsyncClient, Refused
from httpapi.formats.job_definition import Change, is_same
from node.base.text import UnreadableText, decode_text
from node.interface.errors import Invalid

HEADER = (
    "Edit the job and save the file. An empty file cancels the edit.",
    "Omitted fields have their defaults; `horae job create --help` describes all fields.",
)
CORRECTABLE_STATUSES = (400, 409, 413, 422)
"""Statuses of the rejections that another edit may resolve."""


class _Reopen(Exception):
    """The user must edit the file again. `notes` say why. `merged` replaces the file's content after a conflict."""

    def __init__(self, notes: Sequence[str], merged: Json | None = None) -> None:
        self.notes = notes
        self.merged = merged


class EditSession:
    """An edit of one job in a temporary file, which only the user can read."""

    def __init__(self, server: str, job: Json) -> None:
        self._server = server
        self._job = job
        """The version of the job that the file is based on."""
        descriptor, name = tempfile.mkstemp(prefix="horae-edit-", suffix=".yaml")
        os.close(descriptor)
        self._path = Path(name)

    def run(self) -> Outcome | None:
        """Return the outcome, or None if the edit was cancelled. After an error, a changed file is kept."""
        original = dump_yaml(manifest_of(self._job)).encode()
        self._write(original, ())
        try:
            outcome = self._edit_until_saved()
        except BaseException:
            if self._path.exists() and self._body() != original:
                click.echo(f"Your edit is kept in {self._path}. To retry: horae job apply -f {self._path}", err=True)
            else:
                self._path.unlink(missing_ok=True)
            raise
        self._path.unlink(missing_ok=True)
        return outcome

    def _edit_until_saved(self) -> Outcome | None:
        problem: _Reopen | None = None
        while True:
            before = self._body()
            is_saved = self._open_editor()
            body = self._body()
            # Saving an unchanged file confirms a merge, but would only repeat an error.
            if problem is not None and body == before and not (is_saved and problem.merged is not None):
                raise CommandFailed("\n".join(["The job was not changed.", *problem.notes]))
            try:
                manifest = self._read()
                if manifest is None or is_same(manifest, manifest_of(self._job)):
                    return None
                return call(self._server, partial(self._merge_and_save, manifest=manifest))
            except _Reopen as reopen:
                problem = reopen
                self._write(body if reopen.merged is None else dump_yaml(reopen.merged).encode(), reopen.notes)
                if syntax_errors := read_manifests([str(self._path)])[1]:  # The notes have moved their line numbers.
                    self._write(body, _error_notes(syntax_errors))

    def _open_editor(self) -> bool:
        """Run the editor and return whether it wrote the file."""
        os.utime(self._path, (0, 0))
        click.edit(filename=str(self._path))
        return self._path.exists() and self._path.stat().st_mtime != 0

    def _body(self) -> bytes:
        """Return the file without the comments at its top, as UTF-8 even if the editor saved it otherwise."""
        content = self._path.read_bytes() if self._path.exists() else b""
        with suppress(UnreadableText):  # `_read` reports it, and the user's bytes must survive until then.
            content = decode_text(content).encode()
        lines = content.splitlines(keepends=True)
        body = dropwhile(lambda line: line.startswith(b"#"), lines)
        return b"".join(body)

    def _write(self, body: bytes, notes: Sequence[str]) -> None:
        lines = [*HEADER, "", *notes, ""] if notes else [*HEADER, ""]
        self._path.write_bytes("".join(f"# {line}".rstrip() + "\n" for line in lines).encode() + body)

    def _read(self) -> Any:
        """Return the edited manifest, or None for an empty file. Raises _Reopen."""
        documents, errors = read_manifests([str(self._path)]) if self._body() else ([], [])
        if errors or len(documents) > 1:
            raise _Reopen(_error_notes(errors or ["the file must contain one job"]))
        return documents[0].body if documents else None

    async def _merge_and_save(self, client: AsyncClient, manifest: Any) -> Outcome:
        job = self._job
        for _ in range(TRIES_MAX):
            conflicts: list[Change] = []
            merged = merge(manifest_of(self._job), manifest, manifest_of(job), conflicts)
            if conflicts:
                self._job = job
                raise _Reopen(_conflict_notes(conflicts), merged)
            try:
                return await change_job(client, job, merged)
            except Invalid as invalid:
                raise _Reopen(_error_notes(format_errors(invalid))) from None
            except Refused as rejection:
                if rejection.status in CORRECTABLE_STATUSES or rejection.problem.get("type") == TARGET_NOT_GRANTED:
                    raise _Reopen(_error_notes(format_errors(rejection))) from None
                if rejection.status != VERSION_CONFLICT:
                    raise
            job = await client.job(job["job_id"])
        raise CommandFailed("The job keeps being modified concurrently.")


def _error_notes(errors: Sequence[str]) -> list[str]:
    return ["The job is invalid:", *(f"  {sanitize(error)}" for error in errors)]


def _conflict_notes(conflicts: Sequence[Change]) -> list[str]:
    return [
        "While you were editing, someone else changed fields that you also changed:",
        *map(click.unstyle, format_diff(conflicts)),
        "The file has your values for them. Saving it overwrites theirs; closing it without saving does not.",
    ]
