"""Entry point of the `horae` script, `python -m horae` and the standalone binary.

Until the search path is set up, it may import only modules that the interpreter has already loaded: any other
could come from the working directory.
"""

# ruff: noqa: PTH112, PTH117, PTH118, PTH120

import os
import sys

_ROOT = os.path.dirname(os.path.dirname(__file__))
_GC_THRESHOLD = 50_000
"""A command on many jobs keeps what it allocates, so frequent collections find nothing."""


def main(prog_name: str | None = None) -> None:
    """Set up the module search path and run the command. Raises SystemExit."""
    if not sys.flags.isolated:
        _exclude_working_directory()
    _prefer_own_sdk()
    import gc

    from horae.cli.main import main as command

    gc.set_threshold(_GC_THRESHOLD)
    try:
        command(prog_name=prog_name)
    finally:
        gc.freeze()  # The interpreter would otherwise collect every module and class before it exits.


def _exclude_working_directory() -> None:
    """Stop this process and its children from importing from the working directory, unless Horae itself is there.

    Python searches it for `python -m`, and for an empty or relative entry in PYTHONPATH. The common line
    `export PYTHONPATH=$PYTHONPATH:/lib` creates such an entry.
    """
    variable = os.environ.pop("PYTHONPATH", "")
    entries = variable.split(os.pathsep) if variable else []
    absolute = [entry for entry in entries if os.path.isabs(entry)]
    if __name__ == "__main__" and not sys.flags.safe_path:
        entries.append(os.curdir)
    try:
        implicit = set(map(os.path.abspath, entries)) - set(map(os.path.abspath, absolute))
    except FileNotFoundError:  # The working directory was deleted.
        implicit = set()
    if _ROOT in implicit:  # Helpers must run the same build.
        implicit.remove(_ROOT)
        absolute.insert(0, _ROOT)
    sys.path[:] = [entry for entry in sys.path if entry not in implicit]
    if absolute:
        os.environ["PYTHONPATH"] = os.pathsep.join(absolute)


def _prefer_own_sdk() -> None:
    """Make `horae_sdk` the copy in this wheel or source tree, whichever version is installed beside it."""
    for directory in (os.path.join(_ROOT, "horae", "_vendor"), os.path.join(_ROOT, "sdk")):
        if os.path.isdir(os.path.join(directory, "horae_sdk")):
            sys.path.insert(0, directory)


if __name__ == "__main__":
    main(prog_name="horae")
