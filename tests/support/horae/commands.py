"""Helpers for inspecting the CLI command tree."""

from collections.abc import Iterator

import click

from horae.cli.main import main


def commands(group: click.Group, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], click.Command]]:
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        yield (*path, name), command
        if isinstance(command, click.Group):
            yield from commands(command, (*path, name))


def parse_command_line(words: list[str]) -> click.Command:
    """Parse a command line and return its command without running it. Raises UsageError."""
    context = main.make_context("horae", list(words))
    command: click.Command = main
    while isinstance(command, click.Group):
        rest = [*context._protected_args, *context.args]
        name, found, rest = command.resolve_command(context, rest)
        assert found is not None and name is not None
        context = found.make_context(name, rest, parent=context)
        command = found
    return command
