"""The interpreter and the libraries inside the standalone binary."""

import json
import os
import re
import ssl
import subprocess
import zipfile
from pathlib import Path

import pytest

from tests.support.certificates import Authority
from tests.support.paths import ROOT
from tests.support.standalone import BINARY, unpack

GLIBC_LIBRARY = re.compile(r"(ld-linux.*|lib(c|m|dl|pthread|rt|util|nss_\w+|resolv))\.so\.\d")

pytestmark = pytest.mark.dist


@pytest.fixture(scope="module")
def build(cache_dir):
    return unpack(cache_dir)


@pytest.fixture
def python(build, tmp_path):
    """A function that runs code in the bundled interpreter, and returns its output."""

    def run(code, **environment):
        command = [build / "libexec/horae", "-I", "-c", code]
        return subprocess.check_output(command, env=environment, cwd=tmp_path, text=True)

    return run


def test_pyarrow_can_write_and_read_history_files(python):
    code = """if True:
        from pathlib import Path
        import node.archive.parquet.query
        from node.archive.parquet.columns import table_of
        from node.archive.parquet.files import merge_files, read_runs, write_tables
        from statemachine.model.records import Run, RunKind, RunState
        times = dict(due_ms=0, release_ms=0, created_ms=0)
        job = dict(job_id="a", job_version=1, team="t", priority=5)
        run = Run(run_id="000000000000-a", kind=RunKind.SCHEDULED, state=RunState.DEAD, **times, **job)
        write_tables(Path("a"), [table_of([run])])
        merge_files([Path("a"), Path("a")], Path("b"))
        print(list(read_runs(Path("b"))) == [run])
    """
    assert python(code) == "True\n"


def test_extras_work(python):
    code = """if True:
        import asyncio, zoneinfo, obstore.store, executor.kubernetes.executor, node.runner.tracing
        from chaos.sim.parallel import worker_pool
        from executor.http.auth.aws import _awscrt
        from node.alerts.message import Message
        from node.alerts.sender import AlertSender
        node.runner.tracing.sender_to("http://127.0.0.1:1")
        _awscrt().auth.AwsCredentials("a", "b")
        zoneinfo.ZoneInfo("Europe/Berlin")
        message = Message(title="t", severity="info", incident="i", facts={}, link="l")
        for url in "mailto://127.0.0.1:1?from=a@example.com", "gotify://127.0.0.1:1/token":
            print(asyncio.run(AlertSender().send(url, message)))
        with worker_pool(1) as pool:
            pool.submit(int).result()
    """
    assert python(code, PYTHONHOME="/missing").count("Connection refused") == 2


def test_every_native_module_loads_with_only_glibc_from_the_system(build, python):
    code = """if True:
        import ctypes, pathlib, sys
        for file in sorted(pathlib.Path(sys.prefix).rglob("*.so"), key=lambda file: "pyarrow" not in file.parts):
            ctypes.CDLL(file)
        print(pathlib.Path("/proc/self/maps").read_text())
    """
    loaded = {Path(name) for name in re.findall(r"/\S+\.so[.\d]*$", python(code), re.MULTILINE)}
    assert build / "lib/libssl.so.3" in loaded
    assert [file for file in loaded if build not in file.parents and not GLIBC_LIBRARY.fullmatch(file.name)] == []


def test_docs_name_the_required_glibc(build):
    files = [build / "libexec/horae", *build.rglob("*.so"), *build.rglob("*.so.*")]
    versions = subprocess.check_output(["readelf", "--version-info", *files], text=True)
    minor = max(map(int, re.findall(r"Name: GLIBC_2\.(\d+)", versions)))
    assert f"glibc 2.{minor} " in (ROOT / "docs/reference/compatibility.md").read_text()


def test_no_file_names_the_build_machine(build):
    places = ROOT / "build", ROOT / "scripts", ROOT / ".venv", "/conda/lib/python"
    patterns = [f"--regexp={place}" for place in places]
    found = subprocess.run(["grep", "-rlF", *patterns, build, BINARY], capture_output=True, text=True, check=False)
    assert (found.returncode, found.stdout) == (1, "")
    assert b'OPENSSLDIR: "/nonexistent/ssl"' in (build / "lib/libcrypto.so.3").read_bytes()
    assert list(build.rglob("direct_url.json")) == []
    assert [file.name for file in build.glob("conda-meta/*") if "/" in file.read_text()] == []


def test_licences_and_versions_are_included(build):
    packages = {json.loads(file.read_text())["name"] for file in build.glob("conda-meta/*.json")}
    assert {"python", "openssl", "libffi"} <= packages
    licensed = {folder.name for folder in build.glob("share/licenses/*")}
    assert packages - {"libgcc", "libstdcxx"} | {"gcc-libs", "libstdc++"} == licensed
    assert list(build.glob("lib/*/site-packages/pyarrow-*.dist-info/licenses/LICENSE*"))


@pytest.mark.parametrize("chosen", [False, True])
def test_systems_cas_are_trusted_unless_the_user_chose_a_file(python, tmp_path, chosen):
    system, own = Authority(tmp_path, "system"), Authority(tmp_path, "own")
    code = f"""if True:
        import ssl
        ssl._CA_BUNDLES = "missing.pem", "{system.file}"
        [trusted] = ssl.create_default_context().get_ca_certs(binary_form=True)
        print(ssl.get_default_verify_paths().cafile, trusted.hex())
    """
    printed = python(code, SSL_CERT_FILE=str(own.file)) if chosen else python(code)
    expected = own.file if chosen else system.file
    assert printed.split() == [str(expected), ssl.PEM_cert_to_DER_cert(expected.read_text()).hex()]


def test_this_systems_cas_are_found(python):
    assert int(python("import ssl; print(len(ssl.create_default_context().get_ca_certs()))")) > 0


def test_command_in_the_cache_runs_horae(build, python):
    scripts = python("import sysconfig; print(sysconfig.get_path('scripts'))").strip()
    assert subprocess.check_output(["horae", "--help"], env={"PATH": scripts}, text=True).startswith("Usage: horae ")


def test_nothing_is_compiled_into_the_cache(build):
    with zipfile.ZipFile(BINARY) as archive:
        packed = set(archive.namelist())
    assert {os.path.relpath(path, build) for path in build.rglob("*") if not path.is_dir()} == packed
    assert [name for name in packed if name.endswith(".py")] == []
