"""Configure and run one benchmark."""

import dataclasses
import tempfile
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import msgspec

from bench.harness.bare_client import measure_bare_rate
from bench.harness.benchmark import Benchmark, Environment
from bench.harness.errors import BenchFailed
from bench.harness.machine import describe_machine
from bench.harness.receiver import run_receiver
from bench.harness.stats import Round
from bench.results import BARE, Result
from node.base.clock import Clock, SystemClock

BARE_REQUESTS = 5_000


def parameters(benchmark: Any) -> dict[str, bool | int | float | str]:
    """Return the fields of a benchmark that `configure` can change, with their values."""
    values = {field.name: getattr(benchmark, field.name) for field in dataclasses.fields(benchmark)}
    return {name: value for name, value in values.items() if isinstance(value, bool | int | float | str)}


def configure(benchmarks: Mapping[str, Any], settings: Mapping[str, str]) -> dict[str, Benchmark]:
    """Apply each setting to the benchmarks that have it. Raises ValueError if it is unknown or malformed.

    A benchmark gets all its settings at once, because it may check one against another.
    """
    changes: dict[str, dict[str, Any]] = {name: {} for name in benchmarks}
    for key, text in settings.items():
        owners = [name for name, benchmark in benchmarks.items() if key in parameters(benchmark)]
        if not owners:
            known = sorted({known for benchmark in benchmarks.values() for known in parameters(benchmark)})
            raise ValueError(f"the selected benchmarks have no parameter {key!r}; use {', '.join(known)}")
        for name in owners:
            changes[name][key] = _convert(key, text, parameters(benchmarks[name])[key])
    return {name: dataclasses.replace(benchmark, **changes[name]) for name, benchmark in benchmarks.items()}


def _convert(key: str, text: str, default: bool | float | str) -> Any:
    try:
        value = msgspec.convert(text, type(default), strict=False)
    except msgspec.ValidationError:
        raise ValueError(f"{key} must be a value like {str(default).lower()}, not {text!r}") from None
    if isinstance(value, int | float) and not isinstance(value, bool) and default and value <= 0:
        raise ValueError(f"{key} must be greater than 0")
    return value


async def run_benchmark(
    benchmark: Benchmark,
    progress: Callable[[str], None],
    *,
    rounds: int = 1,
    directory: Path | None = None,
    bare_requests: int = BARE_REQUESTS,
) -> Result:
    """Run the rounds, each with a new cluster and receiver in a temporary directory under `directory`.

    A failure ends the benchmark. It is returned as the result's `error`, along with the rounds that finished.
    """
    clock = SystemClock()
    machine = describe_machine(directory or Path(tempfile.gettempdir()))
    figures: dict[str, list[float | None]] = {}
    error = None
    try:
        for _ in range(rounds):
            with tempfile.TemporaryDirectory(prefix="horae-bench-", dir=directory) as root:
                for name, value in (await _run_round(benchmark, Path(root), clock, progress, bare_requests)).items():
                    figures.setdefault(name, []).append(round(value, 4))
    except Exception as failure:  # the remaining benchmarks must still run
        error = explain(failure)
        progress(f"failed: {error}")
    return Result(
        description=benchmark.description,
        parameters=parameters(benchmark),
        machine=machine,
        date=datetime.fromtimestamp(clock.wall_ms() / 1000, UTC).date().isoformat(),
        figures=figures,
        error=error,
    )


async def _run_round(
    benchmark: Benchmark, root: Path, clock: Clock, progress: Callable[[str], None], bare_requests: int
) -> Round:
    async with run_receiver(root / "nginx") as receiver:
        bare_per_s = await measure_bare_rate(receiver.url(), bare_requests)
        progress(f"the bare client sends {bare_per_s:,.0f} requests/s")
        (directory := root / "data").mkdir()
        env = Environment(directory=directory, clock=clock, receiver=receiver, progress=progress)
        return {**await benchmark.measure(env), BARE: bare_per_s}


def explain(failure: BaseException) -> str:
    """Return the reason for a failure, without a traceback."""
    while isinstance(failure, BaseExceptionGroup):
        failure = failure.exceptions[0]
    if isinstance(failure, TimeoutError):
        return "the cluster did not respond in time"
    return str(failure) if isinstance(failure, BenchFailed) else f"{type(failure).__name__}: {failure}"
