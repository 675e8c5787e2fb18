"""`horae cluster workers`."""

from __future__ import annotations

from typing import Any

import click

from horae.cli.support.api import call
from horae.cli.support.connection import server_option
from horae.cli.support.output import Json, output_option, show, table
from horae.cli.support.paging import page_fetcher, page_options, with_page_hint


@click.command()
@click.option("--prefix", help="Show only the workers whose node ID starts with this text.")
@page_options()
@server_option
@output_option
def workers(server: str, output: str | None, prefix: str | None, **paging: Any) -> None:
    """List the workers.

    A worker that has stopped is listed for ten minutes, or for as long as it holds runs.

    \b
    Example:
      horae cluster workers --prefix gpu-
    """
    work = page_fetcher(lambda client, **at: client.workers(prefix=prefix, **at), **paging)
    show(call(server, work), output, _table)


def describe_workers(totals: Json) -> str:
    """Summarize the workers in one line."""
    if not totals["known"]:
        return "none"
    counts = f"{totals['live']} live ({totals['available']} available), {totals['known'] - totals['live']} stopped"
    return f"{counts}; {totals['running']} running, {totals['slots']} slots (see `horae cluster workers`)"


def _table(page: Json) -> str:
    columns = ("NODE", "STATE", "RUNNING", "CLAIMS", "SLOTS", "TAGS", "MEMBER", "VERSION", "LAST SEEN")
    rows = [
        [
            *(item["node"], item["state"], item["running"], item["claims"], item["slots"]),
            ",".join(f"{name}={value}" for name, value in item["tags"].items()) or None,
            *(item["http"], item["version"], item["renewed_at"]),
        ]
        for item in page["items"]
    ]
    return with_page_hint(table(columns, rows), page)
