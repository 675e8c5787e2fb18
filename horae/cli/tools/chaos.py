"""`horae chaos`: the command line of chaos/."""

from __future__ import annotations

import click

from horae.cli.tools.chaos_fuzz import fuzz
from horae.cli.tools.chaos_live import live
from horae.cli.tools.chaos_report import report
from horae.cli.tools.chaos_sim import sim


@click.group()
def chaos() -> None:
    """Break things on purpose, and judge what held.

    \b
    Examples:
      horae chaos sim --seeds 100
      horae chaos live --duration 2m
      horae chaos report history.jsonl -o page.html
    """


chaos.add_command(fuzz)
chaos.add_command(live)
chaos.add_command(report)
chaos.add_command(sim)
