"""Who changed what, through the real service: what is asked for by somebody is recorded, and nothing else is."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from node.interface import CALLER, AuditFilter, Caller, Malformed, PreconditionFailed, TeamRequest, TokenRequest
from node.service.core import audit
from tests.support.node.fixtures import LiveNode
from tests.support.node.jobs import draft


@pytest.fixture
def caller() -> Iterator[Caller]:
    one = Caller(caller_id="T1", name="ci", role="admin", address="10.0.0.9")
    before = CALLER.set(one)
    yield one
    CALLER.reset(before)


async def test_a_change_says_who_made_it(idle: LiveNode, caller: Caller) -> None:
    CALLER.set(caller)
    made = await idle.service.create_job(draft(team="red"))
    await idle.service.pause_job(made.job_id)
    page = await idle.service.audit()
    assert [(one.verb, one.about, one.version_before, one.version_after) for one in page.items] == [
        ("pause_job", made.job_id, 1, 2),
        ("put_job", made.job_id, None, 1),
    ]
    assert {(one.caller_id, one.caller, one.address, one.team, one.code) for one in page.items} == {
        ("T1", "ci", "10.0.0.9", "red", "ok")
    }


async def test_what_nobody_asked_for_is_not_recorded(idle: LiveNode) -> None:
    await idle.service.create_job(draft())
    assert list((await idle.service.audit()).items) == []


async def test_what_the_cluster_refused_is_recorded(idle: LiveNode, caller: Caller) -> None:
    CALLER.set(caller)
    with pytest.raises(PreconditionFailed):
        await idle.service.put_team("red", TeamRequest(), expected_version=7)
    [entry] = (await idle.service.audit()).items
    assert (entry.verb, entry.about, entry.code) == ("put_team", "red", "version_conflict")


async def test_what_is_done_beside_the_log_is_recorded(idle: LiveNode, caller: Caller) -> None:
    CALLER.set(caller)
    async for _ in idle.service.backup():
        pass
    assert [one.verb for one in (await idle.service.audit()).items] == ["backup"]


async def test_no_token_is_in_a_record(idle: LiveNode, caller: Caller) -> None:
    CALLER.set(caller)
    made = await idle.service.create_token(TokenRequest(name="ci", role="viewer"))
    [entry] = (await idle.service.audit()).items
    assert (entry.about, entry.name) == (made.token.token_id, "ci")
    assert made.text not in repr(entry)


async def test_changes_are_found_and_read_page_after_page(
    idle: LiveNode, caller: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    CALLER.set(caller)
    for name in ("a", "b", "a", "c", "a"):
        await idle.service.put_team(name, TeamRequest())
    monkeypatch.setattr(audit, "SCAN_MAX", 2)
    found, cursor = [], None
    while True:
        page = await idle.service.audit(where=AuditFilter(team="a"), limit=1, cursor=cursor)
        found += [one.version_after for one in page.items]
        cursor = page.next_cursor
        if cursor is None:
            break
    assert found == [3, 2, 1]
    with pytest.raises(Malformed):
        await idle.service.audit(cursor="x")


async def test_each_filter_counts(idle: LiveNode, caller: Caller) -> None:
    CALLER.set(caller)
    await idle.service.put_team("a", TeamRequest())
    [entry] = (await idle.service.audit()).items
    fits = [{"team": "a"}, {"caller_id": "T1"}, {"verb": "put_team"}, {"about": "a"}, {"from_ms": entry.at_ms}]
    fits_not = [{"team": "b"}, {"caller_id": "T2"}, {"verb": "x"}, {"about": "b"}, {"from_ms": entry.at_ms + 1}]
    fits_not.append({"to_ms": entry.at_ms})
    assert all(AuditFilter(**one).fits(entry) for one in fits)  # type: ignore[arg-type]
    assert not any(AuditFilter(**one).fits(entry) for one in fits_not)  # type: ignore[arg-type]
