"""Tests of the HTML report: content, well-formedness, escaping and independence of external resources."""

import re
from dataclasses import replace
from html.parser import HTMLParser
from pathlib import Path

import pytest
from click.testing import CliRunner

from chaos.history.events import Fault, History, LeaderObserved, Metadata, Outage, Sample
from chaos.history.file import write_history
from chaos.report.page import VIOLATIONS_SHOWN_MAX, render_report
from chaos.report.scale import LogScale, Scale, clock, duration, size, time_ticks
from chaos.report.timeline import points
from horae.cli.main import main
from tests.support.chaos.histories import GOOD, claimed, operation, target_call, with_calls, with_truth

VOID = {"meta", "br", "hr", "img", "input", "link"}
HOSTILE = "\"'><script>alert(1)</script>\x00\x1b[31m"
METADATA = Metadata(
    harness="live", seed=77, nodes=3, commit="abc1234", command="horae chaos live --seed 77", started_ms=0, real_s=300.0
)
FULL = replace(
    GOOD,
    metadata=METADATA,
    faults=[
        Fault(at_s=5.0, description="pause n1 both", node="n1", until_s=9.0),
        Fault(at_s=6.0, description="kill-all at once"),
        Fault(at_s=7.0, description="pause n2 log", node="n2", until_s=8.0),
    ],
    outages=[
        Outage(node="n1", from_s=5.0, until_s=9.0, kind="paused"),
        Outage(node="n2", from_s=6.0, until_s=float("inf"), kind="down"),
    ],
    leaders=[LeaderObserved(at_s=1.0, node="n1", term=1), LeaderObserved(at_s=6.5, node="n2", term=2)],
    samples=[
        Sample(at_s=at_s, node="n1", process="log", descriptors=9, threads=2, rss_bytes=5 << 20, disk_bytes=6)
        for at_s in (5.0, 70.0)
    ],
)


class Page(HTMLParser):
    """Parsed elements and text of a page. Fails if an element is not closed properly."""

    def __init__(self, text: str) -> None:
        super().__init__()
        self.open: list[str] = []
        self.elements: list[tuple[str, dict[str, str | None]]] = []
        self.texts: list[str] = []
        self.feed(text)
        self.close()
        assert self.open == []

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.elements.append((tag, dict(attrs)))
        if tag not in VOID:
            self.open.append(tag)

    def handle_endtag(self, tag: str) -> None:
        assert self.open.pop() == tag

    def handle_data(self, data: str) -> None:
        self.texts.append(data)

    @property
    def text(self) -> str:
        return " ".join(" ".join(self.texts).split())

    def of_class(self, kind: str) -> list[dict[str, str | None]]:
        return [attributes for _, attributes in self.elements if kind in (attributes.get("class") or "").split()]


def test_report_shows_the_origin_and_the_verdict() -> None:
    page = Page(render_report(FULL))
    for text in ("No violations found", "abc1234", "horae chaos live --seed 77", "5.0 min", "1970-01-01 00:00:00"):
        assert text in page.text
    assert "real processes" in page.text
    assert "linearizable-reads Reads are linearizable" in page.text
    assert (len(page.of_class("chip")), len(page.of_class("valid"))) == (23, 15)
    unexercised = "no-silent-stops, linearizable-reads, tenant-isolation, notifications, retention, history, indexes"
    assert f"15 valid, 8 not exercised ({unexercised}, diagnosis)" in page.text


def test_report_shows_how_many_items_were_examined() -> None:
    assert "4 target calls" in Page(render_report(FULL)).text
    assert "0 target calls" in Page(render_report(replace(FULL, calls=[]))).text


def test_report_lists_the_first_violations_and_counts_the_rest() -> None:
    many = replace(FULL, errors=[f"error {number}" for number in range(VIOLATIONS_SHOWN_MAX + 3)])
    page = Page(render_report(many))
    assert "not valid" in page.text
    assert "error 19" in page.text
    assert "error 20" not in page.text
    assert "and 3 more" in page.text
    assert len(page.of_class("failed")) == 1
    assert [attributes for tag, attributes in page.elements if tag == "details" and "open" in attributes]


def test_timeline_draws_faults_outages_leaders_and_requests() -> None:
    page = Page(render_report(FULL))
    assert len([band for band in page.of_class("fault") if "x" in band]) == len(FULL.faults)
    assert [len([band for band in page.of_class(kind) if "x" in band]) for kind in ("paused", "down")] == [1, 1]
    assert "n1 is leader from 0:01, term 1" in page.text
    assert "n2 down from 0:06 to the end" in page.text
    assert len(page.of_class("change")) == 1
    [succeeded] = [path for path in page.of_class("ok") if "d" in path]
    assert (succeeded["d"] or "").count("M") == 1, "three simultaneous requests are one point"


