"""The data directories and the backup of every released format open whole, and their work goes on.

Each is opened once, by real nodes, and the tests read the record of what happened.
"""

import asyncio
import base64
import copy
import hmac
import json

import pytest

from bench.harness.api import Json
from node.base.clock import unix_ms
from tests.support.upgrade.comparison import changes, differences
from tests.support.upgrade.data_sets import NAMES, DataSet
from tests.support.upgrade.reopening import Reopened, reopen_backup, reopen_directories, searches_for

OPENERS = {"directories": reopen_directories, "backup": reopen_backup}
JOB = r"/v1/jobs/\w+"
RUN = r"/v1/runs/[\w-]+"
DAMAGE = {"corruption_alarm", "state_mismatch", "rebuilding", "quarantined", "wrong_next_tick", "key_missing"}
"""The findings of `horae doctor` that would show a faulty conversion."""

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module", params=[(name, source) for name in NAMES for source in OPENERS], ids="-".join)
def reopened(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Reopened:
    name, source = request.param
    return asyncio.run(OPENERS[source](DataSet(name), tmp_path_factory.mktemp(name)))


def names_of(jobs: list[Json]) -> set[str]:
    return {job["name"] for job in jobs}


def test_directories_keep_the_cluster_id_and_a_restore_changes_it(reopened: Reopened) -> None:
    is_kept = reopened.status["cluster_id"] == reopened.data.answers["/v1/cluster"]["cluster_id"]
    assert is_kept != reopened.is_restored


def test_writes_that_some_members_lacked_survive(reopened: Reopened) -> None:
    facts = reopened.data.facts
    assert len(set(facts["applied_indexes"].values())) > 1
    late_jobs = {job["name"]: job["job_id"] for job in reopened.answers["/v1/jobs"] if "written-" in job["name"]}
    assert late_jobs == ({} if reopened.is_restored else facts["late_job_ids"])
    if not reopened.is_restored:
        [run] = reopened.answers[f"/v1/jobs/{late_jobs['written-without-one-member']}/runs"]
        assert run["state"] == "succeeded"


def test_jobs_and_their_versions_are_the_same(reopened: Reopened) -> None:
    assert changes(reopened, rf"/v1/jobs|{JOB}(/versions|/backfills)?") == []


def test_history_and_run_logs_are_the_same(reopened: Reopened) -> None:
    assert changes(reopened, rf"{JOB}/runs|{RUN}(/nodes)?|/v1/runs\?.*") == []
    if archive := reopened.data.answers["/v1/cluster"].get("archive"):
        assert reopened.status["archive"]["runs"] >= archive["runs"] > 0
        assert reopened.status["archive"]["files_missing"] == 0
    if not reopened.is_restored:  # A backup has no run logs. A worker keeps its own, and none runs here.
        runs = [run for run in reopened.data.runs() if run["state"] in ("succeeded", "dead") and run["node"] != "w1"]
        assert changes(reopened, "|".join(f"/v1/runs/{run['run_id']}/log" for run in runs)) == []


def test_dead_runs_are_listed(reopened: Reopened) -> None:
    data = reopened.data
    if "/v1/dead-runs" in data.answers:
        assert changes(reopened, "/v1/dead-run.*", ignored_jobs=data.live_job_ids) == []
    else:
        dead = {run["run_id"] for run in data.runs() if run["state"] == "dead"}
        assert {run["run_id"] for run in reopened.answers["/v1/dead-runs"]} == dead


def test_settings_are_the_same(reopened: Reopened) -> None:
    assert changes(reopened, r"/v1/(tokens|groups|calendars|secrets|labels)(\?.*)?") == []


def test_applications_are_the_same(reopened: Reopened) -> None:
    path = "/v1/applications?team=billing"
    old = copy.deepcopy(reopened.data.answers.get(path, []))
    for application in old:
        for task in application["tasks"]:
            task.pop("health", None)  # A call that waited through the downtime makes its task late.
    assert list(differences(old, reopened.answers.get(path, []), path)) == []


def test_teams_are_the_same(reopened: Reopened) -> None:
    assert changes(reopened, "/v1/teams", ignored_fields={"jobs", "claims"}) == []
    jobs = reopened.answers["/v1/jobs"]
    for team in reopened.answers["/v1/teams"]:
        assert team["jobs"] == sum(job["team"] == team["team"] for job in jobs)


def test_audit_log_keeps_its_entries(reopened: Reopened) -> None:
    old, new = reopened.data.answers["/v1/audit"], reopened.answers["/v1/audit"]
    assert list(differences(old, new[-len(old) :], "/v1/audit")) == []


def test_old_tokens_authenticate(reopened: Reopened) -> None:
    identities = dict(reopened.identities)
    assert identities.pop("revoked") == 401
    assert identities.pop("worker", 403) == 403  # It is known, but may only connect a worker.
    assert {name: (caller["role"], caller["team"]) for name, caller in identities.items()} == {
        "admin": ("admin", None),
        "search-editor": ("editor", "search"),
        "viewer": ("viewer", None),
    }


def test_secrets_reach_the_receiver(reopened: Reopened) -> None:
    teams = {job["job_id"]: job["team"] for job in reopened.answers["/v1/jobs"]}
    calls = [call.headers for call in reopened.calls if "horae-job-id" in call.headers]
    received = {(teams[headers["horae-job-id"]], headers["x-key"]) for headers in calls}
    assert received == set(reopened.data.facts["secret_values"].items())


def test_searches_give_the_same_answers(reopened: Reopened) -> None:
    live_job_ids = reopened.data.live_job_ids
    assert changes(reopened, r"/v1/jobs\?.*", ignored_jobs=live_job_ids) == []


def test_every_job_is_found_by_its_name_labels_state_and_health(reopened: Reopened) -> None:
    # The result of a late job's run can still wait for the rollup, which changes its health between two requests.
    changing = {*reopened.data.live_job_ids, *reopened.data.facts["late_job_ids"].values()}
    jobs = [job for job in reopened.answers["/v1/jobs"] if job["job_id"] not in changing]
    for search in {search for job in jobs for search in searches_for(job)}:
        found = names_of(reopened.answers[search]) & names_of(jobs)
        assert found == names_of([job for job in jobs if search in searches_for(job)]), search
    assert {"old-dead", "old-timeout"} <= names_of(reopened.answers["/v1/jobs?health=failing"])


def test_unfinished_runs_end_under_their_ids(reopened: Reopened) -> None:
    data = reopened.data
    expected = {run["run_id"]: "succeeded" for run in data.unfinished_runs()}
    expected |= {run["run_id"]: "dead" for run in data.unfinished_runs("live-at-most-once")}
    assert {run_id: run["state"] for run_id, run in reopened.ended_runs.items()} == expected


def test_waiting_retrying_and_interrupted_runs_are_sent_once_with_a_higher_token(reopened: Reopened) -> None:
    data = reopened.data
    runs = data.unfinished_runs("live-waiting", "live-backfilling", "live-frozen", "live-call")
    runs += data.unfinished_runs("live-retrying", "live-refused")
    runs += [run for run in data.unfinished_runs("live-queue_all", "live-group-waiter") if run["state"] == "queued"]
    assert {run["state"] for run in runs} == {"queued", "retrying", "running"}
    for run in runs:
        [call] = reopened.calls_of(run["run_id"])
        fence_token = reopened.ended_runs[run["run_id"]]["fence_token"]
        assert int(call.headers["horae-fence-token"]) == fence_token > run["fence_token"]


def test_waiting_runs_keep_their_arguments(reopened: Reopened) -> None:
    calls = [call for run in reopened.data.unfinished_runs("live-waiting") for call in reopened.calls_of(run["run_id"])]
    assert sorted(json.loads(call.body) for call in calls) == ["own", "second"]


def test_interrupted_command_runs_again_with_a_higher_token(reopened: Reopened) -> None:
    [before] = reopened.data.unfinished_runs("live-command")
    after = reopened.ended_runs[before["run_id"]]
    assert [attempt["outcome"] for attempt in after["attempts"]] == ["lost", "succeeded"]
    assert after["fence_token"] > before["fence_token"]


def test_leased_and_at_most_once_runs_are_not_sent_again(reopened: Reopened) -> None:
    data = reopened.data
    runs = [run for run in data.unfinished_runs() if run["run_id"] in data.facts["completion_tokens"]]
    runs += [run for run in data.unfinished_runs("live-task", "live-at-most-once") if run["state"] == "running"]
    assert runs
    for run in runs:
        after = reopened.ended_runs[run["run_id"]]
        assert (after["attempt"], after["fence_token"]) == (1, run["fence_token"])
        assert reopened.calls_of(run["run_id"]) == []


def test_no_tick_is_lost_across_the_downtime(reopened: Reopened) -> None:
    first_ms = min(unix_ms(run["due_at"]) for run in reopened.data.runs("live-ticking"))
    due_ms = range(first_ms, int(1000 * reopened.data.restart_s) + 1, 5000)
    assert sorted((unix_ms(run["due_at"]), run["state"]) for run in reopened.ticks) == [
        (tick_ms, "succeeded") for tick_ms in due_ms
    ]


def test_pending_notification_is_delivered_and_signed(reopened: Reopened) -> None:
    facts = reopened.data.facts
    calls = [call for call in reopened.calls if call.path == "/notify"]
    assert sorted({call.headers["webhook-id"] for call in calls}) == facts["pending_notifications"]
    for call in calls:
        message = f"{call.headers['webhook-id']}.{call.headers['webhook-timestamp']}.{call.body}"
        signature = hmac.digest(facts["secret_values"]["billing"].encode(), message.encode(), "sha256")
        assert call.headers["webhook-signature"] == f"v1,{base64.b64encode(signature).decode()}"


def test_idempotency_keys_still_hold(reopened: Reopened) -> None:
    for request, answer in zip(reopened.data.facts["idempotent_requests"], reopened.repeated_requests, strict=True):
        for field in ("job_id", "run_id"):
            assert answer.get(field) == request["answer"].get(field), (request["key"], answer)


def test_replicas_agree_and_show_no_damage(reopened: Reopened) -> None:
    others = [node for node in reopened.status["nodes"] if node["node"] != "n1"]
    assert [node["digest_matches"] for node in others] == ([] if reopened.is_restored else [True, True])
    assert reopened.status["alarms"] == []
    findings = reopened.doctor["findings"]
    assert [finding for finding in findings if finding["code"] in DAMAGE or finding["severity"] == "error"] == []
    assert [line for line in reopened.node_logs.splitlines() if " ERROR " in line or "internal error" in line] == []


def test_repair_scan_finds_nothing(reopened: Reopened) -> None:
    assert reopened.defects == []
