"""examples/all-nodes.yaml on three real members and a worker."""

from pathlib import Path

import pytest

from bench.harness.api import Api, Json
from node.launcher.cluster import LocalCluster
from tests.support.cluster.cli import horae
from tests.support.cluster.conditions import RARE_SCHEDULE, follower_of, leader_of, until
from tests.support.examples import example_file

FLAGS = ("--allow-commands", "--tag", "role=web")


@pytest.mark.long
async def test_example_runs_on_every_node_and_waits_for_one_that_is_down(tmp_path: Path) -> None:
    changes = {"0 3 * * *": RARE_SCHEDULE, "[df, -h, /]": "[sh, -c, 'df -h /; echo $HORAE_ARGS']"}
    file = example_file("all-nodes", tmp_path, changes)
    async with LocalCluster(tmp_path, flags=FLAGS) as cluster, Api(cluster.urls) as api:
        leader = await leader_of(api)
        server, follower = ("--server", cluster.urls[leader]), follower_of(cluster, leader)

        async def apply() -> bool:
            return (await horae("job", "apply", "-f", str(file), *server))[0] == 0

        async def has_nodes(count: int) -> bool:
            status = await api.call("GET", "/v1/cluster", node=leader)
            return sum(node["live"] for node in status["nodes"]) + status["workers"]["live"] == count

        async def finished(run_id: str) -> Json | None:
            run = await api.call("GET", f"/v1/runs/{run_id}", node=leader)
            return run if run["finished_at"] else None

        async def run_job() -> Json:
            started = await api.call("POST", f"/v1/jobs/{job['job_id']}:run", json={"args": "mark"}, node=leader)
            return await until("the run has finished", lambda: finished(started["run_id"]), 60)

        await until("the cluster supports all_nodes", apply, 30)
        [job] = await api.pages("/v1/jobs")
        token = await api.call("POST", "/v1/tokens", json={"name": "w", "role": "worker"})
        (token_file := tmp_path / "token").write_text(token["token"])
        cluster.start_worker("w1", token_file, join=[leader], flags=(*FLAGS, "--data-dir", str(tmp_path / "w1")))
        await until("all nodes are live", lambda: has_nodes(4), 30)

        run = await run_job()
        assert (run["state"], run["nodes"]["succeeded"]) == ("succeeded", 4)
        code, logs = await horae("run", "logs", run["run_id"], *server)
        assert (code, logs.count("Filesystem"), logs.count('"mark"')) == (0, 4, 4), logs

        await cluster.kill(follower)
        await until("the member's session has expired", lambda: has_nodes(3), 30)
        run = await api.call("POST", f"/v1/jobs/{job['job_id']}:run", node=leader)

        async def waits_only_for_the_member() -> bool:
            _, shown = await horae("run", "show", run["run_id"], "-o", "table", *server)
            rows = {tuple(line.split()[:2]) for line in shown.splitlines()}
            return {("w1", "succeeded"), (leader, "succeeded"), (follower, "queued")} <= rows

        await until("the other nodes have finished", waits_only_for_the_member, 60)
        cluster.start(follower)
        assert (await until("the run has finished", lambda: finished(run["run_id"]), 60))["state"] == "succeeded"
        node_runs = await api.pages(f"/v1/runs/{run['run_id']}/nodes")
        assert sorted((one["node"], len(one["attempts"])) for one in node_runs) == [
            (n, 1) for n in ("n1", "n2", "n3", "w1")
        ]
