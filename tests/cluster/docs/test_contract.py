"""Every call of /openapi.json, made with what it says is accepted and with what it says is not, against a real node:
all answers are as described, and nothing is a fault of the node."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

import pytest

from bench.harness.local_cluster import LocalCluster
from tests.support.paths import ROOT

BUDGET_S = 35
"""Of generating and calling; the machine of a CI is slow."""
TIMEOUT_S = 120.0
NOT_CALLED = (
    "/v1/events",  # never ends
    "/v1/jobs:batch",  # lines of JSON are nothing that it can make
)
CONFIG = ROOT / "tests" / "cluster" / "schemathesis.toml"


@pytest.mark.slow
async def test_what_the_document_says_is_so(tmp_path: Path) -> None:
    async with LocalCluster(tmp_path, size=1) as cluster:
        [url] = cluster.urls.values()
        arguments = [
            *("--config-file", str(CONFIG), "run", f"{url}/openapi.json", "--no-color"),
            *("--phases", "examples,coverage,fuzzing,stateful", "--max-examples", "10", "--max-time", str(BUDGET_S)),
            *("--generation-deterministic", "--no-shrink", "--request-timeout", "20"),
            *(part for path in NOT_CALLED for part in ("--exclude-path", path)),
        ]
        code, said = await _schemathesis(*arguments)
        assert code == 0, said
        log = cluster.log_tail("n1", lines=100_000)
        assert "request failed" not in log, log


async def _schemathesis(*arguments: str) -> tuple[int, str]:
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        *("-m", "schemathesis.cli", *arguments),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    try:
        async with asyncio.timeout(TIMEOUT_S):
            output, _ = await process.communicate()
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    return process.returncode or 0, output.decode()
