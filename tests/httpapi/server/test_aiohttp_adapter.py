"""The adapter notices changes in aiohttp, and no other module uses aiohttp's internals."""

import ast
import importlib
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import aiohttp
import pytest
from click.testing import CliRunner

from horae.cli.main import main
from httpapi import aiohttp_adapter
from httpapi.aiohttp_adapter import TESTED_VERSION, USED_NAMES, verify_aiohttp
from node.base.config import ConfigError
from tests.support.paths import ROOT

PUBLIC_MODULES = {"aiohttp.abc", "aiohttp.typedefs", "aiohttp.web"}
LIBRARY = Path(aiohttp.__file__).parent
ADAPTER = Path(aiohttp_adapter.__file__)


async def test_locked_version_is_accepted_and_recommended() -> None:
    await verify_aiohttp()
    assert f"\naiohttp=={TESTED_VERSION}\n" in (ROOT / "requirements.lock").read_text()


@pytest.mark.parametrize(
    ("replaced", "reported"),
    [
        ("web.WebSocketResponse.prepare", "WebSocketResponse._post_start"),
        ("web.RequestHandler.finish_response", "parameters of RequestHandler.finish_response"),
        ("web.RequestHandler.data_received", "queue of requests"),
        ("_websocket.reader.WebSocketDataQueue", "loop"),
        ("http.RawRequestMessage", "arguments"),
    ],
)
async def test_changed_library_is_refused(replaced: str, reported: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(f"aiohttp.{replaced}", lambda first, second: None)
    with pytest.raises(ConfigError, match=reported):
        await verify_aiohttp()


def test_node_does_not_start_with_a_changed_library(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr("aiohttp._websocket.reader.WebSocketDataQueue")
    result = CliRunner().invoke(main, ["dev", "--data-dir", str(tmp_path)])
    assert (result.exit_code, f"aiohttp=={TESTED_VERSION}" in result.stderr) == (2, True)


@cache
def private_names(*files: Path) -> set[str]:
    return {name for file in files for name in re.findall(r"(?:self\.|def )(_[a-z]\w*)", file.read_text())}


def internals_in(path: Path) -> Iterator[str]:
    """Yield the undocumented modules of aiohttp, and the private names that it defines, that a module uses."""
    module = importlib.import_module(".".join(path.relative_to(ROOT).with_suffix("").parts))
    everywhere = private_names(*LIBRARY.rglob("*.py")) - {"_fields"}  # It is public in a named tuple.
    hidden = {f"aiohttp.{file.stem}" for file in LIBRARY.iterdir()} - PUBLIC_MODULES
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Import | ast.ImportFrom):
            prefix = [node.module or ""] if isinstance(node, ast.ImportFrom) else []
            yield from hidden & {".".join(".".join([*prefix, one.name]).split(".")[:2]) for one in node.names}
        elif isinstance(node, ast.Attribute) and (owner := getattr(node.value, "id", "")) != "self":
            yield from everywhere & {node.attr} | hidden & {f"{owner}.{node.attr}"}
        elif isinstance(node, ast.ClassDef):
            for base in getattr(module, node.name, object).__mro__:
                if base.__module__.startswith("aiohttp."):
                    inherited = private_names(Path(str(importlib.import_module(base.__module__).__file__)))
                    yield from inherited & {getattr(one, "attr", getattr(one, "name", "")) for one in ast.walk(node)}


@pytest.mark.slow
def test_only_the_adapter_uses_internals_and_it_checks_them_all() -> None:
    paths = [path for package in ROOT.glob("*/__init__.py") for path in package.parent.rglob("*.py")]
    found = {path: names for path in paths if "aiohttp" in path.read_text() and (names := set(internals_in(path)))}
    listed = {name for names in USED_NAMES.values() for name in names if name.startswith("_")}
    assert found == {ADAPTER: listed | {"_buffer", "aiohttp._websocket", "aiohttp.http", "aiohttp.http_exceptions"}}
