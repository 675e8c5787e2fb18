"""Every JSON, YAML, TOML, SQL and Python example in the documentation is valid."""

import ast
import json
import re
import sqlite3
import tomllib
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import msgspec
import pytest
import yaml
from click.testing import CliRunner

from horae.cli.apply.diff import read_desired
from horae.cli.apply.offline import validate
from httpapi.formats.decode import build
from httpapi.formats.responses import JobStatsResponse
from node.policy.validation import admit
from statemachine.model.job_spec import JobRequest
from tests.support.httpapi.backend import NOW_MS
from tests.support.manual import BLOCKS, CURRENT, PROMISED, Manual

COMMANDS = {"", "sh", "bash", "text"}
"""Checked by tests/cluster/docs/test_docs_run.py, tests/horae/cli/test_examples.py."""
NGINX_CONFIGURATION = ("docs/runbooks/reverse-proxy.md", "nginx")
"""tests/browser/test_reverse_proxy.py runs the first block."""
DUCKDB_QUERIES = ("docs/concepts/history.md", "sql")
"""Checked by tests/node/archive/parquet/test_columns.py."""


class Example(NamedTuple):
    page: str
    kind: str
    text: str
    manual: Manual = CURRENT


def examples(manual: Manual) -> Iterator[Example]:
    for page in manual.files("README.md", "deploy/README.md", "docs/**/*.md"):
        for kind, text in BLOCKS.findall(manual.read(page)):
            if kind not in COMMANDS and (page, kind) not in (NGINX_CONFIGURATION, DUCKDB_QUERIES):
                yield Example(page, kind, text, manual)


def accept_job(body: Any) -> None:
    admit(build(JobRequest, body), job_id="01JD0000000000000000000000", now_ms=NOW_MS)


def read_json(example: Example) -> None:
    if example.page == "docs/how-to/migrate-from-dkron.md":
        json.loads(example.text)  # A Dkron job, not a Horae job.
        return
    if example.text.startswith('"stats"'):
        fetched = json.loads(f"{{{example.text}}}".replace('"…"', '"2026-11-30T01:00:03.120Z"'))["stats"]
        msgspec.convert(fetched, JobStatsResponse)
        assert list(fetched) == [field.name for field in msgspec.structs.fields(JobStatsResponse)]
        return
    body = json.loads(example.text)
    if "target" not in body:
        body = {"name": "example", "schedule": "@every 60s", "target": body}
    accept_job(body)


def read_yaml(example: Example) -> None:
    for document in yaml.safe_load_all(example.text):
        if isinstance(document, list) or document.get("kind") == "Defaults":
            job = "\n--- {name: a, schedule: '@every 1h', target: {type: http, url: 'http://a'}}"
            assert CliRunner().invoke(validate, ["-f", "-"], input=example.text + job).exit_code == 0
        elif document.get("kind") != "Role":  # applied by tests/kubernetes/test_executor.py
            read_desired(document, team=None, now_ms=NOW_MS)


def read_toml(example: Example) -> None:
    tomllib.loads(example.text)


def read_python(example: Example) -> None:
    ast.parse(example.text)


def read_sql(example: Example) -> None:
    """Run a statement from docs/how-to/idempotent-targets.md against the tables of that page's program."""
    [program] = example.manual.blocks(example.page, "python")
    database = sqlite3.connect(":memory:")
    database.executescript(re.search(r'TABLES = """(.*?)"""', program, re.DOTALL)[1])  # type: ignore[index]
    for statement in example.text.split(";\n"):
        call = {"run_id": "r", "fence_token": 1, "due_at": "2026-11-30T01:00:00.000Z", "amount": 7}
        if statement.strip():
            assert database.execute(statement, call).rowcount == 1
    database.close()


READERS: dict[str, Callable[[Example], None]] = {
    "json": read_json,
    "yaml": read_yaml,
    "toml": read_toml,
    "python": read_python,
    "sql": read_sql,
}
EXAMPLES = list(examples(CURRENT))


@pytest.mark.parametrize("example", EXAMPLES, ids=lambda one: f"{one.page}-{one.kind}")
def test_example_is_valid(example: Example) -> None:
    assert example.kind in READERS, f"no reader for {example.kind}: add one, or mark the block as text"
    READERS[example.kind](example)


@pytest.mark.slow
def test_examples_of_the_promised_release_are_valid() -> None:
    manifests = [Example(path, "yaml", PROMISED.read(path), PROMISED) for path in PROMISED.files("examples/*.yaml")]
    assert manifests
    for example in [*examples(PROMISED), *manifests]:
        READERS[example.kind](example)


def test_docs_have_json_yaml_and_python_examples() -> None:
    assert {"json", "yaml", "python"} <= {item.kind for item in EXAMPLES}


@pytest.mark.parametrize(
    ("kind", "text"),
    [
        ("json", '{"type": "http", "url": "https://a.example", "methd": "GET"}'),
        ("json", '{"name": "a", "schedule": "61 * * * *", "tz": "UTC", "target": {"type": "noop"}}'),
        ("yaml", "name: a\nschedule: '@daily'\ntarget: {type: noop}\ntimezone: UTC\n"),
        ("python", "def broken(:"),
    ],
)
def test_invalid_example_is_detected(kind: str, text: str) -> None:
    with pytest.raises(Exception, match=r"."):
        READERS[kind](Example("docs/x.md", kind, text))
