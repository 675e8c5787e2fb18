"""The programs of the promised release's README and applications page, with a real node and real workers."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import httpx
import pytest

from tests.support.applications import Nodes, eventually, running_nodes
from tests.support.manual import PROMISED
from tests.support.ports import free_port

PAGE = "docs/how-to/applications.md"
WORKER = (sys.executable, "-m", "horae_sdk", "worker", "app:tasks", "--concurrency=1")
ORDER = """
from datetime import UTC, date, datetime
from types import SimpleNamespace

from app import remind

delivery_time = datetime(2099, 1, 1, tzinfo=UTC)
order = SimpleNamespace(id=7, email="ada@example.com", due=date(2099, 1, 2), delivery_time=delivery_time)
"""
"""The setup that the page's calls assume."""


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    with running_nodes(tmp_path / "nodes", size=1) as running:
        yield running


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A folder with the README's `app.py`."""
    (folder := tmp_path / "shop").mkdir()
    (folder / "app.py").write_text(PROMISED.block("README.md", "FastAPI()"))
    return folder


def python(folder: Path, *arguments: str, **environment: str) -> str:
    """Run Python in `folder`. Assert that it succeeds, and return its output."""
    command = [sys.executable, *arguments]
    done = subprocess.run(
        command, cwd=folder, env=os.environ | environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def importing(*folders: Path | str) -> str:
    """Return a PYTHONPATH that starts with these folders."""
    return os.pathsep.join([*map(str, folders), os.environ["PYTHONPATH"]])


def serve(nodes: Nodes, python_path: str) -> httpx.Client:
    port = free_port()
    nodes.start_server(
        "web", [sys.executable, "-m", "uvicorn", "--port", port, "app:app"], port, PYTHONPATH=python_path
    )
    return httpx.Client(base_url=f"http://127.0.0.1:{port}")


def check_shop(nodes: Nodes, python_path: str) -> None:
    """Use every route and task of the README's application."""
    client = nodes.client
    nodes.start_worker("worker", WORKER, PYTHONPATH=python_path)
    with serve(nodes, python_path) as http:
        for cart in (7, 8):
            http.put(f"/carts/{cart}/reminder", params={"email": f"{cart}@example.com"}).raise_for_status()
        due_in = datetime.fromisoformat(client.get_job("shop.remind.8")["run_at"]) - datetime.now(UTC)
        assert abs(due_in - timedelta(days=3)) < timedelta(minutes=1)
        http.delete("/carts/8/reminder").raise_for_status()
        assert client.get_jobs(["shop.remind.8"]) == []
        http.put("/carts/7/reminder", params={"email": "ada@example.com", "delay": "0s"}).raise_for_status()
        nodes.run_of("shop.remind.7", "succeeded")

        report = client.get_job("shop.nightly_report")
        assert (report["schedule"], report["tz"], report["timeout_s"]) == ("0 2 * * *", "Europe/Berlin", 3600)
        client.run_job(report["job_id"])
        nodes.run_of("shop.nightly_report", "succeeded")

        http.post("/exports/2030").raise_for_status()
    eventually(lambda: "Exporting 2030" in nodes.output("worker"))
    client.cancel_run(nodes.run_of("shop.export_orders.2030", "running")["run_id"])
    printed = re.findall(r"(?:Reminding|Sending|Exporting) .*", nodes.output("worker"))
    assert printed == ["Reminding ada@example.com", "Sending the report", "Exporting 2030"]
    nodes.run_of("shop.export_orders.2030", "cancelled")


def test_readme_application_runs_its_tasks(nodes: Nodes, folder: Path) -> None:
    check_shop(nodes, importing(folder))


@pytest.mark.long
def test_readme_application_needs_no_new_sdk(nodes: Nodes, folder: Path, tmp_path: Path) -> None:
    python_path = importing(folder, old_sdk := PROMISED.copy("sdk", tmp_path / "sdk"))
    imported = python(folder, "-c", "import horae_sdk; print(horae_sdk.__file__)", PYTHONPATH=python_path)
    assert imported.startswith(str(old_sdk))
    check_shop(nodes, python_path)


@pytest.mark.long
def test_tasks_run_inside_the_web_process(nodes: Nodes, folder: Path) -> None:
    assert "`FastAPI(lifespan=tasks.lifespan)`" in PROMISED.read(PAGE)
    program = folder / "app.py"
    program.write_text(program.read_text().replace("FastAPI()", "FastAPI(lifespan=tasks.lifespan)"))
    with serve(nodes, importing(folder)) as http:
        http.put("/carts/7/reminder", params={"email": "ada@example.com", "delay": "0s"}).raise_for_status()
    nodes.run_of("shop.remind.7", "succeeded")
    assert nodes.output("web").count("Reminding ada@example.com") == 1


@pytest.mark.long
def test_declared_tasks_are_scheduled_moved_and_cancelled(nodes: Nodes, folder: Path) -> None:
    (folder / "app.py").write_text("from datetime import date\n" + PROMISED.block(PAGE, "@tasks.cron"))
    calls = [line.partition("  #")[0] for line in PROMISED.block(PAGE, "remind.reschedule").splitlines()]
    checks = f"""
        key, scheduled, moved, cancelled, status = {", ".join(calls)}
        assert (remind.cancel(key), scheduled, moved, cancelled) == (True, True, True, True)
        assert (status, remind.get(order.id)) == (None, None)
        remind.using(priority=9).schedule(order.id, "0s", email=order.email, due=order.due)
    """
    python(folder, "-c", ORDER + re.sub(r"(?m)^ +", "", checks), **nodes.environment)
    job = nodes.client.get_job("shop.remind.7")
    assert (job["priority"], job["max_retries"], job["timeout_s"]) == (9, 5, 600)

    nodes.start_worker("worker", WORKER, PYTHONPATH=importing(folder))
    nodes.run_of("shop.remind.7", "succeeded")
    assert python(folder, "-c", f"{ORDER}print(remind.status(7).state)", **nodes.environment) == "succeeded\n"
    assert nodes.client.get_job("shop.nightly_report")["overlap_policy"] == "skip"


@pytest.mark.long
def test_page_tests_its_application_without_a_cluster(folder: Path) -> None:
    """The plugin is named, because the SDK is not installed here. tests/packaging checks that pytest finds it."""
    (folder / "test_app.py").write_text(PROMISED.block(PAGE, "def test_reminder"))
    output = python(folder, "-m", "pytest", "-q", "-p", "horae_sdk.testing", PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    assert "1 passed" in output
