"""`horae job batch`: many jobs out of a file of lines."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import IO, TYPE_CHECKING

import click

from horae.cli.support.api import call, server_option
from horae.cli.support.output import Json, cell, clean, output_option, paint, wants_table
from horae.cli.support.progress import progress

if TYPE_CHECKING:
    from httpapi.client.client import Client

LINES_MAX = 500
BYTES_MAX = 4 * 1024 * 1024
"""Of one request: it is answered, also by a busy cluster, within the time that a request has."""
LINE_BYTES_MAX = 1024 * 1024
PROGRESS_FROM = 20
CREATED, THERE = 201, 200


@dataclass(kw_only=True)
class Part:
    """Lines that go in one request. `first`: the number of the first of them in the file."""

    first: int
    lines: list[bytes] = field(default_factory=list)
    size: int = 0


@click.command()
@click.argument("file", type=click.File("rb"))
@click.option("--idempotency-key", help="Repeating the command with the same key and file makes no second jobs.")
@server_option
@output_option
def batch(server: str, output: str | None, file: IO[bytes], idempotency_key: str | None) -> None:
    """Create the jobs of FILE, one JSON object a line (NDJSON); - reads standard input.

    Each line has its own verdict, and one that is refused does not hold up the others: the exit code is 1 then. On a
    terminal only those are shown, in a pipe there is a line of JSON for each.

    \b
    Examples:
      horae job batch jobs.ndjson
      horae job batch jobs.ndjson --idempotency-key import-7 -o json | jq 'select(.status > 201)'
      jq -c '.[]' jobs.json | horae job batch -
    """
    if output == "yaml":
        raise click.UsageError("-o yaml is not for this command: verdicts are lines of JSON.")
    parts = list(parts_of(file))
    total = sum(len(part.lines) for part in parts)
    counts = dict.fromkeys(("created", "there", "refused"), 0)
    as_table = wants_table(output)

    async def work(client: Client) -> None:
        with progress("creating", total, least=PROGRESS_FROM) as told:
            for number, part in enumerate(parts):
                key = None if idempotency_key is None else f"{idempotency_key}-{number}"
                for verdict in await client.create_jobs(part.lines, idempotency_key=key):
                    _tell({**verdict, "line": part.first + verdict["line"] - 1}, counts, as_table=as_table)
                told(len(part.lines))

    call(server, work)
    words = f"{counts['created']} created, {counts['there']} there already, {counts['refused']} refused"
    click.echo(words, err=True)
    if counts["refused"]:
        raise SystemExit(1)


def parts_of(file: IO[bytes]) -> Iterator[Part]:
    """The lines of a file in requests. The same file has the same parts, so that a repeat has the same keys."""
    part = Part(first=1)
    for number, text in enumerate(file, 1):
        line = text.rstrip(b"\r\n")
        if len(line) > LINE_BYTES_MAX:
            raise click.ClickException(f"line {number} has more than {LINE_BYTES_MAX} bytes; nothing was sent")
        if part.lines and (len(part.lines) == LINES_MAX or part.size + len(line) > BYTES_MAX):
            yield part
            part = Part(first=number)
        part.lines.append(line)
        part.size += len(line)
    if part.lines:
        yield part


def _tell(verdict: Json, counts: dict[str, int], *, as_table: bool) -> None:
    import msgspec

    status = verdict["status"]
    counts["created" if status == CREATED else "there" if status == THERE else "refused"] += 1
    if not as_table:
        click.echo(msgspec.json.encode(verdict))
    elif status not in (CREATED, THERE):
        problem = verdict["problem"]
        faults = [f"{one.get('path') or 'line'}: {one.get('message')}" for one in problem.get("errors", ())]
        why = "; ".join(faults) or problem.get("detail") or cell(status)
        click.echo(f"line {verdict['line']} {paint('refused')}: {clean(str(why))}")
