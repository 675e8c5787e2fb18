"""examples/django, under WSGI and ASGI."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import httpx
import pytest

from tests.support.applications import SECRET, copy_example, eventually, running_nodes
from tests.support.ports import free_port

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("interface", ["wsgi", "asgi"])
def test_django_example(tmp_path: Path, interface: str) -> None:
    port = free_port()
    folder = copy_example("django", tmp_path, port)
    manage = [sys.executable, folder / "manage.py"]
    server = {
        "wsgi": [*manage, "runserver", "--noreload", port],
        "asgi": [sys.executable, "-m", "uvicorn", "--app-dir", folder, "--port", port, "shop.asgi:application"],
    }[interface]
    with running_nodes(tmp_path, size=1) as nodes, httpx.Client(base_url=f"http://127.0.0.1:{port}") as http:
        environment = os.environ | nodes.environment | {"DJANGO_SECRET_KEY": SECRET}
        for command in (["migrate", "--run-syncdb"], ["sync_tasks"]):
            subprocess.run([*manage, *command], env=environment, check=True)
        nodes.start_server("app", server, port, DJANGO_SECRET_KEY=SECRET)

        cart = http.post("/carts", data={"email": "bob@example.com"}).json()["id"]
        assert nodes.client.get_job(f"django-shop.remind.{cart}")["args"]["arguments"] == {"cart_id": cart}
        http.post(f"/carts/{cart}/checkout").raise_for_status()
        assert [job["name"] for job in nodes.client.all_jobs()] == ["django-shop.nightly_report"]

        cart = http.post("/carts", data={"email": "ada@example.com", "delay": "0s"}).json()["id"]
        nodes.run_of(f"django-shop.remind.{cart}", "succeeded")
        nodes.client.run_job(nodes.client.get_job("django-shop.nightly_report")["job_id"])
        eventually(lambda: "1 carts are open" in nodes.output("app"))
        assert nodes.output("app").count("Reminding ada@example.com") == nodes.output("app").count("Reminding") == 1
        assert http.post("/horae", content=bytes(200_000)).status_code == 413
