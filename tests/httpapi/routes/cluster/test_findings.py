"""Each fault gives its finding, and a team sees nothing of other teams or of the installation."""

import asyncio
import socket
from dataclasses import replace
from pathlib import Path
from typing import Any, get_args
from unittest.mock import AsyncMock

import msgspec
import pytest
from aiohttp.test_utils import TestClient

from horae.server.api_probe import ApiProbe
from httpapi.framework.forwarding import Peers
from httpapi.middleware.authorization import Access
from node.explain import member
from node.explain.causes import by_cause
from node.explain.cluster import check_cluster
from node.interface.cluster import ArchiveStatus
from node.interface.explanations import ClusterCode, Finding
from node.interface.responses import NodeKeysResponse
from node.session.heartbeats import Report
from node.telemetry.certificate_expiry import CertificateExpiry, CertificateFile
from raftlog.base.errors import DiskFull
from raftlog.base.interface import LinkQuality
from statemachine.model.records import Alarm, BackupStatus, DiskUsage
from statemachine.model.timekeeping import ClockJump
from statemachine.model.workers import WorkerTotals
from tests.support.httpapi.backend import JOB, Backend
from tests.support.httpapi.fixtures import send, serve
from tests.support.node.remote_workers import eventually
from tests.support.paths import ROOT

PATH = "/v1/cluster/findings"
KEYS: Any = {"version": 1, "cluster_secrets": ("a",), "encryption_keys": ("b",), "file_invalid": False}
ALARM: Any = {"node": "n2", "raised_ms": 1, "reason": "a token"}


def brief(findings: Any) -> str:
    return ", ".join(f"{one.severity} {one.code} {one.node or ''}".strip() for one in findings)


def check_pair(*arguments: Any) -> list[Finding]:
    """Check a cluster of two members, without the finding that its size alone causes."""
    return [one for one in check_cluster(*arguments) if one.code != "quorum_at_risk"]


def test_every_code_is_documented() -> None:
    page = (ROOT / "docs/runbooks/diagnose.md").read_text()
    assert [code for code in get_args(ClusterCode) if f"`{code}`" not in page] == []


async def test_faults_in_the_status(backend: Backend) -> None:
    backend.add_peer()
    view = await backend.service.cluster.status()
    cases: list[tuple[Any, Any, str]] = [
        ({}, {}, ""),
        ({"live": False}, {}, "error member_down n2"),
        ({"live": False, "role": "learner", "claims": 2, "version": "0"}, {}, "warning runs_held n2"),
        ({"draining": True}, {}, "warning node_draining n2"),
        ({"live": False, "disk_low": True}, {}, "error disk_full n2"),
        ({"slow_commit_s": 1.4}, {}, "warning disk_slow n2"),
        ({"slow_commit_s": 30}, {}, "error disk_slow n2"),
        ({"digest_matches": False}, {}, "error state_mismatch"),
        ({"timeout_scale": 3}, {}, "warning settings_differ"),
        ({"version": "0.5.0"}, {}, "warning upgrade_unfinished"),
        ({"cluster_version_max": 99}, {}, "warning upgrade_unfinished"),
        ({"keys": NodeKeysResponse(**KEYS | {"file_invalid": True})}, {}, "warning key_file_invalid n2"),
        ({"keys": NodeKeysResponse(**KEYS | {"encryption_keys": "bc"})}, {}, "warning key_rotation_unfinished"),
        ({"live": False}, {"alarms": [Alarm(**ALARM, rebuilt=False)]}, "error rebuilding n2"),
        ({}, {"alarms": [Alarm(**ALARM, rebuilt=True)]}, "warning corruption_alarm n2"),
        ({}, {"alarms": [Alarm(**ALARM, rebuilt=False)]}, "warning corruption_alarm n2"),
        (
            {"live": False, "role": "learner"},
            {"alarms": [Alarm(**ALARM, rebuilt=False)]},
            "warning corruption_alarm n2",
        ),
        ({}, {"cluster_version_held_by": ["n2"]}, "warning upgrade_unfinished"),
        ({}, {"tzdata_by_node": {"n1": "a", "n2": "b"}}, "warning settings_differ"),
        ({}, {"workers": WorkerTotals(live=2)}, "warning workers_unavailable"),
        ({}, {"workers": WorkerTotals(disconnected_claims=2)}, "warning runs_held"),
        ({}, {"clock_jump": ClockJump(offset_ms=99_000, since_ms=1, accept_ms=2)}, "error clock_jump"),
    ]
    for of_n2, of_cluster, expected in cases:
        nodes = [view.nodes[0], msgspec.structs.replace(view.nodes[1], **of_n2)]
        found = check_pair(replace(view, nodes=nodes, **of_cluster), {}, {"n1": 0})
        assert brief(found) == expected and ALARM["reason"] not in str(found)
    assert not brief(check_pair(view, {"n1": Report(settings={"a": "b"})}, {"n1": 0})), "n2 is only silent"
    for skew_ms, expected in ((400, ""), (1000, "warning clock_skew n2"), (-30_000, "error clock_skew n2")):
        assert brief(check_pair(view, {}, {"n1": 0, "n2": skew_ms, "n3": 0})) == expected


