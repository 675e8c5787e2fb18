"""The HTML report: a self-contained page that shows a history and the checkers' verdict."""

from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from xml.etree.ElementTree import Element

from chaos.checkers.convergence import leader_changes
from chaos.checkers.progress import IDLE_S
from chaos.checkers.timing import StartDelay, start_delay_by_phase
from chaos.checkers.verdict import CheckVerdict, GuaranteeVerdict, Status, check_history, has_passed, summary_line
from chaos.history.events import History, Metadata
from chaos.report.charts import delay_histogram, resource_charts
from chaos.report.elements import Child, element, table, to_html
from chaos.report.scale import clock, duration
from chaos.report.style import STYLE
from chaos.report.timeline import RESULT_LABELS, Timeline, node_class, nodes_of

VIOLATIONS_SHOWN_MAX = 20
"""Violations listed per checker. The rest are only counted."""
CHIPS: dict[Status, str] = {"valid": "valid", "violated": "violated", "unknown": "unknown", "not exercised": ""}


def render_report(history: History) -> str:
    """Check a history and return its report as HTML."""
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
        element("h2", "Guarantees"),
        element("section", *(_guarantee(verdict) for verdict in verdicts), class_="card tight"),
        element("h2", "Start delay"),
        *_start_delay(history),
        element("h2", "Requests"),
        _requests(history),
        element("h2", "Faults"),
        *_faults(history),
        element("h2", "Resource usage"),
        _resources(history),
    )
    return to_html(element("html", head, element("body", main), lang="en"))


def _verdict(history: History, verdicts: Sequence[GuaranteeVerdict]) -> Element:
    passed = has_passed(verdicts)
    return element(
        "section",
        element("strong", "No violations found" if passed else "The history is not valid"),
        element("p", summary_line(verdicts)),
        element("dl", *_origin(history.metadata), *_facts(history), *_command(history.metadata)),
        class_="card verdict" if passed else "card verdict failed",
    )


def _facts(history: History) -> Iterator[Element]:
    healed_s = history.healed_s
    yield _fact("faults", f"{len(history.faults)} in {clock(healed_s)}, {clock(history.end_s)} total")
    yield _fact("requests", f"{len(history.operations)}")
    yield _fact("attempts", f"{len(history.calls)}")
    yield _fact("leader elected", _after(history.leader_agreed_s, healed_s))
    yield _fact("replicas caught up", _after(history.caught_up_s, healed_s))
    yield _fact("leader changes", f"{leader_changes(history)} after recovery")


def _origin(about: Metadata | None) -> Iterator[Element]:
    if about is None:
        yield _fact("origin", "not recorded")
        return
    label = "simulated, on virtual time" if about.harness == "simulated" else "real processes"
    yield _fact("cluster", f"{about.nodes} nodes, {label}")
    yield _fact("seed", str(about.seed))
    yield _fact("commit", about.commit or "unknown")
    if about.started_ms is not None:
        yield _fact("started", f"{datetime.fromtimestamp(about.started_ms / 1000, UTC):%Y-%m-%d %H:%M:%S} UTC")
    if about.real_s is not None:
        yield _fact("duration", duration(about.real_s))


def _command(about: Metadata | None) -> Iterator[Element]:
    if about is not None:
        yield element(
            "div", element("dt", "reproduce with"), element("dd", element("code", about.command)), class_="wide"
        )


def _fact(name: str, value: str) -> Element:
    return element("div", element("dt", name), element("dd", value))


def _after(at_s: float | None, healed_s: float) -> str:
    return "never" if at_s is None else f"{duration(at_s - healed_s)} after healing"


def _guarantee(verdict: GuaranteeVerdict) -> Element:
    """Render one guarantee. Its details are expanded if it has violations."""
    counts: dict[str, int] = {}
    for check in verdict.checks:
        counts.setdefault(check.noun, check.examined)
    summary = element(
        "summary",
        element("span", verdict.guarantee, class_="name"),
        element(
            "h3", verdict.title, element("small", ", ".join(f"{count:,} {noun}" for noun, count in counts.items()))
        ),
        element("span", verdict.status, class_=f"chip {CHIPS[verdict.status]}"),
    )
    lines = [line for check in verdict.checks for line in _check_lines(check)]
    is_open = "" if verdict.violations else None
    return element("details", summary, element("ul", *lines), class_="guarantee", open=is_open)


def _check_lines(check: CheckVerdict) -> Iterator[Element]:
    yield element("li", element("b", f"{check.examined:,} {check.noun}"), f": {check.description}")
    for violation in check.violations[:VIOLATIONS_SHOWN_MAX]:
        yield element("li", violation.message, class_="violation")
    more = len(check.violations) - VIOLATIONS_SHOWN_MAX
    if more > 0:
        yield element("li", f"and {more:,} more", class_="violation")


def _timeline(history: History) -> Iterator[Element]:
    nodes = nodes_of(history)
    named = [("fault", "fault"), ("down", "down"), ("paused", "paused"), ("healed", "faults healed")]
    named += [("point", "run start"), ("late", f"start delayed over {duration(IDLE_S)}")]
    keys = [(node_class(nodes, node), f"{node} is leader") for node in nodes] + named
    yield element("div", *(element("span", element("i", class_=kind), text) for kind, text in keys), class_="legend")
    yield element("div", Timeline(history).svg(), class_="scroll", tabindex="0")


def _start_delay(history: History) -> Iterator[Element]:
    parts = start_delay_by_phase(history)
    rows = [
        _delay_row("all runs", parts.overall),
        _delay_row("released during faults", parts.in_faults),
        _delay_row("released after recovery", parts.recovered),
    ]
    yield element("p", "Time from the release of a run to its first delivery.", class_="quiet")
    started = parts.overall.count > 0
    yield table(["", "starts", "p50", "p99", "max"], rows if started else [], empty="No run was started.")
    if started:
        figure = element("figure", delay_histogram(history), class_="card")
        yield element("div", figure, class_="charts", style="margin-top:12px")


def _delay_row(label: str, delay: StartDelay) -> list[Child]:
    if not delay.count:
        return [label, "0", "", "", ""]
    return [label, f"{delay.count:,}", duration(delay.p50_s), duration(delay.p99_s), duration(delay.max_s)]


def _requests(history: History) -> Element:
    counts = Counter((op.kind, op.result) for op in history.operations)
    kinds = sorted({kind for kind, _ in counts})
    rows: list[list[Child]] = [
        [kind, *(f"{counts[kind, result]:,}" for result in ("ok", "fail", "info"))] for kind in kinds
    ]
    return table(["operation", *RESULT_LABELS.values()], rows, empty="No requests were sent.")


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
    listed = table(["time", "fault", "node", "duration"], rows, empty="No faults were injected.")
    yield element("details", element("summary", "All faults"), listed) if rows else listed


def _resources(history: History) -> Element:
    figures = [
        element("figure", element("figcaption", label, class_="quiet"), chart, class_="card")
        for label, chart in resource_charts(history)
    ]
    if not figures:
        return element("p", "No samples. Only live tests measure resource usage.", class_="quiet")
    return element("div", *figures, class_="charts")
