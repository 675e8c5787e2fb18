"""Record and replay a log that pins the behaviour and the stored formats of each cluster version.

    python -m scripts.recorded_log record [--force]    record the newest version
    python -m scripts.recorded_log check VERSION       replay a recording

A recording holds encoded commands, so it does not change with the tests that it was generated from: the transcripts,
the command samples and random histories. It also describes the stored types and the limits, which a log cannot cover.
"""

import gzip
import importlib
import pkgutil
import sys
from collections.abc import Iterator, Sequence
from enum import Enum
from typing import Annotated, Any, Literal, get_args, get_origin

import click
import msgspec
from msgspec import NODEFAULT, Struct

import statemachine
from statemachine.model import limits
from statemachine.model.cluster_version import VERSION_MAX, version_of, versioned_fields
from statemachine.model.job_spec import JobRequest
from statemachine.protocol import commands as c
from statemachine.protocol.codec import Undecodable, decode_command, encode_command
from statemachine.repair.defects import RunHead
from statemachine.store.checksums import Ledger
from tests.support.paths import ROOT
from tests.support.statemachine.damage import repair_everything
from tests.support.statemachine.driver import Driver, Proposal, scratch_driver
from tests.support.statemachine.notation import parse_command
from tests.support.statemachine.random_histories import proposals, random_history
from tests.support.statemachine.samples import COMMANDS

TESTDATA = ROOT / "tests" / "statemachine" / "testdata"
HISTORY_SEEDS = range(6)
REMEDY = (
    "Nodes of two releases would disagree. Increase VERSION_MAX, declare the change with `since` or `ctx.version`, and "
    'run `make record-log` (see "Stored formats" in statemachine/DESIGN.md).'
)

Proposed = tuple[str, Sequence[c.Command]]
"""A node and the commands that it proposes as one entry."""


class Entry(Struct, array_like=True):
    """A log entry, its replies, and the digest that replicas compare after applying it."""

    node: str
    commands: list[bytes]
    replies: list[bytes]
    digest: bytes


class Recording(Struct):
    version: int
    schema: dict[str, str]
    limits: dict[str, str]
    logs: dict[str, list[Entry]]
    """Independent logs by name. Each starts from an empty state at `version`."""


def path_of(version: int) -> Any:
    return TESTDATA / f"cluster-version-{version}.msgpack.gz"


def load(version: int) -> Recording:
    return msgspec.msgpack.decode(gzip.decompress(path_of(version).read_bytes()), type=Recording)


# Replaying


def differences(recording: Recording) -> Iterator[str]:
    """Yield each way in which this build differs from the recording."""
    schema = schema_at(recording.version)
    for name in sorted(schema.keys() | recording.schema.keys()):
        if schema.get(name) != recording.schema.get(name):
            yield f"schema of {name}: was {recording.schema.get(name)}, is {schema.get(name)}"
    for name, value in _limits().items():
        if recording.limits.get(name, value) != value:
            yield f"limit {name}: was {recording.limits[name]}, is {value}"
    for name, log in recording.logs.items():
        if difference := _first_difference(recording.version, log):
            yield f"log {name}, {difference}"


def _first_difference(version: int, log: list[Entry]) -> str | None:
    with scratch_driver(version) as driver:
        for expected in log:
            actual = _apply(driver, expected.node, expected.commands)
            if actual != expected:
                tags = ", ".join(map(_name_of, expected.commands))
                if actual.replies == expected.replies:
                    return f"entry {driver.index} ({tags}): the state differs"
                return f"entry {driver.index} ({tags}): the replies were {expected.replies}, are {actual.replies}"
    return None


def _name_of(command: bytes) -> str:
    try:
        return type(decode_command(command)).__name__
    except Undecodable:
        return "undecodable"


def _apply(driver: Driver, node: str, commands: list[bytes]) -> Entry:
    driver.index += 1
    proposal = Proposal(node=node, seq=driver.index, acknowledged=driver.index - 1, commands=commands)
    with driver.environment.begin(write=True) as transaction:
        replies = driver.machine.apply(transaction, index=driver.index, proposal=proposal).replies
        return Entry(node, commands, list(replies), driver.machine.wrap(transaction).ledger.digest())


def missing_commands(recording: Recording) -> set[str]:
    """Return the command types of the recording's version that it does not contain."""
    recorded = {_name_of(data) for log in recording.logs.values() for entry in log for data in entry.commands}
    return {kind.__name__ for kind in get_args(c.AnyCommand) if version_of(kind) <= recording.version} - recorded


# The schema


def schema_at(version: int) -> dict[str, str]:
    """Describe each stored or replicated struct and each of its fields, without what is newer than `version`."""
    schema = {}
    for kind in _structs():
        if version_of(kind) > version:
            continue
        config, versioned = kind.__struct_config__, {field.name: field for field in versioned_fields(kind)}
        names = []
        for position, field in enumerate(msgspec.structs.fields(kind)):
            marked = versioned.get(field.name)
            if marked is None or marked.version <= version:
                newer = {value for value, first in marked.values.items() if first > version} if marked else set()
                default = field.default if field.default_factory is NODEFAULT else field.default_factory()
                shown = "required" if default is NODEFAULT else msgspec.json.encode(default).decode()
                schema[f"{kind.__name__}.{field.name}"] = f"{_describe(field.type, version, newer)} = {shown}"
                names.append(f"{position}:{field.name}" if config.array_like else field.name)
        code = getattr(kind, "code", None) if config.tag_field == "type" and not config.array_like else None
        schema[kind.__name__] = f"tag={config.tag} code={code} omit_defaults={config.omit_defaults} {' '.join(names)}"
    return schema


