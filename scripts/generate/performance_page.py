"""The tables of docs/performance.md. In their templates, `{name}` stands for a figure in bench/results.json."""

import re
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path

from bench.creates import KEPT, MISSING, REFUSED
from bench.harness.receiver import DELIVERY_ERRORS
from bench.many_workers import LEASES_LOST
from bench.mission.operators import FAILURES
from bench.overload import ELECTIONS, EXPIRED, UNACCOUNTED
from bench.report import NOT_MEASURED, format_value
from bench.results import BARE, Result, Results, load_results
from scripts.peers.run import HORAE, PEER_SUFFIX

ROOT = Path(__file__).parents[2]
PART = re.compile(r"(<!-- Generated from bench/results.json: (\w+)\. -->\n).*?(<!-- End of the generated)", re.DOTALL)
FAULTS = (*DELIVERY_ERRORS, FAILURES, MISSING, REFUSED, KEPT, LEASES_LOST, EXPIRED, ELECTIONS, UNACCOUNTED)
"""Counts that a row shows whenever they are above 0 in any round."""
BUILD = "Horae {horae} (`{commit}`) on Python {python}; {cores} cores of {machine}; {disk}"

P99, CREATES = "p99 {start delay p99 (s)} s", "{creates per s} per second"
FILES = (
    "CPU seconds of the CLI and the node: apply {apply new (CPU s)}, again {apply unchanged (CPU s)}, "
    "pause {pause (CPU s)}, resume {resume (CPU s)}. Validating twice as many JSON lines: {validate (CPU s)}"
)
MISSION = (
    "p99 {start delay p99, median minute (s)} s in the median minute, and "
    "{start delay p99, worst minute (s)} s in the worst. "
    "`horae status` takes up to {slowest status (s)} s. "
    "A member writes {disk writes per run and member (KB)} KB per run"
)
WORKLOADS = {
    "mission-one-node": MISSION + ", and uses {CPU per run (µs)} µs of CPU time",
    "mission": MISSION,
    "realistic-teams": P99,
    "sustained": P99,
    "ceiling": f"{{callbacks per s}} per second, {P99}",
    "failover": "The latest call is {start delay max (s)} s late",
    "one-offs": "{jobs per s} per second",
    "large-table": f"A burst of 10,000 has {P99}. A list takes {{slowest list (ms)}} ms, a restart {{restart (s)}} s, "
    "`horae status` {status (s)} s and `horae verify` {verify (s)} s",
    "history-pages": "{hourly job (ms)} ms for an hourly job, {daily job (ms)} ms for a daily one",
    "workers": P99,
    "files-1k": FILES,
    "files-10k": FILES,
}
COMPARISONS = {
    "realistic": P99,
    "burst-100k": P99,
    "bulk-create": CREATES,
    "single-create": CREATES,
    "tasks": "{tasks per s} run, {single enqueues per s} enqueued singly and {batched enqueues per s} in a batch, "
    "per second",
}
OVERLOAD = {
    "mission-stop": "The backlog drains at {calls per s while the backlog drains} calls per second. "
    "Punctual runs would use all cores at {calls per s that would use all cores when punctual}. "
    "Another team's p99 meanwhile is {another team's start delay p99 (s)} s",
    "overload": "{runs per s} runs per second; {ticks skipped} ticks are recorded as skipped. Another team's p99 is "
    "{other team: start delay p99 (s)} s. The backlog is gone {recovery (s)} s after the load ends",
}
RESOURCES = {
    "sustained": "A run takes {CPU per run, leader: Raft (µs)} µs of CPU time in the leader's Raft process, and "
    "{CPU per run (µs)} µs in the whole cluster",
    "replay": "A member applies a run of a burst in {burst: apply (µs)} µs, and writes "
    "{burst: writes of a member (KB)} KB. With jitter, it takes {jitter: apply (µs)} µs and "
    "{jitter: writes of a member (KB)} KB, and in a backlog {backlog: apply (µs)} µs and "
    "{backlog: writes of a member (KB)} KB. A task call takes {tasks: apply (µs)} µs",
    "large-table": "A member has {peak memory of a node (MB)} MB of memory and a {database of a node (GB)} GB database",
    "history": "The database levels off at {database file (MB)} MB",
    "history-pages": "An archived run takes {bytes per archived run} bytes",
}


def performance_page() -> str:
    """Return the page with current tables."""
    return fill_page((ROOT / "docs/performance.md").read_text(), load_results(ROOT / "bench/results.json"))


def fill_page(page: str, results: Results) -> str:
    """Replace each generated part of the page with the table that its comment names."""
    return PART.sub(lambda part: "\n".join([part[1], *TABLES[part[2]](results), "", part[3]]), page)


def _builds(results: Results) -> Iterator[str]:
    """Name the build and the machine. If the results have several, say which benchmarks each of them ran."""
    names_by_build = defaultdict(list)
    for name, result in results.items():
        if not name.endswith(PEER_SUFFIX):
            names_by_build[BUILD.format_map(result.machine)].append(f"`{name}`")
    for build, names in names_by_build.items():
        benchmarks = ", ".join(names) if len(names_by_build) > 1 else "All benchmarks"
        yield f"- {benchmarks}: {build}."


def _table(templates: Mapping[str, str], results: Results) -> Iterator[str]:
    yield "| Workload | Result | Baseline |\n|---|---|---|"
    for name, template in templates.items():
        if result := results.get(name):
            yield _row(name, [_figures(template, result)], [result])
        else:
            yield f"| `{name}`: {HORAE[name].description} | {NOT_MEASURED} | |"


def _comparison(results: Results) -> Iterator[str]:
    yield "| Workload | Horae | Peer | Baselines |\n|---|---|---|---|"
    for name, template in COMPARISONS.items():
        if ours := results.get(name):
            peer, text = results.get(name + PEER_SUFFIX), _figures(template, ours)
            if peer and _conditions(peer) == _conditions(ours):
                yield _row(name, [text, f"{_figures(template, peer)} ({peer.description})"], [ours, peer])
            else:
                yield _row(name, [text, f"{NOT_MEASURED} with this build"], [ours])


def _conditions(result: Result) -> object:
    return result.date, result.machine, result.parameters.get("jobs")


def _figures(template: str, result: Result) -> str:
    text = re.sub(r"\{(.*?)\}", lambda figure: format_value(result, figure[1]), template)
    faults = [f"**{name}: {format_value(result, name)}**" for name in FAULTS if any(result.values(name))]
    return "; ".join([text, *faults, *(["**did not finish**"] if result.error else [])])


def _row(name: str, cells: list[str], sources: list[Result]) -> str:
    baselines = " and ".join(f"{result.median(BARE):,.0f}" for result in sources if result.median(BARE))
    return f"| `{name}`: {sources[0].description} | {' | '.join(cells)} | {baselines} |"


TABLES: dict[str, Callable[[Results], Iterator[str]]] = {
    "builds": _builds,
    "workloads": partial(_table, WORKLOADS),
    "peers": _comparison,
    "overload": partial(_table, OVERLOAD),
    "resources": partial(_table, RESOURCES),
}
