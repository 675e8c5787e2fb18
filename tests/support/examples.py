"""Run the job manifests in examples/. tests/test_examples.py checks that a test runs each of them."""

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from aiohttp.test_utils import TestServer
from click.testing import CliRunner

from executor.base.interface import Executor
from horae.cli.main import main
from horae_sdk import AsyncClient
from httpapi.app import build_app
from node.base.keyring import Keyring, KeyStore
from tests.support.node.fixtures import CONFIG, open_node
from tests.support.paths import ROOT

EXAMPLES = ROOT / "examples"


@dataclass(frozen=True)
class ExampleRun:
    """The result of a run's first attempt: the attempt as the API returns it, and its log."""

    attempt: Mapping[str, Any]
    log: str

    def assert_succeeded(self) -> None:
        assert self.attempt["outcome"] == "succeeded", (self.attempt["detail"], self.log)


def example_file(name: str, folder: Path, substitutions: Mapping[str, str] | None = None) -> Path:
    """Copy examples/NAME.yaml to `folder`, replacing text such as a server's address. Each text must occur in it."""
    text = (EXAMPLES / f"{name}.yaml").read_text()
    for old, new in (substitutions or {}).items():
        assert old in text, f"examples/{name}.yaml does not contain {old}"
        text = text.replace(old, new)
    file = folder / f"{name}.yaml"
    file.write_text(text)
    return file


async def run_example(
    name: str, folder: Path, substitutions: Mapping[str, str] | None = None, **options: Any
) -> ExampleRun:
    """Run the job of an example. The options are those of `run_manifest`."""
    [run] = await run_manifest(example_file(name, folder, substitutions), **options)
    return run


async def run_manifest(
    file: Path,
    *,
    secrets: Mapping[str, str] | None = None,
    executors: dict[str, Executor] | None = None,
    tags: Mapping[str, str] | None = None,
    timeout_s: float = 60,
) -> list[ExampleRun]:
    """Apply a file with `horae job apply` on an in-process node, run each job, and wait for its first attempt.

    `secrets` are created in the job's team. `executors` default to those of `build_executors()`, and are closed.
    """
    folder = file.parent
    config = replace(CONFIG, keys=KeyStore(Keyring.of_secret(b"s" * 32)), tags=dict(tags or {}))
    async with open_node(folder, config, executors) as live, TestServer(build_app(live.service, node="n1")) as server:
        runtime = asyncio.create_task(live.node.runtime.run())
        try:
            await live.wait_for_session()
            address = f"http://127.0.0.1:{server.port}"
            arguments = ["job", "apply", "-f", str(file), "--server", address]
            applied = await asyncio.to_thread(CliRunner().invoke, main, arguments)
            assert applied.exit_code == 0, (applied.output, applied.exception)
            async with asyncio.timeout(timeout_s), AsyncClient(address, retry_s=0) as client:
                jobs = (await client.jobs())["items"]
                for secret, value in (secrets or {}).items():
                    await client.put_secret(secret, value, team=jobs[0]["team"])
                return [await _first_attempt(client, (await client.run_job(job["job_id"]))["run_id"]) for job in jobs]
        finally:
            live.node.runtime.stop()
            await runtime


async def _first_attempt(client: AsyncClient, run_id: str) -> ExampleRun:
    while not (ended := [attempt for attempt in (await client.run(run_id))["attempts"] if attempt["outcome"]]):  # noqa: ASYNC110
        await asyncio.sleep(0.02)
    return ExampleRun(ended[0], (await client.run_log(run_id, attempt=1)).decode(errors="replace"))
