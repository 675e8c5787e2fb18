"""The Helm chart, installed on a real cluster."""

import asyncio
import json
import secrets
import urllib.request
from collections.abc import Iterator
from datetime import datetime
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
import yaml
from prometheus_client.parser import text_string_to_metric_families

from horae_sdk import AsyncClient, Refused
from tests.support.cluster.conditions import RARE_SCHEDULE, until
from tests.support.helm_release import CHART, TIMEOUT_S, Release
from tests.support.kubectl import BUSYBOX_IMAGE, kubectl, run

Json = dict[str, Any]
ONE_MEMBER = {"replicas": 1, "stopDelaySeconds": 0}
EVERY_SECOND = {"name": "tick", "schedule": "@every 1s", "target": {"type": "noop"}}


@pytest.fixture(scope="module")
def image(image_archive: Path) -> None:
    run("ctr", "-n", "k8s.io", "images", "import", str(image_archive))


@pytest.fixture
def release(image: None) -> Iterator[Release]:
    release = Release(f"horae-{secrets.token_hex(3)}")
    yield release
    # pytest shows this output if the test has failed.
    print(release.kubectl("get", "pods,events"))
    print(release.kubectl("logs", "-l", "app.kubernetes.io/name=horae", "--tail=15", "--prefix", "--ignore-errors"))
    release.uninstall()


async def wait_for_state(client: AsyncClient, run_id: str, *states: str) -> Json:
    async def poll() -> Json | None:
        found = await client.run(run_id)
        return found if found["state"] in states else None

    return await until(f"the state {states}", poll, TIMEOUT_S)


async def wait_for_members(client: AsyncClient, count: int = 3) -> Json:
    async def poll() -> Json | None:
        status = await client.cluster()
        return status if sum(bool(node["live"] and node["reachable"]) for node in status["nodes"]) == count else None

    return await until(f"{count} live members", poll, TIMEOUT_S)


async def assert_no_tick_is_lost(client: AsyncClient, job_id: str) -> None:
    runs = [one async for one in client.all_runs(job_id)]
    for one in runs:
        if one["state"] != "succeeded":
            ended = await wait_for_state(client, one["run_id"], "succeeded", "skipped", "dead", "cancelled")
            assert ended["state"] == "succeeded", ended
    due = sorted(datetime.fromisoformat(one["due_at"]) for one in runs)
    assert {(later - earlier).total_seconds() for earlier, later in pairwise(due)} == {1}


async def test_default_release_survives_a_lost_leader_and_a_rolling_upgrade(release: Release) -> None:
    await release.apply()
    assert json.loads(release.kubectl("exec", "horae-0", "--", "horae", "cluster", "status", "-o", "json"))["quorum"]
    async with AsyncClient(f"https://{release.host}:8101", tls=release.tls(), retry_s=0) as anonymous:
        with pytest.raises(Refused) as refused:
            await anonymous.jobs()
        assert refused.value.status == 401

    async with release.client() as client:
        job = await client.create_job(EVERY_SECOND)
        leader, addresses = (await wait_for_members(client))["leader"], release.pod_addresses()
        release.kubectl("delete", "pod", leader)
        release.kubectl("rollout", "status", "statefulset/horae", f"--timeout={TIMEOUT_S}s")
        await wait_for_members(client)
        assert release.pod_addresses()[leader] != addresses[leader]

        addresses, secret = release.pod_addresses(), release.secret("horae", "secret")
        upgrade = asyncio.create_task(release.apply(members={"settings": {"slots": 7}}, tls={"extraNames": ["a.test"]}))
        while not upgrade.done():
            await client.job(job["job_id"])  # This needs a quorum, and the token and CA from before the upgrade.
            await asyncio.sleep(0.2)
        await upgrade
        assert [node["slots"] for node in (await wait_for_members(client))["nodes"]] == [7, 7, 7]
        assert set(release.pod_addresses().values()).isdisjoint(addresses.values())
        assert release.secret("horae", "secret") == secret
        await assert_no_tick_is_lost(client, job["job_id"])

        with pytest.raises(AssertionError, match="horae cluster remove"):
            await release.apply(members={"replicas": 1})
        release.uninstall()
        await release.apply(members={"stopDelaySeconds": 0})  # Every member has a new address.
        assert (await client.job(job["job_id"]))["name"] == "tick"


