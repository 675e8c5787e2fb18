"""The audit stream, from a real state to real files and pipes."""

import asyncio
import json
import os
import resource
import socket
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from horae.server import audit_stream
from horae.server.audit_stream import NODE_LOG, POSITION_NAME, AuditStream, check_destination
from node.base.config import ConfigError
from statemachine.access import audit_retention
from statemachine.model.records import Secret
from statemachine.protocol import commands as c
from statemachine.protocol.codec import encode_command
from tests.support.statemachine.driver import NOW_MS, Driver, put_job, scratch_driver

NOTE = c.NoteAction(now_ms=NOW_MS, verb="backup")


class Member:
    """A state and its stream."""

    def __init__(self, driver: Driver, folder: Path) -> None:
        self.driver, self.folder, self.file = driver, folder, folder / "audit.jsonl"
        self.cluster, self.now_s = "c1", 0.0
        self.start()

    def start(self, destination: Path | None = None) -> None:
        reader = self.driver.reader
        self.stream = AuditStream(
            destination or self.file, self.folder, reader, lambda: self.cluster, lambda: self.now_s
        )

    async def record(self, *commands: c.Command) -> None:
        record(self.driver, *commands)
        await self.stream.catch_up()

    def metric(self, name: str) -> float:
        lines = self.stream.metrics_text().decode().splitlines()
        return next(float(line.split()[1]) for line in lines if line.startswith(f"horae_audit_stream_{name} "))


def record(driver: Driver, *commands: c.Command) -> None:
    caller = {"caller_id": "T", "caller": "ci", "address": "::1"}
    driver.apply(*(c.Audited(now_ms=NOW_MS, command=encode_command(command), **caller) for command in commands))


def numbers(data: bytes) -> list[Any]:
    """Return each line's number, or the range of a gap."""
    return [line.get("number") or (line["first"], line["last"]) for line in map(json.loads, data.splitlines())]


@pytest.fixture
def member(tmp_path: Path) -> Iterator[Member]:
    with scratch_driver() as driver:
        yield Member(driver, tmp_path)


async def test_an_entry_is_one_json_line_without_secrets(member: Member) -> None:
    secret = c.PutSecret(now_ms=NOW_MS, secret=Secret(team="t", name="k", sealed=b"hunter2"), expected_version=0)
    await member.record(put_job("A", name="a", args=b'"hunter2"'), secret, put_job("B", name='x\n{"number": 9}'))
    assert json.loads(member.file.read_text().splitlines()[0]) == {
        "type": "audit",
        "cluster": "c1",
        "number": 1,
        "at": "1970-01-01T00:16:40.000Z",
        "outcome": "ok",
        "caller": "T",
        "caller_name": "ci",
        "actor": "token:*/ci",
        "action": "create_job",
        "address": "::1",
        "verb": "put_job",
        "about": "A",
        "name": "a",
        "team": "t",
        "version_before": None,
        "version_after": 1,
    }
    assert numbers(member.file.read_bytes()) == [1, 2, 3]
    assert "hunter2" not in member.file.read_text()
    assert member.file.stat().st_mode & 0o777 == 0o600


async def test_a_restart_continues_after_the_last_entry(member: Member, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit_stream, "BATCH_ENTRIES_MAX", 2)
    await member.record(NOTE)
    member.cluster = ""
    member.start()
    await member.record(NOTE, NOTE)
    member.cluster = "c1"
    await member.record(NOTE, NOTE)
    assert numbers(member.file.read_bytes()) == [1, 2, 3, 4, 5]


async def test_a_torn_line_and_a_lost_position_repeat_entries(member: Member) -> None:
    await member.record(NOTE, NOTE)
    member.file.write_bytes(member.file.read_bytes()[:-10])
    (member.folder / POSITION_NAME).write_bytes(b"\xff")
    member.start()
    await member.stream.catch_up()
    assert numbers(member.file.read_bytes().split(b"\n", 2)[2]) == [1, 2]


async def test_a_restored_cluster_is_streamed_from_its_first_entry(member: Member) -> None:
    await member.record(NOTE, NOTE)
    member.cluster = "c2"
    member.start()
    await member.record(NOTE)
    assert numbers(member.file.read_bytes()) == [1, 2, 1, 2, 3]


