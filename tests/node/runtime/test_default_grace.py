"""The grace of a job that sets none follows its schedule, so a short outage costs no nightly tick."""

from contextlib import closing

import pytest

from chaos.fuzz import invariants
from chaos.fuzz.api import Api
from node.base.clock import rfc3339
from node.policy.validation import admit
from statemachine.model.targets import HttpTarget
from tests.support.node.jobs import job_request
from tests.support.node.memory_cluster import EPOCH_MS, MemoryCluster
from tests.support.statemachine.driver import set_version

NIGHTLY = {"schedule": "1 2 * * *", "tz": "UTC"}
TICK_S = 60
"""The tests start at 02:00 UTC."""


@pytest.mark.parametrize(
    ("fields", "grace_s"),
    [
        ({"schedule": "@every 1s"}, 60),
        ({"schedule": "*/5 * * * *"}, 150),
        ({"schedule": "H * * * *"}, 1800),
        ({"schedule": "@every 90m"}, 2700),
        ({"schedule": "0 9,10,17 * * mon"}, 1800),
        ({"schedule": "0 0,23 * * *"}, 1800),
        ({"schedule": "0 0,23 * * mon"}, 7200),
        ({"schedule": "30 2 * * *", "tz": "Europe/Berlin"}, 7200),
        ({"schedule": "0 0 29 2 *"}, 7200),
        ({"schedule": ["0 9 * * 1-5", "0 10 * * 6,0"]}, 7200),
        ({"schedule": ["0 9 * * *", "30 9 1 6 *"]}, 900),
        ({"schedule": "@every 1h", "starts_at": "2040-01-01T00:00:00Z", "ends_at": "2040-01-01T00:00:00Z"}, 1800),
        ({"schedule": "@daily", "misfire_window_s": 300}, 300),
        ({"schedule": "@daily", "misfire_window_s": 5}, 60),
        ({"schedule": "@daily", "misfire_policy": "run_once"}, 60),
        ({"schedule": None, "run_in": 5, "misfire_policy": "skip"}, 60),
    ],
    ids=str,
)
def test_default(fields, grace_s):
    job = admit(job_request(**{"tz": "UTC"} | fields), job_id="A", now_ms=EPOCH_MS)
    assert (job.misfire_grace_s, job.own_grace_s) == (grace_s, None)


@pytest.fixture
def cluster(tmp_path):
    with closing(MemoryCluster(tmp_path, size=1)) as cluster:
        yield cluster
        invariants.check(cluster)


def create(cluster, name, takes_ms=0, **fields):
    request = job_request(name, target=HttpTarget(url=f"http://target/{takes_ms}"), max_retries=0, **fields)
    return cluster.call(lambda service: service.jobs.create(request)).job_id


def send(cluster, method, job_id, body=None, action=""):
    api = Api(cluster.serving[0].node.service, "n1")
    response = cluster.wait_for(api.request(method, f"/v1/jobs/{job_id}{action}", body, {}))
    assert response.status == 200, response.body
    return response.body


def graces(job):
    return job["misfire_grace_s"], job["effective_misfire_grace_s"]


def cut_power(cluster, from_s, until_s):
    cluster.run(from_s - cluster.now_s)
    cluster.crash("n1", until_s - from_s)
    cluster.run(until_s - from_s + 20)


@pytest.mark.parametrize("from_s", [10, TICK_S - 1], ids=["unfired", "fired ahead"])
@pytest.mark.parametrize(("late_s", "runs"), [(75, True), (7100, True), (7300, False)])
def test_a_nightly_tick_outwaits_a_power_cut(cluster, from_s, late_s, runs):
    cluster.run(2)
    nightly = create(cluster, "nightly", **NIGHTLY)
    create(cluster, "strict", misfire_grace_s=60, **NIGHTLY)
    cut_power(cluster, from_s, TICK_S + late_s)
    assert [attempt.job_id for attempt in cluster.attempts] == [nightly] * runs


@pytest.mark.parametrize("from_s", [10, TICK_S - 1], ids=["unfired", "fired ahead"])
def test_late_ticks_give_way_to_a_punctual_one(cluster, from_s):
    cluster.settings |= {"slots": 1, "ahead": 0}
    cluster.run(2)
    for number in range(8):
        create(cluster, f"nightly-{number}", 10_000, **NIGHTLY)
    punctual = create(cluster, "punctual", schedule=None, run_at=rfc3339(EPOCH_MS + 160_000))
    cut_power(cluster, from_s, TICK_S + 75)
    cluster.run(80)
    [start_s] = [attempt.begun_s for attempt in cluster.attempts if attempt.job_id == punctual]
    assert (len(cluster.attempts), start_s < 171) == (9, True)


def test_the_default_follows_edits_and_a_grace_that_was_set_stays(cluster):
    cluster.run(2)
    job_id = create(cluster, "job", **NIGHTLY)
    assert graces(send(cluster, "GET", job_id)) == (None, 7200)
    assert graces(send(cluster, "PATCH", job_id, {"schedule": "@hourly"})) == (None, 1800)
    [change] = send(cluster, "GET", job_id, action="/versions")["items"][0]["changes"]
    assert change["path"] == "schedule"
    assert graces(send(cluster, "PATCH", job_id, {"misfire_grace_s": 60})) == (60, 60)
    assert graces(send(cluster, "PATCH", job_id, {"schedule": "@daily"})) == (60, 60)
    assert graces(send(cluster, "PATCH", job_id, {"misfire_grace_s": None})) == (None, 7200)
    assert graces(send(cluster, "POST", job_id, {}, ":rollback")) == (60, 60)


def test_jobs_of_cluster_version_7_get_the_default_and_keep_their_version(cluster):
    cluster.settings["hold_cluster_version"] = True
    set_version(cluster.machine, 7)
    cluster.run(2)
    jobs = [create(cluster, f"job-{grace_s}", misfire_grace_s=grace_s, **NIGHTLY) for grace_s in (None, 60, 61)]
    cluster.run(15)
    assert [graces(send(cluster, "GET", job_id)) for job_id in jobs] == [(None, 60), (None, 60), (61, 61)]
    cluster.settings["hold_cluster_version"] = False
    cluster.crash("n1", 1)
    cluster.run(20)
    shown = [send(cluster, "GET", job_id) for job_id in jobs]
    assert list(map(graces, shown)) == [(None, 7200), (None, 7200), (61, 61)]
    assert {job["version"] for job in shown} == {1}
    cut_power(cluster, TICK_S - 1, TICK_S + 75)
    assert {attempt.job_id for attempt in cluster.attempts} == set(jobs[:2])
