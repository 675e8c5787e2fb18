"""The `horae bench` command. The benchmarks are in the `bench` package."""

import asyncio
import secrets
from functools import partial
from pathlib import Path

import click
import uvloop
from rich.console import Console

from bench.catalog import BENCHMARKS, GROUPS, HEADLINE
from bench.harness.errors import BenchFailed
from bench.harness.nginx import find_nginx
from bench.random_load.run import run_workload
from bench.random_load.workload import draw_workload
from bench.report import result_table
from bench.results import encode_results, load_results, save_result
from bench.run import configure, parameters, run_benchmark
from node.launcher.process import HORAE


@click.command()
@click.argument(
    "names",
    metavar="[BENCHMARK]...",
    nargs=-1,
    type=click.Choice([*BENCHMARKS, *GROUPS, "random"], case_sensitive=False),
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
@click.option(
    "--seed",
    type=click.IntRange(0),
    help="First seed of `random`. Each further run takes the next. [default: a new one]",
)
@click.option(
    "--program",
    type=click.Path(exists=True, dir_okay=False, executable=True, resolve_path=True),
    help="The `horae` executable whose nodes `random` tests, such as another release. [default: this one]",
)
def bench(
    names: tuple[str, ...],
    list_only: bool,
    settings: tuple[str, ...],
    rounds: int,
    output: str,
    save: Path | None,
    directory: Path | None,
    seed: int | None,
    program: str | None,
) -> None:
    """Benchmark a temporary cluster, by default of three nodes.

    The default benchmark is `realistic`, a burst of HTTPS callbacks with secrets. `main` selects the short benchmarks,
    and `all` every one. Callbacks are timed at nginx, which must be installed. The exit code is 1 if a benchmark could
    not finish.

    `random` draws a workload from a seed, and needs no nginx. Its exit code is 1 if a lease lapses, or a call is
    lost, or repeats or dies without cause. It also reports how late the calls were.

    \b
    Examples:
      horae bench --list
      horae bench main --runs 3
      horae bench sustained --set rate=2000 --set seconds=30 --save results.json
      horae bench random --seed 7
    """
    if "random" in names:
        if len(names) > 1 or list_only or settings or save or output != "table":
            raise click.UsageError("run `random` alone, with only --seed, --runs, --program or --directory")
        first = secrets.randbelow(10**9) if seed is None else seed
        _run_seeds(range(first, first + rounds), program, directory)
        return
    if seed is not None or program is not None:
        raise click.UsageError("--seed and --program apply only to `horae bench random`")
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
                Console().print(result_table(name, results[name]))
    except (BenchFailed, OSError) as error:
        raise click.ClickException(str(error)) from error
    if output == "json":
        click.echo(encode_results({name: results[name] for name in benchmarks}), nl=False)
    if failed := [name for name in benchmarks if results[name].error is not None]:
        raise click.ClickException(f"these benchmarks did not finish: {', '.join(failed)}")


def _run_seeds(seeds: range, program: str | None, directory: Path | None) -> None:
    failed, command = [], [program] if program else HORAE
    for seed in seeds:
        workload = draw_workload(seed)
        click.echo(f"seed {seed}: {workload}")
        run = run_workload(workload, lambda text: click.echo(f"  {text}"), program=command, directory=directory)
        if not uvloop.run(run):
            failed.append(str(seed))
    click.echo(f"{len(seeds) - len(failed)} of {len(seeds)} seeds passed")
    if failed:
        raise click.ClickException(f"these seeds failed: {', '.join(failed)}; repeat one with --seed")


def _show_progress(name: str, text: str) -> None:
    click.echo(f"{name}: {text}", err=True)