def _structs() -> Iterator[Any]:
    """Yield the state machine's structs, except those that are never replicated."""
    for module in pkgutil.walk_packages(statemachine.__path__, "statemachine."):
        if not module.name.removeprefix("statemachine.").startswith(("hints", "protocol.events", "queries", "upgrade")):
            for kind in vars(importlib.import_module(module.name)).values():
                is_own = isinstance(kind, type) and kind.__module__ == module.name
                if is_own and issubclass(kind, Struct) and kind not in (JobRequest, Ledger, RunHead):
                    yield kind


def _describe(annotation: Any, version: int, newer_values: set[str]) -> str:
    """Describe a type in a way that does not depend on the Python version."""
    origin, arguments = get_origin(annotation), get_args(annotation)
    if origin is Annotated:
        metas = [meta for meta in arguments[1:] if isinstance(meta, msgspec.Meta)]
        names = ("ge", "gt", "le", "lt", "min_length", "max_length", "pattern", "extra")
        bounds = [
            f" {name}={getattr(meta, name)}"
            for meta in metas
            for name in names
            if getattr(meta, name) not in (None, {})
        ]
        return _describe(arguments[0], version, newer_values) + "".join(bounds)
    if origin is Literal or (isinstance(annotation, type) and issubclass(annotation, Enum)):
        values = set(arguments) if origin is Literal else {member.value for member in annotation}
        return "/".join(sorted(map(str, values - newer_values)))
    if origin is None:
        return "..." if annotation is Ellipsis else str(annotation.__name__)
    parts = [_describe(part, version, newer_values) for part in arguments if version_of(part) <= version]
    return f"{origin.__name__}[{', '.join(parts)}]" if origin in (tuple, list, dict) else " | ".join(sorted(parts))


def _limits() -> dict[str, str]:
    return {
        name: str(value) for name, value in vars(limits).items() if name.isupper() and type(value) in (int, float, str)
    }


# Recording


def record(version: int) -> Recording:
    """Apply all generated logs at `version` and return the results."""
    sources = {f"transcript {path.stem}": (_transcript, path) for path in sorted(TESTDATA.glob("*.txt"))}
    sources |= {f"history {seed}": (_history, seed) for seed in HISTORY_SEEDS}
    sources |= {"samples": (_samples, False), "audited samples": (_samples, True)}
    logs = {}
    for name, (source, argument) in sources.items():
        with scratch_driver(version) as driver:
            proposed = source(driver, argument)
            logs[name] = [_apply(driver, node, [*map(encode_command, commands)]) for node, commands in proposed]
    return Recording(version, schema_at(version), _limits(), logs)


def _transcript(driver: Driver, path: Any) -> Iterator[Proposed]:
    """Yield a transcript's proposals. Its deliberate damage is left out, because that is not in the log."""
    now_ms, node, pending = 0, "n1", []
    for line in [*path.read_text().splitlines(), ""]:
        if pending and not line.startswith("> "):
            yield node, pending
            pending = []
        if line.startswith("at "):
            now_ms = int(line.removeprefix("at "))
        elif line.startswith("by "):
            node = line.removeprefix("by ")
        elif line == "> repair":
            pending += repair_everything(driver, now_ms)
        elif line.startswith("> "):
            pending.append(parse_command(line.removeprefix("> "), now_ms))


def _history(driver: Driver, seed: int) -> Iterator[Proposed]:
    for commands, node, _ in proposals(driver, random_history(seed)):
        yield node, commands


def _samples(driver: Driver, audited: bool) -> Iterator[Proposed]:
    for command in COMMANDS:
        wrapped = c.Audited(now_ms=1, caller_id="T", caller="ci", address="::1", command=encode_command(command))
        yield "n1", [wrapped if audited else command]


@click.group()
def main() -> None:
    """Record or check the log of a cluster version."""


@main.command("record")
@click.option("--force", is_flag=True, help="Replace the recording. Only for a version that was never released.")
def record_command(force: bool) -> None:
    """Record the newest cluster version."""
    path = path_of(VERSION_MAX)
    if path.exists() and not force:
        raise click.ClickException(
            f"cluster version {VERSION_MAX} is already recorded. Increase VERSION_MAX or, if no release has this "
            "version, use --force (make record-log FORCE=1)."
        )
    recording = record(VERSION_MAX)
    path.write_bytes(gzip.compress(msgspec.msgpack.encode(recording), mtime=0))
    click.echo(f"recorded {sum(map(len, recording.logs.values()))} entries in {path}")


@main.command("check")
@click.argument("version", type=int)
def check_command(version: int) -> None:
    """Replay the recording of VERSION and print the differences."""
    found = list(differences(load(version)))
    click.echo("\n".join([*found, REMEDY] if found else ["no differences"]))
    sys.exit(bool(found))


if __name__ == "__main__":
    main()