@pytest.mark.slow
@pytest.mark.parametrize("rotation", ["rename", "delete", "truncate"])
async def test_rotation_needs_no_signal(member: Member, rotation: str) -> None:
    await member.record(NOTE)
    if rotation == "rename":
        member.file.rename(member.folder / "audit.jsonl.1")
    elif rotation == "delete":
        member.file.unlink()
    else:
        os.truncate(member.file, 0)
    await member.record(NOTE)
    assert numbers(member.file.read_bytes()) == [2]


async def test_a_full_disk_is_reported_once_and_loses_nothing(member: Member, caplog: pytest.LogCaptureFixture) -> None:
    member.file.symlink_to("/dev/full")
    member.now_s = 90.0
    await member.record(NOTE)
    await member.record(NOTE)
    assert [item.levelname for item in caplog.records] == ["ERROR"] and str(member.file) in caplog.text
    assert member.metric("lag_seconds") == 90
    member.file.unlink()
    await member.stream.catch_up()
    assert (numbers(member.file.read_bytes()), member.metric("lag_seconds")) == ([1, 2], 0)


async def test_a_partial_write_is_completed(member: Member) -> None:
    start = 1 << 32  # The size limit applies to the whole process, so it must be above that of any other file.
    with member.file.open("wb") as sparse:
        sparse.seek(start - 1)
        sparse.write(b"\n")
    record(member.driver, NOTE, NOTE, NOTE)
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (start + 300, limits[1]))
    try:
        await member.stream.catch_up()
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert member.file.stat().st_size == start + 300
    await member.stream.catch_up()
    with member.file.open("rb") as sparse:
        sparse.seek(start)
        assert numbers(sparse.read()) == [1, 2, 3]
    member.file.unlink()


async def test_a_hung_write_blocks_neither_the_loop_nor_shutdown(
    member: Member, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    os.mkfifo(member.file)  # Opening it blocks until there is a reader.
    member.now_s = 90.0
    with monkeypatch.context() as patch:
        patch.setattr(audit_stream, "STALLED_S", 0.01)
        await member.record(NOTE)
    assert [item.levelname for item in caplog.records] == ["ERROR"] and member.metric("lag_seconds") == 90
    monkeypatch.setattr(audit_stream, "CLOSE_S", 0.01)
    await member.stream.close()
    reader = os.open(member.file, os.O_RDONLY | os.O_NONBLOCK)
    await member.record(NOTE)
    assert numbers(os.read(reader, 4096)) == [1, 2]
    os.close(reader)


async def test_a_snapshot_is_streamed_and_its_removed_entries_are_a_gap(
    member: Member, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    for name, value in {"DAILY_MAX": 4, "CALLER_DAILY_MIN": 1, "OVERFLOW_MAX": 2}.items():
        monkeypatch.setattr(audit_retention, f"AUDIT_{name}", value)
    await member.record(NOTE)
    with scratch_driver() as leader:
        record(leader, *[NOTE] * 9)
        snapshot = leader.machine.open_snapshot()
        with member.driver.environment.begin(write=True) as transaction:
            assert member.driver.machine.receive(transaction, snapshot.read(b"", 1 << 20).data)
            assert member.driver.machine.install(transaction, index=snapshot.index)
        snapshot.close()
    await member.stream.catch_up()
    assert numbers(member.file.read_bytes()) == [1, 2, (3, 7), 8, 9]
    assert ([item.levelname for item in caplog.records], member.metric("missed_total")) == (["WARNING"], 5)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["pipe", "socket"])
async def test_a_slow_reader_of_the_nodes_log_leaves_room_for_other_messages(
    member: Member, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    reading, writing = os.pipe() if kind == "pipe" else [end.detach() for end in socket.socketpair()]
    with os.fdopen(reading, "rb") as reader, os.fdopen(writing, "w") as log:
        monkeypatch.setattr(sys, "stderr", log)
        member.start(NODE_LOG)
        with monkeypatch.context() as patch:
            patch.setattr(audit_stream, "STALLED_S", 0.1)
            await member.record(*[NOTE] * 1500)
        os.set_blocking(writing, False)
        os.write(writing, b'{"number": -1}\n')
        os.set_blocking(writing, True)
        data = await asyncio.to_thread(lambda: b"".join(reader.readline() for _ in range(1501)))
        await member.stream.catch_up()
    assert [number for number in numbers(data) if number > 0] == list(range(1, 1501))


def test_a_missing_folder_is_a_configuration_error(tmp_path: Path) -> None:
    for usable in (None, NODE_LOG, tmp_path / "new.jsonl"):
        check_destination(usable)
    with pytest.raises(ConfigError, match="audit-log"):
        check_destination(tmp_path / "missing" / "audit.jsonl")
