"""The demo's output: plain lines, or a live view of nodes, jobs and recent runs."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from horae.cli.support.output import STATE_COLORS
from node.base.clock import unix_ms
from node.launcher.process import NodeProcess

Run = Mapping[str, Any]

LATEST_RUNS_MAX = 40
RUNS_SHOWN_MIN = 1
HEADINGS = 8
"""Screen lines that are not table rows: three headings, two blanks, the hint, the note and the cursor."""
SEEN_RUNS_MAX = 2_000
"""Number of runs whose last state is tracked. Older runs have long finished."""
SHOWN_STATES = frozenset({"running", "retrying", "succeeded", "dead", "skipped", "cancelled"})
"""States that are always displayed. The others are brief or concern future runs, unless the target is down."""


@dataclass
class Feed:
    """Run events and counts accumulated from polling."""

    names: dict[str, str] = field(default_factory=dict)
    """Job names by job ID."""
    counts: dict[str, Counter[str]] = field(default_factory=dict)
    """Counts of final states and retries by job name."""
    latest: list[Run] = field(default_factory=list)
    note: str = ""
    """The latest news about the nodes and targets."""
    waiting: dict[str, str] = field(default_factory=dict)
    """Job names by the IDs of the runs that wait for their target."""
    _seen: dict[str, tuple[str, int]] = field(default_factory=dict)

    def add_job(self, job_id: str, name: str) -> None:
        self.names[job_id] = name
        self.counts[name] = Counter()

    def record(self, runs: Iterable[Run]) -> list[Run]:
        """Record polled runs and return those that are new or changed, oldest first."""
        shown = (run for run in runs if run["state"] in SHOWN_STATES or _waits_for_target(run))
        changed = [run for run in shown if self._has_changed(run)]
        changed.sort(key=lambda run: (run["due_at"], run["run_id"]))
        for run in changed:
            self._count(run)
        ids = {run["run_id"] for run in changed}
        self.latest = ([run for run in self.latest if run["run_id"] not in ids] + changed)[-LATEST_RUNS_MAX:]
        return changed

    def _has_changed(self, run: Run) -> bool:
        now = (run["state"], _retries(run))
        changed = self._seen.pop(run["run_id"], None) != now
        self._seen[run["run_id"]] = now
        while len(self._seen) > SEEN_RUNS_MAX:
            del self._seen[next(iter(self._seen))]
        return changed

    def _count(self, run: Run) -> None:
        counts = self.counts[self.name_of(run)]
        self.waiting.pop(run["run_id"], None)
        if _waits_for_target(run):
            self.waiting[run["run_id"]] = self.name_of(run)
        elif run["state"] == "skipped":
            counts["skipped"] += run.get("count", 1)
        elif run["finished_at"] is not None and run["state"] in ("succeeded", "dead", "cancelled"):
            counts[run["state"]] += 1
            counts["retries"] += _retries(run)

    def name_of(self, run: Run) -> str:
        return self.names[run["job_id"]]


def _waits_for_target(run: Run) -> bool:
    return run["state"] == "queued" and bool(run["attempts"]) and run["attempts"][-1]["outcome"] == "unreachable"


def _retries(run: Run) -> int:
    """Return the retries that a run has used. A lost node or an unreachable target uses none."""
    earlier = (item for item in run["attempts"] if item["attempt"] < run["attempt"])
    return sum(item["outcome"] in ("failed", "timed_out") for item in earlier)


def line(feed: Feed, run: Run) -> str:
    """Format a run as one line."""
    return f"{clock_time(run['due_at'])}  {feed.name_of(run):<12}  {run['state']:<9}  {details(run)}"


def clock_time(instant: str) -> str:
    """Return the HH:MM:SS part of an RFC 3339 timestamp."""
    return instant[11:19]


def details(run: Run) -> str:
    """Summarize a run's node, retry, start delay and error."""
    if _waits_for_target(run):
        return "waiting for its target"
    parts = []
    if run["node"] is not None:
        parts.append(f"on {run['node']}")
    if retries := _retries(run):
        parts.append(f"retry {retries}")
    sent = (item for item in run["attempts"] if item["outcome"] != "unreachable")
    starts = (unix_ms(item["started_at"]) for item in sent if item["started_at"])
    # A redrive releases the run again, and keeps the earlier attempts.
    if delays := [delay_ms for at_ms in starts if (delay_ms := at_ms - unix_ms(run["release_at"])) >= 0]:
        parts.append(f"+{delays[0]} ms")
    if run["state"] in ("retrying", "dead") and run["attempts"]:
        parts.append(str(run["attempts"][-1].get("detail") or run["attempts"][-1]["outcome"]))
    elif run["reason"] is not None:
        parts.append(str(run["reason"]))
    return ", ".join(parts)


def screen(
    feed: Feed, nodes: Sequence[NodeProcess], cluster: Mapping[str, Any] | None, *, hint: str, height: int
) -> RenderableType:
    """Render the live view in `height` lines. Runs come last because overflow is cut at the bottom."""
    runs = feed.latest[::-1][: max(height - len(nodes) - len(feed.counts) - HEADINGS, RUNS_SHOWN_MIN)]
    return Group(
        _row(hint),
        _row(feed.note, "yellow"),
        _nodes_table(nodes, cluster),
        _row(""),
        _jobs_table(feed),
        _row(""),
        _row("DUE (UTC) JOB           STATE", "dim"),
        *(_row(line(feed, run), STATE_COLORS.get(run["state"], "")) for run in runs),
    )


def _row(text: str, style: str = "") -> Text:
    return Text(text, style=style, no_wrap=True, overflow="ellipsis")


def _grid(*columns: str) -> Table:
    return Table(*columns, box=None, padding=(0, 3, 0, 0), header_style="dim")


def _nodes_table(nodes: Sequence[NodeProcess], cluster: Mapping[str, Any] | None) -> RenderableType:
    known = {node["node"]: node for node in (cluster or {}).get("nodes", ())}
    grid = _grid("NODE", "PID", "API", "", "ROLE", "BUCKETS")
    for node in nodes:
        seen = known.get(node.name, {})
        role = "-" if node.exit_status else str(seen.get("role", "-"))
        style = "red" if node.exit_status else "bold green" if role == "leader" else None
        cells = (
            node.name,
            node.pid or "-",
            node.place.url,
            "down" if node.exit_status else "up",
            role,
            seen.get("buckets", "-"),
        )
        grid.add_row(*map(str, cells), style=style)
    return grid


def _jobs_table(feed: Feed) -> RenderableType:
    columns = ("succeeded", "retries", "skipped", "dead")
    grid = _grid("JOB", *(column.upper() for column in columns), "WAITING")
    waiting = Counter(feed.waiting.values())
    for name, counts in feed.counts.items():
        grid.add_row(name, *(str(counts[column]) for column in columns), str(waiting[name]))
    return grid
