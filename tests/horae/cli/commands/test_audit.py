"""`horae audit`."""

from __future__ import annotations

import json

from node.interface import AuditEntry
from tests.horae.cli.test_calls import Horae, Server, horae, server
from tests.support.httpapi.twin import NOW_MS

__all__ = ["horae", "server"]


def change(number: int, **more: object) -> AuditEntry:
    known = {"at_ms": NOW_MS + number, "caller_id": "T1", "caller": "ci", "address": "::1", "verb": "put_job"}
    return AuditEntry(number=number, **(known | {"about": "A", "team": "red"} | more))  # type: ignore[arg-type]


def numbers(horae: Horae, *words: str) -> list[int]:
    return [one["number"] for one in json.loads(horae("audit", *words).stdout)["items"]]


def test_changes_are_found_by_what_is_asked(horae: Horae, server: Server) -> None:
    server.twin.changes = [
        change(1, caller_id="T2"),
        change(2, team="blue"),
        change(3, verb="delete_job"),
        change(4, about="B"),
        change(5, at_ms=NOW_MS + 60_000),
    ]
    assert numbers(horae) == [5, 4, 3, 2, 1]
    assert numbers(horae, "--caller", "T2") == [1]
    assert numbers(horae, "--team", "blue") == [2]
    assert numbers(horae, "--verb", "delete_job") == [3]
    assert numbers(horae, "--about", "B") == [4]
    assert numbers(horae, "--from", "2026-11-30T01:01:00Z") == [5]
    assert numbers(horae, "--to", "2026-11-30T01:01:00Z", "--about", "A") == [3, 2, 1]


def test_pages_and_all_of_them(horae: Horae, server: Server) -> None:
    server.twin.changes = [change(number) for number in range(1, 6)]
    page = json.loads(horae("audit", "--limit", "2").stdout)
    assert [one["number"] for one in page["items"]] == [5, 4]
    assert numbers(horae, "--limit", "2", "--cursor", page["next_cursor"]) == [3, 2]
    assert numbers(horae, "--all") == [5, 4, 3, 2, 1]
    assert "more: --cursor" in horae("audit", "--limit", "2", "-o", "table").stdout


def test_people_see_who_did_what_to_what(horae: Horae, server: Server) -> None:
    server.twin.changes = [change(1, name="nightly", version_before=1, version_after=2)]
    head, row = horae("audit", "-o", "table").stdout.splitlines()
    assert head.split() == ["AT", "WHO", "VERB", "ABOUT", "TEAM", "VERSION", "OUTCOME", "FROM", "CALLER"]
    assert "ci" in row
    assert "put_job" in row
    assert "nightly" in row
    assert "1 → 2" in row
