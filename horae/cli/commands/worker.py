"""The `horae worker` command."""

from pathlib import Path
from typing import Any

import click

from horae.cli.support.config_file import ConfiguredCommand, config_options, print_settings, usage_error
from horae.cli.support.execution_options import execution_options
from horae.cli.support.options import FILE, setting
from horae.server.worker_settings import WorkerSettings
from node.base.config import ConfigError
lazy from horae.server.worker import run_worker


@click.command(cls=ConfiguredCommand)
@config_options
@setting(
    "--join",
    required=True,
    metavar="URL,…",
    help="API URLs of one or more members, or of their reverse proxy. The cluster worker learns of the other members.",
)
@setting(
    "--token-file",
    required=True,
    type=FILE,
    help="File with a worker token, from `horae token create NAME --role worker`.",
)
@setting(
    "--node-id",
    help="Unique ID of this cluster worker. [default: the host name and a suffix, which is random without --data-dir]",
)
@setting(
    "--data-dir",
    type=click.Path(file_okay=False, path_type=Path),
    help="Directory that lets commands and containers survive a restart of this process. Without it, they are stopped "
    "at shutdown.",
)
@setting("--tls-ca", type=FILE, help="CA certificates (PEM) for verifying the members' APIs. [default: system CAs]")
@setting("--insecure", is_flag=True, help="Allow http URLs of other machines, which expose the token and secrets.")
@setting("--http", metavar="HOST:PORT", help="Listen address for /healthz, /readyz and /metrics. [default: none]")
@execution_options
def worker(print_config: bool, **options: Any) -> None:
    """Run a cluster worker, which adds capacity for jobs.

    A cluster worker stores no cluster state and accepts no connections from members. It receives only its own runs and
    their secrets, and moves to another member if its member fails. On SIGTERM, it releases its unstarted runs, waits
    for HTTP calls and exits. It exits with code 78 if its token is revoked.

    An application's tasks need a task worker instead: `python -m horae_sdk worker`.

    \b
    Examples:
      horae worker --join https://n1.example.com:8101 --token-file worker.token --tls-ca ca.pem
      horae worker --join https://n1:8101,https://n2:8101 --token-file worker.token \\
          --tag pool=gpu --slots 4 --docker-socket /var/run/docker.sock --data-dir /var/lib/horae
    """
    settings = WorkerSettings(**options)
    try:
        if print_config:
            settings.validate()
            print_settings(click.get_current_context(), options)
            return
        raise SystemExit(run_worker(settings))
    except ConfigError as error:
        raise usage_error(error) from None
