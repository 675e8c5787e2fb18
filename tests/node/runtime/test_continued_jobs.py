"""A job with `first_tick_at` or `hash_seed` continues another one, on whole nodes in virtual time."""

from contextlib import closing

import pytest

from chaos.fuzz.api import Api
from node.base.clock import rfc3339
from tests.support.node.memory_cluster import EPOCH_MS, MemoryCluster

pytestmark = pytest.mark.slow

# The clock starts on Monday, 30 November 2026, at 02:00 UTC.
HOUR_MS = 3_600_000
HOURLY = {"schedule": "30 * * * *", "first_tick_at": rfc3339(EPOCH_MS - 3 * HOUR_MS)}
SATURDAYS = {"schedule": "0 1 * * 6", "move_ticks": "next", "first_tick_at": rfc3339(EPOCH_MS - HOUR_MS)}


@pytest.fixture
def cluster(tmp_path):
    with closing(MemoryCluster(tmp_path, size=1)) as cluster:
        cluster.run(2.5)
        yield cluster


def send(cluster, method, path, body=None):
    return cluster.wait_for(Api(cluster.serving[0].node.service, "n1").request(method, f"/v1/{path}", body, {}))


def create(cluster, fields):
    job = {
        "name": "moved",
        "tz": "UTC",
        "backoff_base_s": 0.1,
        "target": {"type": "http", "url": "http://t.example/10"},
    }
    return send(cluster, "POST", "jobs", job | fields)


@pytest.mark.parametrize(
    ("fields", "hours_ago", "due"),
    [
        ({"run_at": "2026-11-30T00:00:00Z", "first_tick_at": "2026-11-30T00:00:00Z"}, [2], 1),
        (HOURLY | {"misfire_policy": "catch_up"}, [2.5, 1.5, 0.5], 3),
        (HOURLY | {"misfire_policy": "run_once"}, [0.5], 3),
        (HOURLY | {"misfire_policy": "catch_up", "ends_at": "2026-11-30T00:00:00Z"}, [2.5], 1),
        (HOURLY | {"misfire_policy": "catch_up", "finished": True}, [], 0),
        (SATURDAYS | {"misfire_policy": "run_once"}, [1], 1),
        (SATURDAYS | {"misfire_policy": "run_once", "ends_at": "2026-11-29T00:00:00Z"}, [1], 1),
    ],
)
def test_past_ticks_follow_the_misfire_policy_and_are_accounted_for(cluster, fields, hours_ago, due):
    assert create(cluster, fields).ok
    cluster.run(8)
    ran = [one.due_at for one in cluster.attempts if one.number == 1]
    assert ran == [rfc3339(EPOCH_MS - int(n * HOUR_MS)) for n in hours_ago]
    verified = send(cluster, "GET", "verification?from=2026-11-29T00:00:00Z").body
    assert (verified["due"], verified["unaccounted"]) == (due, 0)


@pytest.mark.parametrize("text", ["yesterday", "2020-01-01T00:00:00Z", "1960-01-01T00:00:00Z"])
def test_an_invalid_or_ancient_first_tick_is_refused(cluster, text):
    response = create(cluster, HOURLY | {"first_tick_at": text})
    assert [error["path"] for error in response.body["errors"]] == ["first_tick_at"]


def test_jobs_with_one_seed_run_at_the_same_times(cluster):
    spread = {"schedule": "@every 10s", "jitter_s": 5}
    old_id = create(cluster, spread | {"name": "old"}).body["job_id"]
    new_id = create(cluster, spread | {"hash_seed": old_id}).body["job_id"]
    cluster.run(10)
    assert send(cluster, "PATCH", f"jobs/{new_id}", {"description": "edited"}).ok
    cluster.run(25)
    old, new = (
        [(one.due_at, round(one.begun_s, 1)) for one in cluster.attempts if (one.job_id, one.number) == (job_id, 1)][
            -2:
        ]
        for job_id in (old_id, new_id)
    )
    assert old == new != []