async def test_release_that_lost_its_volumes_does_not_start_empty(release: Release) -> None:
    await release.apply(members=ONE_MEMBER)
    release.kubectl("wait", "--for=create", "configmap/horae-founded", f"--timeout={TIMEOUT_S}s")

    async def assert_waits() -> None:
        async def has_logged() -> bool:
            return "check that its disk is mounted" in release.member_logs()

        await until("the member to wait for a leader", has_logged, TIMEOUT_S)
        assert "founding member" not in release.member_logs()

    release.kubectl("exec", "horae-0", "--", "mv", "/var/lib/horae/data", "/var/lib/horae/lost")
    release.kubectl("delete", "pod", "horae-0")
    await assert_waits()
    release.uninstall()
    await release.apply(members=ONE_MEMBER, wait=False)
    await assert_waits()

    release.uninstall()
    release.kubectl("delete", "configmap", "horae-founded")
    await release.apply(members=ONE_MEMBER)
    assert "founding member" in release.member_logs()


async def test_workers_join_report_their_load_and_drain_on_scale_down(release: Release) -> None:
    workers = {"enabled": True, "replicas": 1, "slots": 1, "settings": {"allow_commands": True}}
    await release.apply(members=ONE_MEMBER, workers=workers)
    token = release.secret("horae-tokens", "worker")
    await release.apply(members=ONE_MEMBER, workers=workers)
    assert release.secret("horae-tokens", "worker") == token

    async with release.client() as client:
        await client.put_team("default", {"target_types": ["command"]})
        target = {"type": "command", "argv": ["sh", "-c", "until [ -e /tmp/done ]; do sleep 0.2; done"]}
        spec = {"schedule": RARE_SCHEDULE, "timeout_s": 600, "target": target}
        jobs = [await client.create_job({"name": f"job-{number}", **spec}) for number in range(3)]
        first = await client.run_job(jobs[0]["job_id"])
        await wait_for_state(client, first["run_id"], "running")
        for job in jobs[1:]:
            await client.run_job(job["job_id"])
        assert read_scaling_metric(release, (await client.create_token("keda", role="viewer"))["token"]) == 3

        [pod] = release.pod_addresses("worker")
        release.kubectl("scale", "deployment/horae-worker", "--replicas=0")

        async def is_draining() -> bool:
            return bool((await client.cluster())["workers"]["available"] == 0)

        await until("the worker to drain", is_draining, TIMEOUT_S)
        await asyncio.sleep(35)  # longer than the default timeouts of both Horae and Kubernetes
        release.kubectl("exec", pod, "--", "touch", "/tmp/done")
        finished = await wait_for_state(client, first["run_id"], "succeeded", "queued")
        assert (finished["state"], finished["attempt"]) == ("succeeded", 1)


def read_scaling_metric(release: Release, token: str) -> float:
    """Read the value that the chart's ScaledObject tells KEDA to read."""
    values = "workers.enabled=true,workers.autoscaling.enabled=true"
    text = run("helm", "template", "horae", str(CHART), "-n", release.namespace, "--set", values)
    manifests = list(filter(None, yaml.safe_load_all(text)))
    [[trigger]] = (one["spec"]["triggers"] for one in manifests if one["kind"] == "ScaledObject")
    [references] = (one["spec"]["secretTargetRef"] for one in manifests if one["kind"] == "TriggerAuthentication")
    secrets = {one["metadata"]["name"]: one.get("data") for one in manifests if one["kind"] == "Secret"}
    # KEDA trusts the CA only in tls mode, which it refuses without a certificate and a key.
    assert trigger["metadata"]["authModes"] == "bearer,tls"
    assert [one["parameter"] for one in references] == ["token", "ca", "cert", "key"]
    assert all(secrets[one["name"]][one["key"]] for one in references[2:])
    url = trigger["metadata"]["url"].replace(".svc:", ".svc.cluster.local:")
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"})
    with urllib.request.urlopen(request, context=release.tls()) as response:
        families = {family.name: family for family in text_string_to_metric_families(response.read().decode())}
    [sample] = families[trigger["metadata"]["valueLocation"]].samples
    return sample.value


