"""`make qualify`: run a sample of the long checks, and record each result and how much was run."""

import asyncio
import fcntl
import os
import re
import secrets
import signal
import subprocess
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import Enum, auto
from pathlib import Path
from typing import Literal

import click
import msgspec

from bench.harness.machine import describe_machine
from scripts.qualification.samples import Sample, read_sample

TIME_LIMIT_S = 2 * 3600
CLEAN_UP_S = 60
"""The time that an interrupted step gets to stop its nodes and remove its mounts."""
LOGS = Path("build/qualify")
RECORD = LOGS / "qualification.json"
"""scripts/release copies this file to the artefacts."""
PYTEST_OPTIONS = "-rfEs --color=no -o verbosity_test_cases=1"
"""With a line per test, the log names a failure long before the step ends."""
SKIPPED = re.compile(r"^SKIPPED .*|^.*; (?:skipping .* faults|injecting only .*)$", re.MULTILINE)
"""The lines in which pytest and `horae chaos live` report what they left out."""
OWN_NETWORK = ("unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh")

# Git pathspecs. A step lists what cannot affect it, so that a new folder affects every step.
NOT_CODE = ("docs", "*.md", "mkdocs.yml", "bench/results.json", "tests", ".ci", ".github")
ASSETS = ("deploy", "examples", "httpapi/ui", "scripts/standalone")
SIMULATORS = ("chaos/sim", "chaos/fuzz", "scripts/mutants")
CHAOS = (*SIMULATORS, "chaos/checkers", "chaos/model")
CLIENTS = tuple(f"horae/cli/{name}" for name in ("apply", "cluster", "commands", "doctor", "imports", "job", "run"))
NOT_LIVE = (*ASSETS, "chaos/fuzz", "scripts/mutants")
NOT_SIMULATED = (*ASSETS, *CLIENTS, "chaos/live")


class Lane(Enum):
    """Steps that run one after another. The lane ALONE runs first, and then the others side by side."""

    ALONE = auto()
    """These saturate the machine and measure delays."""
    FAULTS = auto()
    TESTS = auto()
    SIMULATIONS = auto()
    """These run at low priority, while the real nodes of the other lanes wait."""


@dataclass(frozen=True, kw_only=True)
class Step:
    """A make target of the qualification."""

    lane: Lane
    is_seeded: bool = True
    adds_interfaces: bool = False
    """True if it needs its own network namespace. Chromium drops its requests whenever an interface comes or goes."""
    short_form: str = ""
    """The make variable that fits the step into the time limit. A nightly run leaves it out."""
    unaffected_by: tuple[str, ...] = ()

    def launcher(self) -> tuple[str, ...]:
        """Return the command that goes before `make`."""
        if self.lane is Lane.SIMULATIONS:
            return "nice", "-n", "19"
        if (
            self.adds_interfaces
            and subprocess.run([*OWN_NETWORK, "true"], capture_output=True, check=False).returncode == 0
        ):
            return OWN_NETWORK
        return ()  # Without root, a step adds no interface and reports the faults that it skips.

    def has_code_of(self, commit: str) -> bool:
        """Return whether the commit exists, and the tree differs from it in nothing that can affect this step."""
        command = ["git", "diff", "--quiet", commit, "--", *(f":!{path}" for path in NOT_CODE + self.unaffected_by)]
        return subprocess.run(command, capture_output=True, check=False).returncode == 0


