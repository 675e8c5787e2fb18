"""Usage: assemble.py DIRECTORY

Write the directory that pack.py puts into the standalone binary. It works at any path:

    libexec/horae   conda-forge's Python, under the name that `ps` and `pkill` should see
    lib/            its shared libraries, and as bytecode the standard library, the wheel and its dependencies
    bin/horae       the command, for the PATH that `horae demo` suggests
    conda-meta/     the versions of Python and its libraries, for the SBOM
    share/licenses/ their licences; those of a Python package are in its .dist-info
"""

import json
import platform
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
PYTHON_VERSION = (ROOT / ".python-version").read_text().strip()
PYTHON = f"bin/python{PYTHON_VERSION}"
INTERPRETER = "libexec/horae"
STANDARD_LIBRARY = f"lib/python{PYTHON_VERSION}"
PACKAGES = f"{STANDARD_LIBRARY}/site-packages"
PLATFORM = f"{platform.machine()}-manylinux_2_28"
"""Selects wheels for the oldest glibc that pyarrow supports, whatever the build machine has."""
COMPILED_IN_PREFIX = "/nonexistent"
"""The prefix of OpenSSL's configuration and modules. Under the build's path, another user could plant some."""
COMMAND = f'#!/bin/sh\nexec "${{0%/*}}/../{INTERPRETER}" -I -m horae "$@"\n'

UNUSED_IN_STANDARD_LIBRARY = """
    __pycache__ site-packages config-* *.orig test idlelib ensurepip venv pydoc_data turtle* tkinter _tkinter.*
    curses _curses* readline.* dbm sqlite3 _sqlite3.* _uuid.* _test* _ctypes_test.* _xxtestfuzz.* xx*
"""
UNUSED_IN_PACKAGES = """
    bin .lock *.md *.dist-info/RECORD *.dist-info/direct_url.json *.dist-info/uv_cache.json
    **/test **/tests kubernetes_asyncio/**/*_test.py **/*.pyi **/*.pyx **/*.px[di] **/*.[ch] **/*.cpp
    pyarrow/include pyarrow/src pyarrow/*.so.*.0.0 pyarrow/libarrow_python.so pyarrow/*flight* pyarrow/*_tests.*
    pyarrow/*azure* pyarrow/*gcs* pyarrow/*hdfs* pyarrow/*s3* pyarrow/_acero.* pyarrow/_dataset* pyarrow/_substrait.*
"""


def assemble(tree: Path) -> None:
    shutil.rmtree(tree, ignore_errors=True)
    with tempfile.TemporaryDirectory() as scratch:
        conda = Path(scratch, "conda")
        create_conda_environment(conda)
        copy_python(conda, tree)
        install_wheel(conda / PYTHON, Path(scratch), tree / PACKAGES)
        libraries = copy_shared_libraries(conda, tree)
        describe_conda_packages(conda, tree, {PYTHON, *libraries})
    run("strip", "--strip-unneeded", *native_files(tree))
    add_own_files(tree)
    replace_sources_with_bytecode(tree)


def create_conda_environment(conda: Path) -> None:
    source = "--override-channels", "--channel", "conda-forge"
    place = "--prefix", conda, "--relocate-prefix", COMPILED_IN_PREFIX
    packages = f"python={PYTHON_VERSION}", f"python_abi=*=*_cp{PYTHON_VERSION.replace('.', '')}", "libstdcxx"
    run("micromamba", "create", "--quiet", "--yes", "--no-pyc", *source, *place, *packages)


def copy_python(conda: Path, tree: Path) -> None:
    unused = shutil.ignore_patterns(*UNUSED_IN_STANDARD_LIBRARY.split())
    shutil.copytree(conda / STANDARD_LIBRARY, tree / STANDARD_LIBRARY, ignore=unused)
    (tree / INTERPRETER).parent.mkdir()
    shutil.copy(conda / PYTHON, tree / INTERPRETER)


