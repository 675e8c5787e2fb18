"""Suppress the traceback of a Ctrl-C that arrives while the CLI is still importing.

Importing this module installs the hook. Once a command runs, click or the command handles the interrupt.
"""

import sys
from types import TracebackType

_original_hook = sys.excepthook


def _show_unless_interrupted(kind: type[BaseException], error: BaseException, traceback: TracebackType | None) -> None:
    if not issubclass(kind, KeyboardInterrupt):
        _original_hook(kind, error, traceback)


sys.excepthook = _show_unless_interrupted
