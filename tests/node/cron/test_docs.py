"""The examples and limits in docs/reference/schedules.md match the code."""

import json
import re

import pytest
from click.testing import CliRunner

from horae.cli.commands.schedule import schedule
from node.cron.dates import SEARCH_YEARS_MAX
from node.cron.hashing import JITTER_S_MAX
from node.cron.schedule import InvalidSchedule, ScheduleSpec, compile_schedule, instant_text, parse_run_at
from node.cron.syntax.parser import EVERY_S_MAX, EXPRESSION_CHARACTERS_MAX
from statemachine.model.limits import SCHEDULES_MAX
from tests.support.paths import ROOT

TEXT = (ROOT / "docs/reference/schedules.md").read_text()
EXPRESSION = re.compile(r"`(@?[-\w*?,/#()~]+(?: [-\w*?,/#()~]+){4}|@[a-z]+(?: \w+)?)`")


def section(title: str) -> str:
    return TEXT.split(f"## {title}\n")[1].split("\n## ")[0]


def rows(title: str) -> list[list[str]]:
    lines = [line for line in section(title).splitlines() if line.startswith("| ")]
    return [[cell.strip() for cell in line.strip("|").split(" | ")] for line in lines]


def accepted(expression: str) -> bool:
    try:
        compile_schedule(ScheduleSpec(expressions=(expression,), tz="Europe/Berlin"), "job")
    except InvalidSchedule:
        return False
    return True


def test_rejected_examples_fail_and_their_alternatives_compile() -> None:
    examples = [(EXPRESSION.findall(row[0]), EXPRESSION.findall(row[-1])) for row in rows("Rejected expressions")]
    rejected = [expression for written, _ in examples for expression in written]
    alternatives = [expression for _, alternative in examples for expression in alternative]
    assert len(rejected) >= 6
    assert len(alternatives) >= 6
    assert [expression for expression in rejected if accepted(expression)] == []
    assert [expression for expression in alternatives if not accepted(expression)] == []


@pytest.mark.parametrize("title", ["Expressions", "Time zones and daylight saving"])
def test_documented_expressions_compile(title: str) -> None:
    explained = [e for e in EXPRESSION.findall(section(title)) if not e.startswith("minute hour")]
    assert len(explained) >= 4
    assert [expression for expression in explained if not accepted(expression)] == []


def test_batch_example_prints_the_documented_output() -> None:
    block = section("Batch previews").split("```")[1].strip().splitlines()
    requests = [line for line in block if line.startswith("{")]
    results = [json.loads(line.removeprefix("→ ")) for line in block if line.startswith("→ ")]
    result = CliRunner().invoke(schedule, ["preview", "--batch", "-"], input="\n".join(requests))
    assert [json.loads(line) for line in result.stdout.splitlines()] == results
    assert len(results) == 2


def test_documented_limits_match_the_constants() -> None:
    limits = {row[0]: row[1] for row in rows("Limits")}
    assert limits["Characters per expression"] == str(EXPRESSION_CHARACTERS_MAX)
    assert limits["Expressions per job"] == str(SCHEDULES_MAX)
    assert limits["`@every` interval"] == f"1 s to {EVERY_S_MAX // 86_400} days"
    assert limits["Search for the next tick"].startswith(f"{SEARCH_YEARS_MAX} years")
    assert limits["`jitter_s`"] == f"{JITTER_S_MAX:,.0f}"


@pytest.mark.parametrize(
    ("expression", "choices", "march", "october"),
    [
        ("30 2 * * *", {}, ["01:00"], ["00:30"]),
        ("30 2 * * *", {"dst_gap": "skip", "dst_fold": "last"}, [], ["01:30"]),
        ("30 * * * *", {}, ["00:30", "01:30"], ["00:30", "01:30"]),
        ("*/30 2 * * *", {}, [], ["00:00", "00:30", "01:00", "01:30"]),
    ],
)
def test_clock_change_examples_tick_as_documented(
    expression: str, choices: dict[str, str], march: list[str], october: list[str]
) -> None:
    assert f"| `{expression}`" in section("Time zones and daylight saving")
    spec = ScheduleSpec(expressions=(expression,), tz="Europe/Berlin", **choices)  # type: ignore[arg-type]
    ticks = compile_schedule(spec, "job")

    def utc_times(day: str) -> list[str]:
        start_ms, end_ms = (parse_run_at(f"{day}T{time}Z", "UTC") for time in ("00:00:00", "01:59:59"))
        return [instant_text(t)[11:16] for t in ticks.between(start_ms - 1, end_ms, 99)]

    assert (utc_times("2026-03-29"), utc_times("2026-10-25")) == (march, october)
