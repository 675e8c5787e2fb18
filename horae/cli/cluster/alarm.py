"""`horae cluster alarm`."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

import click

from horae.cli.support.api import call
from horae.cli.support.connection import server_option
from horae.cli.support.output import Json, output_option, show, table

if TYPE_CHECKING:
    from httpapi.client.client import Client


@click.group()
def alarm() -> None:
    """List and clear corruption alarms.

    A node whose database is damaged raises an alarm and rebuilds the database from its peers. The alarm stays until
    you clear it.

    \b
    Examples:
      horae cluster alarm list
      horae cluster alarm clear n2
    """


@alarm.command("list")
@server_option
@output_option
def list_alarms(server: str, output: str | None) -> None:
    """List the corruption alarms.

    Without a quorum, the command lists the alarms that the contacted node knows.

    \b
    Example:
      horae cluster alarm list
    """
    from httpapi.client.client import NoQuorum

    async def work(client: Client) -> Json:
        with suppress(NoQuorum):
            return await client.cluster()
        return await client.cluster(consistency="local")

    alarms = call(server, work)["alarms"]
    show({"alarms": alarms}, output, lambda _: describe_alarms(alarms) or "no alarms")


@alarm.command()
@click.argument("node")
@server_option
@output_option
def clear(server: str, output: str | None, node: str) -> None:
    """Clear the corruption alarm of NODE.

    Check the node's disk and memory first. The alarm of a node that is still rebuilding cannot be cleared.

    \b
    Example:
      horae cluster alarm clear n2
    """
    call(server, lambda client: client.clear_alarm(node))
    show({"cleared": node}, output, lambda _: f"cleared the alarm of {node}")


def describe_alarms(alarms: Sequence[Json]) -> str:
    """Return a table of alarms, or "" if there are none."""
    rows = [
        (item["node"], item["raised_at"], "rebuilt" if item["rebuilt"] else "rebuilding", item["reason"])
        for item in alarms
    ]
    return table(("CORRUPTION ALARM", "RAISED", "STATE", "REASON"), rows) if rows else ""
