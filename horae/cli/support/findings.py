"""Print findings. The node decides what is a problem."""

import shutil
import textwrap
from collections.abc import Iterator, Sequence

import click

from horae.cli.support.output import INSTANT, Json, readable_time, sanitize

WIDTH_MAX = 120
COLORS = {"ok": "green", "info": "cyan", "warning": "yellow", "error": "red"}
_NO_BREAK = "\N{NO-BREAK SPACE}"
NO_QUORUM = "No quorum: this data may be out of date. Run `horae doctor` with the addresses of all members."


def describe_findings(findings: Sequence[Json]) -> str:
    """Return the findings about the cluster as paragraphs, with the consequences of each root cause beneath it."""
    lines: list[str] = []
    for finding in findings:
        if finding.get("caused_by") is None:
            lines += finding_lines(finding)
        else:
            lines.append(paragraph(f"consequence: {finding['code']}: {finding['message']}", "    ", hanging="  "))
    return "\n".join(lines) or click.style("The cluster is healthy.", fg="green")


def finding_lines(finding: Json) -> Iterator[str]:
    yield click.style(f"{finding['severity']}: {sanitize(finding['code'])}", fg=COLORS.get(finding["severity"]))
    yield paragraph(finding["message"], "  ")
    yield from (click.style("    | ", dim=True) + sanitize(line) for line in finding.get("log_tail", ()))
    if finding["remedy"] is not None:
        yield paragraph(finding["remedy"], "  ")
    # Commands are never wrapped, so that they can be pasted.
    yield from (f"    {click.style(sanitize(command), bold=True)}" for command in finding["commands"])


def paragraph(text: str, indent: str, *, hanging: str = "") -> str:
    """Wrap text to the terminal, with its times in the local zone. Times and ids are not split."""
    width = min(shutil.get_terminal_size().columns, WIDTH_MAX)
    text = INSTANT.sub(lambda found: readable_time(found[0]).replace(" ", _NO_BREAK), sanitize(text))
    wrapped = textwrap.fill(
        text,
        width,
        initial_indent=indent,
        subsequent_indent=indent + hanging,
        break_long_words=False,
        break_on_hyphens=False,
    )
    return wrapped.replace(_NO_BREAK, " ")