async def test_kubernetes_job_outlives_its_worker_and_is_confined_to_listed_namespaces(release: Release) -> None:
    namespace = f"{release.namespace}-jobs"
    kubectl("create", "namespace", namespace)
    settings = {"allow_commands": True, "tags": {"pool": "a"}}
    workers = {"enabled": True, "replicas": 1, "shutdownTimeoutSeconds": 1, "settings": settings}
    await release.apply(members=ONE_MEMBER, workers=workers, kubernetes={"namespaces": [namespace]})
    script = "echo started; until [ -e /tmp/done ]; do sleep 0.2; done; echo finished"
    container = {"name": "main", "image": BUSYBOX_IMAGE, "command": ["sh", "-c", script]}
    template = {"spec": {"template": {"spec": {"restartPolicy": "Never", "containers": [container]}}}}

    async with release.client() as client:
        await client.put_team("default", {"target_types": ["kubernetes"], "namespaces": ["*"]})

        async def start(where: str) -> str:
            target = {"type": "kubernetes", "namespace": where, "job_template": template}
            spec = {"schedule": RARE_SCHEDULE, "timeout_s": 600, "max_retries": 0, "run_on": {"pool": "a"}}
            job = await client.create_job({"name": where, "target": target, **spec})
            return str((await client.run_job(job["job_id"]))["run_id"])

        async def running_pod() -> str:
            return kubectl(
                "-n", namespace, "get", "pods", "--field-selector=status.phase=Running", "-o", "name"
            ).strip()

        refused_id = await start("default")

        async def waits_for_permission() -> bool:
            refused = await client.run(refused_id)
            return refused["state"] == "queued" and "forbidden" in json.dumps(refused).lower()

        await until("the refusal", waits_for_permission, TIMEOUT_S)
        await client.cancel_run(refused_id)

        run_id = await start(namespace)
        pod = await until("the Job's pod", running_pod, TIMEOUT_S)
        release.kubectl("delete", "pod", *release.pod_addresses("worker"))
        release.kubectl("rollout", "status", "deployment/horae-worker", f"--timeout={TIMEOUT_S}s")
        kubectl("-n", namespace, "exec", pod, "--", "touch", "/tmp/done")
        assert (await wait_for_state(client, run_id, "succeeded", "dead"))["state"] == "succeeded"
        log = b"".join([event.piece.data async for event in client.follow_log(run_id) if event.piece])
        assert b"started\nfinished\n" in log


async def test_existing_secret_without_tls_and_growth_to_three_members(release: Release) -> None:
    release.kubectl("create", "secret", "generic", "mine", f"--from-literal=secret={secrets.token_hex(32)}")
    values = {"existingSecret": "mine", "tls": {"enabled": False}, "grpc": {"enabled": True}}
    await release.apply(**values, members=ONE_MEMBER)
    await release.apply(**values, members={**ONE_MEMBER, "replicas": 3})
    bootstrap = ("horae", "token", "bootstrap", "--cluster-secret-file", "/etc/horae/keys/secret")
    token = release.kubectl("exec", "horae-0", "--", *bootstrap).strip()
    async with AsyncClient(f"http://{release.host}:8101", token=token, retry_s=0) as client:

        async def add_members() -> bool:
            try:
                for node in ("horae-1", "horae-2"):
                    raft = f"{node}.horae-members.{release.namespace}.svc.cluster.local:7101"
                    await client.add_member(node, raft=raft)
            except Refused as error:  # The leader has just restarted, and its old address may still be cached.
                assert error.status in (502, 503)
                return False
            return True

        await until("the members to be added", add_members, 90)
        status = await wait_for_members(client)
    assert sorted(node["role"] for node in status["nodes"]) == ["follower", "follower", "leader"]
    assert status["requires_tokens"]
    assert "horae." in run(
        "grpcurl", "-plaintext", "-H", f"authorization: Bearer {token}", f"{release.host}:9101", "list"
    )


@pytest.mark.parametrize(
    ("value", "message"),
    [("members.replicas=2", "replicas"), ("worker.enabled=true", "worker"), ("kubernetes.namespaces={own}", "its own")],
)
def test_invalid_values_are_rejected(value: str, message: str) -> None:
    with pytest.raises(AssertionError, match=f"Error: (?s:.*){message}"):
        run("helm", "template", str(CHART), "-n", "own", "--set", value)


def test_disruption_budget_allows_one_member_to_be_evicted() -> None:
    objects = {one["kind"]: one for one in yaml.safe_load_all(run("helm", "template", str(CHART))) if one}
    members = objects["StatefulSet"]["spec"]["selector"]
    budget = objects["PodDisruptionBudget"]["spec"]
    assert (budget["maxUnavailable"], budget["selector"]) == (1, members)


@pytest.mark.parametrize("hold", [True, False])
def test_version_hold_is_an_environment_variable(hold: bool) -> None:
    rendered = run("helm", "template", str(CHART), "--set", f"members.holdClusterVersion={str(hold).lower()}")
    [members] = [one for one in yaml.safe_load_all(rendered) if one and one["kind"] == "StatefulSet"]
    [container] = members["spec"]["template"]["spec"]["containers"]
    assert ({"name": "HORAE_HOLD_CLUSTER_VERSION", "value": "true"} in container["env"]) == hold
