"""Tests that the cost of a create, a run and an idle minute stays within `tests/data/cost_budget.json`."""

import os
import subprocess
import sys
from pathlib import Path

import lmdb
import msgspec
import pytest

from scripts.costs.budget import PLATFORM, Budget
from scripts.costs.meter import CALLS, Cost
from scripts.costs.rows import READS, WRITES, counting_rows, row_counts

WITH_EXTRA_CALLS = """
import sys, msgspec
from statemachine.machine import Machine
from scripts.costs.workloads import measure

def planted(*args, apply=Machine.apply, **kwargs):
    for _ in range(int(sys.argv[1])):
        len(args)
    return apply(*args, **kwargs)

Machine.apply = planted
sys.stdout.buffer.write(msgspec.json.encode(measure(["bulk-create"])["bulk-create"]))
"""


def bulk_create(*, calls_per_apply: int, hash_seed: int) -> Cost:
    command = [sys.executable, "-c", WITH_EXTRA_CALLS, str(calls_per_apply)]
    output = subprocess.check_output(command, env={**os.environ, "PYTHONHASHSEED": str(hash_seed)})
    return msgspec.json.decode(output, type=Cost)


@pytest.mark.slow
def test_costs_are_within_the_budget() -> None:
    command = [sys.executable, "-m", "scripts.costs.budget"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        pytest.fail(done.stderr, pytrace=False)
    if (recorded := Budget.load().platform) != PLATFORM:
        pytest.skip(f"calls and pages were not compared, because the budget is for {recorded}")


@pytest.mark.long
def test_planted_regression_is_the_only_difference_under_another_hash_seed() -> None:
    before = bulk_create(calls_per_apply=0, hash_seed=1)
    applies = 3 * before.counts["log entries"]
    after = bulk_create(calls_per_apply=round(0.1 * before.counts[CALLS] / applies), hash_seed=2)
    [violation] = Budget.of({"bulk-create": before}).violations("bulk-create", after)
    headline, largest, *_ = violation.splitlines()
    assert headline.startswith(f"bulk-create: {CALLS} rose")
    assert largest.endswith(":planted")
    assert {name for name, _ in before.functions.items() ^ after.functions.items()} == {"<string>:planted"}


def test_bulk_operations_count_every_row(tmp_path: Path) -> None:
    before = row_counts.copy()
    with counting_rows():
        environment = lmdb.open(str(tmp_path), max_dbs=1)
    table = environment.open_db(b"table")
    with environment.begin(write=True) as transaction:
        transaction.cursor(table).putmulti((b"%d" % number, b"") for number in range(7))
        assert row_counts - before == {WRITES: 7}
        assert len(list(transaction.cursor(table))) == 7
        transaction.drop(table, delete=False)
        assert row_counts - before == {WRITES: 14, READS: 7}
        with pytest.raises(AttributeError, match="iterprev"):
            transaction.cursor(table).iterprev()
    environment.close()


@pytest.mark.parametrize(
    ("writes", "verbs"), [(100, []), (104.9, []), (105, ["rose"]), (97.1, []), (97, ["fell"]), (0, ["fell"])]
)
def test_rise_and_fall_must_be_recorded(writes: float, verbs: list[str]) -> None:
    violations = Budget.of({"run": Cost({WRITES: 100})}).violations("run", Cost({WRITES: writes}))
    assert [text.removeprefix(f"run: {WRITES}").split()[0] for text in violations] == verbs


def test_another_python_version_compares_all_counts_but_calls() -> None:
    budget = Budget("Python 3.0", {"run": {CALLS: 100, WRITES: 100}}, {})
    [violation] = budget.violations("run", Cost({CALLS: 200, WRITES: 200}))
    assert WRITES in violation
