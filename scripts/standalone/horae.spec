# PyInstaller's description of the directory that pack.py puts into the standalone binary.
from importlib import metadata
from pathlib import Path

from PyInstaller.utils.hooks import collect_data_files, collect_submodules, copy_metadata

ROOT = Path(SPECPATH).parents[1]
# Optional imports of httpx and other libraries would pull these from a development environment into the binary.
DEV_ONLY = ["trio", "hypothesis", "pytest", "_pytest", "pydantic", "pydantic_core", "django", "setuptools"]

own_modules = [
    ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
    for package in ROOT.glob("*/__init__.py")
    for path in package.parent.rglob("*.py")
]
analysis = Analysis(
    [str(ROOT / "horae/standalone.py")],
    pathex=[str(ROOT), str(ROOT / "sdk")],
    hiddenimports=[
        *own_modules,
        *collect_submodules("opentelemetry"),
        *collect_submodules("apprise"),
        *collect_submodules("rich._unicode_data"),  # Rich imports its table of character widths by name
    ],
    excludes=DEV_ONLY,
    hookspath=[SPECPATH],
    datas=[
        *collect_data_files("apprise", include_py_files=True),  # Apprise finds its plugins by listing their files
        *collect_data_files("httpapi"),
        (str(ROOT / "horae/cli/cluster/install/horae.service"), "horae/cli/cluster/install"),
        *collect_data_files("tzdata"),
        *(pair for name in ("horae", "opentelemetry-api", "opentelemetry-sdk") for pair in copy_metadata(name)),
    ],
)

# The SBOM generator recognizes a bundled package by its METADATA file.
bundled = {source for _, source, _ in analysis.pure + analysis.binaries}
package_metadata = [
    (str(file), str(file.locate()), "DATA")
    for files in (package.files or [] for package in metadata.distributions())
    if any(str(file.locate()) in bundled for file in files)
    for file in files
    if file.parts[1:] == ("METADATA",)
]

program = EXE(PYZ(analysis.pure), analysis.scripts, exclude_binaries=True, name="horae")
COLLECT(program, analysis.binaries, analysis.datas, package_metadata, name="horae")
