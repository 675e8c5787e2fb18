"""The `horae job batch` command."""

import io
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import IO

import click
lazy import msgspec

from horae.cli.support.api import call, client_options
from horae.cli.support.output import PROGRESS_MIN_ITEMS, Json, cell, json_line, progress, sanitize, wants_table
from node.base.text import MIB, UnreadableText, read_text
lazy from horae.cli.support.manifests.json_parser import read_json
lazy from horae.cli.support.manifests.values import InvalidSyntax, InvalidValues, Problem, job_shape
lazy from horae_sdk import AsyncClient
lazy from httpapi.formats.problem import problem
lazy from node.interface.errors import FieldError, Invalid

LINES_MAX = 500
BYTES_MAX = 4 * 1024 * 1024
"""Limits per request, low enough for a busy cluster to respond within the request timeout."""
LINE_BYTES_MAX = MIB
FILE_BYTES_MAX = 256 * MIB
RESULTS = {201: "created", 200: "existing"}
"""Result label for each HTTP status of an input line. Any other status means that the line was rejected."""


@dataclass(kw_only=True)
class Chunk:
    """The lines sent in one request. `first` is the line number of the first one."""

    first: int
    lines: list[bytes] = field(default_factory=list)
    size: int = 0


@click.command()
@click.argument("file", type=click.File("rb"))
@click.option(
    "--idempotency-key",
    help="Unique key for this batch. Repeating the command with the same key and file creates no duplicate jobs.",
)
@client_options
def batch(server: str, output: str | None, file: IO[bytes], idempotency_key: str | None) -> None:
    """Create jobs in bulk from an NDJSON file.

    FILE contains one JSON job per line; use - for standard input. Each line succeeds or fails independently, and the
    command exits with 1 if any line is rejected. Table output lists only rejected lines; JSON output has one result per
    line.

    \b
    Examples:
      horae job batch jobs.ndjson
      horae job batch jobs.ndjson --idempotency-key import-7 -o json | jq 'select(.status > 201)'
      jq -c '.[]' jobs.json | horae job batch -
    """
    if output == "yaml":
        raise click.UsageError("This command does not support -o yaml. Use -o json or -o table.")
    chunks = list(read_chunks(file))
    total = sum(len(chunk.lines) for chunk in chunks)
    counts = dict.fromkeys(("created", "existing", "rejected"), 0)
    as_table = wants_table(output)

    async def work(client: AsyncClient) -> None:
        with progress("creating", total, min_total=PROGRESS_MIN_ITEMS) as advance:
            for number, chunk in enumerate(chunks):
                key = None if idempotency_key is None else f"{idempotency_key}-{number}"
                lines, refused = _prepare(chunk.lines)
                results = [*await client.create_jobs(lines, idempotency_key=key), *refused]
                for result in sorted(results, key=lambda result: result["line"]):
                    counts[RESULTS.get(result["status"], "rejected")] += 1
                    _print_result({**result, "line": chunk.first + result["line"] - 1}, as_table=as_table)
                advance(len(chunk.lines))

    call(server, work)
    click.echo(", ".join(f"{count} {name}" for name, count in counts.items()), err=True)
    if counts["rejected"]:
        raise SystemExit(1)


def read_chunks(file: IO[bytes]) -> Iterator[Chunk]:
    """Split a file into requests. The split is deterministic, so a retry uses the same idempotency keys."""
    try:  # A line with invalid UTF-8 keeps its bytes, so that it fails alone.
        content = read_text(file, FILE_BYTES_MAX, errors="surrogateescape").encode(errors="surrogateescape")
    except UnreadableText as error:
        raise click.ClickException(f"{error}; nothing was sent") from None
    if content.startswith((b"[", b"{\n", b"{\r")):
        raise click.ClickException(
            "the file must have one job on each line; convert a JSON list with `jq -c '.[]'`, "
            "or indented jobs with `jq -c .`; nothing was sent"
        )
    chunk = Chunk(first=1)
    for number, text in enumerate(io.BytesIO(content), 1):
        line = text.rstrip(b"\r\n")
        if len(line) > LINE_BYTES_MAX:
            raise click.ClickException(f"line {number} has more than {LINE_BYTES_MAX} bytes; nothing was sent")
        if chunk.lines and (len(chunk.lines) == LINES_MAX or chunk.size + len(line) > BYTES_MAX):
            yield chunk
            chunk = Chunk(first=number)
        chunk.lines.append(line)
        chunk.size += len(line)
    if chunk.lines:
        yield chunk


def _prepare(lines: list[bytes]) -> tuple[list[bytes], list[Json]]:
    """Read the lines' values as in a manifest. Return the lines to send, and the results of those that are refused.

    A refused line is sent blank, because the others' idempotency keys depend on their numbers.
    """
    prepared: list[bytes] = []
    refused: list[Json] = []
    for number, line in enumerate(lines, 1):
        try:
            prepared.append(msgspec.json.encode(read_json(line.decode(), job_shape())))
        except InvalidSyntax, UnicodeDecodeError:
            prepared.append(line)  # The node skips a blank line, and explains any other.
        except InvalidValues as invalid:
            prepared.append(b"")
            refused.append(_refusal(number, invalid.problems))
    return prepared, refused


def _refusal(number: int, problems: list[Problem]) -> Json:
    """Return a result in the form that the node gives an invalid line."""
    error = Invalid(errors=[FieldError(path=path, message=message) for path, message in problems])
    return {"line": number, "status": error.status, "problem": problem(error, write=True)}


def _print_result(result: Json, *, as_table: bool) -> None:
    if not as_table:
        click.echo(json_line(result))
    elif result["status"] not in RESULTS:
        problem = result["problem"]
        errors = [f"{error.get('path') or 'line'}: {error.get('message')}" for error in problem.get("errors", ())]
        reason = "; ".join(errors) or problem.get("detail") or cell(result["status"])
        click.echo(f"line {result['line']} {click.style('rejected', fg='red')}: {sanitize(str(reason))}")