async def test_only_two_members_are_at_risk_while_all_work(backend: Backend) -> None:
    found = [brief(check_cluster(await backend.service.cluster.status(), {}, {"n1": 0}))]
    for name in ("n2", "n3", "n4"):
        backend.add_peer(name)
        found.append(brief(check_cluster(await backend.service.cluster.status(), {}, {"n1": 0})))
    assert found == ["", "warning quorum_at_risk", "", ""]


async def test_removed_member_need_not_be_reachable(backend: Backend) -> None:
    backend.log.status_changes |= {"peer_errors": {"n3": "Connection refused"}, "disk_free_bytes": 2**40}
    assert brief((await backend.service.diagnosis.get()).findings) == ""


async def test_full_disk_is_not_blamed_on_the_database_limit(
    api: TestClient, backend: Backend, monkeypatch: pytest.MonkeyPatch
) -> None:
    backend.log.status_changes |= {"low_disks": ("n1",), "disk_free_bytes": 0}
    monkeypatch.setattr(backend.log, "propose", AsyncMock(side_effect=DiskFull("low disk space on n1")))
    rejected = await api.post("/v1/jobs", json=JOB)
    texts = await rejected.text() + await (await api.get(PATH)).text()
    assert rejected.status == 507 and "disk_full" in texts
    assert "--db-max-mib" not in texts and "nearly" not in texts


async def test_local_faults(backend: Backend) -> None:
    backend.log.status_changes["disk_free_bytes"] = 2**40

    def storage(live: int = 1, file: int = 1, **archive: Any) -> Any:
        space = DiskUsage(file_bytes=file, live_bytes=live, state_bytes=1, max_bytes=10)
        return member.check_storage(backend.log.status, space, ArchiveStatus(**archive))

    def certificate(days: int) -> Any:
        expiry = CertificateExpiry(lambda: 0)
        expiry.use(CertificateFile(setting="tls-cert", path=Path("a"), expires_s=days * 86_400))
        return expiry.findings("n1")

    for found, expected in (
        (storage(), ""),
        (storage(live=9), "warning database_filling n1"),
        (storage(file=2**31), "warning database_fragmented n1"),
        (storage(files_missing=1, missing_s=14), ""),
        (storage(files_missing=3, missing_s=16), "warning archive_files_missing n1"),
        (storage(last_error="failed", lag_s=700), "warning archive_failed n1, error archive_behind n1"),
        (member.check_backups(BackupStatus(last_success_ms=0), 1, 2000), ""),
        (member.check_backups(BackupStatus(last_success_ms=0), 1, 2001), "error backup_overdue"),
        (member.check_backups(BackupStatus(), 1, 0), "warning backup_overdue"),
        (member.check_backups(BackupStatus(last_error="denied"), 1, 0), "warning backup_failed, error backup_overdue"),
        (member.check_installation("n1", 1, {}, "2099a"), "error key_missing n1, warning tzdata_outdated n1"),
        (member.check_installation("n1", 0, {"container": "refused"}, None), "warning target_type_down n1"),
        (certificate(15), ""),
        (certificate(13), "warning certificate_expiring n1"),
        (certificate(0), "error certificate_expired n1"),
    ):
        assert brief(found) == expected
    backend.not_ready, backend.log.status_changes["disk_free_bytes"] = "stalled", 1
    assert brief((await backend.service.diagnosis.get()).findings) == "error node_not_ready n1, warning disk_low n1"


