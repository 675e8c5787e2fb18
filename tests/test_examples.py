"""Every target type has an example, and every example is valid, listed and run by a test."""

import re
from functools import cache
from pathlib import Path

import pytest
import yaml

from horae.cli.apply.diff import read_desired
from statemachine.model.targets import TARGET_TYPES
from tests.support.examples import EXAMPLES
from tests.support.paths import ROOT

FILES = sorted(EXAMPLES.glob("*.yaml"))


@cache
def names_in_tests() -> set[str]:
    call = re.compile(r'\b(?:run_example|example_file)\(\s*"([\w-]+)"')
    return {name for file in (ROOT / "tests").rglob("test_*.py") for name in call.findall(file.read_text())}


def test_every_target_type_has_an_example() -> None:
    shown = {job["target"]["type"] for file in FILES for job in yaml.safe_load_all(file.read_text())}
    assert shown >= set(TARGET_TYPES) - {"noop"}


@pytest.mark.parametrize("file", FILES, ids=lambda file: file.name)
def test_example_is_valid_listed_and_run_by_a_test(file: Path) -> None:
    text = file.read_text()
    for job in yaml.safe_load_all(text):
        read_desired(job, team=None, now_ms=0)
    assert text.startswith("# "), "start the file with a comment that says what it does"
    assert f"]({file.name})" in (EXAMPLES / "README.md").read_text()
    assert file.stem in names_in_tests(), f'no test calls run_example("{file.stem}", ...)'


def test_fastapi_example_is_short_and_shown_unchanged() -> None:
    application, test = ((EXAMPLES / "fastapi" / name).read_text() for name in ("app.py", "test_app.py"))
    assert len([line for line in application.splitlines() if line]) <= 25
    assert f"```python\n{application}```" in (ROOT / "README.md").read_text()
    assert f"```python\n{test}```" in (ROOT / "docs/how-to/applications.md").read_text()
