"""Run the examples in docs/reference/api.md against a real node."""

import asyncio
import os
from pathlib import Path

import pytest

from node.launcher.cluster import LocalCluster
from tests.support.manual import CURRENT, PROMISED, Manual
from tests.support.marks import long_cases


@pytest.mark.parametrize("manual", [CURRENT, *long_cases(PROMISED)], ids=str)
async def test_api_examples_run(tmp_path: Path, manual: Manual) -> None:
    examples = manual.blocks("docs/reference/api.md", "sh")
    assert len(examples) >= 5
    async with LocalCluster(tmp_path, size=1) as cluster:
        [url] = cluster.urls.values()
        script = "set -eu\n" + "\necho\n".join(examples)
        process = await asyncio.create_subprocess_exec(
            *("bash", "-c", script.replace("curl -s", "curl --fail-with-body -sS")),
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            env=os.environ | {"HORAE_URL": url},
        )
        async with asyncio.timeout(60):
            output = (await process.communicate())[0].decode()
        assert process.returncode == 0, output
        assert '"job_id"' in output
        assert output.count('"status":201') == 2, "both lines of the batch"
        assert "event: start" in output
        assert "problem+json" not in output and "urn:horae:error" not in output
