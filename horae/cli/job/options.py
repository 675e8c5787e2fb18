"""Options shared by the `horae job` commands."""

from __future__ import annotations

import click

version_option = click.option("--version", type=click.IntRange(1), help="Fail unless the job has this version.")


key_option = click.option(
    "--idempotency-key",
    help="Unique key for this request. Repeating the command with the same key has no further effect.",
)
