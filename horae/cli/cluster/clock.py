"""`horae cluster accept-time`."""

import click

from horae.cli.support.api import call, client_options
from horae.cli.support.output import show


@click.command()
@client_options
def accept_time(server: str, output: str | None) -> None:
    """Follow a jump of the members' clocks now.

    When most members' clocks jump by more than 15 seconds, the cluster keeps its own time for five minutes. Use this
    command if the clocks are right, for example because the virtual machines were paused. After a jump forward, each
    job's misfire policy applies to the ticks in between.

    \b
    Example:
      horae cluster accept-time
    """
    jump = call(server, lambda client: client.accept_time())
    show(jump, output, lambda _: f"moved the cluster time by {jump['offset_s']:+,.0f} s")
