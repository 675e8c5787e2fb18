"""The `horae bench` command. The benchmarks are in the `bench` package."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click
from rich.console import Console

from bench.burst import Burst
from bench.callbacks import Callbacks
from bench.fairness import Fairness
from bench.harness.errors import BenchFailed
from bench.harness.local_cluster import NodeDied
from bench.run import BENCHMARKS, BenchSettings, run_bench
from bench.sustained import Sustained


def _count_option(*names: str, default: int, text: str, minimum: int = 1) -> Callable[[Any], Any]:
    return click.option(*names, type=click.IntRange(minimum), default=default, show_default=True, help=text)


@click.command()
@click.argument("benchmarks", metavar="[BENCHMARK]...", nargs=-1, type=click.Choice(BENCHMARKS, case_sensitive=False))
@click.option(
    "-o", "--output", type=click.Choice(["table", "json"]), default="table", show_default=True, help="Output format."
)
@_count_option("--runs", "rounds", default=3, text="Number of times to repeat each benchmark.")
@_count_option("--jobs", default=10_000, text="Number of jobs due at once in the burst benchmark.")
@_count_option("--callbacks", default=5_000, text="Number of HTTP jobs due at once in the callbacks benchmark.")
@_count_option("--rate", default=1_000, text="Runs per second in the sustained and failover benchmarks.")
@_count_option("--seconds", default=60, text="Duration of the sustained benchmark, in seconds.")
@_count_option("--every", default=1, text="Seconds between a job's runs in the sustained and failover benchmarks.")
@_count_option("--failover-seconds", default=40, minimum=24, text="Duration of the failover benchmark, in seconds.")
@_count_option(
    "--writes", default=200, text="Writes to time per node (the leader and one follower) in the latency benchmark."
)
@_count_option("--crowd", default=10_000, text="Runs that the busy team queues in the fairness benchmark.")
@click.option(
    "--directory",
    type=click.Path(exists=True, file_okay=False, writable=True, path_type=Path),
    help="Directory for the nodes' temporary data. Choose one on the disk that you want to measure. [default: "
    "the system's temporary directory]",
)
def bench(
    benchmarks: tuple[str, ...],
    output: str,
    rounds: int,
    jobs: int,
    callbacks: int,
    rate: int,
    seconds: int,
    every: int,
    failover_seconds: int,
    writes: int,
    crowd: int,
    directory: Path | None,
) -> None:
    """Benchmark a temporary three-node cluster.

    Runs the named benchmarks, or all of them:

    \b
      burst      start delay of many runs due in the same second
      callbacks  HTTP callback throughput, compared with a bare client
      sustained  start delay and missed ticks under steady load
      failover   outage and missed ticks when the leader is killed
      latency    write latency of an idle cluster
      fairness   start delay of a small team next to a busy one

    \b
    Examples:
      horae bench burst
      horae bench sustained --rate 2000 --seconds 30 --runs 1 -o json
    """
    settings = BenchSettings(
        benchmarks=benchmarks or BENCHMARKS,
        rounds=rounds,
        burst=Burst(jobs=jobs),
        callbacks=Callbacks(jobs=callbacks),
        sustained=Sustained(rate=rate, seconds=seconds, every_s=every),
        failover_seconds=failover_seconds,
        writes=writes,
        fairness=Fairness(jobs=crowd),
        directory=directory,
    )
    console = Console(stderr=True)
    try:
        with console.status("starting") as status:
            report = asyncio.run(run_bench(settings, status.update))
    except (BenchFailed, NodeDied, TimeoutError) as error:
        raise click.ClickException(str(error) or "the cluster did not respond in time") from error
    if output == "json":
        click.echo(json.dumps(report.as_json(), indent=2))
    else:
        Console().print(report.as_table())
