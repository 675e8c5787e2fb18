"""Generator for docs/reference/cli.md."""

import inspect
import re
import textwrap
from collections.abc import Iterator

import click

from horae.cli.main import COMMANDS

HEAD = """# CLI reference

This page is generated from the commands by `make docs`. `horae COMMAND --help` shows the same text.

- **Server.** The first of these that is set applies: `--server`, `horae --context`, `HORAE_URL`, `HORAE_CONTEXT`, the
  current context (`horae context`), `http://127.0.0.1:8101`. Separate several addresses with commas; the CLI tries the
  next one if a node is unreachable.
- **Token.** The CLI uses `HORAE_TOKEN`, or else the context's `token_file`, which is sent only to that context's
  servers.
- **Output.** Select a format with `-o table|json|yaml`. The default is a table on a terminal and JSON in a pipe.
  `NO_COLOR` turns colours off. Errors and status messages go to standard error.
- **Exit codes.** 0: success. 1: the request was rejected. 2: incorrect usage. 3: no node is reachable or has a quorum.
  If a failed write may have been applied, the error says so. `horae job run --wait` adds codes 4 to 7.
- **Durations and times.** See [the accepted formats](../how-to/managing-jobs.md#durations-and-times).
- **Shell completion.** `eval "$(horae completion bash)"` completes commands, job names and run IDs.

"""


def reference(main: click.Group) -> str:
    """Return the text of docs/reference/cli.md."""
    return HEAD + "\n".join(_overview(main)) + "\n" + "\n".join(line for item in _sections(main, ()) for line in item)


def _overview(main: click.Group) -> Iterator[str]:
    yield "| Command | Description |"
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
    arguments = [_argument(param) for param in command.params if isinstance(param, click.Argument)]
    yield f"\n{'#' * (len(path) + 1)} horae {' '.join(path)}\n"
    description, _, examples = inspect.cleandoc(command.help or "").partition("\b\nExample")
    yield f"`horae {' '.join([*path, *arguments])}`\n"
    for paragraph in description.strip().split("\n\n"):
        if paragraph.startswith("\b\n"):  # click's marker for preformatted text
            yield f"```text\n{textwrap.dedent(paragraph[2:])}\n```\n"
        else:
            yield " ".join(paragraph.split()) + "\n"
    if examples:
        # Turn any further "Example" heading into a shell comment.
        text = re.sub(r"\n\x08\nExample", "\n# Example", examples.partition("\n")[2])
        yield "```\n" + re.sub(r"^ {2}", "", text.replace("\b\n", ""), flags=re.MULTILINE).strip("\n") + "\n```"
    command.get_params(click.Context(command))  # loads lazily declared options
    options = [param for param in command.params if isinstance(param, click.Option) and not param.hidden]
    if options:
        yield "\n| Option | Description |"
        yield "|---|---|"
        yield from map(_option, options)


def _argument(argument: click.Argument) -> str:
    return argument.make_metavar(click.Context(click.Command("x")))


def _option(option: click.Option) -> str:
    names = ", ".join(f"`{name}`" for name in [*option.opts, *option.secondary_opts])
    kind = "" if option.is_flag else f" {_escaped(option.make_metavar(click.Context(click.Command('x'))))}"
    default = f" Default: `{option.default}`." if option.show_default and option.default is not None else ""
    variable = f" `{option.envvar}`." if option.show_envvar else ""
    required = " Required." if option.required else ""
    return f"| {names}{kind} | {_escaped(option.help or '')}{required}{default}{variable} |"


def _escaped(text: str) -> str:
    return text.replace("|", "\\|").replace("<", "&lt;")
