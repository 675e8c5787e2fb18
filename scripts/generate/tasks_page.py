"""The reference page of `horae_sdk.tasks`, from its signatures and docstrings."""

import ast
import inspect
from argparse import ArgumentParser, HelpFormatter
from collections.abc import Iterable, Iterator
from functools import cached_property, partial
from itertools import pairwise
from textwrap import dedent, fill
from typing import Any, get_args

from horae_sdk import tasks
from horae_sdk.models import TaskOptions
from horae_sdk.tasks.status import State
from horae_sdk.worker.command import add_arguments

METHODS: dict[Any, tuple[str, ...]] = {
    tasks.Tasks: ("__init__", "task", "cron", "sync", "lifespan", "close"),
    tasks.Task: (
        *("enqueue", "enqueue_many", "schedule", "reschedule", "cancel", "get", "status", "using"),
        *("aenqueue", "aenqueue_many", "aschedule", "areschedule", "acancel", "aget", "astatus"),
    ),
    tasks.Retry: ("__init__",),
}
LINE_LENGTH = 100
INTRODUCTION = """\
# Tasks

This page is generated from `horae_sdk.tasks` by `make docs`. For an introduction, see
[Use Horae from your application](../how-to/applications.md).

| Type | Values |
|---|---|
| `Key` | A `str`, `int` or `UUID` |
| `When` | A `datetime` with a time zone, or a delay: a `timedelta` or a text such as `"90s"` or `"3d"` |
| `TaskOptions` | {options}. They are [job fields](jobs.md) with the same defaults, except as `Tasks.task` says. |
| `State` | {states} |

`ClientError` and its subclasses come from [`horae_sdk`](python-client.md).
"""


def tasks_page() -> str:
    first = ["Tasks", "Task", "current_run", "Run"]
    members = [getattr(tasks, name) for name in dict.fromkeys([*first, *tasks.__all__])]
    parts = [part for member in members for part in _member(member)]
    introduction = INTRODUCTION.format(options=_listed(TaskOptions.__annotations__), states=_listed(get_args(State)))
    return "\n".join([introduction, *parts, *_worker()])


def _listed(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def _member(member: Any) -> Iterator[str]:
    yield f"## {member.__name__}\n"
    if inspect.isfunction(member):
        yield from _function(member, member.__name__)
        return
    yield f"{inspect.getdoc(member)}\n"
    if rows := list(_fields(member)):
        yield "\n".join(["| Field | Type | Description |", "|---|---|---|", *rows, ""])
    for name in METHODS.get(member, ()):
        if name != "__init__":
            yield f"### {member.__name__}.{name}\n"
        yield from _function(getattr(member, name), member.__name__ if name == "__init__" else name)


def _function(function: Any, name: str) -> Iterator[str]:
    """Use the source, because it has the names of types and defaults as a user writes them."""
    node = _parsed(function)
    parameters = ast.unparse(node.args).removeprefix("self").removeprefix(", /").removeprefix(", ")
    returns = "" if node.name == "__init__" else f" -> {ast.unparse(node.returns)}"
    for constant, value in inspect.unwrap(function).__globals__.items():
        if constant.isupper() and isinstance(value, int | float):
            parameters = parameters.replace(f"={constant}", f"={value}")
    signature = fill(f"{name}({parameters}){returns}", LINE_LENGTH, subsequent_indent="    ")
    yield f"```text\n{signature}\n```\n"
    if text := ast.get_docstring(node):
        yield f"{text}\n"


def _fields(kind: type) -> Iterator[str]:
    for statement, following in pairwise([*_parsed(kind).body, None]):
        if isinstance(statement, ast.AnnAssign) and not ast.unparse(statement.target).startswith("_"):
            text = " ".join(ast.literal_eval(following.value).split()) if isinstance(following, ast.Expr) else ""
            annotation = ast.unparse(statement.annotation).replace("|", "or")
            yield f"| `{ast.unparse(statement.target)}` | `{annotation}` | {text} |"
        elif isinstance(statement, ast.FunctionDef) and isinstance(getattr(kind, statement.name), cached_property):
            yield f"| `{statement.name}` | `{ast.unparse(statement.returns)}` | {ast.get_docstring(statement)} |"


def _parsed(member: Any) -> Any:
    return ast.parse(dedent(inspect.getsource(member))).body[0]


def _worker() -> Iterator[str]:
    formatter = partial(HelpFormatter, width=LINE_LENGTH)
    parser = ArgumentParser("python -m horae_sdk worker MODULE:TASKS", formatter_class=formatter, color=False)
    add_arguments(parser)
    yield "## The task worker's options\n"
    yield f"```text\n{parser.format_help()}```\n"