STEPS = {
    "bench-random": Step(lane=Lane.ALONE, unaffected_by=ASSETS + CHAOS),
    "chaos-hostile": Step(lane=Lane.ALONE, adds_interfaces=True, unaffected_by=NOT_LIVE),
    "chaos-live": Step(lane=Lane.FAULTS, adds_interfaces=True, unaffected_by=NOT_LIVE),
    "power-cut": Step(lane=Lane.FAULTS, adds_interfaces=True, unaffected_by=NOT_LIVE),
    "soak": Step(
        lane=Lane.FAULTS, adds_interfaces=True, short_form="SOAK_DURATION=30m", unaffected_by=ASSETS + SIMULATORS
    ),
    "test-upgrade": Step(lane=Lane.FAULTS, is_seeded=False, unaffected_by=ASSETS + CHAOS),
    "test-kubernetes": Step(lane=Lane.FAULTS, is_seeded=False, unaffected_by=CHAOS),
    "test-long-live": Step(lane=Lane.TESTS, short_form="SAMPLE=0.1"),
    "chaos-sim": Step(lane=Lane.SIMULATIONS, short_form="SAMPLE=0.25", unaffected_by=(*NOT_SIMULATED, "chaos/fuzz")),
    "fuzz": Step(lane=Lane.SIMULATIONS, short_form="SAMPLE=0.25", unaffected_by=NOT_SIMULATED),
    "test-long-sim": Step(lane=Lane.SIMULATIONS, short_form="SAMPLE=0.02", unaffected_by=ASSETS),
    "mutants": Step(lane=Lane.SIMULATIONS, short_form="SAMPLE=0.15", unaffected_by=NOT_SIMULATED),
}
SENSITIVE_TO_LOAD = "chaos-live"
"""The lane TESTS waits for this step, which times dozens of recoveries. It still ends before the lane FAULTS."""


class Outcome(msgspec.Struct, kw_only=True, omit_defaults=True):
    """The latest run of a step. It is `incomplete` if it skipped anything, or if the code changed meanwhile."""

    result: Literal["passed", "failed", "incomplete", "interrupted"]
    commit: str
    command: str
    first_seed: int | None = None
    sample: Sample | None = None
    """None if the step failed or was interrupted, because its remaining commands then print no counts."""
    started_at: str
    duration_s: int | None = None
    machine: dict[str, str]
    problems: list[str] = []


def git(*arguments: str) -> str:
    return subprocess.check_output(["git", *arguments], text=True).rstrip()


class Qualification:
    """The record of the steps, and the runs that fill it. A nightly run has its own record, which starts empty."""

    def __init__(self, *, is_nightly: bool) -> None:
        self._is_nightly = is_nightly
        self._path = LOGS / "nightly.json" if is_nightly else RECORD
        self._outcomes: dict[str, Outcome] = {}
        if not is_nightly and RECORD.exists():
            recorded = msgspec.json.decode(RECORD.read_bytes(), type=dict[str, Outcome])
            self._outcomes = {name: recorded[name] for name in STEPS if name in recorded}

    def status(self, name: str) -> str:
        """Return a step's result, "not run", or "outdated" if it passed before a change that can affect it."""
        if (outcome := self._outcomes.get(name)) is None:
            return "not run"
        is_outdated = outcome.result == "passed" and not STEPS[name].has_code_of(outcome.commit)
        return "outdated" if is_outdated else outcome.result

    def report(self) -> str:
        """Return a line per step, with its status and the sample that it ran."""
        samples = {name: outcome.sample for name, outcome in self._outcomes.items() if outcome.sample}
        return "\n".join(f"{name:20} {self.status(name):12} {samples.get(name, '')}".rstrip() for name in STEPS)

    async def run(self, names: Sequence[str]) -> None:
        """Run the steps that have not passed on this code. At the time limit, interrupt them and raise TimeoutError."""
        commit = git("rev-parse", "HEAD")

        ended = {name: asyncio.Event() for name in names}

        async def run_in_turn(lane: Lane) -> None:
            for name in (name for name in names if STEPS[name].lane is lane):
                if self.status(name) != "passed":
                    if lane is Lane.TESTS and SENSITIVE_TO_LOAD in ended:
                        await ended[SENSITIVE_TO_LOAD].wait()
                    await self._run_step(name, commit)
                ended[name].set()

        async with asyncio.timeout(None if self._is_nightly else TIME_LIMIT_S), asyncio.TaskGroup() as group:
            await run_in_turn(Lane.ALONE)
            for lane in (Lane.FAULTS, Lane.TESTS, Lane.SIMULATIONS):
                group.create_task(run_in_turn(lane))

    async def _run_step(self, name: str, commit: str) -> None:
        step, previous, log = STEPS[name], self._outcomes.get(name), LOGS / f"{name}.log"
        seed = secrets.randbelow(10**9) if step.is_seeded else None
        if previous and previous.result != "passed":
            seed = previous.first_seed  # With a new seed, the step could miss the bug that it found.
        command = ["make", name]
        if seed is not None:
            command.append(f"SEED={seed}")
        if step.short_form and not self._is_nightly:
            command.append(step.short_form)
        outcome = self._outcomes[name] = Outcome(
            result="interrupted",
            commit=commit,
            command=" ".join(command),
            first_seed=seed,
            started_at=datetime.now(UTC).isoformat(timespec="seconds"),
            machine={field: value for field, value in describe_machine(LOGS).items() if field != "commit"},
        )
        self._save()
        click.echo(f"{outcome.started_at}  {outcome.command} > {log}")
        started_s = time.monotonic()
        code = await run_logged([*step.launcher(), *command], log)
        outcome.duration_s = round(time.monotonic() - started_s)
        output = log.read_text(errors="replace")
        outcome.sample = None if code else read_sample(output)
        outcome.problems = SKIPPED.findall(output)
        if not step.has_code_of(commit):
            outcome.problems.append("the code changed while the step ran")
        outcome.result = "failed" if code else "incomplete" if outcome.problems else "passed"
        self._save()
        summary = f"  {name}: {outcome.result} after {outcome.duration_s} s"
        if outcome.sample:
            summary += f"; ran {outcome.sample}"
        click.echo("\n  ".join([summary, *outcome.problems]))

    def _save(self) -> None:
        partial = LOGS / "partial.json"
        partial.write_bytes(msgspec.json.format(msgspec.json.encode(self._outcomes)) + b"\n")
        partial.replace(self._path)


