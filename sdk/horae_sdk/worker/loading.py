"""Find the application that a command names."""

import importlib
import inspect
import logging
from annotationlib import Format

from horae_sdk.errors import BadArgument
from horae_sdk.tasks.app import Tasks
from horae_sdk.tasks.jobs import log


def load(locator: str) -> Tasks:
    """Import MODULE:NAME, a `Tasks` object or a function that returns one. Raises BadArgument.

    An exception in the application's own code is passed on, because its traceback is what the developer needs.
    """
    module, _, name = locator.partition(":")
    if not module or module.startswith(".") or not name.isidentifier():
        raise BadArgument(f"{locator!r} must have the form MODULE:NAME, such as app:tasks.")
    try:
        found = getattr(importlib.import_module(module), name, None)
    except ModuleNotFoundError as error:
        if not f"{module}.".startswith(f"{error.name}."):
            raise
        dotted = module.removesuffix(".py").replace("/", ".").lstrip(".")
        remedy = "Start in its folder, or set PYTHONPATH" if dotted == module else f"Use a module name: {dotted}:{name}"
        raise BadArgument(f"There is no module {module}. {remedy}.") from None
    if inspect.isfunction(found) and not inspect.signature(found, annotation_format=Format.STRING).parameters:
        found = found()
    if not isinstance(found, Tasks):
        raise BadArgument(f"{locator} must be a Tasks object, or a function without parameters that returns one.")
    _show_own_log()
    return found


def _show_own_log() -> None:
    """Print the worker's messages, unless the application has configured logging.

    Other loggers are left alone. At the level INFO, HTTP clients log URLs, whose keys would end up in a run's log.
    """
    if not log.hasHandlers():
        handler = logging.StreamHandler()
        handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(message)s"))
        log.addHandler(handler)
        log.setLevel(log.level or logging.INFO)
        log.propagate = False  # A task may configure logging later.
