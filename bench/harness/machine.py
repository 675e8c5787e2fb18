"""A description of the machine and build, for benchmark reports."""

import os
import platform
import subprocess
import sysconfig
from importlib.metadata import version
from pathlib import Path


def describe_machine(directory: Path) -> dict[str, str]:
    """Describe the CPU, the software versions and the file system of the data `directory`."""
    is_optimized = "--enable-optimizations" in (sysconfig.get_config_var("CONFIG_ARGS") or "")
    return {
        "machine": f"{_processor()} ({platform.machine()}), {platform.system()} {platform.release()}",
        "cores": str(os.cpu_count()),
        "commit": commit_of_build(),
        "horae": version("horae"),
        "python": platform.python_version() + (" (PGO)" if is_optimized else ""),
        "disk": f"{_file_system(directory)}, fsync on",
    }


def _processor() -> str:
    for line in Path("/proc/cpuinfo").read_text().splitlines():
        if line.startswith("model name"):
            return line.partition(":")[2].strip()
    return "unknown processor"


def commit_of_build() -> str:
    """Return the Git commit of this source tree, with "-dirty" appended if it has local changes other than results."""
    changes = _git("status", "--porcelain", "--untracked-files=no", "--", ":/", ":/!bench/results.json")
    return (_git("describe", "--always", "--exclude=*") or "unknown") + ("-dirty" if changes else "")


def _git(*arguments: str) -> str:
    found = subprocess.run(["git", *arguments], cwd=Path(__file__).parent, capture_output=True, text=True, check=False)
    return found.stdout.strip()


def _file_system(directory: Path) -> str:
    """Return the type of the file system that holds `directory`. It matters because fsync is free on tmpfs."""
    best, kind = "", "unknown file system"
    for line in Path("/proc/mounts").read_text().splitlines():
        _, mount, this_kind, *_ = line.split()
        if directory.resolve().is_relative_to(mount) and len(mount) >= len(best):
            best, kind = mount, this_kind
    return kind
