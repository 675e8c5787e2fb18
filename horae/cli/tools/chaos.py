"""The `horae chaos` command group. The test harness is in the `chaos` package."""

import click

from horae.cli.tools.chaos_fuzz import fuzz
from horae.cli.tools.chaos_live import live
from horae.cli.tools.chaos_report import report
from horae.cli.tools.chaos_sim import sim


@click.group(commands=[fuzz, live, report, sim])
def chaos() -> None:
    """Run fault-injection tests on a temporary cluster.

    \b
    Examples:
      horae chaos sim --seeds 100
      horae chaos live --duration 2m
      horae chaos report history.jsonl -o page.html
    """
