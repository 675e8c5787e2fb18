"""Tests for the generated tables of the performance page."""

import pytest
from msgspec.structs import replace

from bench.catalog import BENCHMARKS
from bench.harness.receiver import MISSING
from bench.harness.stats import DELAY_P99
from bench.results import BARE, Result, Results, load_results
from scripts.generate.performance_page import COMPARISONS, OVERLOAD, RESOURCES, WORKLOADS, fill_page
from scripts.peers.run import HORAE, PEER_SUFFIX, PEERS
from tests.support.paths import ROOT

BUILD = {"horae": "0.5.0", "commit": "abc", "python": "3.11", "cores": "2", "machine": "a CPU", "disk": "ext4"}
FIGURES = {DELAY_P99: [3], MISSING: [0], BARE: [4_000]}
RESULT = Result(description="d", parameters={"jobs": 5}, machine=BUILD, date="", figures=FIGURES)


def table(name: str, results: Results) -> str:
    part = f"<!-- Generated from bench/results.json: {name}. -->\nstale\n<!-- End of the generated part. -->"
    first, *lines, last = fill_page(f"before\n{part}\nafter", results).splitlines()
    assert (first, last, "stale" in lines) == ("before", "after", False)
    return "\n".join(lines)


def test_one_build_is_named_once() -> None:
    results = {"failover": RESULT, "sustained": RESULT}
    line = "- All benchmarks: Horae 0.5.0 (`abc`) on Python 3.11; 2 cores of a CPU; ext4."
    assert table("builds", results).splitlines()[1:-1] == ["", line, ""]
    assert "| `sustained`: d | p99 3 s | 4,000 |\n" in table("workloads", results)


@pytest.mark.parametrize("change", [{"commit": "def"}, {"machine": "another CPU"}, {"python": "3.14"}])
def test_mixed_builds_name_their_benchmarks(change: dict[str, str]) -> None:
    other = replace(RESULT, machine=BUILD | change)
    text = table("builds", {"realistic": RESULT, "sustained": other, "failover": RESULT})
    assert "- `realistic`, `failover`: Horae" in text
    assert "- `sustained`: Horae" in text


def test_a_fault_in_any_round_is_shown() -> None:
    result = replace(RESULT, figures={MISSING: [0, 0, 7]}, error="failed")
    assert f"**{MISSING}: 0 (0 to 7)**; **did not finish**" in table("workloads", {"sustained": result})


@pytest.mark.parametrize("change", [{}, {"date": "later"}, {"machine": BUILD | {"commit": "def"}}, {"parameters": {}}])
def test_a_peer_is_compared_only_under_the_same_conditions(change: dict[str, object]) -> None:
    peer = replace(RESULT, figures={DELAY_P99: [9]}, **change)
    assert ("p99 9 s" in table("peers", {"realistic": RESULT, "realistic/peer": peer})) == (not change)


def test_every_benchmark_is_on_the_page() -> None:
    assert {*WORKLOADS, *COMPARISONS, *OVERLOAD, *RESOURCES} == {*BENCHMARKS, "tasks"}


def test_every_stored_result_has_a_benchmark() -> None:
    assert load_results(ROOT / "bench/results.json").keys() <= {*HORAE, *(name + PEER_SUFFIX for name in PEERS)}
