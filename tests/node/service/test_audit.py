"""The audit log service."""

from collections.abc import Iterator

import pytest

from node.interface.access import CALLER, Caller
from node.interface.errors import NotFound
from node.policy.resources import TeamRequest
from node.service.audit import AuditFilter
from node.service.tokens import TokenRequest
from tests.support.node.fixtures import LiveNode
from tests.support.node.jobs import job_request


@pytest.fixture
def caller() -> Iterator[Caller]:
    one = Caller(caller_id="T1", name="ci", role="admin", address="10.0.0.9")
    before = CALLER.set(one)
    yield one
    CALLER.reset(before)


async def test_entry_records_the_caller_and_versions(idle: LiveNode, caller: Caller) -> None:
    CALLER.set(caller)
    created = await idle.service.jobs.create(job_request(team="red"))
    await idle.service.jobs.pause(created.job_id)
    page = await idle.service.audit.list()
    assert [(item.verb, item.about, item.version_before, item.version_after) for item in page.items] == [
        ("pause_job", created.job_id, 1, 2),
        ("create_job", created.job_id, None, 1),
    ]
    assert {(item.caller_id, item.caller, item.address, item.team, item.code) for item in page.items} == {
        ("T1", "ci", "10.0.0.9", "red", "ok")
    }


async def test_change_without_a_caller_is_not_audited(idle: LiveNode) -> None:
    await idle.service.jobs.create(job_request())
    assert list((await idle.service.audit.list()).items) == []


async def test_rejected_change_is_audited(idle: LiveNode, caller: Caller) -> None:
    CALLER.set(caller)
    with pytest.raises(NotFound):
        await idle.service.teams.delete("red")
    [entry] = (await idle.service.audit.list()).items
    assert (entry.verb, entry.about, entry.code) == ("reset_team", "red", "unknown_team")


async def test_backup_is_audited(idle: LiveNode, caller: Caller) -> None:
    CALLER.set(caller)
    async for _ in idle.service.cluster.backup():
        pass
    assert [item.code for item in (await idle.service.audit.list()).items] == ["ok", "started"]


async def test_entry_does_not_contain_the_token_value(idle: LiveNode, caller: Caller) -> None:
    CALLER.set(caller)
    created = await idle.service.tokens.create(TokenRequest(name="ci", role="viewer"))
    [entry] = (await idle.service.audit.list()).items
    assert (entry.about, entry.name) == (created.token.token_id, "ci")
    assert created.text not in repr(entry)


async def test_each_filter_field_is_applied(idle: LiveNode, caller: Caller) -> None:
    CALLER.set(caller)
    await idle.service.teams.put("a", TeamRequest())
    [entry] = (await idle.service.audit.list()).items
    fits = [{"team": "a"}, {"caller_id": "T1"}, {"verb": "put_team"}, {"about": "a"}, {"from_ms": entry.at_ms}]
    fits_not = [{"team": "b"}, {"caller_id": "T2"}, {"verb": "x"}, {"about": "b"}, {"from_ms": entry.at_ms + 1}]
    fits_not.append({"to_ms": entry.at_ms})
    assert all(AuditFilter(**item).fits(entry) for item in fits)  # type: ignore[arg-type]
    assert not any(AuditFilter(**item).fits(entry) for item in fits_not)  # type: ignore[arg-type]
