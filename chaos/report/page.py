"""A history and its verdict as one HTML page that needs nothing else: no script, no font, no request.

`render_report` is a pure function of the history.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from xml.etree.ElementTree import Element

from chaos.checkers.convergence import leader_changes
from chaos.checkers.timing import DELAY_P99_MAX_S, StartDelay, start_delay_by_phase
from chaos.checkers.verdict import CheckVerdict, GuaranteeVerdict, Word, check_history, has_passed, summary_line
from chaos.history.events import History, Metadata
from chaos.report.charts import lateness_histogram, resource_charts
from chaos.report.elements import Child, chip, element, page_of, table
from chaos.report.scale import clock, duration
from chaos.report.style import STYLE
from chaos.report.timeline import Timeline, node_class, nodes_of

VIOLATIONS_SHOWN_MAX = 20
"""Of one check; the count says how many there are."""
CHIPS: dict[Word, str] = {"kept": "kept", "broken": "broken", "not decided": "doubt", "not exercised": ""}


def render_report(history: History) -> str:
    """The page."""
    verdicts = check_history(history)
    head = element(
        "head",
        element("meta", charset="utf-8"),
        element("meta", name="viewport", content="width=device-width, initial-scale=1"),
        element("title", f"Horae chaos: {summary_line(verdicts)}"),
        element("style", STYLE),
    )
    main = element(
        "main",
        element("h1", "Horae chaos report"),
        _verdict(history, verdicts),
        element("h2", "Timeline"),
        *_timeline(history),
        element("h2", "Promises"),
        element("section", *(_promise(verdict) for verdict in verdicts), class_="card tight"),
        element("h2", "StartDelay"),
        *_lateness(history),
        element("h2", "Requests"),
        _requests(history),
        element("h2", "Faults"),
        *_faults(history),
        element("h2", "What processes held"),
        _resources(history),
    )
    return page_of(element("html", head, element("body", main), lang="en"))


def _verdict(history: History, verdicts: Sequence[GuaranteeVerdict]) -> Element:
    passed = has_passed(verdicts)
    return element(
        "section",
        element("strong", "All promises were kept" if passed else "A promise was not kept"),
        element("p", summary_line(verdicts)),
        element("dl", *_origin(history.metadata), *_facts(history), *_command(history.metadata)),
        class_="card verdict" if passed else "card verdict failed",
    )


def _facts(history: History) -> Iterator[Element]:
    healed_s = history.healed_s
    yield _fact("faults", f"{len(history.faults)} in {clock(healed_s)}, {clock(history.end_s)} in all")
    yield _fact("requests", f"{len(history.operations)}")
    yield _fact("attempts", f"{len(history.calls)}")
    yield _fact("all knew a leader", _after(history.leader_agreed_s, healed_s))
    yield _fact("all had caught up", _after(history.caught_up_s, healed_s))
    yield _fact("leaders changed", f"{leader_changes(history)} times after that")


def _origin(about: Metadata | None) -> Iterator[Element]:
    if about is None:
        yield _fact("origin", "not recorded")
        return
    what = "simulated, on virtual time" if about.harness == "simulated" else "real processes"
    yield _fact("cluster", f"{about.nodes} nodes, {what}")
    yield _fact("seed", str(about.seed))
    yield _fact("commit", about.commit or "not known")
    if about.started_ms is not None:
        yield _fact("began", f"{datetime.fromtimestamp(about.started_ms / 1000, UTC):%Y-%m-%d %H:%M:%S} UTC")
    if about.real_s is not None:
        yield _fact("took", duration(about.real_s))


def _command(about: Metadata | None) -> Iterator[Element]:
    if about is not None:
        yield element("div", element("dt", "again"), element("dd", element("code", about.command)), class_="wide")


def _fact(name: str, value: str) -> Element:
    return element("div", element("dt", name), element("dd", value))


def _after(at_s: float | None, healed_s: float) -> str:
    return "never" if at_s is None else f"{duration(at_s - healed_s)} after the healing"


def _promise(verdict: GuaranteeVerdict) -> Element:
    """What was found is shown at once; what was looked at, to whoever opens it."""
    counts: dict[str, int] = {}
    for check in verdict.checks:
        counts.setdefault(check.noun, check.examined)
    summary = element(
        "summary",
        element("span", verdict.guarantee, class_="name"),
        element(
            "h3", verdict.title, element("small", ", ".join(f"{count:,} {noun}" for noun, count in counts.items()))
        ),
        chip(verdict.status, CHIPS[verdict.status]),
    )
    lines = [line for check in verdict.checks for line in _check_lines(check)]
    is_open = "" if verdict.violations else None
    return element("details", summary, element("ul", *lines), class_="promise", open=is_open)


def _check_lines(check: CheckVerdict) -> Iterator[Element]:
    yield element("li", element("b", f"{check.examined:,} {check.noun}"), f": {check.description}")
    for violation in check.violations[:VIOLATIONS_SHOWN_MAX]:
        yield element("li", violation.message, class_="found")
    more = len(check.violations) - VIOLATIONS_SHOWN_MAX
    if more > 0:
        yield element("li", f"and {more:,} more", class_="found")


def _timeline(history: History) -> Iterator[Element]:
    nodes = nodes_of(history)
    named = [("fault", "fault"), ("down", "down"), ("paused", "paused"), ("healed", "everything healed")]
    named += [("point", "a start"), ("late", f"a start more than {duration(DELAY_P99_MAX_S)} late")]
    keys = [(node_class(nodes, node), f"{node} led") for node in nodes] + named
    yield element("div", *(element("span", element("i", class_=kind), text) for kind, text in keys), class_="legend")
    yield element("div", Timeline(history).svg(), class_="scroll", tabindex="0")


def _lateness(history: History) -> Iterator[Element]:
    parts = start_delay_by_phase(history)
    rows = [
        _lateness_row("all runs", parts.overall),
        _lateness_row("released while things failed", parts.in_faults),
        _lateness_row("released after the recovery", parts.recovered),
    ]
    yield element("p", "From the release of a run to the call of its target; first attempts only.", class_="quiet")
    started = parts.overall.count > 0
    yield table(["", "starts", "p50", "p99", "latest"], rows if started else [], empty="No run was started.")
    if started:
        figure = element("figure", lateness_histogram(history), class_="card")
        yield element("div", figure, class_="charts", style="margin-top:12px")


def _lateness_row(what: str, late: StartDelay) -> list[Child]:
    if not late.count:
        return [what, "0", "", "", ""]
    return [what, f"{late.count:,}", duration(late.p50_s), duration(late.p99_s), duration(late.max_s)]


def _requests(history: History) -> Element:
    counts = Counter((one.kind, one.result) for one in history.operations)
    kinds = sorted({kind for kind, _ in counts})
    rows: list[list[Child]] = [
        [kind, *(f"{counts[kind, answer]:,}" for answer in ("ok", "fail", "info"))] for kind in kinds
    ]
    return table(["request", "answered", "refused", "unknown"], rows, empty="Nobody asked anything.")


def _faults(history: History) -> Iterator[Element]:
    counts = Counter(fault.kind for fault in history.faults)
    if counts:
        yield element("p", ", ".join(f"{count} {kind}" for kind, count in counts.most_common()))
    rows: list[list[Child]] = [
        [
            clock(fault.at_s),
            fault.description,
            fault.node or "",
            "" if fault.until_s is None else duration(fault.until_s - fault.at_s),
        ]
        for fault in history.faults
    ]
    listed = table(["at", "what", "node", "for"], rows, empty="Nothing was broken on purpose.")
    yield element("details", element("summary", "Each of them"), listed) if rows else listed


def _resources(history: History) -> Element:
    figures = [
        element("figure", element("figcaption", what, class_="quiet"), chart, class_="card")
        for what, chart in resource_charts(history)
    ]
    if not figures:
        return element("p", "No samples: simulated processes hold nothing of their own.", class_="quiet")
    return element("div", *figures, class_="charts")
