"""The `horae demo` command."""

from __future__ import annotations

import click

from horae.cli.support.options import DURATION


@click.command()
@click.option("--duration", type=DURATION, help="Stop after this time. [default: run until Ctrl-C]")
@click.option("--plain", is_flag=True, help="Print lines instead of a live view. Implied if output is not a terminal.")
def demo(duration: float | None, plain: bool) -> None:
    """Run a local three-node cluster with sample jobs.

    Runs are shown as they happen. Kill a node to watch a failover. Ctrl-C stops the nodes and deletes their data.

    \b
    Examples:
      horae demo
      horae demo --duration 30 --plain
    """
    import asyncio
    import sys
    import tempfile
    from pathlib import Path

    from horae.cli.tools.demo_runner import Demo, DemoFailed

    with tempfile.TemporaryDirectory(prefix="horae-demo-", ignore_cleanup_errors=True) as directory:
        runner = Demo(Path(directory), plain=plain or not sys.stdout.isatty())
        try:
            asyncio.run(runner.run(duration))
        except DemoFailed as failure:
            raise click.ClickException(str(failure)) from None
