"""Tests of reading and writing history files."""

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import pytest

from chaos.history.events import (
    BackfillPlanned,
    BackfillRange,
    BackfillStepped,
    CalendarSet,
    History,
    JobAutoChanged,
    LeaderObserved,
    Metadata,
    Notification,
    Observation,
    Outage,
    Redriven,
    Sample,
    VoteSent,
)
from chaos.history.file import InvalidHistory, read_history, write_history
from tests.support.chaos.histories import GOOD, operation

RANGE = BackfillRange(job_id="j", from_ms=1, to_ms=9)
OBSERVED = Observation(applied_index=7, stale_s=0.5, jobs={"j": ("n", 1)})
FULL = replace(
    GOOD,
    operations=[
        *GOOD.operations,
        replace(operation("read", "j"), observed=OBSERVED),
        replace(operation("plan", "j"), backfill_range=RANGE, planned=BackfillPlanned(count=3, first_ms=2, last_ms=9)),
    ],
    truth=[
        *GOOD.truth,
        BackfillStepped(index=2, backfill_id="b", ticks_ms=[2, 4]),
        Redriven(index=3, at_s=1.0, run_id="r"),
        CalendarSet(index=4, at_s=2.0, name="c", version=1, tz=None, spans=[(1, 2)]),
        JobAutoChanged(index=5, at_s=3.0, job_id="j", version=None),
    ],
    outages=[
        Outage(node="n1", from_s=1.0, until_s=2.5, kind="paused", process="log"),
        Outage(node="n2", from_s=1.0, until_s=float("inf"), kind="down"),
    ],
    leaders=[LeaderObserved(at_s=0.5, node=None, term=1), LeaderObserved(at_s=1.5, node="n2", term=2)],
    samples=[Sample(at_s=1.0, node="n1", process="log", descriptors=9, threads=2, rss_bytes=5, disk_bytes=6)],
    notifications=[
        Notification(
            at_s=1.0,
            node="n1",
            message_id="r.dead.7",
            number=7,
            event="dead",
            url="http://sink.example/bell",
            job_id="j",
            run_id="r",
            attempt=2,
            failures=1,
            late_s=None,
            accepted=True,
        )
    ],
    votes=[VoteSent(at_s=1.0, node="n1", message_type="request_vote")],
    workers=["w1"],
    tags={"w1": {"gpu": "yes"}},
    metadata=Metadata(harness="live", seed=1, nodes=3, commit="abc", command="horae", started_ms=5, real_s=2.0),
    errors=["n1: KeyError"],
)


def plain(history: History) -> Any:
    """Convert to JSON values, which removes the difference between lists and tuples."""
    return json.loads(json.dumps(msgspec.to_builtins(history)))


def test_history_round_trips(tmp_path: Path) -> None:
    write_history(tmp_path / "history", FULL)
    assert plain(read_history(tmp_path / "history")) == plain(FULL)
    assert FULL.truth, "a history without events proves nothing"
    assert FULL.states


def test_each_event_has_a_line(tmp_path: Path) -> None:
    write_history(tmp_path / "history", FULL)
    lines = (tmp_path / "history").read_bytes().splitlines()
    events = (
        *(FULL.operations, FULL.truth, FULL.calls, FULL.call_ends, FULL.faults),
        *(FULL.states, FULL.outages, FULL.leaders, FULL.samples, FULL.notifications, FULL.votes),
    )
    assert len(lines) == sum(map(len, events)) + 1


def test_truncated_file_is_rejected(tmp_path: Path) -> None:
    write_history(tmp_path / "history", FULL)
    lines = (tmp_path / "history").read_bytes().splitlines(keepends=True)
    (tmp_path / "history").write_bytes(b"".join(lines[:-1]))
    with pytest.raises(InvalidHistory, match="truncated"):
        read_history(tmp_path / "history")
