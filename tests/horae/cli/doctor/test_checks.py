"""Each check of `horae doctor` passes on the diagnostics of two healthy nodes, and fails when they show a fault."""

from __future__ import annotations

from typing import Any

import pytest

from horae.cli.doctor.checks import CHECKS, GIB, LOAD_REMEDY, OVERLOAD_REMEDY, Facts, run_checks
from tests.support.httpapi.fixtures import Pair, api, backend, pair  # noqa: F401

pytestmark = pytest.mark.slow

NOW_S = 1_800_000_000.0
KEYS = {"version": 1, "cluster_secrets": ["a"], "encryption_keys": ["b"], "file_invalid": False}
ALARM = {"node": "n2", "raised_at": "2027-01-15T08:00:00.000Z", "reason": "bad checksum", "rebuilt": False}
JUMP = {"offset_s": -3600.0, "since_at": "2027-01-15T08:00:00.000Z", "accept_at": "2027-01-15T08:05:00.000Z"}
N1, N2 = "reports.n1", "reports.n2"
N2_SEEN = "reports.n1.status.nodes.1"
REMOVED = {f"{N2_SEEN}.node": "n3", f"{N2_SEEN}.role": "learner", f"{N2_SEEN}.live": False}
BACKUPS = "reports.n1.status.backups"
HOURLY = {f"{BACKUPS}.interval_s": 3600, f"{BACKUPS}.last_success_at": "2027-01-15T07:00:00.000Z"}