def test_fault_width_is_proportional_to_its_duration() -> None:
    bands = [band for band in Page(render_report(FULL)).of_class("fault") if "x" in band]
    widths = sorted(float(band["width"] or 0) for band in bands)
    assert widths[2] == pytest.approx(4 * widths[1], rel=0.02)


def test_late_starts_are_highlighted() -> None:
    late = replace(with_truth(claimed(70)), calls=[*GOOD.calls, target_call(70, at_s=75.0)])
    page = Page(render_report(late))
    [path] = [path for path in page.of_class("late") if "d" in path]
    assert (path["d"] or "").count("M") == 1
    assert "5.0 s" in page.text


def test_empty_history_has_a_report() -> None:
    nothing = replace(
        GOOD, operations=[], truth=[], calls=[], call_ends=[], states=[], end_s=0.0, healed_s=0.0, caught_up_s=None
    )
    page = Page(render_report(nothing))
    for text in ("No run was started.", "No requests were sent.", "No faults were injected.", "not recorded"):
        assert text in page.text


def test_hostile_text_is_escaped() -> None:
    history = replace(
        with_calls(target_call(8, run_id=HOSTILE, node=HOSTILE)),
        metadata=replace(METADATA, command=HOSTILE, commit=HOSTILE),
        faults=[Fault(at_s=5.0, description=HOSTILE, node="n1")],
        errors=[HOSTILE],
        outages=[Outage(node=HOSTILE, from_s=1.0, until_s=2.0, kind="down")],
        operations=[replace(operation("create", HOSTILE), name=HOSTILE)],
    )
    text = render_report(history)
    page = Page(text)
    assert not [tag for tag, _ in page.elements if tag == "script"]
    assert "alert(1)" in page.text
    assert not re.search(r"[\x00-\x08\x0b-\x1f]", text)


def test_report_loads_no_external_resources() -> None:
    text = render_report(FULL)
    page = Page(text)
    assert not {tag for tag, _ in page.elements} & {"script", "link", "img", "iframe", "object", "use"}
    assert not [attributes for _, attributes in page.elements if {"src", "href", "srcset"} & attributes.keys()]
    assert not re.search(r"https?:|url\(|@import", text)


def test_coincident_points_are_merged() -> None:
    places = [(number % 1000 / 1.0, number % 150 / 1.0) for number in range(100_000)]
    assert len(points(places, "points").get("d", "")) < 100_000


def test_scales() -> None:
    assert Scale(low=0, high=10, start=100, end=200).at(5) == 150
    assert Scale(low=0, high=10, start=100, end=200).at(99) == 200
    assert LogScale(low=0.01, high=100, start=400, end=0).at(1) == 200
    assert LogScale(low=0.01, high=100, start=400, end=0).at(-1) == 400
    assert time_ticks(95.0) == [float(second) for second in range(0, 96, 10)]
    assert [clock(5), clock(65), clock(3665)] == ["0:05", "1:05", "1:01:05"]
    assert [duration(0.0123), duration(3.21), duration(300)] == ["12 ms", "3.2 s", "5.0 min"]
    assert [size(5), size(5 << 10), size(5 << 20), size(5 << 30)] == ["5 B", "5 KiB", "5 MiB", "5.0 GiB"]


def run_report(tmp_path: Path, history: History) -> tuple[int, str]:
    write_history(tmp_path / "history.jsonl", history)
    result = CliRunner().invoke(
        main, ["chaos", "report", str(tmp_path / "history.jsonl"), "-o", str(tmp_path / "page")]
    )
    return result.exit_code, result.output


def test_report_command_writes_the_page_and_exits_with_the_verdict(tmp_path: Path) -> None:
    code, text = run_report(tmp_path, FULL)
    assert (code, text.splitlines()[-1][:6]) == (0, "passed")
    assert (tmp_path / "page").read_text() == render_report(FULL)
    code, text = run_report(tmp_path, replace(FULL, errors=["n1: KeyError"]))
    assert (code, text.splitlines()[-1][:6]) == (1, "FAILED")


def test_report_command_rejects_an_invalid_file(tmp_path: Path) -> None:
    (tmp_path / "odd").write_text('{"kind": "History"}')
    result = CliRunner().invoke(main, ["chaos", "report", str(tmp_path / "odd")])
    assert result.exit_code == 2
    assert "not a valid history" in result.output
