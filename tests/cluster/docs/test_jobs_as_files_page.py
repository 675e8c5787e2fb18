"""The steps of the promised release's page on jobs as files, done with its manifests on real nodes."""

from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from bench.harness.api import Api, Json
from node.launcher.cluster import LocalCluster
from tests.support.cluster.docs_shell import run
from tests.support.cluster.sink import Sink
from tests.support.manual import PROMISED

PAGE = "docs/how-to/jobs-as-files.md"
APPLY = "horae job apply -R -f jobs/"
DRIFT = f"{APPLY} --diff --exit-code"


@dataclass
class Repository:
    """A folder with the page's manifests in `jobs/`, and the node to which they are applied."""

    folder: Path
    url: str
    api: Api

    async def run(self, script: str) -> str:
        return await run(f"set -euo pipefail\n{script}", self.folder, self.url)

    async def exit_code(self, command: str) -> int:
        return int(await run(f"{command} > /dev/null 2>&1; echo $?", self.folder, self.url))

    def write(self, name: str, text: str) -> None:
        (self.folder / "jobs" / name).write_text(text)

    def edit(self, name: str, old: str, new: str) -> None:
        text = (self.folder / "jobs" / name).read_text()
        assert old in text
        self.write(name, text.replace(old, new))

    async def jobs(self) -> dict[str, Json]:
        return {job["name"]: job for job in (await self.api.call("GET", "/v1/jobs"))["items"]}


@pytest.fixture
async def repository(tmp_path: Path, sink: Sink) -> AsyncIterator[Repository]:
    (tmp_path / "jobs").mkdir()
    async with LocalCluster(tmp_path / "cluster", size=1) as cluster, Api(cluster.urls) as api:
        [url] = cluster.urls.values()
        repository = Repository(tmp_path, url, api)
        repository.write(
            "jobs.yaml", PROMISED.block(PAGE, "nightly-report").replace("https://billing.example", sink.url)
        )
        repository.write("_defaults.yaml", PROMISED.block(PAGE, "kind: Defaults"))
        repository.write("shared.yaml", PROMISED.block(PAGE, "kind: Team"))
        yield repository


async def test_files_declare_jobs_that_run_with_their_defaults(repository: Repository, sink: Sink) -> None:
    await repository.run(PROMISED.block(PAGE, "job validate"))
    jobs = await repository.jobs()
    assert {name: (job["team"], job["tz"], job["state"]) for name, job in jobs.items()} == {
        "nightly-report": ("billing", "Europe/Berlin", "active"),
        "beat": ("billing", "Europe/Berlin", "paused"),
    }
    call = repository.api.call
    assert (await call("GET", "/v1/teams/billing"))["max_jobs"] == 100
    assert (await call("GET", "/v1/calendars/holidays"))["days"] == ["2027-12-24/2027-12-26"]
    assert (await call("GET", "/v1/groups/ledger?team=billing"))["max_concurrent"] == 1
    await repository.run("horae job run nightly-report --team billing --wait")
    assert [(request.path, request.headers["X-Env"]) for request in sink.requests] == [("report", "prod")]


@pytest.mark.long
async def test_edits_rename_reset_and_prune(repository: Repository) -> None:
    await repository.run(APPLY)
    before = await repository.jobs()
    assert await repository.exit_code(DRIFT) == 0

    repository.edit("jobs.yaml", "name: nightly-report", "name: report\nrenamed_from: nightly-report")
    repository.edit("jobs.yaml", "labels: {app: billing}\n", "")
    repository.edit("jobs.yaml", "state: paused\n", "")
    assert await repository.exit_code(DRIFT) == 4
    assert (await repository.jobs()).keys() == before.keys()

    repository.write("more.json", '{"name": "extra", "schedule": "@daily", "target": {"type": "noop"}}')
    repository.write("rejected.yaml", "{name: rejected, schedule: never, target: {type: noop}}")
    assert await repository.exit_code(f"{APPLY} --prune --yes") == 1
    assert (await repository.jobs()).keys() == before.keys()
    assert await repository.exit_code(APPLY) == 1
    jobs = await repository.jobs()
    assert jobs.keys() == {"report", "beat", "extra"}
    assert (jobs["report"]["job_id"], jobs["report"]["labels"]) == (before["nightly-report"]["job_id"], {})
    assert jobs["beat"]["state"] == "paused"

    await repository.run("rm jobs/more.json jobs/rejected.yaml")
    await repository.run("horae job create --name by-hand --team billing --schedule @daily --tz UTC --noop")
    prune = PROMISED.block(PAGE, "--prune").strip()
    assert await repository.exit_code(prune) != 0, "a script must confirm"
    await repository.run(f"{prune} --yes")
    assert (await repository.jobs()).keys() == {"report", "beat", "by-hand"}


@pytest.mark.long
async def test_pause_by_hand_outlasts_an_apply(repository: Repository) -> None:
    async def state() -> str:
        return str((await repository.jobs())["beat"]["state"])

    await repository.run(APPLY)
    repository.edit("jobs.yaml", "state: paused", "state: active")
    await repository.run(APPLY)
    assert await state() == "active"

    await repository.run(f"horae job pause beat --team billing; horae group pause ledger --team billing; {APPLY}")
    assert await state() == "paused"
    await repository.run("horae job resume beat --team billing")
    assert await repository.exit_code(DRIFT) == 0

    repository.edit("shared.yaml", "max_concurrent: 1", "max_concurrent: 1, paused: false")
    await repository.run(APPLY)
    assert await repository.exit_code(DRIFT) == 4
    await repository.run("horae group resume ledger --team billing")
    assert await repository.exit_code(DRIFT) == 0


@pytest.mark.long
async def test_export_moves_jobs_to_another_cluster(repository: Repository, tmp_path: Path) -> None:
    await repository.run(APPLY + "\n" + PROMISED.block(PAGE, "job export --team"))
    async with LocalCluster(tmp_path / "other", size=1) as cluster, Api(cluster.urls) as api:
        [url] = cluster.urls.values()
        other = Repository(tmp_path, url, api)
        await other.run("horae job apply -f billing.yaml")
        moved, jobs = await other.jobs(), await repository.jobs()
    assert moved.keys() == jobs.keys() == {"nightly-report", "beat"}
    for field in ("team", "schedule", "tz", "target", "labels", "state"):
        assert [job[field] for job in moved.values()] == [jobs[name][field] for name in moved], field


@pytest.mark.long
async def test_example_repository_is_applied(repository: Repository, sink: Sink) -> None:
    folder = PROMISED.copy("examples/repository", repository.folder / "example")
    manifest = folder / "billing" / "jobs.yaml"
    manifest.write_text(manifest.read_text().replace("https://billing.example", sink.url))
    await repository.run("horae job apply -R -f example; horae job run reconcile --team billing --wait")
    jobs = await repository.jobs()
    assert {name: (job["group"], job["timeout_s"]) for name, job in jobs.items()} == {
        "invoices": ("ledger", 300),
        "reconcile": ("ledger", 1200),
    }
    assert {(request.path, request.headers["X-Env"]) for request in sink.requests} == {("reconcile", "prod")}
