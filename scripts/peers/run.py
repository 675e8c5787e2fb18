"""Measure Horae and a peer on PostgreSQL back to back, with the same workload and receiver. See `make bench-peers`."""

import asyncio
from functools import partial
from pathlib import Path

import click
from rich.console import Console

from bench.catalog import BENCHMARKS
from bench.harness.benchmark import Benchmark
from bench.report import result_table
from bench.results import save_result
from bench.run import configure, run_benchmark
from scripts.peers.graphile import GraphileBurst, GraphileCreates
from scripts.peers.tasks import HoraeTasks, ProcrastinateTasks

HORAE = {**BENCHMARKS, "tasks": HoraeTasks()}
PEERS = {
    # On two cores, a concurrency of 384, 768 and 1,536 gave a p99 of 5.4, 5.7 and 8.1 s.
    "realistic": partial(GraphileBurst, realistic=True, concurrency=384, prefetch=500),
    # A quarter of these values was 3% slower.
    "burst-100k": partial(GraphileBurst, concurrency=512, prefetch=2_000),
    "bulk-create": GraphileCreates,
    "single-create": partial(GraphileCreates, connections=HORAE["single-create"].connections),
    "tasks": ProcrastinateTasks,
}
PEER_SUFFIX = "/peer"
"""Added to a benchmark's name for the peer's result."""


@click.command()
@click.argument("names", nargs=-1, type=click.Choice(list(PEERS)))
@click.option(
    "--peers",
    required=True,
    type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path),
    help="The environment that `make bench-peers` installs.",
)
@click.option("--set", "settings", metavar="NAME=VALUE", multiple=True, help="Change a parameter, such as jobs.")
@click.option("--runs", "rounds", type=click.IntRange(1), default=1, help="Times to repeat each benchmark.")
@click.option("--save", type=click.Path(dir_okay=False, path_type=Path), help="JSON file to add the results to.")
def main(names: tuple[str, ...], peers: Path, settings: tuple[str, ...], rounds: int, save: Path | None) -> None:
    """Run the named benchmarks, or all, first on Horae and then on its peer."""
    selected: dict[str, Benchmark] = {}
    for name in names or PEERS:
        selected[name] = HORAE[name]
        selected[name + PEER_SUFFIX] = PEERS[name](programs=peers / "bin", jobs=HORAE[name].jobs)
    try:
        benchmarks = configure(selected, dict(setting.partition("=")[::2] for setting in settings))
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--set") from error
    for name, benchmark in benchmarks.items():
        result = asyncio.run(run_benchmark(benchmark, partial(click.echo, err=True), rounds=rounds))
        Console().print(result_table(name, result))
        if result.error is not None:
            raise click.ClickException(f"{name} did not finish")
        if save is not None:
            save_result(save, name, result)


if __name__ == "__main__":
    main()
