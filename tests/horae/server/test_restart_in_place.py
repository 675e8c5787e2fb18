"""A node that replaces its own process while its other threads still run."""

import subprocess
import sys
from pathlib import Path

import pytest

PROGRAM = """
import asyncio, os, signal, sys
from pathlib import Path
from horae.server.rebuild import DamageHandler

is_first = "RESTARTED" not in os.environ
os.environ["RESTARTED"] = "1"
handler = DamageHandler(Path(sys.argv[1]), asyncio.Event())

def act_as_another_thread(event, arguments):
    if event == "os.exec":
        print("open before:", os.path.exists("/dev/fd/99"), flush=True)
        signal.alarm(600)

if is_first:
    os.dup2(1, 99)
    sys.addaudithook(act_as_another_thread)
    handler.restart(None)
print("open after:", os.path.exists("/dev/fd/99"))
print("alarm:", signal.alarm(0))
"""


@pytest.mark.slow
def test_descriptors_close_only_with_the_exec_and_no_alarm_survives_it(tmp_path: Path) -> None:
    output = subprocess.check_output([sys.executable, "-c", PROGRAM, str(tmp_path)], text=True)
    assert output.splitlines() == ["open before: True", "open after: False", "alarm: 0"]
