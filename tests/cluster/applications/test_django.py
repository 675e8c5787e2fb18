"""The Django app, with a real node and real workers."""

import asyncio
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from importlib import import_module
from typing import Any

import django.apps
import pytest
from django.core.management import CommandError, call_command
from django.core.management.base import SystemCheckError
from django.db import connections
from django.db.transaction import atomic

from horae_sdk import Invalid, Unreachable
from horae_sdk.tasks import Task
from tests.support.applications import Nodes, eventually, running_nodes

PROJECT = "tests.support.django_project"


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    with running_nodes(tmp_path_factory.mktemp("nodes"), size=1) as running:
        yield running


@pytest.fixture(scope="module")
def app(nodes: Nodes, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    """The project's module of tasks, with a worker that has one child process."""
    own = {"DJANGO_SETTINGS_MODULE": f"{PROJECT}.settings", "PROJECT_FOLDER": str(tmp_path_factory.mktemp("project"))}
    with pytest.MonkeyPatch.context() as patch:
        for name, value in (nodes.environment | own).items():
            patch.setenv(name, value)
        django.setup()
    with pytest.raises(SystemCheckError, match=r"horae\.W001"):
        call_command("check", fail_level="WARNING")
    call_command("migrate", verbosity=0)
    call_command("check", fail_level="WARNING")
    worker = [sys.executable, "-m", "django", "horae_worker", "--concurrency=1", "--queue=default"]
    nodes.start_worker("project", worker, **own)
    module = import_module(f"{PROJECT}.tasks")
    module.ENVIRONMENT = nodes.environment | own
    yield module
    module.tasks.close()
    connections.close_all()


def finished(result: Any) -> Any:
    eventually(lambda: result.refresh() or result.is_finished, timeout_s=30)
    return result


def test_writes_take_effect_on_commit_in_order(app: Any) -> None:
    app.connect.schedule("old", "1h")
    with atomic():
        app.connect.schedule("new", "1h")
        app.connect.reschedule("new", at := datetime(2099, 1, 1, tzinfo=UTC))
        app.connect.cancel("old")
        with pytest.raises(TypeError, match="leaks"):
            app.connect.schedule("invalid", "1h", leaks="yes")
        assert app.connect.get("old") and not app.connect.get("new")
    assert (app.connect.get("old"), app.connect.get("new").at) == (None, at)


@pytest.mark.parametrize("inner", ["default", "persistent"], ids=["savepoint", "two databases"])
@pytest.mark.parametrize("fails", ["inner", "outer", None])
def test_any_rollback_drops_the_write(app: Any, inner: str, fails: str | None) -> None:
    key = f"{inner} {fails}"
    with suppress(KeyError), atomic():
        with suppress(KeyError), atomic(inner):
            app.connect.schedule(key, "1h")
            if fails == "inner":
                raise KeyError
        if fails == "outer":
            raise KeyError
    assert bool(app.connect.get(key)) is (fails is None)


@pytest.mark.parametrize("name", ["connect", "aconnect"])
def test_only_a_clean_persistent_connection_is_reused(app: Any, name: str) -> None:
    task = getattr(app, name)

    def run(key: int, leaks: bool) -> list[str]:
        task.schedule(key, "0s", leaks)
        eventually(lambda: task.status(key).state == "succeeded", timeout_s=30)
        return task.status(key).result

    assert [run(1, False), run(2, True), run(3, False)] == [[], ["persistent"], []]


def test_the_migration_matches_the_model(app: Any) -> None:
    call_command("makemigrations", "horae", check=True, dry_run=True)


def test_a_queue_name_selects_the_workers(app: Any) -> None:
    elsewhere = app.echo.using(queue_name="mail").enqueue()
    assert finished(app.echo.enqueue()).status == "SUCCESSFUL"
    assert app.echo.get_result(elsewhere.id).status == "READY"


def outbox() -> list[str]:
    return list(django.apps.apps.get_model("horae", "OutboxEntry").objects.values_list("job_name", flat=True))


def test_a_refusal_reaches_the_caller_or_else_the_log(app: Any, caplog: pytest.LogCaptureFixture) -> None:
    invalid = app.connect.using(group="missing")
    with pytest.raises(Invalid, match="group"):
        invalid.enqueue()
    with atomic():
        invalid.schedule("invalid", "1h")
        app.connect.schedule("valid", "1h")
    assert app.connect.get("valid") and not outbox()
    assert "Dropped the invalid task project.connect.invalid" in caplog.text


def test_a_due_call_that_its_transaction_cancels_or_moves_never_starts(app: Any) -> None:
    later = datetime(2099, 1, 1, tzinfo=UTC)
    with atomic():
        for key in ("dropped", "put off", "replaced"):
            app.connect.schedule(key, "0s")
        app.connect.cancel("dropped")
        app.connect.reschedule("dropped", "0s")
        app.connect.reschedule("put off", later)
        app.connect.schedule("replaced", later)
        app.connect.using(group="missing").schedule("replaced", "0s")
    eventually(lambda: not outbox())
    assert app.connect.status("dropped") is None
    assert [app.connect.status(key).job["version"] for key in ("put off", "replaced")] == [1, 1]
    assert app.connect.get("put off").at == app.connect.get("replaced").at == later


def test_a_worker_sends_what_a_process_committed_before_it_died(app: Any) -> None:
    code = """if True:
        import os, django
        django.setup()
        from django.db import transaction
        from tests.support.django_project.tasks import connect
        with transaction.atomic():
            transaction.on_commit(lambda: os._exit(0))
            connect.schedule("died", "0s")
    """
    subprocess.run([sys.executable, "-c", code], env=os.environ | app.ENVIRONMENT, check=True)
    eventually(lambda: (status := app.connect.status("died")) and status.state == "succeeded")


def test_command_reports_a_wrong_option(app: Any) -> None:
    with pytest.raises(CommandError, match="concurrency"):
        call_command("horae_worker", concurrency=0)


def test_enqueued_task_runs_after_the_commit(app: Any, nodes: Nodes) -> None:
    from django.tasks.exceptions import TaskResultDoesNotExist

    values = [2**63 - 1, 0.1, "${secret:a} \x00é", None]
    with atomic():
        result = app.echo.enqueue(*values, password="a")
        for unknown in (result.id, "../jobs", f"{'0' * 16}-{'0' * 32}"):
            with pytest.raises(TaskResultDoesNotExist):
                app.echo.get_result(unknown)
    assert finished(result).return_value == [values, {"password": "a"}]
    assert result.started_at <= result.finished_at and len(result.id) < 64
    assert (result.attempts, all(result.worker_ids), result.errors) == (1, True, [])
    assert app.echo.get_result(result.id) == result
    for state in ("RUNNING", "SUCCESSFUL"):  # Django logs its signals.
        assert f"id={result.id} path={app.echo.module_path} state={state}" in nodes.output("project")


def test_deferred_tasks_start_by_priority(app: Any) -> None:
    at = datetime.now(UTC).replace(microsecond=0) + timedelta(seconds=3)
    results = [app.echo.using(run_after=at, priority=priority).enqueue() for priority in (0, -100, 100, -1, 1)]
    assert app.echo.get_result(results[-1].id) == results[-1]
    started = sorted(map(finished, results), key=lambda result: result.started_at)
    assert [result.task.priority for result in started] == [100, 1, 0, -1, -100]
    assert started[0].started_at >= at


@pytest.mark.parametrize(
    ("expression", "kind", "text"),
    [
        ("1 / 0", ZeroDivisionError, "in evaluate"),
        ("__import__('json').loads('')", json.JSONDecodeError, "in evaluate"),
        ("object()", TypeError, "result"),
        ("'a' * 20_000", TypeError, "result"),
        ("{1: 2}", TypeError, "result"),
    ],
)
def test_failure_is_in_the_result(app: Any, expression: str, kind: type, text: str) -> None:
    result = finished(app.evaluate.enqueue(expression))
    [error] = result.errors
    assert (result.status, result.attempts, error.exception_class) == ("FAILED", 1, kind)
    assert text in error.traceback


def test_retry_has_a_context(app: Any) -> None:
    result = finished(app.fail_once.enqueue())
    assert (result.return_value, result.attempts) == (result.id, 2)
    assert [error.exception_class for error in result.errors] == [KeyError]
    assert result.started_at < result.last_attempted_at


def test_writes_outlast_an_outage_in_order(app: Any, nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    [node], later = nodes.cluster.urls, datetime(2099, 1, 1, tzinfo=UTC)
    monkeypatch.setattr(app.tasks.sender, "_avoid_until_s", 0.0)
    nodes.cluster.pause(node)
    try:
        with atomic():
            keys = [app.connect.enqueue(), *app.connect.enqueue_many([{}, {}])]
        assert app.connect.schedule("moved", "1h") is None
        app.connect.reschedule("moved", later)
        app.connect.schedule("cancelled", "1h")
        app.connect.cancel("cancelled")
        keys.append(asyncio.run(app.connect.aenqueue()))
    finally:
        nodes.cluster.resume(node)
    eventually(lambda: not outbox())
    assert (app.connect.get("moved").at, app.connect.get("cancelled")) == (later, None)
    eventually(lambda: all(app.connect.status(key).state == "succeeded" for key in keys))


def test_without_the_outbox_a_commit_raises_if_horae_is_unreachable(app: Any, nodes: Nodes) -> None:
    [node] = nodes.cluster.urls
    sender = import_module("horae_sdk.django.transactions").CommitSender(app.tasks.jobs)
    task = Task(app.connect.function, "connect", {}, app.tasks.jobs, sender)
    nodes.cluster.pause(node)
    try:
        with pytest.raises(Unreachable, match="has committed"), atomic():
            connections["default"].cursor().execute("CREATE TABLE orders (id)")
            task.schedule("lost", "1h")
    finally:
        nodes.cluster.resume(node)
    assert "orders" in connections["default"].introspection.table_names()
    assert not outbox()
