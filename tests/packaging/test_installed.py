"""Horae installed from the wheel, from a git URL and as the binary, and run where it cannot find the checkout."""

import asyncio
import json
import re
import shutil
import subprocess
import sys
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from urllib.parse import urljoin

import pytest

from tests.support.browser.dev_node import DevNode
from tests.support.cluster.sink import Sink
from tests.support.marks import long_cases
from tests.support.packages import install
from tests.support.paths import ROOT

pytestmark = pytest.mark.dist

GIT_URL = f"git+{ROOT.as_uri()}"
"""uv installs the last commit from it, without uncommitted changes."""
DASHBOARD = ROOT / "httpapi/ui"
ASSETS = "/ui/assets/"
CONTENT_TYPES = {".css": "text/css", ".js": "text/javascript", ".mjs": "text/javascript", ".svg": "image/svg+xml"}
"""A browser refuses a module or a style sheet of another type."""
PAGE_LINK = re.compile(rf'(?:src|href)="({ASSETS}[^"]+)"')
IMPORT = re.compile(r'(?:from |import |import\()"(\.[^"]+)"')
WAIT_S = 60


def create_venv(folder: Path) -> Path:
    """Create an empty virtual environment, and return its interpreter."""
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", folder / "venv"], check=True)
    return folder / "venv/bin/python"


def from_wheel(folder: Path) -> Path:
    wheels = list((ROOT / "dist").glob("horae-*.whl"))
    assert len(wheels) == 1, "run `make wheel` first"
    python = create_venv(folder)
    install(python, wheels[0])
    return python.with_name("horae")


def from_git_url(folder: Path) -> Path:
    python = create_venv(folder)
    install(python, GIT_URL)
    return python.with_name("horae")


def as_binary(folder: Path) -> Path:
    return shutil.copy(ROOT / "dist/horae", folder / "horae")


def isolated(program: Path, folder: Path, *variables: str) -> list[str]:
    """Return a command that runs `program` in `folder`, with no Python on the PATH and none of the tests' variables."""
    return ["env", "-iC", str(folder), f"HOME={folder}", f"PATH={folder / 'nothing'}", *variables, str(program)]


@pytest.fixture(autouse=True)
def no_checkout_on_the_path(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep pip from taking a package on the PYTHONPATH as already installed."""
    monkeypatch.delenv("PYTHONPATH", raising=False)


@pytest.fixture(params=[from_wheel, as_binary, *long_cases(from_git_url)])
def horae(request: pytest.FixtureRequest, tmp_path: Path, cache_dir: Path) -> list[str]:
    """The command of a new installation."""
    install_into: Callable[[Path], Path] = request.param
    return isolated(install_into(tmp_path), tmp_path, f"HORAE_CACHE_DIR={cache_dir}")


@pytest.fixture
def node(horae: list[str], tmp_path: Path) -> Iterator[DevNode]:
    node = DevNode(tmp_path, program=horae)
    try:
        node.start()
        yield node
    finally:
        node.stop()


def fetch(url: str, content_type: str) -> bytes:
    with urllib.request.urlopen(url, timeout=WAIT_S) as response:
        assert response.headers.get_content_type() == content_type, url
        return bytes(response.read())


def load_dashboard(url: str) -> dict[str, bytes]:
    """Fetch the assets that the pages link, and those that their modules import. Return them by file name."""
    pages = [fetch(url + page, "text/html").decode() for page in ("/ui", "/docs")]
    pending = [path for page in pages for path in PAGE_LINK.findall(page)]
    loaded: dict[str, bytes] = {}
    while pending:
        path = pending.pop()
        name = path.removeprefix(ASSETS)
        if name not in loaded:
            loaded[name] = fetch(url + path, CONTENT_TYPES[Path(name).suffix])
            pending += [urljoin(path, module) for module in IMPORT.findall(loaded[name].decode())]
    return loaded


async def check_scheduled_call(horae: list[str], node: DevNode) -> None:
    sink = Sink()
    await sink.open()
    try:
        create = [*horae, "job", "create", "--server", node.url, "--name", "call", "--schedule", "@every 1s"]
        printed = await asyncio.to_thread(subprocess.check_output, [*create, "--url", f"{sink.url}/hook", "-o", "json"])
        await sink.wait_count(1, WAIT_S)
        call = sink.requests[0]
        assert (call.path, call.job_id) == ("hook", json.loads(printed)["job_id"])
        await asyncio.to_thread(node.wait_for_state, call.run_id, "succeeded")
    finally:
        await sink.close()


def test_node_fires_a_scheduled_call_runs_a_command_and_serves_the_dashboard(horae: list[str], node: DevNode) -> None:
    asyncio.run(check_scheduled_call(horae, node))

    job_id = node.create("command", target={"type": "command", "argv": ["/bin/true"]})
    node.wait_for_state(node.run(job_id), "succeeded")

    loaded = load_dashboard(node.url)
    sources = {str(path.relative_to(DASHBOARD)) for path in DASHBOARD.rglob("*") if path.suffix in CONTENT_TYPES}
    assert loaded.keys() == sources
    assert [name for name, body in loaded.items() if body != (DASHBOARD / name).read_bytes()] == []


@pytest.mark.long
@pytest.mark.parametrize("horae", [from_wheel], indirect=True)
def test_sdk_from_a_git_url_reaches_a_node(node: DevNode, tmp_path: Path) -> None:
    application = tmp_path / "application"
    python = create_venv(application)
    install(python, f"{GIT_URL}#subdirectory=sdk")
    job_id = node.create("known")
    program = "import sys, horae_sdk; print(horae_sdk.Client(sys.argv[1]).get_job('known')['job_id'])"
    printed = subprocess.check_output([*isolated(python, application), "-c", program, node.url], text=True)
    assert printed.strip() == job_id
