"""A node raises its limit on open files, and runs only as many HTTP calls as that limit allows."""

import subprocess
import sys
from pathlib import Path

import pytest

PROGRAM = """
import asyncio, resource, sys
from pathlib import Path
resource.setrlimit(resource.RLIMIT_NOFILE, (int(sys.argv[1]), int(sys.argv[2])))
from horae.server.execution import ExecutionSettings, open_executors, set_up_process
from executor.http.egress import EgressRules
from tests.support.executor.servers import Collected, assignment
from msgspec.structs import replace

async def main():
    settings, output = ExecutionSettings(allow_commands=True), Collected()
    set_up_process(settings, "n1")
    async with open_executors(settings, EgressRules(), Path(sys.argv[3]), "n1") as executors:
        target = {"type": "command", "argv": ["/bin/sh", "-c", "ulimit -n"]}
        await executors["command"].reap()
        await executors["command"].run(replace(assignment(""), target=target), output)
    own = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    print(own, int(output.data), settings.execution_config("n1").connections_max)

asyncio.run(main())
"""


@pytest.mark.slow
def test_the_node_raises_its_limit_but_not_that_of_commands_and_warns_if_it_is_low(tmp_path: Path) -> None:
    command = [sys.executable, "-c", PROGRAM, "4200", "5000", str(tmp_path)]
    done = subprocess.run(
        command, capture_output=True, text=True, check=True, timeout=60, cwd=Path(__file__).parents[3]
    )
    assert done.stdout.split() == ["5000", "4200", "1476"]
    assert "LimitNOFILE" in done.stderr
