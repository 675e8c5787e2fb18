"""docs/cli.md, made of the commands themselves."""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterator

import click

from horae.cli.main import COMMANDS

HEAD = """# The command line

Made of the commands themselves by `HORAE_REWRITE=1 pytest tests/horae/cli/test_reference.py`; the same is in
`horae COMMAND --help`.

- **Where a command goes**: `--server`, else `horae --context`, else `HORAE_URL`, else `HORAE_CONTEXT`, else the context
  in use (`horae context`), else `http://127.0.0.1:8101`. Several addresses are separated by commas; when one is
  unreachable, the next is asked.
- **Token**: `HORAE_TOKEN`, else the `token_file` of the context, which goes to that context's servers only.
- **Output**: `-o table|json|yaml`; tables on a terminal, JSON in a pipe. `NO_COLOR` turns colours off. Messages that
  are not the answer go to standard error.
- **Exit codes**: 0 done, 1 refused, 2 wrong usage, 3 no node answers or none reaches a majority. What may have happened
  although it failed says so.
- **Shells**: `eval "$(horae completion bash)"` completes commands, names of jobs and ids of runs.

"""


def reference(main: click.Group) -> str:
    """The whole page."""
    return HEAD + "\n".join(_overview(main)) + "\n" + "\n".join(line for one in _sections(main, ()) for line in one)


def _overview(main: click.Group) -> Iterator[str]:
    yield "| command | |"
    yield "|---|---|"
    for name in main.list_commands(click.Context(main)):
        yield f"| [`horae {name}`](#horae-{name}) | {COMMANDS[name].summary} |"


def _sections(group: click.Group, path: tuple[str, ...]) -> Iterator[list[str]]:
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        yield list(_section(command, (*path, name)))
        if isinstance(command, click.Group):
            yield from _sections(command, (*path, name))


def _section(command: click.Command, path: tuple[str, ...]) -> Iterator[str]:
    arguments = [_argument(one) for one in command.params if isinstance(one, click.Argument)]
    yield f"\n{'#' * (len(path) + 1)} horae {' '.join(path)}\n"
    said, _, examples = inspect.cleandoc(command.help or "").partition("\b\nExample")
    yield " ".join([f"`horae {' '.join([*path, *arguments])}`", *said.split()]) + "\n"
    if examples:
        # A second heading of examples explains itself in the line before them.
        text = re.sub(r"\n\x08\nExample", "\n# Example", examples.partition("\n")[2])
        yield "```\n" + re.sub(r"^ {2}", "", text.replace("\b\n", ""), flags=re.MULTILINE).strip("\n") + "\n```"
    options = [one for one in command.params if isinstance(one, click.Option) and not one.hidden]
    if options:
        yield "\n| option | |"
        yield "|---|---|"
        yield from map(_option, options)


def _argument(argument: click.Argument) -> str:
    return argument.make_metavar(click.Context(click.Command("x")))


def _option(option: click.Option) -> str:
    names = ", ".join(f"`{name}`" for name in [*option.opts, *option.secondary_opts])
    kind = "" if option.is_flag else f" {_escaped(option.make_metavar(click.Context(click.Command('x'))))}"
    default = f" Default: `{option.default}`." if option.show_default and option.default is not None else ""
    variable = f" `{option.envvar}`." if option.show_envvar else ""
    needed = " Required." if option.required else ""
    return f"| {names}{kind} | {_escaped(option.help or '')}{needed}{default}{variable} |"


def _escaped(text: str) -> str:
    return text.replace("|", "\\|").replace("<", "&lt;")
