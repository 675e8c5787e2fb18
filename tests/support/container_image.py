"""A Horae image that is built without a registry, from this machine's Python and packages.

It has the extras, user, environment and command that deploy/Containerfile declares, and busybox in place of Debian.
"""

import compileall
import hashlib
import io
import json
import platform
import re
import shutil
import subprocess
import sys
import sysconfig
import tarfile
import tomllib
from collections.abc import Iterator
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement

from tests.support.paths import ROOT

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
IMAGE = f"horae:{PROJECT['project']['version']}"
CONTAINERFILE = (ROOT / "deploy/Containerfile").read_text()
PYTHON = f"python{sysconfig.get_python_version()}"
SITE = f"opt/horae/lib/{PYTHON}/site-packages"


def build_image(archive: Path) -> None:
    """Write the image in the format of `docker save`."""
    layer = archive.with_suffix(".layer")
    with tarfile.open(layer, "w") as tar:
        _add_system(tar)
        _add_python(tar)
    with layer.open("rb") as file:
        digest = hashlib.file_digest(file, "sha256").hexdigest()
    config = {
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
        "os": "linux",
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
        "config": {
            "User": _instruction("USER"),
            "Env": _instruction("ENV").replace("$PATH", "/bin").split(),
            "Entrypoint": json.loads(_instruction("ENTRYPOINT")),
            "Cmd": json.loads(_instruction("CMD")),
        },
    }
    with tarfile.open(archive, "w") as tar:
        _add(tar, "manifest.json", json.dumps([{"Config": "config.json", "RepoTags": [IMAGE], "Layers": ["layer"]}]))
        _add(tar, "config.json", json.dumps(config))
        tar.add(layer, "layer")
    layer.unlink()


def _instruction(name: str) -> str:
    return str(re.findall(rf"^{name} (.*)", CONTAINERFILE.replace("\\\n", ""), re.MULTILINE)[-1])


def _add(tar: tarfile.TarFile, name: str, text: str = "", **attributes: object) -> None:
    entry = tarfile.TarInfo(name)
    for attribute, value in {"size": len(text.encode()), "mode": 0o755, **attributes}.items():
        setattr(entry, attribute, value)
    tar.addfile(entry, io.BytesIO(text.encode()))


def _add_system(tar: tarfile.TarFile) -> None:
    tar.add(str(shutil.which("busybox")), "bin/busybox")
    for applet in set(subprocess.check_output(["busybox", "--list"], text=True).split()) - {"busybox"}:
        _add(tar, f"bin/{applet}", type=tarfile.SYMTYPE, linkname="busybox")
    _add(tar, "etc/passwd", "root:x:0:0::/root:/bin/sh\nhorae:x:7101:7101::/var/lib/horae:/bin/false\n")
    _add(tar, "tmp", type=tarfile.DIRTYPE, mode=0o1777)
    _add(tar, "var/lib/horae", type=tarfile.DIRTYPE, mode=0o700, uid=7101, gid=7101)


def _add_python(tar: tarfile.TarFile) -> None:
    files = {f"usr/local/bin/{PYTHON}": Path(sys.executable), **dict(_standard_library()), **dict(_packages())}
    binaries = [path for name, path in files.items() if name.endswith((".so", PYTHON))]
    linked = subprocess.run(["ldd", *binaries], capture_output=True, text=True, check=False).stdout
    for name, path in re.findall(r"^\t(?:(\S+) => )?(/\S+)", linked, re.MULTILINE):
        if "site-packages" not in path:
            files[f"usr/lib/{name}" if name else path[1:]] = Path(path)
    for name, path in files.items():
        tar.add(path.resolve(), name)
    _add(tar, "opt/horae/pyvenv.cfg", "home = /usr/local/bin\n")
    _add(tar, "opt/horae/bin/python", type=tarfile.SYMTYPE, linkname=f"/usr/local/bin/{PYTHON}")
    _add(tar, "opt/horae/bin/horae", "#!/opt/horae/bin/python\nfrom horae.__main__ import main\nmain()\n")
    _add(tar, f"{SITE}/horae-0.dist-info/METADATA", f"Name: horae\nVersion: {PROJECT['project']['version']}\n")


def _standard_library() -> Iterator[tuple[str, Path]]:
    root = Path(sysconfig.get_path("stdlib"))
    for top in root.iterdir():
        if not top.name.startswith(("site-packages", "test", "config-", "idlelib", "ensurepip")):
            for path in filter(Path.is_file, [top, *top.rglob("*")]):
                if ".opt-" not in path.name:
                    yield f"usr/local/lib/{PYTHON}/{path.relative_to(root)}", path


def _packages() -> Iterator[tuple[str, Path]]:
    """Yield the files of Horae and of the dependencies that the Containerfile installs, but of no others."""
    for folder in (ROOT / path for path in PROJECT["tool"]["hatch"]["build"]["targets"]["wheel"]["only-include"]):
        compileall.compile_dir(folder, quiet=1)  # The pods cannot write bytecode.
        yield from (
            (f"{SITE}/{path.relative_to(folder.parent)}", path) for path in filter(Path.is_file, folder.rglob("*"))
        )
    [extras] = re.findall(r"'\.\[(.*)\]'", CONTAINERFILE)
    project = PROJECT["project"]
    texts = [
        *project["dependencies"],
        *(one for extra in extras.split(",") for one in project["optional-dependencies"][extra]),
    ]
    waiting, seen = list(map(Requirement, texts)), set()
    while waiting:
        requirement = waiting.pop()
        if (key := (requirement.name, *requirement.extras)) in seen:
            continue
        seen.add(key)
        package = metadata.distribution(requirement.name)
        for file in package.files or ():
            if file.parts[0] != ".." and (path := Path(file.locate())).exists():
                yield f"{SITE}/{file}", path
        waiting.extend(
            needed
            for needed in map(Requirement, package.requires or ())
            if not needed.marker or any(needed.marker.evaluate({"extra": one}) for one in ("", *requirement.extras))
        )