def install_wheel(python: Path, scratch: Path, packages: Path) -> None:
    """Build the wheel, and install it with the locked versions of its dependencies and extras."""
    uv = sys.executable, "-m", "uv", "--quiet", "--system-certs"
    run(*uv, "build", "--wheel", "--python", python, "--out-dir", scratch, ROOT)
    [wheel] = scratch.glob("*.whl")
    # With hard links, `strip` would change the files in uv's cache.
    place = "--python", python, "--python-platform", PLATFORM, "--target", packages, "--link-mode", "copy"
    run(*uv, "pip", "install", *place, "--constraint", ROOT / "requirements.lock", f"{wheel}[dist]")
    for pattern in UNUSED_IN_PACKAGES.split():
        for path in list(packages.glob(pattern)):
            shutil.rmtree(path) if path.is_dir() else path.unlink()


def copy_shared_libraries(conda: Path, tree: Path) -> set[str]:
    """Copy the libraries that the tree needs, directly or not. Return their paths relative to the tree."""
    copied: set[str] = set()
    files = native_files(tree)
    while files:
        sections = subprocess.check_output(["readelf", "--dynamic", *files], text=True)
        needed = {f"lib/{name}" for name in re.findall(r"\(NEEDED\).*\[(.+)\]", sections)}
        missing = {name for name in needed - copied if (conda / name).exists()}
        files = [Path(shutil.copy(conda / name, tree / name)) for name in missing]
        copied |= missing
    return copied


def describe_conda_packages(conda: Path, tree: Path, bundled: set[str]) -> None:
    """Write the record and the licences of each conda package that owns one of the `bundled` files."""
    shutil.copytree(conda / "share/licenses", tree / "share/licenses")  # GCC's libraries install their own
    (tree / "conda-meta").mkdir()
    for file in conda.glob("conda-meta/*.json"):
        record = json.loads(file.read_text())
        if bundled.isdisjoint(record["files"]):
            continue
        # The other fields name the build machine's directories and its mirror.
        kept = {field: record[field] for field in ("name", "version", "build", "license", "sha256")}
        (tree / "conda-meta" / file.name).write_text(json.dumps(kept))
        if (licences := Path(record["extracted_package_dir"], "info/licenses")).exists():
            shutil.copytree(licences, tree / "share/licenses" / record["name"])


def add_own_files(tree: Path) -> None:
    shutil.copy(HERE / "sitecustomize.py", tree / STANDARD_LIBRARY)
    with (tree / STANDARD_LIBRARY / "ssl.py").open("a") as module:
        module.write("\n\n" + (HERE / "system_cas.py").read_text())
    # pyarrow's own search path hides the interpreter's, so it would depend on the system's copy.
    (tree / PACKAGES / "pyarrow/libstdc++.so.6").symlink_to("../../../libstdc++.so.6")
    # `horae chaos live` gives the SDK's workers a PYTHONPATH, which an isolated interpreter ignores.
    (tree / PACKAGES / "horae_sdk.pth").write_text("horae/_vendor\n")
    (command := tree / "bin/horae").parent.mkdir()
    command.write_text(COMMAND)
    command.chmod(0o755)


def replace_sources_with_bytecode(tree: Path) -> None:
    """Halve the number of files, which the launcher checks at each start. Python then has nothing to compile."""
    reproducible = "--invalidation-mode", "unchecked-hash", "-s", tree / STANDARD_LIBRARY, "-p", "<binary>"
    run(tree / INTERPRETER, "-I", "-B", "-m", "compileall", "-q", "-b", "-j0", *reproducible, tree / STANDARD_LIBRARY)
    for source in list(tree.rglob("*.py")):
        source.unlink()


def native_files(tree: Path) -> list[Path]:
    return [tree / INTERPRETER, *tree.rglob("*.so"), *tree.rglob("*.so.*")]


def run(*command: str | Path) -> None:
    subprocess.run(command, check=True)


if __name__ == "__main__":
    assemble(Path(sys.argv[1]).resolve())