async def test_api_addresses_are_probed(api: TestClient) -> None:
    addresses = {"n1": "127.0.0.1:2", "n2": f"127.0.0.1:{api.port}", "n3": "127.0.0.1:1"}
    probe = ApiProbe(Peers("n1"), lambda: addresses)
    await probe.probe()
    assert brief(probe.findings) == "warning api_unreachable n3"
    addresses = dict.fromkeys(("n1", "n2"), addresses["n2"])
    await probe.probe()
    assert brief(probe.findings) == "warning api_unreachable n2"


async def test_a_member_that_hangs_does_not_keep_the_finding_about_another(api: TestClient) -> None:
    addresses = {"n2": "127.0.0.1:1"}
    probe = ApiProbe(Peers("n1"), lambda: addresses)
    await probe.probe()
    assert brief(probe.findings) == "warning api_unreachable n2"
    with socket.create_server(("127.0.0.1", 0)) as silent:
        addresses = {"n2": f"127.0.0.1:{api.port}", "n3": f"127.0.0.1:{silent.getsockname()[1]}"}
        probing = asyncio.create_task(probe.probe())
        await eventually(lambda: not probe.findings)
        assert not probing.done()
    await probing
    assert brief(probe.findings) == "warning api_unreachable n3"


@pytest.mark.slow
async def test_application_without_workers_is_shown_only_to_its_team(api: TestClient, backend: Backend) -> None:
    target = {"type": "task", "application": "shop", "task": "mail"}
    backend.fire(await backend.create_job(team="red", target=target), is_last=True)
    backend.clock.now_ms += 11_000
    backend.add_peer()
    backend.log.status_changes["peer_errors"] = {"n2": "/etc/horae/ca.pem"}
    async with serve(backend, access=Access(requires_tokens=True)) as secured:
        for team, sees_shop, sees_path in ((None, True, True), ("red", True, False), ("blue", False, False)):
            text = await (await secured.get(PATH, headers=await backend.auth("viewer", team))).text()
            assert ("red/shop" in text, "ca.pem" in text, "peer_unreachable" in text) == (sees_shop, sees_path, True)
    line = 'horae_finding{cause="",code="no_task_worker",node="",severity="warning",team="red"} 1.0'
    assert line in await (await api.get("/metrics")).text()
    poll = {"team": "red", "worker": "w", "tasks": ["mail"], "capacity": 1, "sequence": 1}
    await send(api, "POST", "/v1/applications/shop:poll", poll)
    assert "no_task_worker" not in str(await send(api, "GET", PATH))


async def test_member_does_not_blame_the_others_for_its_own_fault(backend: Backend) -> None:
    backend.add_peer()
    view = await backend.service.cluster.status()
    lagging = Report(findings=[(code, "warning", "n2", "", None) for code in ("no_quorum", "member_lagging")])
    lagging.findings.append(("api_unreachable", "warning", "n1", "", None))
    assert brief(check_pair(view, {"n2": lagging}, {"n1": 0})) == "warning member_lagging n2"
    full = msgspec.structs.replace(view.nodes[0], disk_low=True)
    cut_off = msgspec.structs.replace(view.nodes[1], live=None, reachable=False)
    assert brief(check_cluster(replace(view, nodes=[full, cut_off]), {}, {"n1": 0})) == "error disk_full n1"
    stranded = replace(view, nodes=[view.nodes[0], cut_off], quorum=False)
    lagging = Report(findings=[(code, "error", "n1", "", None) for code in ("no_quorum", "member_lagging")])
    assert brief(check_cluster(stranded, {"n1": lagging}, {"n1": 0})) == "error no_quorum n1, error member_down n2"


