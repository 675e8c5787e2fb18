"""Tests for `horae audit`."""

import json

import pytest

from statemachine.protocol.commands import DeleteJob
from tests.support.horae.cli import Horae
from tests.support.httpapi.backend import NOW_MS
from tests.support.httpapi.threaded import Server


def numbers(horae: Horae, *words: str) -> list[int]:
    return [item["number"] for item in json.loads(horae("audit", *words).stdout)["items"]]


@pytest.mark.slow
def test_audit_filters_select_entries(horae: Horae, server: Server) -> None:
    backend = server.backend
    backend.audit_put_job("A", "T2")
    backend.audit_put_job("C", team="blue")
    backend.audit(DeleteJob(now_ms=NOW_MS, job_id="A"))
    backend.audit_put_job("B")
    backend.set_time(NOW_MS + 60_000)
    backend.audit_put_job("D")
    assert numbers(horae) == [5, 4, 3, 2, 1]
    assert numbers(horae, "--caller", "T2") == [1]
    assert numbers(horae, "--team", "blue") == [2]
    assert numbers(horae, "--verb", "delete_job") == [3]
    assert numbers(horae, "--about", "B") == [4]
    assert numbers(horae, "--from", "2026-11-30T01:01:00Z") == [5]
    assert numbers(horae, "--to", "2026-11-30T01:01:00Z", "--about", "A") == [3, 1]
    assert numbers(horae, "--to", "2026-11-30T01:01:00Z") == [4, 3, 2, 1]


@pytest.mark.slow
def test_audit_is_paginated(horae: Horae, server: Server) -> None:
    for job_id in "ABCDE":
        server.backend.audit_put_job(job_id)
    page = json.loads(horae("audit", "--limit", "2").stdout)
    assert [item["number"] for item in page["items"]] == [5, 4]
    assert numbers(horae, "--limit", "2", "--cursor", page["next_cursor"]) == [3, 2]
    assert numbers(horae, "--all") == [5, 4, 3, 2, 1]
    assert "--cursor" in horae("audit", "--limit", "2", "-o", "table").stdout


def test_audit_table_shows_caller_operation_and_resource(horae: Horae, server: Server) -> None:
    for version in (1, 2):
        server.backend.audit_put_job("A", name="nightly", version=version)
    head, row, _ = horae("audit", "-o", "table").stdout.splitlines()
    assert " ".join(head.split()) == "TIME CALLER ACTION RESOURCE TEAM VERSION OUTCOME ADDRESS CALLER ID"
    assert "token:*/ci" in row
    assert "update_job" in row
    assert "nightly" in row
    assert "1 → 2" in row
