"""The `horae completion` command."""

import click
from click.shell_completion import get_completion_class

SHELLS = ("bash", "zsh", "fish")


@click.command()
@click.argument("shell", type=click.Choice(SHELLS))
def completion(shell: str) -> None:
    """Print a shell completion script.

    The script completes commands and options, and queries the cluster for names and IDs.

    \b
    Examples:
      eval "$(horae completion bash)"        # in ~/.bashrc
      eval "$(horae completion zsh)"         # in ~/.zshrc
      horae completion fish > ~/.config/fish/completions/horae.fish
    """
    script = get_completion_class(shell)
    assert script is not None, "click supports every shell in SHELLS"
    root = click.get_current_context().find_root().command
    click.echo(script(root, {}, "horae", "_HORAE_COMPLETE").source())
