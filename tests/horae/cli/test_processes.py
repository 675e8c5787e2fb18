"""End-to-end tests of `horae dev` and `horae demo` with real processes."""

import json
import os
import re
import signal
import subprocess
import urllib.request
from pathlib import Path

import pytest

from node.launcher.process import HORAE
from tests.support.horae.processes import READY_S, Dev
from tests.support.marks import long_cases
from tests.support.ports import free_port

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.mark.long
def test_dev_keeps_its_jobs_over_a_restart(dev: Dev, tmp_path: Path) -> None:
    create = ("job", "create", "--name", "hello", "--schedule", "@daily", "--tz", "UTC", "--noop")
    create += ("--idempotency-key", "k")
    created = json.loads(dev.horae(*create))
    run_id = json.loads(dev.horae("job", "run", "hello"))["run_id"]
    assert dev.stop() == 0
    again = Dev(tmp_path)
    try:
        assert json.loads(again.horae(*create)) == created
        assert json.loads(again.horae("run", "list", "hello"))["items"][0]["run_id"] == run_id
        assert json.loads(again.horae("cluster", "status"))["quorum"] is True
    finally:
        assert again.stop() == 0


@pytest.mark.long
def test_apply_round_trips_on_a_real_node(dev: Dev, tmp_path: Path) -> None:
    file = tmp_path / "jobs.yaml"
    file.write_text(
        "name: paused\nschedule: '@every 1s'\ntarget: {type: noop}\nstate: paused\n---\n"
        "name: report\nschedule: H 2 * * *\ntz: Europe/Berlin\ntarget: {type: http, url: 'http://127.0.0.1:9/'}\n"
        "labels: {app: x}\nnotify: {url: 'http://127.0.0.1:9/', on: [dead]}\n"
    )
    apply = ("job", "apply", "-f", str(file))
    assert json.loads(dev.horae(*apply))["summary"]["created"] == 2
    assert json.loads(dev.horae(*apply))["summary"]["unchanged"] == 2
    assert json.loads(dev.horae("run", "list", "paused"))["items"] == []
    file.write_text(dev.horae("job", "list", "--all", "-o", "yaml"))
    assert json.loads(dev.horae(*apply))["summary"]["unchanged"] == 2
    file.write_text(file.read_text().replace("H 2 * * *", "H 3 * * *").replace("name: paused", "name: other"))
    done = json.loads(dev.horae(*apply, "--prune", "--team", "default", "--yes"))
    counts = {name: count for name, count in done["summary"].items() if count}
    assert counts == {"created": 1, "updated": 1, "pruned": 1}


@pytest.mark.long
def test_backfill_wait_completes_on_a_real_node(dev: Dev) -> None:
    dev.horae("job", "create", "--name", "beat", "--schedule", "@every 1m", "--noop")
    times = ("--from", "2026-11-29T00:00:00Z", "--to", "2026-11-29T01:00:00Z")
    done = json.loads(dev.horae("job", "backfill", "beat", *times, "--wait"))
    assert (done["state"], done["made"], done["outstanding"]) == ("completed", 60, 0)


@pytest.mark.long
def test_second_dev_on_the_same_directory_reports_the_lock(dev: Dev, tmp_path: Path) -> None:
    dev.horae("cluster", "status")
    second = subprocess.run(
        [*HORAE, "dev", "--data-dir", str(tmp_path), "--http", f"127.0.0.1:{free_port()}"],
        capture_output=True,
        text=True,
        timeout=READY_S,
        check=False,
    )
    assert second.returncode == 1
    assert "Traceback" not in second.stderr
    assert re.search(r" is in use by process \d+$", second.stderr.splitlines()[-1])


def test_the_demo_suggests_steps_that_work_and_leaves_nothing_behind(tmp_path: Path) -> None:
    environment = os.environ | {"TMPDIR": str(tmp_path), "PATH": os.defpath}
    runs = (r"\d\d:\d\d:\d\d  hello +succeeded  on n[123], \+\d+ ms", r"\d\d:\d\d:\d\d  broken +dead")
    command, shown = [*HORAE, "demo", "--duration", "60"], ""
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as demo:
        assert demo.stdout is not None
        while not all(re.search(run, shown) for run in runs):
            line = demo.stdout.readline()
            assert line, f"the demo ended before it showed both runs:\n{shown}"
            shown += line
        steps = "\n".join(re.findall(r"^  (.*)", shown, re.MULTILINE))
        explained = subprocess.run(["sh", "-ec", steps], env=environment, capture_output=True, text=True, check=False)
        [(dashboard, address)] = re.findall(r"Dashboard: ((\S+)/ui)", shown)
        with urllib.request.urlopen(dashboard, timeout=READY_S) as page:
            assert page.headers.get_content_type() == "text/html"
        demo.terminate()
        demo.communicate(timeout=READY_S)
    assert demo.returncode == 0
    assert "--timeout 2s" in explained.stdout, explained.stderr
    assert "send_receipt" in explained.stdout
    [to_kill] = re.findall(r"kill -9 (\d+)", shown)
    assert f"pid {to_kill}  API {address}\n" not in shown
    pids = [int(pid) for pid in re.findall(r"^n[123]  pid (\d+)  API http://127.0.0.1:\d+$", shown, re.MULTILINE)]
    assert len(pids) == 3
    assert not [pid for pid in pids if Path(f"/proc/{pid}").exists()]
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("number", [signal.SIGHUP, *long_cases(signal.SIGINT)])
def test_demo_stops_on_ctrl_c_or_hangup(tmp_path: Path, number: int) -> None:
    environment = os.environ | {"TMPDIR": str(tmp_path)}
    command = ["env", "--default-signal=HUP", *HORAE, "demo"]  # The tests may run under nohup.
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as demo:
        assert demo.stdout is not None
        assert any("waiting for a quorum" in line for line in iter(demo.stdout.readline, ""))
        demo.send_signal(number)
        rest = demo.stdout.read()
        assert demo.wait(10) == 0
    assert "stopping the nodes" in rest
    assert list(tmp_path.iterdir()) == []


@pytest.mark.long
def test_the_demo_shows_a_target_that_goes_down_and_catches_up() -> None:
    waited, succeeded = set[str](), set[str]()
    with subprocess.Popen([*HORAE, "demo", "--duration", "60"], stdout=subprocess.PIPE, text=True) as demo:
        assert demo.stdout is not None
        for line in demo.stdout:
            if found := re.match(r"(\S+)  outage +(queued|succeeded)", line):
                (waited if found[2] == "queued" else succeeded).add(found[1])
            if len(waited) > 1 and waited <= succeeded:
                break
        demo.terminate()
        demo.communicate(timeout=READY_S)
    assert len(waited) > 1 and waited <= succeeded
