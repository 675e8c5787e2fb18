"""`horae doctor` against an in-process node: exit codes, unreachable nodes and jobs that no node can run."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.horae.cli import Horae
from tests.support.httpapi.threaded import Server

NOWHERE = "127.0.0.1:1"


@pytest.fixture(autouse=True)
def healthy(server: Server) -> None:
    server.backend.log.status_changes["disk_free_bytes"] = 2**40
    server.backend._renew(down=())


def checks(horae: Horae, *flags: str, exit_code: int) -> dict[str, dict[str, Any]]:
    return {item["check"]: item for item in json.loads(horae("doctor", *flags, exit_code=exit_code).stdout)["checks"]}


def test_exit_code_follows_the_worst_result(horae: Horae, server: Server) -> None:
    lines = horae("doctor", "-o", "table").stdout.splitlines()
    assert [line.split()[:2] for line in lines[1:3]] == [["ok", "api"], ["ok", "quorum"]]
    assert checks(horae, "--server", f"{NOWHERE},{server.address}", exit_code=4)["api"]["result"] == "warning"
    server.backend.log.status_changes["low_disks"] = ("n1",)
    assert checks(horae, exit_code=1)["disk"]["result"] == "error"
    server.backend.lose_quorum()
    found = checks(horae, exit_code=3)
    assert [found[name]["result"] for name in ("quorum", "disk", "jobs")] == ["error", "error", "skipped"]


def test_unreachable_cluster_skips_the_other_checks(horae: Horae) -> None:
    found = checks(horae, "--server", NOWHERE, exit_code=3)
    assert found.pop("api")["result"] == "error"
    assert {item["result"] for item in found.values()} == {"skipped"}


def test_node_that_advertises_the_address_of_another_is_reported(horae: Horae, server: Server) -> None:
    server.backend.add_peer("n2").open_session(server.address.removeprefix("http://"))
    assert "is the API of node n1" in checks(horae, "--jobs-max", "1", exit_code=4)["api"]["detail"]


def test_jobs_are_checked_in_pages_up_to_a_limit(horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.service.cluster.unrunnable.JOBS_CHECKED_MAX", 2)
    backend = server.backend
    for name in "abc":
        backend.create_job(name=name)
    horae("job", "pause", backend.create_job(name="paused", run_on={"gpu": "yes"}))
    job_id = backend.create_job(name="train", run_on={"gpu": "yes"})
    assert "first 4 of 5 jobs" in checks(horae, "--jobs-max", "3", exit_code=0)["jobs"]["detail"]
    detail = checks(horae, exit_code=1)["jobs"]["detail"]
    assert "1 of 5 jobs" in detail and "default/train: no live node has the tags gpu=yes" in detail
    backend.fire(job_id)
    assert "Queued runs" in checks(horae, "--jobs-max", "1", exit_code=1)["jobs"]["detail"]


def test_overdue_ticks_are_a_warning_unless_the_cluster_is_paused(horae: Horae, server: Server) -> None:
    server.backend.create_job()
    server.backend.clock.now_ms += 20_000
    found = checks(horae, exit_code=4)["jobs"]
    assert found["result"] == "warning" and "overloaded" in found["remedy"]
    horae("cluster", "pause")
    assert checks(horae, exit_code=4)["jobs"]["result"] == "ok"
