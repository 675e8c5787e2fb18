"""Run the long checks: fixed seeds and samples for `make qualify`, or fresh seeds in full for `make nightly`."""

import asyncio
import os
import re
import secrets
import signal
import subprocess
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path

import click
import msgspec

from bench.harness.machine import describe_machine

GATE_SEED = 1
CLEAN_UP_S = 60
"""The time that an interrupted step gets to stop its nodes and remove its mounts."""
LOGS = Path("build/qualify")
RECORD = LOGS / "qualification.json"
"""It exists only if every step has passed. scripts/release requires it, and copies it to the artefacts."""
PYTEST_OPTIONS = "-rfEs --color=no -o verbosity_test_cases=1"
"""With a line per test, the log names a failure long before the step ends."""
SKIPPED = re.compile(r"^SKIPPED .*|^.*; (?:skipping .* faults|injecting only .*)$", re.MULTILINE)
"""The lines in which pytest and `horae chaos live` report what they left out."""
OWN_NETWORK = ("unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh")


class Lane(Enum):
    """Steps that run one after another. The lane ALONE runs first, and then the others side by side."""

    ALONE = auto()
    """These saturate the machine and measure delays."""
    FAULTS = auto()
    TESTS = auto()
    SIMULATIONS = auto()
    """These run at low priority, while the real nodes of the other lanes wait."""


@dataclass(frozen=True)
class Step:
    """A make target among the long checks."""

    lane: Lane
    short_form: tuple[str, ...] = ()
    """The make variables that fit the gate into an hour."""
    adds_interfaces: bool = False
    """True if it needs its own network namespace. Chromium drops its requests whenever an interface comes or goes."""

    def launcher(self) -> tuple[str, ...]:
        """Return the command that goes before `make`."""
        if self.lane is Lane.SIMULATIONS:
            return "nice", "-n", "19"
        if self.adds_interfaces and os.geteuid() == 0:
            return OWN_NETWORK
        return ()  # Without root, a step adds no interface and reports the faults that it skips.


STEPS = {
    "bench-random": Step(Lane.ALONE, ("SAMPLE=0.25",)),
    "chaos-hostile": Step(Lane.ALONE, adds_interfaces=True),
    "test-long-alone": Step(Lane.ALONE, ("SAMPLE=0.05",)),
    "test-upgrade": Step(Lane.FAULTS),
    "chaos-live": Step(Lane.FAULTS, adds_interfaces=True),
    "power-cut": Step(Lane.FAULTS, adds_interfaces=True),
    "test-kubernetes": Step(Lane.TESTS),
    "test-extended": Step(Lane.TESTS),
    "test-long-live": Step(Lane.TESTS, ("SAMPLE=0.05",)),
    "soak": Step(Lane.TESTS, ("SOAK_DURATION=30m",), adds_interfaces=True),
    "test-long-sim": Step(Lane.SIMULATIONS, ("SAMPLE=0.02",)),
    "mutants": Step(Lane.SIMULATIONS, ("SAMPLE=0.05",)),
    "fuzz": Step(Lane.SIMULATIONS, ("SAMPLE=0.1",)),
    "chaos-sim": Step(Lane.SIMULATIONS, ("SAMPLE=0.02",)),
}


class Outcome(msgspec.Struct, kw_only=True):
    command: str
    duration_s: int
    passed: bool


class Record(msgspec.Struct, kw_only=True):
    """The proof that one commit has passed the gate."""

    commit: str
    machine: dict[str, str]
    steps: list[Outcome]


def clean_commit() -> str:
    """Return the ID of the checked-out commit. Raises ClickException if the tree differs from it."""
    if changes := subprocess.check_output(["git", "status", "--porcelain"], text=True):
        raise click.ClickException(f"a qualification is of a commit, so commit or remove these changes:\n{changes}")
    return subprocess.check_output(["git", "rev-parse", "HEAD"], text=True).strip()


def run_steps(variables: Mapping[str, Sequence[str]]) -> list[Outcome]:
    """Run each named step with its make variables. Raises ClickException at the end if any has failed."""
    outcomes: list[Outcome] = []

    async def run_lane(lane: Lane) -> None:
        for name in variables:
            if STEPS[name].lane is lane:
                outcomes.append(await run_step(name, variables[name]))  # noqa: PERF401 (the lanes share the list)

    async def run_lanes() -> None:
        await run_lane(Lane.ALONE)
        async with asyncio.TaskGroup() as group:
            for lane in (Lane.FAULTS, Lane.TESTS, Lane.SIMULATIONS):
                group.create_task(run_lane(lane))

    LOGS.mkdir(parents=True, exist_ok=True)
    asyncio.run(run_lanes())
    if failed := [outcome.command for outcome in outcomes if not outcome.passed]:
        raise click.ClickException("\n  ".join([f"these steps failed; their logs are in {LOGS}:", *failed]))
    return outcomes


async def run_step(name: str, variables: Sequence[str]) -> Outcome:
    """Run a step and report its result. A step that skips a test or a fault does not pass."""
    command = ["make", name, *variables]
    log = LOGS / f"{name}.log"
    click.echo(f"{' '.join(command)} > {log}")
    started_s = time.monotonic()
    code = await run_logged([*STEPS[name].launcher(), *command], log)
    duration_s = round(time.monotonic() - started_s)
    skipped = SKIPPED.findall(log.read_text(errors="replace"))
    passed = code == 0 and not skipped
    click.echo("\n    ".join([f"  {name}: {'passed' if passed else 'FAILED'} after {duration_s} s", *skipped]))
    return Outcome(command=" ".join(command), duration_s=duration_s, passed=passed)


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


@click.group(help=__doc__)
def main() -> None:
    pass


@main.command()
def qualify() -> None:
    """Run every step in its short form, and record the commit if all of them pass."""
    commit = clean_commit()
    RECORD.unlink(missing_ok=True)
    outcomes = run_steps({name: [f"SEED={GATE_SEED}", *step.short_form] for name, step in STEPS.items()})
    if clean_commit() != commit:
        raise click.ClickException("another commit was checked out while the steps ran")
    record = Record(commit=commit, machine=describe_machine(LOGS), steps=outcomes)
    RECORD.write_bytes(msgspec.json.format(msgspec.json.encode(record)) + b"\n")
    click.echo(f"{commit} is qualified")


@main.command()
def check() -> None:
    """Fail unless the checked-out commit has passed `qualify`."""
    commit = clean_commit()
    if not RECORD.exists() or msgspec.json.decode(RECORD.read_bytes(), type=Record).commit != commit:
        raise click.ClickException(f"commit {commit} is not qualified; run `make qualify` as root (about an hour)")


@main.command()
@click.argument("steps", nargs=-1, type=click.Choice(list(STEPS)))
def nightly(steps: tuple[str, ...]) -> None:
    """Search for bugs: run the STEPS (default: all) in full, on a fresh seed."""
    seed = secrets.randbelow(10**9)
    run_steps({name: [f"SEED={seed}"] for name in steps or STEPS})


if __name__ == "__main__":
    # A shell ignores SIGINT in background jobs, and the steps would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    main()
