"""No process of Horae imports a module from its working directory."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.harness.api import Api
from node.launcher.cluster import LocalCluster
from node.launcher.process import run_horae
from tests.support.cluster.conditions import until
from tests.support.paths import ROOT
from tests.support.ports import free_port

SCRIPT = str(Path(sys.executable).with_name("horae"))
PACKAGES = [marker.parent for marker in ROOT.glob("*/__init__.py")]
STARTS_PYTHON = re.compile(
    r"""sys\.(_base_)?executable(?!\)\.parent)|from sys import|(import|from) multiprocessing|ProcessPoolExecutor"""
    r"""|["'/]python[\d.]*["'],\s*["']-"""
)


@pytest.fixture
def planted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A working directory with modules that Horae imports. The test fails if one of them runs."""
    directory, ran = tmp_path / "planted", tmp_path / "ran"
    (directory / "lib").mkdir(parents=True)
    ran.touch()
    for name in ("secrets", "node", "executor", "__future__", "signal", "click", "lib/signal", "lib/click"):
        (directory / f"{name}.py").write_text(f"import sys; print(__file__, sys.orig_argv, file=open('{ran}', 'a'))")
    monkeypatch.chdir(directory)
    yield directory
    assert ran.read_text() == ""


def test_only_module_command_starts_python() -> None:
    sources = [path for package in PACKAGES for path in package.rglob("*.py")]
    assert {str(path.relative_to(ROOT)) for path in sources if STARTS_PYTHON.search(path.read_text())} == {
        "executor/base/helper_process.py",
        "chaos/sim/parallel.py",  # the process pool, which is tested below
        "horae/server/rebuild.py",  # repeats the node's own command line
    }


def test_deployments_start_python_in_isolated_mode() -> None:
    text = "".join(path.read_text() for path in (ROOT / "deploy").rglob("*") if path.suffix in (".yaml", ".tpl"))
    assert set(re.findall(r"\bpython3?\b[\s,]+(?:- )?(-\w)", text)) == {"-I"}


@pytest.mark.slow
@pytest.mark.usefixtures("planted")
@pytest.mark.parametrize("search_path", ["", ":/opt/lib", "/opt/lib:", ".", "lib", "../planted"])
@pytest.mark.parametrize("program", [[SCRIPT], [sys.executable, "-m", "horae"]], ids=["script", "module"])
def test_command_line(program: list[str], search_path: str) -> None:
    subprocess.run([*program, "--help"], env={"PYTHONPATH": search_path}, check=True)


@pytest.mark.slow
def test_deleted_working_directory(tmp_path: Path) -> None:
    command = ["sh", "-c", 'mkdir gone && cd gone && rmdir ../gone && "$0" -m horae --help', sys.executable]
    subprocess.run(command, cwd=tmp_path, check=True)


def test_children_keep_absolute_entries_and_the_source_tree_that_started_them(tmp_path: Path) -> None:
    (tmp_path / "horae/cli").mkdir(parents=True)
    for name in ("horae/__init__.py", "horae/__main__.py"):
        (tmp_path / name).write_text((ROOT / name).read_text())
    (tmp_path / "horae/cli/main.py").write_text("import os\ndef main(prog_name): os.system('echo $PYTHONPATH')")
    command = [sys.executable, "-m", "horae"]
    printed = subprocess.check_output(command, cwd=tmp_path, env={"PYTHONPATH": "/a:lib:/b"}, text=True)
    assert printed == f"{tmp_path}:/a:/b\n"


@pytest.mark.slow
@pytest.mark.usefixtures("planted")
def test_process_pool() -> None:
    code = "from chaos.sim.parallel import worker_pool\nwith worker_pool(1) as pool: pool.submit(int).result()"
    (script := Path("../pool.py")).write_text(f"if __name__ == '__main__': exec({code!r})")
    subprocess.run([sys.executable, script], env={}, check=True)


@pytest.mark.cluster
async def test_node_and_each_of_its_helpers(planted: Path, tmp_path: Path) -> None:
    async def horae(*arguments: str) -> str:
        done = await run_horae(*arguments, "--server", cluster.urls["n1"])
        return done.stdout + done.stderr

    grpc = f"127.0.0.1:{free_port()}"
    flags = "--allow-commands", "--local-workers", "1", "--grpc-listen", grpc
    options = {"program": [SCRIPT], "flags": flags, "environment": {"PYTHONPATH": os.pathsep + "lib"}}
    async with LocalCluster(tmp_path, size=1, **options) as cluster, Api(cluster.urls) as api:
        for name, target in {
            "supervisor": ("--command", "true", "--cwd", str(planted), "--env", "PYTHONPATH=."),
            "converter": ("--grpc", grpc, "--rpc", "grpc.health.v1.Health/Check", "--plaintext"),
        }.items():
            assert "job_id" in await horae("job", "create", "--name", name, "--schedule", "@every 365d", *target)
            assert '"succeeded"' in await horae("job", "run", name, "--wait", "-o", "json")
        assert "Connection refused" in await horae("notify", "test", "--to", "ntfy://127.0.0.1:1/apprise")
        await until("the local worker has joined", lambda: api.pages("/v1/cluster/workers"), 30)
