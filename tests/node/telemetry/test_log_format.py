"""Text and JSON log output."""

import ast
import json
import logging
from collections.abc import Iterator
from pathlib import Path

import pytest

from node.telemetry.log_format import set_up_logging
from node.telemetry.log_writer import log_writers
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import RunState
from statemachine.model.targets import HttpTarget, NoopTarget
from tests.support.node.fixtures import LiveNode
from tests.support.paths import ROOT

LEVELS = frozenset({"debug", "info", "warning", "error", "exception", "critical"})


@pytest.fixture(autouse=True)
def restore_logging(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr("node.telemetry.log_writer.FLUSH_S", 60)
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    yield
    for writer in log_writers():
        writer.close()
    root.handlers[:] = handlers
    root.setLevel(level)
    logging.captureWarnings(False)


def written(capfd: pytest.CaptureFixture[str]) -> str:
    log_writers()[0].flush()
    return capfd.readouterr().err


def test_text_format_includes_the_node(capfd: pytest.CaptureFixture[str]) -> None:
    set_up_logging(node="n7", level="info", log_format="text")
    logging.getLogger("a.b").info("hello %s", "you")
    logging.getLogger("a.b").debug("not this")
    (line,) = written(capfd).splitlines()
    assert line.endswith("INFO    n7 a.b: hello you")


def test_json_format_is_one_line_including_the_exception(capfd: pytest.CaptureFixture[str]) -> None:
    set_up_logging(node="n7", level="warning", log_format="json")
    try:
        raise ValueError("why")
    except ValueError:
        logging.getLogger("a").exception("two\nlines")
    (line,) = written(capfd).splitlines()
    record = json.loads(line)
    assert (record["node"], record["level"], record["message"]) == ("n7", "error", "two\nlines")
    assert "ValueError: why" in record["exception"]


def test_extra_values_become_json_fields(capfd: pytest.CaptureFixture[str]) -> None:
    set_up_logging(node="n7", level="info", log_format="json")
    fields = {"run_id": "r", "attempt": 2, "path": Path("/p"), "time": "never"}
    logging.getLogger("a").info("run %s", "r", extra=fields)
    record = json.loads(written(capfd))
    assert {"run_id": "r", "attempt": 2, "path": "/p"}.items() <= record.items()
    assert set(record) == {"time", "level", "node", "logger", "message", "run_id", "attempt", "path"}
    assert record["time"] != "never"


@pytest.mark.slow
def test_every_log_call_about_a_run_passes_run_id_as_a_field() -> None:
    found, missing = 0, []
    for file in sorted(
        path for part in ("node", "httpapi", "executor", "horae") for path in (ROOT / part).rglob("*.py")
    ):
        for call in filter(_logs_a_run, ast.walk(ast.parse(file.read_text()))):
            assert isinstance(call, ast.Call)
            found += 1
            if all(keyword.arg != "extra" for keyword in call.keywords):
                missing.append(f"{file.relative_to(ROOT)}:{call.lineno}")
    assert missing == [], 'add extra={"run_id": …}'
    assert found > 8


def _logs_a_run(node: ast.AST) -> bool:
    if not (isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr in LEVELS):
        return False
    if not isinstance(node.func.value, ast.Name) or not node.func.value.id.endswith("logger"):
        return False
    inside = [item for argument in node.args for item in ast.walk(argument)]
    names = {item.attr for item in inside if isinstance(item, ast.Attribute)}
    return bool((names | {item.id for item in inside if isinstance(item, ast.Name)}) & {"run_id", "run_ids"})


@pytest.mark.slow
async def test_attempt_start_and_finish_are_logged(live: LiveNode, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG, logger="node.runner.runner")
    run_ids = []
    for name, target in (("a", NoopTarget()), ("b", HttpTarget(url="http://127.0.0.1:1/${secret:missing}"))):
        job = await live.service.jobs.create(JobRequest(name=name, schedule="@every 1h", target=target, max_retries=0))
        run = await live.service.jobs.run_now(job.job_id)
        run_ids.append(run.run_id)
        await live.wait_for_run(run, RunState.SUCCEEDED if name == "a" else RunState.DEAD)
    lines = [vars(item) for item in caplog.records if item.name == "node.runner.runner" and hasattr(item, "run_id")]
    logged = [(line["run_id"], line["attempt"], line.get("outcome")) for line in lines]
    succeeded, dead = run_ids
    expected = [(succeeded, 1, None), (succeeded, 1, "succeeded"), (dead, 1, None), (dead, 1, "failed")]
    assert [item for item in logged if item[0] in run_ids] == expected