async def run_logged(command: Sequence[str], log: Path) -> int:
    """Run a command and return its exit code. Cancellation interrupts it and its children, as Ctrl-C would."""
    # The caller's options for make and pytest could shorten the step or hide its failures.
    environment = {**os.environ, "MAKEFLAGS": "", "PYTEST_ADDOPTS": PYTEST_OPTIONS, "PYTHONUNBUFFERED": "1"}
    with log.open("wb") as output:
        process = await asyncio.create_subprocess_exec(
            *command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=environment, process_group=0
        )
    try:
        return await process.wait()
    finally:
        for number in (signal.SIGINT, signal.SIGKILL):
            with suppress(ProcessLookupError, TimeoutError):
                os.killpg(process.pid, number)
                await asyncio.wait_for(process.wait(), CLEAN_UP_S)


def run_steps(steps: Sequence[str], *, is_nightly: bool) -> Qualification:
    """Run the steps until they end or the time limit passes. Raises ClickException if the tree is dirty or in use."""
    if changes := git("status", "--porcelain"):
        raise click.ClickException(f"the record names a commit, so commit or remove these changes:\n{changes}")
    LOGS.mkdir(parents=True, exist_ok=True)
    with (LOGS / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise click.ClickException("another qualification is running in this folder; wait for it to end") from None
        qualification = Qualification(is_nightly=is_nightly)
        try:
            asyncio.run(qualification.run(steps))
        except TimeoutError:
            click.echo("The time limit has passed. Run the command again for the remaining steps.")
    return qualification


@click.command()
@click.argument("steps", nargs=-1, type=click.Choice(list(STEPS)))
@click.option("--nightly", is_flag=True, help="Run the steps at full length, and leave qualification.json unchanged.")
@click.option("--status", is_flag=True, help="Run nothing, and report what qualification.json says about this code.")
def qualify(steps: tuple[str, ...], nightly: bool, status: bool) -> None:
    """Run those of the STEPS (default: all) that have not passed on this code. Exits with 1 unless they all pass."""
    steps = steps or tuple(STEPS)
    qualification = Qualification(is_nightly=False) if status else run_steps(steps, is_nightly=nightly)
    click.echo(qualification.report())
    if any(qualification.status(name) != "passed" for name in steps):
        raise SystemExit(1)


if __name__ == "__main__":
    # A shell ignores SIGINT in background jobs, and the steps would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    qualify()
