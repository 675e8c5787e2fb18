"""`make qualify`: run the checks that a release must pass, and record their results in qualification.json."""

from __future__ import annotations

import fcntl
import os
import re
import secrets
import subprocess
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Literal

import click
import msgspec

from bench.harness.machine import describe_machine

STEPS = (
    *("test-upgrade", "power-cut", "test-kubernetes", "fuzz", "chaos"),
    *("test-long-sim", "test-long-live", "mutants", "test-long-seeds", "soak"),
)
"""Make targets, roughly from the shortest to the longest."""
SEEDED = ("power-cut", "fuzz", "chaos", "soak")
DETERMINISTIC_STEP = "test-long-seeds"
"""The step whose tests give the same result whenever they run on the same code."""
RECORD = Path("qualification.json")
LOGS = Path("build/qualify")
TIMESTAMP_TOLERANCE_S = 5
DOCUMENTATION_AND_TESTS = ("docs", "*.md", "mkdocs.yml", "bench/results.json", "tests", str(RECORD))
PYTEST_OPTIONS = "-rfEs --color=no -o verbosity_test_cases=1"
"""With a line per test, the log names a failure long before the step ends."""
PASSED = re.compile(r" PASSED (\S+\])")
"""Only ids with parameters, because `--deselect` matches prefixes."""
SKIPPED = re.compile(r"^SKIPPED .*|^.*; (?:skipping .* faults|injecting only .*)$", re.MULTILINE)
"""The lines in which pytest and `horae chaos live` report what they left out."""


class Outcome(msgspec.Struct, kw_only=True, omit_defaults=True):
    """The latest run of a step. It is `incomplete` if it skipped anything, or if the code changed meanwhile."""

    result: Literal["passed", "failed", "incomplete", "interrupted"]
    commit: str
    command: str
    first_seed: int | None = None
    started_at: str
    duration_s: int | None = None
    machine: dict[str, str]
    problems: list[str] = []
    resumes: Outcome | None = None
    passed_before: list[str] = []
    """The tests that passed in the run that this one resumes, and were not repeated."""

    @property
    def status(self) -> str:
        """The result, or "outdated" if the step passed on other code than the tree has now."""
        return "outdated" if self.result == "passed" and not has_code_of(self.commit) else self.result


def git(*arguments: str) -> str:
    return subprocess.check_output(["git", *arguments], text=True).rstrip()


def has_code_of(commit: str) -> bool:
    """Return whether the commit exists, and the tree differs from it only in documentation and tests."""
    command = ["git", "diff", "--quiet", commit, "--", *(f":!{path}" for path in DOCUMENTATION_AND_TESTS)]
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def load() -> dict[str, Outcome]:
    return msgspec.json.decode(RECORD.read_bytes(), type=dict[str, Outcome]) if RECORD.exists() else {}


def save(step: str, outcome: Outcome) -> None:
    """Replace a step's outcome, and keep those that other drivers have saved meanwhile."""
    with (LOGS / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        partial = LOGS / RECORD
        partial.write_bytes(msgspec.json.format(msgspec.json.encode(load() | {step: outcome})) + b"\n")
        partial.replace(RECORD)


def passed_tests(run: Outcome, log: Path) -> list[str]:
    """Return the tests that passed in a failed run on this code, or none unless `log` is from that run."""
    if run.result != "failed" or run.problems or not has_code_of(run.commit) or not log.exists():
        return []
    written_after_s = log.stat().st_mtime - datetime.fromisoformat(run.started_at).timestamp()
    if not 0 <= written_after_s <= run.duration_s + TIMESTAMP_TOLERANCE_S:
        return []
    text = log.read_text(errors="replace")
    return sorted(test for test in PASSED.findall(text) if f"ERROR {test}" not in text)


def run_step(step: str, previous: Outcome | None) -> None:
    """Run a step and save its outcome. A step keeps its seed until it passes, so that a rerun cannot dodge a bug."""
    seed = secrets.randbelow(10**9) if step in SEEDED else None
    if previous and previous.result != "passed":
        seed = previous.first_seed
    command, log = ["make", step, *([] if seed is None else [f"SEED={seed}"])], LOGS / f"{step}.log"
    outcome = Outcome(
        result="interrupted",
        commit=git("rev-parse", "HEAD"),
        command=" ".join(command),
        first_seed=seed,
        started_at=datetime.now(UTC).isoformat(timespec="seconds"),
        machine={name: value for name, value in describe_machine(LOGS).items() if name != "commit"},
    )
    if step == DETERMINISTIC_STEP and previous and (passed := passed_tests(previous, log)):
        outcome.resumes, outcome.passed_before = previous, passed
    options = " ".join([PYTEST_OPTIONS, *(f"--deselect={test}" for test in outcome.passed_before)])
    save(step, outcome)
    click.echo(f"{outcome.started_at}  {outcome.command} > {log}")
    # The caller's options for make and pytest could shorten the step or hide its failures.
    environment = {**os.environ, "MAKEFLAGS": "", "PYTEST_ADDOPTS": options, "PYTHONUNBUFFERED": "1"}
    started_s = time.monotonic()
    with log.open("wb") as output:
        code = subprocess.call(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=environment)
    outcome.duration_s = round(time.monotonic() - started_s)
    outcome.problems = SKIPPED.findall(log.read_text(errors="replace"))
    if not has_code_of(outcome.commit):
        outcome.problems.append("the code changed while the step ran")
    outcome.result = "failed" if code else "incomplete" if outcome.problems else "passed"
    save(step, outcome)
    click.echo("\n  ".join([f"  {outcome.result} after {outcome.duration_s} s", *outcome.problems]))


@click.command()
@click.argument("steps", nargs=-1, type=click.Choice(STEPS))
def qualify(steps: tuple[str, ...]) -> None:
    """Run those of the STEPS (default: all) that have not passed on this code. Exits with 1 unless they all pass."""
    LOGS.mkdir(parents=True, exist_ok=True)
    for step in steps or STEPS:
        if changes := git("status", "--porcelain", "--", f":!{RECORD}"):
            raise click.ClickException(f"the record names a commit, so commit or remove these changes:\n{changes}")
        previous = load().get(step)
        if previous is None or previous.status != "passed":
            run_step(step, previous)
    record = load()
    statuses = {step: record[step].status if step in record else "not run" for step in STEPS}
    click.echo("\n".join(f"{step:16} {status}" for step, status in statuses.items()))
    if any(statuses[step] != "passed" for step in steps or STEPS):
        raise SystemExit(1)


if __name__ == "__main__":
    qualify()
