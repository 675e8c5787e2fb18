"""`make mutation-score`: make random small changes to the core code, and report the share that the tests detect.

mutmut supplies the changes. Its own runner would rewrite every function and select tests by function, which is too
slow for this suite. The score is a lower bound: only in-process tests run, and only for a limited time per change.
"""

import gc
import importlib
import os
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from hashlib import sha256
from itertools import groupby
from pathlib import Path

import click
import msgspec

from scripts.mutation_score.changes import Change, draw
from scripts.mutation_score.sessions import Test, first_failure, key, record

WORK = Path(__file__).resolve().parents[2] / "build/mutation-score"
CODE = ("statemachine", "raftlog", "node/scheduling", "node/runner", "executor/http")
TESTS = (*CODE, "node/runtime", "node/service/backups", "node/service/cluster")
"""Folders of tests/. They must not hold a test that fails on any change, such as the cost budget."""
LAST_RESORTS = {
    "recorded log": "tests/statemachine/machine/test_recorded_log.py",
    "random histories": "tests/statemachine/machine/test_random_histories.py",
}
"""Checks that run only if all earlier ones pass, which shows what each adds."""
PRELOADED = ("aiohttp.test_utils", "httpx", "hypothesis.strategies", "pdb", "prometheus_client", "xdist", "yaml")
"""Libraries to import once instead of in every forked process."""
FILE_COST_S = 0.05


class Result(msgspec.Struct):
    """The detector of a change: "tests", one of LAST_RESORTS or "nothing". `untried` tests did not fit in the time."""

    detected_by: str
    test: str = ""
    error: str = ""
    untried: int = 0


def enter_copy(commit: str) -> None:
    """Make a copy of the commit the working directory and the source of imports."""
    (copy := WORK / commit).mkdir(parents=True, exist_ok=True)
    archive = subprocess.check_output(["git", "archive", commit])
    subprocess.run(["tar", "-xC", copy], input=archive, check=True)  # also undoes an interrupted change
    sys.path[:] = [str(copy), *(entry for entry in sys.path if Path(entry).resolve() != Path.cwd())]
    del sys.modules["scripts"]
    os.chdir(copy)


def recorded_tests() -> list[Test]:
    """Return the tests with their coverage. Only new and edited test files are recorded again."""
    (WORK / "coverage").mkdir(exist_ok=True)
    paths = sorted(path for folder in TESTS for path in Path("tests", folder).rglob("test_*.py"))
    saved = {str(path): WORK / "coverage" / sha256(bytes(path) + path.read_bytes()).hexdigest() for path in paths}
    for folder, group in groupby((path for path in saved if not saved[path].exists()), os.path.dirname):
        tests = record(missing := list(group), CODE)
        click.echo(f"recorded {len(tests)} tests in {folder} ({sum(test.duration_s for test in tests):.0f} s)")
        for path in missing:
            saved[path].write_bytes(msgspec.json.encode([test for test in tests if test.path == path]))
    return [test for file in saved.values() for test in msgspec.json.decode(file.read_bytes(), type=list[Test])]


def candidates(change: Change, tests: list[Test]) -> list[Test]:
    """Return the tests that may detect the change, nearest and fastest first."""
    folder, module = f"tests/{Path(change.path).parent}/", Path(change.path).stem
    nearness = (f"{folder}test_{module}", folder, f"tests/{Path(change.path).parts[0]}/")
    lines = {key(change.path, change.function, line) for line in change.lines}
    # The recording misses code that runs on import, in a subprocess or behind a cache.
    covering = (
        [test for test in tests if lines & test.covered]
        or [test for test in tests if key(change.path, change.function) in test.covered]
        or [test for test in tests if key(change.path) in test.covered or test.name.startswith(folder)]
    )
    function = frozenset(key(change.path, change.function, line) for line in change.source.splitlines())
    repeats: Counter[frozenset[int]] = Counter()

    def cost(test: Test) -> float:
        return (test.duration_s + 0.02) / 3 ** sum(map(test.name.startswith, nearness))

    def cost_with_repeats(test: Test) -> float:
        """Prefer a test that takes a new path through the function."""
        repeats[path := function & test.covered] += 1
        return cost(test) * repeats[path]

    return sorted(sorted(covering, key=cost), key=cost_with_repeats)