async def test_lossy_link_is_measured_and_its_member_is_not_down(api: TestClient, backend: Backend) -> None:
    backend.add_peer()
    backend.log.status_changes |= {"links": {"n2": LinkQuality(loss=0.2)}, "disk_free_bytes": 2**40}
    backend.not_ready = "this node has no valid session"
    cause, consequence, _at_risk = (await send(api, "GET", PATH))["findings"]
    assert (cause["code"], cause["severity"], cause["caused_by"]) == ("link_lossy", "error", None)
    assert (consequence["caused_by"], consequence["remedy"]) == (
        {"code": "link_lossy", "node": None, "team": None},
        None,
    )
    assert 'horae_finding{cause="link_lossy",code="node_not_ready"' in await (await api.get("/metrics")).text()
    view = await backend.service.cluster.status()
    view = replace(view, nodes=[view.nodes[0], msgspec.structs.replace(view.nodes[1], live=False)])
    assert brief(check_pair(view, {"n2": Report(losses={"n1": 0.2})}, {"n1": 0})) == "warning link_lossy"


async def test_both_ends_of_a_broken_link_give_one_root_cause(backend: Backend) -> None:
    backend.add_peer()
    ends = {"n1": "n2", "n2": "n1"}
    reports = {node: Report(findings=[("peer_unreachable", "warning", peer, "", "")]) for node, peer in ends.items()}
    found = by_cause(check_pair(await backend.service.cluster.status(), reports, {"n1": 0}))
    assert [one.caused_by for one in found] == [None, found[0].key]
    reports = {node: Report(findings=[("api_unreachable", "warning", "n2", f"{node}.", "")]) for node in ("n1", "n3")}
    [one] = check_pair(await backend.service.cluster.status(), reports, {"n1": 0})
    assert one.message == "n1. n3."


async def test_person_sees_the_findings_of_all_their_teams(backend: Backend) -> None:
    for team in ("red", "green", "blue"):
        job = await backend.create_job(team=team, target={"type": "task", "application": "shop", "task": "mail"})
        backend.fire(job, is_last=True)
    backend.clock.now_ms += 11_000
    person = await backend.sign_in({"red": "viewer", "blue": "editor"})
    async with serve(backend, access=Access(requires_tokens=True)) as secured:
        for query, teams in (("", {"red", "blue"}), ("?team=red", {"red"})):
            found = (await (await secured.get(PATH + query, headers=person)).json())["findings"]
            assert {one["team"] for one in found} - {None} == teams


async def test_team_is_not_blamed_for_overdue_ticks_while_no_node_is_live(backend: Backend) -> None:
    backend.fire(await backend.create_job(team="red"))
    backend.expire_session()
    backend.clock.now_ms += 30_000
    assert [one.team for one in (await backend.service.diagnosis.get()).findings if one.code == "tick_overdue"] == [
        None
    ]


@pytest.mark.slow
async def test_overdue_ticks_of_one_team_hide_no_others(backend: Backend, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.service.cluster.diagnosis.SWEEP_ROWS_MAX", 3)
    task, jobs = {"type": "task", "application": "shop", "task": "mail"}, {}
    for number, team in enumerate(["red"] * 7 + ["not-fired", "blue"]):
        jobs[team] = await backend.create_job(name=f"j{number}", team=team, target=task)
        if team != "not-fired":
            backend.fire(jobs[team])
    backend.clock.now_ms += 30 * 86_400_000

    async def overdue() -> set[str | None]:
        return {one.team for one in (await backend.service.diagnosis.get()).findings if one.code == "tick_overdue"}

    assert [await overdue() for _ in range(6)][2:] == [{"red", "blue", None}] * 4
    await backend.service.jobs.delete(jobs["not-fired"])
    assert await overdue() == {"red", "blue"}