# (check, result, a part of its detail or remedy, changes to the diagnostics by path)
UNREACHABLE = {"node": "w1", "team": "t", "target": "host a", "targets": 3, "reached_by": "n1", "error": "refused"} | {
    "last_at": "2026-11-30T01:00:00.000Z"
}
CASES: list[tuple[str, str, str, dict[str, Any]]] = [
    ("api", "warning", "n1 cannot call n3", {"errors": {"n3": "cannot connect"}}),
    ("api", "warning", "firewall", {"errors": {"n3": "timed out"}}),
    ("api", "warning", LOAD_REMEDY, {"errors": {"n2": "timed out"}}),
    ("quorum", "error", LOAD_REMEDY, {f"{N1}.status.quorum": False}),
    ("nodes", "error", LOAD_REMEDY, {f"{N2}.not_ready": "this node is catching up with the leader"}),
    ("nodes", "error", LOAD_REMEDY, {f"{N2}.not_ready": "this node has no valid session"}),
    ("nodes", "error", LOAD_REMEDY, {f"{N2_SEEN}.node": "n3", f"{N2_SEEN}.live": False}),
    ("quorum", "error", "node n2", {f"{N2}.status.quorum": False}),
    ("quorum", "error", "different clusters", {f"{N1}.status.cluster_id": "a", f"{N2}.status.cluster_id": "b"}),
    ("digests", "skipped", "clusters", {f"{N1}.status.cluster_id": "a", f"{N2}.status.cluster_id": "b"}),
    ("quorum", "warning", "1 of 2", {f"{N2_SEEN}.reachable": False}),
    ("nodes", "error", "stalled", {f"{N2}.not_ready": "scheduling has stalled"}),
    ("nodes", "error", "n3 is down", {f"{N2_SEEN}.node": "n3", f"{N2_SEEN}.reachable": False}),
    ("nodes", "ok", "", {f"{N2_SEEN}.node": "w1", f"{N2_SEEN}.role": "worker", f"{N2_SEEN}.live": False}),
    ("nodes", "warning", "n3 is down and holds 2 runs", REMOVED | {f"{N2_SEEN}.claims": 2}),
    ("versions", "ok", "", REMOVED | {f"{N2_SEEN}.version": "0.0.1"}),
    ("nodes", "warning", "n2 is draining", {f"{N2_SEEN}.draining": True}),
    ("workers", "warning", "2 of 2", {f"{N1}.status.workers.live": 2}),
    ("raft", "warning", "1 on n1, 3 on n2", {f"{N2_SEEN}.timeout_scale": 3}),
    ("raft", "warning", "expired", {f"{N2_SEEN}.connection_error": "certificate has expired"}),
    ("versions", "warning", "9.0.0 (n2)", {f"{N2_SEEN}.version": "9.0.0"}),
    ("versions", "warning", "supported by n2", {f"{N2_SEEN}.cluster_version_max": 99}),
    ("versions", "warning", "is held at", {f"{N1}.status.cluster_version_held_by": ["n2"]}),
    ("versions", "warning", "2020a (n2)", {f"{N2}.status.tzdata": "2020a"}),
    ("versions", "warning", "2099a is installed", {f"{N2}.status.tzdata_after_restart": "2099a"}),
    ("clocks", "warning", "n2 is 1.0 s ahead", {f"{N2}.clock_s": NOW_S + 1}),
    ("clocks", "error", "n2 is 30.0 s ahead", {f"{N2}.clock_s": NOW_S + 30}),
    ("clocks", "error", "jumped 3,600 s back", {f"{N1}.status.clock_jump": JUMP}),
    ("clocks", "ok", "", {f"{N2}.clock_s": NOW_S + 1, f"{N2}.clock_error_s": 0.9}),
    ("disk", "warning", "n2 has only 512 MiB", {f"{N2}.status.disk_free_bytes": GIB // 2}),
    ("disk", "warning", "n2 is slow: the two syncs of a commit take 1.40 s", {f"{N2_SEEN}.slow_commit_s": 1.4}),
    ("disk", "error", "n2 is stalling", {f"{N2_SEEN}.slow_commit_s": 30.0}),
    ("quorum", "error", "disk of n2", {f"{N1}.status.quorum": False, f"{N2_SEEN}.slow_commit_s": 30.0}),
    ("disk", "error", "n2", {f"{N2_SEEN}.disk_low": True}),
    ("database", "warning", "90% full", {f"{N2}.status.database": {"file_bytes": 9, "live_bytes": 9, "max_bytes": 10}}),
    ("database", "warning", "unused", {f"{N2}.status.database.file_bytes": 2 * GIB}),
    ("sso", "warning", "n2 cannot use", {f"{N2}.sso": [{"issuer": "i", "problem": "down", "config_digest": "1"}]}),
    ("sso", "warning", "differs", {f"{N2}.sso": [{"issuer": "i", "problem": None, "config_digest": "1"}]}),
    ("certificates", "warning", "tls-ca of n2", {f"{N2}.certificates": {"tls-ca": NOW_S + 13 * 86_400}}),
    ("certificates", "error", "tls-cert of n2", {f"{N2}.certificates": {"tls-cert": NOW_S - 1}}),
    ("digests", "error", "n2 differs", {f"{N2_SEEN}.digest_matches": False}),
    ("alarms", "error", "bad checksum", {f"{N1}.status.alarms": [ALARM]}),
    ("alarms", "warning", "was rebuilt", {f"{N1}.status.alarms": [ALARM | {"rebuilt": True}]}),
    ("archive", "warning", "n2 lacks 3", {f"{N2}.status.archive.files_missing": 3}),
    ("archive", "warning", "no space", {f"{N1}.status.archive.last_error": "failed to archive runs: no space"}),
    ("archive", "error", "behind", {f"{N1}.status.archive.lag_s": 700}),
    ("backups", "ok", "07:00", HOURLY),
    ("backups", "error", "two intervals", HOURLY | {f"{BACKUPS}.interval_s": 1700}),
    ("backups", "warning", "denied", HOURLY | {f"{BACKUPS}.last_error": "access denied"}),
    ("backups", "warning", "yet", {f"{BACKUPS}.interval_s": 3600}),
    ("keys", "error", "n2 lacks", {f"{N2}.status.keys.secrets_without_key": 1}),
    ("keys", "warning", "unfinished", {f"{N2_SEEN}.keys": KEYS | {"encryption_keys": ["b", "c"]}}),
    ("keys", "warning", "invalid", {f"{N2_SEEN}.keys": KEYS | {"file_invalid": True}}),
    ("keys", "warning", "2 (n2)", {f"{N1}.status.nodes.0.keys": KEYS, f"{N2_SEEN}.keys": KEYS | {"version": 2}}),
    ("egress", "warning", "w1 cannot reach host a and 2 more of team t", {f"{N1}.status.unreachable": [UNREACHABLE]}),
    ("pause", "warning", "repairs", {f"{N1}.status.pause": {"since_at": "noon", "reason": "repairs"}}),
]


def change(document: Any, path: str, value: Any) -> None:
    *parents, last = path.split(".")
    for name in parents:
        document = document[int(name) if isinstance(document, list) else name]
    assert last in document, path
    document[last] = value


@pytest.mark.parametrize(("check", "result", "detail", "changes"), CASES)
async def test_check(pair: Pair, check: str, result: str, detail: str, changes: dict[str, Any]) -> None:  # noqa: F811
    for client in pair.clients.values():
        await client.get("/v1/cluster")  # Confirm the quorum, as a running node does every second.
    diagnostics = await (await pair.clients["n1"].get("/v1/cluster/diagnostics")).json()
    for report in diagnostics["reports"].values():
        report.update(clock_s=NOW_S, clock_error_s=0.0)
        report["status"]["disk_free_bytes"] = 2 * GIB
    jobs = await (await pair.clients["n1"].get("/v1/cluster/unrunnable-jobs")).json()
    overview = await (await pair.clients["n1"].get("/v1/overview")).json()
    facts = Facts(diagnostics={"n1": diagnostics}, jobs=jobs, overview=overview)
    assert [item for item in run_checks(facts) if item.result not in ("ok", "skipped")] == []
    for path, value in changes.items():
        change(diagnostics, path, value)
    [finding] = [item for item in run_checks(facts) if item.check == check]
    assert finding.result == result
    assert detail in f"{finding.detail} {finding.remedy}"
    assert (finding.remedy is None) == (result in ("ok", "skipped"))


def test_raft_check_does_not_pass_while_a_server_is_missing() -> None:
    assert next(CHECKS["raft"](Facts(server_errors={"n2: 503": "Read its log."}))).result == "skipped"


def test_notifications_check_names_a_job_whose_destination_fails() -> None:
    failing = [{"team": "billing", "job_name": "report", "error": "HTTP 404"}]
    notes = [
        next(CHECKS["notifications"](Facts(overview={"failing_destinations": found}))) for found in (failing, [], None)
    ]
    assert [note.result for note in notes] == ["warning", "ok", "skipped"]
    assert "billing/report" in notes[0].detail and "HTTP 404" in notes[0].detail


def test_every_check_has_a_failing_case() -> None:
    elsewhere = {"jobs", "notifications"}  # in test_command.py, and above
    assert {check for check, result, _, _ in CASES if result != "ok"} == set(CHECKS) - elsewhere


def test_wrong_next_ticks_are_an_error() -> None:
    jobs = {"checked": 5, "next_cursor": None, "unrunnable": 0, "queued_runs": 0, "examples": [], "wrong_next_ticks": 3}
    note = next(CHECKS["jobs"](Facts(jobs=jobs)))
    assert (note.result, note.detail[-1]) == ("error", "3")


@pytest.mark.parametrize(
    ("changes", "result", "text"),
    [
        ({"jobs.failing": 2}, "ok", "--health failing"),
        ({"jobs.late": 2}, "warning", "--health late"),
        ({"intervals.-2.start_delay_p50_ms": 30_000}, "warning", OVERLOAD_REMEDY),
        ({"intervals.-3.start_delay_p50_ms": 30_000}, "ok", ""),
    ],
)
async def test_jobs_check_reads_the_overview(api: Any, changes: dict[str, Any], result: str, text: str) -> None:  # noqa: F811
    jobs, overview = [await (await api.get(f"/v1/{path}")).json() for path in ("cluster/unrunnable-jobs", "overview")]
    for path, value in changes.items():
        change(overview, path, value)
    note = next(CHECKS["jobs"](Facts(jobs=jobs, overview=overview)))
    assert note.result == result
    assert text in note.detail + note.remedy
