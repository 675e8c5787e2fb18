"""The `horae bench` command. The benchmarks are in the `bench` package."""

from __future__ import annotations

import asyncio
from functools import partial
from pathlib import Path

import click
from rich.console import Console

from bench.catalog import BENCHMARKS, GROUPS, HEADLINE
from bench.harness.errors import BenchFailed
from bench.harness.nginx import find_nginx
from bench.report import result_table
from bench.results import encode_results, load_results, save_result
from bench.run import configure, parameters, run_benchmark


@click.command()
@click.argument(
    "names", metavar="[BENCHMARK]...", nargs=-1, type=click.Choice([*BENCHMARKS, *GROUPS], case_sensitive=False)
)
@click.option("--list", "list_only", is_flag=True, help="List the benchmarks and their parameters, and exit.")
@click.option(
    "--set", "settings", metavar="NAME=VALUE", multiple=True, help="Change a parameter of the selected benchmarks."
)
@click.option(
    "--runs", "rounds", type=click.IntRange(1), default=1, show_default=True, help="Times to repeat each benchmark."
)
@click.option(
    "-o", "--output", type=click.Choice(["table", "json"]), default="table", show_default=True, help="Output format."
)
@click.option(
    "--save",
    type=click.Path(dir_okay=False, writable=True, path_type=Path),
    help="JSON file to which each result is added when its benchmark ends. Results of other benchmarks are kept.",
)
@click.option(
    "--directory",
    type=click.Path(exists=True, file_okay=False, writable=True, resolve_path=True, path_type=Path),
    help="Directory for the nodes' temporary data. Choose one on the disk that you want to measure. [default: "
    "the system's temporary directory]",
)
def bench(
    names: tuple[str, ...],
    list_only: bool,
    settings: tuple[str, ...],
    rounds: int,
    output: str,
    save: Path | None,
    directory: Path | None,
) -> None:
    """Benchmark a temporary three-node cluster.

    Runs the named benchmarks and compares the results with their targets. The default is `realistic`, a burst of HTTPS
    callbacks with secrets. `main` and `all` select several benchmarks. Callbacks are timed at nginx, which must be
    installed. The exit code is 1 if a benchmark could not finish, but not if it missed a target.

    \b
    Examples:
      horae bench --list
      horae bench main --runs 3
      horae bench sustained --set rate=2000 --set seconds=30 --save results.json
    """
    try:
        names = names or ("all" if list_only else HEADLINE,)
        selected = {member: BENCHMARKS[member] for name in names for member in GROUPS.get(name, [name])}
        benchmarks = configure(selected, dict(setting.partition("=")[::2] for setting in settings))
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--set") from error
    if list_only:
        for name, benchmark in benchmarks.items():
            values = " ".join(f"{key}={str(value).lower()}" for key, value in parameters(benchmark).items())
            click.echo(f"{name}: {benchmark.description}\n  {values}")
        return
    if save is not None and not save.parent.is_dir():
        raise click.BadParameter(f"the directory {save.parent} does not exist", param_hint="--save")
    try:
        find_nginx()
        results = {} if save is None else load_results(save)
        for name, benchmark in benchmarks.items():
            progress = partial(_show_progress, name)
            results[name] = asyncio.run(run_benchmark(benchmark, progress, rounds=rounds, directory=directory))
            if save is not None:
                save_result(save, name, results[name])
            if output == "table":
                Console().print(result_table(results, name, benchmark))
    except (BenchFailed, OSError) as error:
        raise click.ClickException(str(error)) from error
    if output == "json":
        click.echo(encode_results({name: results[name] for name in benchmarks}), nl=False)
    if failed := [name for name in benchmarks if results[name].error is not None]:
        raise click.ClickException(f"these benchmarks did not finish: {', '.join(failed)}")


def _show_progress(name: str, text: str) -> None:
    click.echo(f"{name}: {text}", err=True)
