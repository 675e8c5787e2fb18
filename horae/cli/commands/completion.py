"""`horae completion`: what a shell reads to complete commands, names and ids."""

from __future__ import annotations

import click
from click.shell_completion import get_completion_class

SHELLS = ("bash", "zsh", "fish")


@click.command()
@click.argument("shell", type=click.Choice(SHELLS))
def completion(shell: str) -> None:
    """Print what makes a shell complete commands, and the names of jobs and runs that the cluster knows.

    \b
    Examples:
      eval "$(horae completion bash)"        # in ~/.bashrc
      eval "$(horae completion zsh)"         # in ~/.zshrc
      horae completion fish > ~/.config/fish/completions/horae.fish
    """
    from horae.cli.main import main

    kind = get_completion_class(shell)
    assert kind is not None, "each of SHELLS has one"
    click.echo(kind(main, {}, "horae", "_HORAE_COMPLETE").source())
