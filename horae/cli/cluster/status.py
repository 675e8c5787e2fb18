"""`horae cluster status`."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from horae.cli.support.connection import server_option
from horae.cli.support.output import Json, fields, output_option, table
from horae.cli.support.watch import show_or_watch, watch_option

if TYPE_CHECKING:
    from httpapi.client.client import Client


@click.command()
@click.option(
    "--local",
    is_flag=True,
    help="Show the status as the contacted node knows it, which may be out of date. Works without a quorum.",
)
@watch_option
@server_option
@output_option
def status(server: str, output: str | None, local: bool, watch: bool) -> None:
    """Show the cluster's nodes, leader, Raft term and last applied log index.

    \b
    Examples:
      horae cluster status
      horae cluster status --local -o json
      horae cluster status --watch
    """

    async def work(client: Client) -> Json:
        return await client.cluster(consistency="local" if local else "linearizable")

    show_or_watch(server, work, output, _cluster, watch=watch)


def _cluster(view: Json) -> str:
    head = fields([(name, value) for name, value in view.items() if name != "nodes"])
    columns = (
        *("NODE", "ROLE", "LIVE", "HTTP", "RAFT", "BUCKETS", "RUNNING", "SLOTS", "APPLIED", "SKEW S", "DISK"),
        "VERSION",
    )
    rows = [
        (
            *(item["node"], item["role"], "yes" if item["live"] else "no", item["http"], item["raft"], item["buckets"]),
            *(item["running"], item["slots"], item["applied_index"], item["skew_s"]),
            *("low" if item["disk_low"] else "ok", item["version"]),
        )
        for item in view["nodes"]
    ]
    return f"{head}\n\n{table(columns, rows)}"
