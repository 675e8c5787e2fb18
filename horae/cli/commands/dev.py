"""The `horae dev` command."""

from pathlib import Path
from typing import Any
lazy import socket

import click

from horae.cli.support.execution_options import grpc_option, smtp_option, tag_option, target_options
from horae.cli.support.home import xdg_directory
from horae.cli.support.options import FILE, setting
from horae.server.execution import LOG_LEVELS
lazy from horae.cli.commands.serve import run
lazy from node.launcher.process import ensure_secret

HTTP_PORT = 8101
RAFT_PORT = 7101
SHUTDOWN_TIMEOUT_S = 2.0


@click.command()
@setting(
    "--data-dir",
    type=click.Path(file_okay=False, path_type=Path),
    help="Directory for the node's data. [default: horae/dev in $XDG_STATE_HOME or ~/.local/state]",
)
@setting("--http", help="API listen address. [default: 127.0.0.1:8101, or a free port]")
@setting(
    "--log-level",
    type=click.Choice(LOG_LEVELS, case_sensitive=False),
    default="warning",
    help="Minimum level of log messages.",
)
@setting("--sso-config", type=FILE, help="Single sign-on settings, as for `horae serve`. Turns tokens on permanently.")
@grpc_option
@tag_option
@smtp_option
@target_options
def dev(data_dir: Path | None, http: str | None, log_level: str, **settings: Any) -> None:
    """Run a single local node for development.

    The node listens on loopback and needs no configuration. Its data persists across restarts.

    \b
    Example:
      horae dev
      horae job create --name hello --schedule '@every 5s' --noop     # in another terminal
    """
    directory = state_directory() if data_dir is None else data_dir
    options = dev_options(directory, http)
    run(
        options | {"log_level": log_level} | settings,
        lambda: _print_banner(options["http"], directory, settings["sso_config"] is not None),
    )


def _print_banner(http: str, directory: Path, has_sso: bool) -> None:
    click.echo(f"API        http://{http}\nDashboard  http://{http}/ui\nData       {directory}\n")
    click.echo(f"In another terminal:\n  export HORAE_URL=http://{http}" + ("\n  horae login" if has_sso else ""))
    click.echo("  horae job create --name hello --schedule '@every 5s' --noop\n  horae run list hello\n")
    click.echo("Press Ctrl-C to stop. The data is kept.")


def dev_options(directory: Path, http: str | None) -> dict[str, Any]:
    """Return the `serve` options of a single-node cluster, creating its secret file on first use."""
    # A custom --http suggests several dev nodes, so leave the default Raft port alone.
    raft = f"127.0.0.1:{free_port(RAFT_PORT if http is None else 0)}"
    return {
        "data_dir": directory / "n1",
        "node_id": "n1",
        "http": http or f"127.0.0.1:{free_port(HTTP_PORT)}",
        "raft": raft,
        "peers": {"n1": raft},
        "cluster_secret_file": ensure_secret(directory / "secret"),
        "shutdown_timeout": SHUTDOWN_TIMEOUT_S,
        "stop_attempts_on_exit": True,
        "bootstrap": not (directory / "n1").exists(),
        "bootstrap_wait_s": 0,
    }


def state_directory() -> Path:
    """Return the default data directory, following the XDG Base Directory specification."""
    return xdg_directory("XDG_STATE_HOME", ".local/state") / "dev"


def free_port(preferred: int) -> int:
    """Return `preferred` if it is free and nonzero, otherwise a port chosen by the system."""
    for port in dict.fromkeys((preferred, 0)):
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
            found: int = probe.getsockname()[1]
            return found
    raise click.ClickException("No free port on 127.0.0.1.")
