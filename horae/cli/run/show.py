"""The `horae run show` command."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from horae.cli.support.completers import complete_runs
from horae.cli.support.connection import server_option
from horae.cli.support.output import Json, fields, output_option, table
from horae.cli.support.watch import show_or_watch, watch_option

if TYPE_CHECKING:
    from httpapi.client.client import Client


@click.command("show")
@click.argument("run_id", shell_complete=complete_runs)
@watch_option
@server_option
@output_option
def show_run(server: str, output: str | None, run_id: str, watch: bool) -> None:
    """Show a run and its attempts or, for a job with --all-nodes, its result on each node.

    \b
    Examples:
      horae run show 0193f2a0c0de-01JDZ5T6W8Q9R0S1T2V3W4X5Y6
      horae run show 0193f2a0c0de-01JDZ5T6W8Q9R0S1T2V3W4X5Y6 --watch
    """

    async def work(client: Client) -> Json:
        found = await client.run(run_id)
        return {**found, "node_runs": await fetch_node_runs(client, run_id)} if "nodes" in found else found

    show_or_watch(server, work, output, _run_fields, watch=watch)


async def fetch_node_runs(client: Client, run_id: str) -> list[Json]:
    return sorted([item async for item in client.node_runs(run_id)], key=lambda item: item["node"])


def format_state(run: Json) -> str:
    return f"run {run['run_id']} is {run['state']}"


def _node_counts(item: Json) -> str:
    return ", ".join(f"{count} {state}" for state, count in item["nodes"].items() if count and state != "total") or "0"


def _node_table(runs: Sequence[Json]) -> str:
    rows = []
    for item in runs:
        last = item["attempts"][-1] if item["attempts"] else {}
        rows.append(
            (item["node"], item["state"], len(item["attempts"]), last.get("status"), item["reason"], item["run_id"])
        )
    return table(("NODE", "STATE", "ATTEMPTS", "STATUS", "REASON", "RUN ID"), rows, truncate=False)


def _run_fields(item: Json) -> str:
    item = {**item, "nodes": _node_counts(item)} if "nodes" in item else item
    head = fields([(name, value) for name, value in item.items() if name not in ("attempts", "node_runs")])
    if item.get("node_runs"):
        return f"{head}\n\n{_node_table(item['node_runs'])}"
    if not item["attempts"]:
        return head
    columns = ("ATTEMPT", "OUTCOME", "NODE", "STATUS", "STARTED", "FINISHED", "DETAIL")
    rows = [
        (
            *(attempt["attempt"], attempt["outcome"], attempt["node"], attempt["status"]),
            *(attempt["started_at"], attempt["finished_at"], attempt.get("detail")),
        )
        for attempt in item["attempts"]
    ]
    return f"{head}\n\n{table(columns, rows, truncate=False)}"
