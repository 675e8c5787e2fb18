"""Lint JavaScript with Biome and shell scripts with shellcheck: `python -m scripts.lint_scripts BIN_DIRECTORY`.

Every such file in the working directory that Git does not ignore is checked, unless EXEMPT_LIST names it.
"""

import re
import subprocess
import sys
from pathlib import Path

EXEMPT_LIST = Path("scripts/unlinted-files.txt")
JAVASCRIPT_SUFFIXES = (".js", ".mjs", ".cjs", ".jsx", ".ts", ".mts", ".cts", ".tsx")
SHELL_SUFFIXES = (".sh", ".bash")
SHELL_SHEBANG = re.compile(rb"#!.*\b(ba|da|k)?sh\b")
SHEBANG_BYTES_MAX = 256


def project_files() -> set[Path]:
    """Return the tracked files and the new ones."""
    names = subprocess.check_output(["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"], text=True)
    return {path for path in map(Path, names.split("\0")) if path.is_file()}


def is_shell_script(path: Path) -> bool:
    with path.open("rb") as file:
        first_line = file.readline(SHEBANG_BYTES_MAX)
    return path.suffix in SHELL_SUFFIXES or SHELL_SHEBANG.match(first_line) is not None


def passes(command: list[str | Path], files: list[Path]) -> bool:
    return not files or subprocess.call([*command, "--", *files]) == 0


def main(linters: Path) -> int:
    """Run both linters, and return the exit code."""
    files = project_files()
    exempt = {Path(line) for line in EXEMPT_LIST.read_text().splitlines() if line and not line.startswith("#")}
    gone = sorted(exempt - files)
    for path in gone:  # A new file with that name would not be checked.
        print(f"{EXEMPT_LIST}: {path} does not exist; remove it from the list", file=sys.stderr)
    checked = sorted(files - exempt)
    javascript = [path for path in checked if path.suffix in JAVASCRIPT_SUFFIXES]
    shell = [path for path in checked if is_shell_script(path)]
    biome_passes = passes([linters / "biome", "lint", "--error-on-warnings"], javascript)
    shellcheck_passes = passes([linters / "shellcheck"], shell)
    return 0 if biome_passes and shellcheck_passes and not gone else 1


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
