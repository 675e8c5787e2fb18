"""The declarations of the two distributions."""

import re
import tomllib

from tests.support.paths import ROOT

SERVER, SDK = (tomllib.loads((folder / "pyproject.toml").read_text())["project"] for folder in (ROOT, ROOT / "sdk"))


def test_server_never_asks_an_index_for_the_sdk() -> None:
    extras = [requirement for extra in SERVER["optional-dependencies"].values() for requirement in extra]
    requirements = [*SERVER["dependencies"], *extras, *(ROOT / "requirements.lock").read_text().splitlines()]
    assert [line for line in requirements if re.match(r"horae[-_.]+sdk", line, re.IGNORECASE)] == []


def test_server_has_the_version_and_the_requirements_of_the_sdk_that_it_contains() -> None:
    assert SDK["version"] == SERVER["version"]
    assert set(SDK["dependencies"]) <= set(SERVER["dependencies"])
    assert len(SDK["dependencies"]) <= 3
