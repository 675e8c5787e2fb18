"""examples/django and the promised release's Django page, with a real node and a real worker."""

import os
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from textwrap import dedent

import httpx
import pytest

from tests.support.applications import Nodes, copy_example, eventually, running_nodes
from tests.support.manual import CURRENT, PROMISED, Manual
from tests.support.marks import long_cases
from tests.support.ports import free_port

PAGE = "docs/how-to/django.md"
SECRET = {"DJANGO_SECRET_KEY": "for tests"}
DJANGO_TASK = """
from django.tasks import task

@task
def resize(width):
    return 2 * width
"""


@dataclass
class Project:
    folder: Path
    nodes: Nodes

    def manage(self, *arguments: str, **environment: str) -> str:
        """Run manage.py. Assert that it succeeds, and return its output."""
        command = [sys.executable, self.folder / "manage.py", *arguments]
        variables = os.environ | self.nodes.environment | SECRET | environment
        done = subprocess.run(command, cwd=self.folder, env=variables, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def run(self, code: str, **environment: str) -> str:
        return self.manage("shell", "--no-imports", "--command", dedent(code), **environment)

    def append(self, module: str, text: str) -> None:
        with (self.folder / "shop" / module).open("a") as file:
            file.write(text)

    def start_worker(self, *options: str) -> None:
        command = [sys.executable, self.folder / "manage.py", "horae_worker", "--concurrency=1", *options]
        self.nodes.start_worker("worker", command, **SECRET)


@pytest.fixture
def manual() -> Manual:
    return PROMISED


@pytest.fixture
def project(tmp_path: Path, manual: Manual) -> Iterator[Project]:
    """The manual's example, with a database that the SDK of the same release has set up."""
    its_sdk = manual.copy("sdk", tmp_path / "sdk")
    with running_nodes(tmp_path / "nodes", size=1) as nodes:
        project = Project(copy_example("django", tmp_path, manual), nodes)
        project.manage("migrate", "--run-syncdb", PYTHONPATH=str(its_sdk))
        yield project


@pytest.mark.parametrize(("manual", "server"), [(CURRENT, "uvicorn"), *long_cases((PROMISED, "runserver"))], ids=str)
def test_example_reminds_only_the_open_cart(project: Project, server: str) -> None:
    nodes, port = project.nodes, free_port()
    project.start_worker()
    arguments = {
        "uvicorn": ["-m", "uvicorn", "--app-dir", project.folder, "--port", port, "shop.asgi:application"],
        "runserver": [project.folder / "manage.py", "runserver", "--noreload", port],
    }
    nodes.start_server("web", [sys.executable, *arguments[server]], port, **SECRET)
    with httpx.Client(base_url=f"http://127.0.0.1:{port}") as http:
        cart = http.post("/carts", data={"email": "bob@example.com"}).json()["id"]
        assert nodes.client.get_job(f"django-shop.remind.{cart}")["args"] == {"cart_id": cart}
        http.post(f"/carts/{cart}/checkout").raise_for_status()
        assert nodes.client.get_jobs([f"django-shop.remind.{cart}"]) == []
        cart = http.post("/carts", data={"email": "ada@example.com", "delay": "0s"}).json()["id"]
    nodes.run_of(f"django-shop.remind.{cart}", "succeeded")
    nodes.client.run_job(nodes.client.get_job("django-shop.nightly_report")["job_id"])
    eventually(lambda: "1 carts are open" in nodes.output("worker"))
    assert nodes.output("worker").count("Reminding ada@example.com") == nodes.output("worker").count("Reminding") == 1


@pytest.mark.long
def test_writes_follow_their_transaction(project: Project) -> None:
    project.run("""
        from django.db import transaction
        from shop.tasks import remind

        with transaction.atomic():
            assert remind.schedule("committed", "1h", cart_id=1) is None
            assert remind.get("committed") is None
        with transaction.atomic():
            remind.schedule("undone", "1h", cart_id=2)
            remind.cancel("committed")
            transaction.set_rollback(True)
    """)
    test_case = """
        from django.test import TestCase
        from shop.tasks import remind

        class Reminders(TestCase):
            def test_reminder(self):
                with self.captureOnCommitCallbacks(execute=True):
                    remind.schedule("tested", "1h", cart_id=3)
    """
    project.append("tests.py", dedent(test_case))
    project.manage("test", "shop")
    names = {job["name"] for job in project.nodes.client.all_jobs()}
    assert names == {"django-shop.remind.committed", "django-shop.remind.tested"}


@pytest.mark.long
def test_commit_raises_without_a_cluster_once_the_outbox_is_off(project: Project) -> None:
    project.append("settings.py", 'HORAE |= {"outbox": False, "deadline_s": 1}\n')
    [node] = project.nodes.cluster.urls
    project.nodes.kill(node)
    printed = project.run("""
        from django.db import transaction
        from horae_sdk import ClientError
        from shop.models import Cart
        from shop.tasks import remind

        try:
            with transaction.atomic():
                cart = Cart.objects.create(email="ada@example.com")
                remind.schedule(cart.pk, "1h", cart_id=cart.pk)
        except ClientError:
            print("raised with", Cart.objects.count(), "saved")
    """)
    assert printed == "raised with 1 saved\n"


@pytest.mark.long
def test_worker_of_one_django_task_runs_it_from_any_queue(project: Project) -> None:
    project.append("settings.py", PROMISED.block(PAGE, "TASKS ="))
    project.append("settings.py", 'TASKS["default"]["QUEUES"] = ["default", "images"]\n')
    project.append("tasks.py", DJANGO_TASK)
    project.start_worker("--task", "shop.tasks.resize")
    result_ids = project.run("""
        from shop.tasks import resize

        print(resize.enqueue(1).id, resize.using(queue_name="images", priority=100).enqueue(2).id)
    """).split()
    eventually(lambda: len(project.nodes.runs("succeeded")) == len(result_ids))
    printed = project.run(f"""
        from shop.tasks import resize

        for result in map(resize.get_result, {result_ids}):
            print(result.status, result.return_value, result.task.priority)
    """)
    assert printed.splitlines() == ["SUCCESSFUL 2 0", "SUCCESSFUL 4 100"]
