"""The run log service."""

from pathlib import Path

import msgspec
import pytest

from node.interface.errors import LogElsewhere, NotFound
from node.interface.paging import Read
from node.interface.runs import RunLog
from node.runlogs.local import LogFolder
from node.runlogs.truncated import TruncatedLog
from raftlog.base import errors as log_errors
from statemachine.model.records import Attempt, AttemptOutcome, Run
from tests.support.node.fixtures import LiveNode
from tests.support.node.jobs import job_request
from tests.support.node.leader import open_session


async def test_log_read_uses_a_read_index(idle: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """Another node may have returned a run that this node has not applied yet."""
    barrier, timeouts_s = idle.log.read_index, []

    async def noted(*, timeout_s: float = 5.0) -> int:
        timeouts_s.append(timeout_s)
        return await barrier(timeout_s=timeout_s)

    monkeypatch.setattr(idle.log, "read_index", noted)
    with pytest.raises(NotFound):
        await idle.service.logs.read("000000000000-01JDAAAAAAAAAAAAAAAAAAAAAA")
    assert len(timeouts_s) == 1


async def test_log_is_readable_without_a_quorum(idle: LiveNode, tmp_path: Path) -> None:
    created = await idle.service.jobs.create(job_request())
    run = await idle.service.jobs.run_now(created.job_id)
    LogFolder(tmp_path / "logs", bytes_max=10**9).write(run.run_id, 1, TruncatedLog(head=b"hello"))
    idle.log.cut = log_errors.OutcomeUnknown()
    assert (await idle.service.logs.read(run.run_id, attempt=1)).output == b"hello"


async def test_missing_log_is_empty_elsewhere_or_not_found(idle: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    created = await idle.service.jobs.create(job_request())
    run = await idle.service.jobs.run_now(created.job_id)
    with pytest.raises(NotFound, match="no attempt 1"):
        await idle.service.logs.read(run.run_id)
    ended = [Attempt(attempt=number + 1, node=f"n{number}", outcome=AttemptOutcome.FAILED) for number in (1, 2)]
    later = msgspec.structs.replace(run, node="n1", attempt=4, attempts=tuple(ended))
    read = (await idle.service.runs.get(run.run_id))[1]

    async def known(*_: object) -> tuple[Run, Read]:
        return later, read

    idle.log.apply([open_session("n2")])
    monkeypatch.setattr("node.service.search.history.RunHistory.get", known)
    for attempt in (2, 4):
        assert await idle.service.logs.read(run.run_id, attempt=attempt) == RunLog(attempt=attempt, output=b"")
    for requested in (None, 3):
        with pytest.raises(LogElsewhere, match="attempt 3") as elsewhere:
            await idle.service.logs.read(run.run_id, attempt=requested)
        assert elsewhere.value.node == "n2"
    with pytest.raises(NotFound, match="no attempt 1"):
        await idle.service.logs.read(run.run_id, attempt=1)
