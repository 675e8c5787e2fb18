"""examples/fastapi, in a new environment that has only the SDK, FastAPI and a web server."""

import shutil
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

import httpx
import pytest

from tests.support.applications import copy_example, eventually, running_nodes
from tests.support.packages import install
from tests.support.paths import ROOT
from tests.support.ports import free_port

pytestmark = [pytest.mark.dist, pytest.mark.cluster]

WAIT_FOR_THE_TEST = "while not __import__('os').path.exists(__file__ + '.done'): time.sleep(0.1)"


@pytest.fixture(scope="module")
def python(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("application")
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", folder / "venv"], check=True)
    sdk = shutil.copytree(ROOT / "sdk", folder / "sdk", ignore=shutil.ignore_patterns("build", "*.egg-info"))
    install(folder / "venv/bin/python", sdk, "fastapi", "uvicorn")
    return folder / "venv/bin/python"


@pytest.mark.long
def test_report_reminder_and_long_task_that_outlives_the_leader(python: Path, tmp_path: Path) -> None:
    port = free_port()
    folder = copy_example("fastapi", tmp_path)
    (folder / "app.py").write_text((folder / "app.py").read_text().replace("time.sleep(20 * 60)", WAIT_FOR_THE_TEST))
    server = [python, "-P", "-m", "uvicorn", "--app-dir", folder, "--port", port, "--workers", 2, "app:app"]
    with running_nodes(tmp_path, size=3) as nodes, httpx.Client(base_url=f"http://127.0.0.1:{port}") as http:
        client = nodes.client
        nodes.start_server("app", server, port, PYTHONPATH="")
        nodes.start_worker("worker", [python, "-P", "-m", "horae_sdk", "worker", "app:tasks"], PYTHONPATH=str(folder))
        eventually(lambda: client.jobs()["items"])
        report = client.get_job("shop.nightly_report")
        assert (report["schedule"], report["tz"], report["version"]) == ("0 2 * * *", "Europe/Berlin", 1)
        client.run_job(report["job_id"])
        nodes.run_of("shop.nightly_report", "succeeded")

        for cart in (1, 2):
            http.put(f"/carts/{cart}/reminder", params={"email": f"{cart}@example.com"}).raise_for_status()
        assert datetime.fromisoformat(client.get_job("shop.remind.1")["run_at"]) > datetime.now(UTC) + timedelta(days=2)
        http.delete("/carts/2/reminder").raise_for_status()
        http.put("/carts/1/reminder", params={"email": "1@example.com", "delay": "0s"}).raise_for_status()
        nodes.run_of("shop.remind.1", "succeeded")

        assert client.get_job("shop.nightly_report")["timeout_s"] > 20 * 60
        http.post("/exports/2030").raise_for_status()
        eventually(lambda: "Exporting 2030" in nodes.output("worker"))
        run = nodes.run_of("shop.export_orders.2030", "running")
        nodes.kill(client.cluster()["leader"])
        lease_until = client.run(run["run_id"])["lease_until"]
        eventually(lambda: client.run(run["run_id"])["lease_until"] > lease_until)
        (folder / "app.py.done").touch()
        run = nodes.run_of("shop.export_orders.2030", "succeeded")
        assert [attempt["outcome"] for attempt in run["attempts"]] == ["succeeded"]
        assert [nodes.output("worker").count(text) for text in ("Sending the", "Reminding", "Exporting")] == [1, 1, 1]
        eventually(lambda: [job["name"] for job in client.all_jobs()] == ["shop.nightly_report"])


def test_pytest_finds_the_fixture(python: Path, tmp_path: Path) -> None:
    install(python, "pytest")
    subprocess.run([python, "-I", "-m", "pytest", "-q"], cwd=copy_example("fastapi", tmp_path), check=True)