def take(tests: list[Test], limit_s: float) -> list[Test]:
    """Remove and return the first tests, until they fill the time."""
    batch: list[Test] = []
    paths = set()
    while tests and limit_s > 0:
        batch.append(test := tests.pop(0))
        limit_s -= test.duration_s + FILE_COST_S * (test.path not in paths)
        paths.add(test.path)
    return batch


@contextmanager
def applied(change: Change) -> Iterator[None]:
    def write(source: str) -> None:
        Path(change.path).write_text(source)
        # Python would reuse the bytecode of a file with the same size and second.
        Path(importlib.util.cache_from_source(change.path)).unlink(missing_ok=True)

    original = Path(change.path).read_text()
    write(change.source)
    try:
        yield
    finally:
        write(original)


def confirmed_failure(change: Change, tests: list[Test]) -> tuple[str, str] | None:
    """Return the name and error of a test that the change breaks.

    A failure that may depend on real time must occur twice. A test that hangs or crashes must pass without the change.
    """
    while tests:
        with applied(change):
            if not (failure := first_failure(tests)):
                break
            test = failure[0]
            is_certain = failure[1].startswith(("TypeError", "AttributeError")) or "/statemachine/" in test.path
            again = failure if is_certain else first_failure([test])
        if again and not (again[1].startswith("pytest") and first_failure([test])):
            return test.name, again[1]
        tests = tests[tests.index(test) + 1 :]
    return None


def judge(change: Change, tests: list[Test], limit_s: float) -> Result:
    """Run ever larger batches of the ordinary tests against the change, and then the last resorts."""
    covering = candidates(change, tests)
    ordinary = [test for test in covering if test.path not in LAST_RESORTS.values()]
    stages = [("tests", take(ordinary, limit_s * share)) for share in (0.03, 0.97)]
    stages += [(name, [test for test in covering if test.path == path]) for name, path in LAST_RESORTS.items()]
    for name, batch in stages:
        if failure := confirmed_failure(change, batch):
            return Result(name, *failure, untried=len(ordinary))
    return Result("nothing", untried=len(ordinary))


@click.command()
@click.option("--seed", default=0, help="Random seed of the sample.")
@click.option("--changes", "size", type=click.IntRange(1), default=200, show_default=True, help="Size of the sample.")
@click.option("--seconds", type=click.IntRange(1), default=15, show_default=True, help="Test time per change.")
@click.option("--commit", default="HEAD", show_default=True, help="The commit to measure.")
def main(seed: int, size: int, seconds: int, commit: str) -> None:
    """Print the changes that ordinary tests miss, and the score. The same command resumes an interrupted run."""
    enter_copy(subprocess.check_output(["git", "rev-parse", "--short", commit], text=True).strip())
    for library in PRELOADED:
        importlib.import_module(library)
    if not (sample := Path(f"sample-{seed}-{size}.json")).exists():
        paths = sorted(path for folder in CODE for path in Path(folder).rglob("*.py"))
        sample.write_bytes(msgspec.json.encode(draw(paths, size, seed)))
    gc.freeze()
    tests, totals = recorded_tests(), Counter[str]()
    gc.freeze()
    (results := Path(f"results-{seed}-{size}-{seconds}")).mkdir(exist_ok=True)
    for number, change in enumerate(msgspec.json.decode(sample.read_bytes(), type=list[Change])):
        if not (saved := results / f"{number}.json").exists():
            saved.write_bytes(msgspec.json.encode(judge(change, tests, seconds)))
        result = msgspec.json.decode(saved.read_bytes(), type=Result)
        totals[result.detected_by] += 1
        if result.detected_by != "tests":
            click.echo(f"\n{number}: {change.path}, {change.function}: detected by {result.detected_by}")
            click.echo(f"{result.untried} covering tests were not tried\n{change.diff}")
    for name, count in totals.most_common():
        click.echo(f"detected by {name}: {count} ({count / totals.total():.1%})")


if __name__ == "__main__":
    main()
