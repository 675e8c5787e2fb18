"""The `horae` command group.

Subcommands are imported on first use, so that `horae --help` starts quickly.
"""

import horae.cli.quiet_interrupt  # noqa: F401 (installs its hook on import, before the slow imports below)

# isort: split

import importlib
import os
import sys
from difflib import get_close_matches
from typing import Any, NamedTuple

import click

from horae.cli.support.connection import choose_context
from horae.cli.support.suggestions import job_commands_for
from horae.server.init_process import fork_if_init


class LazyCommand(NamedTuple):
    """A subcommand that is defined in `module` under its own name.

    `summary` repeats the first line of its help, so that `horae --help` need not import it. A test compares the two.
    """

    module: str
    summary: str


SECTIONS = {
    "Get started": {
        "demo": LazyCommand("horae.cli.tools.demo", "Run a local three-node cluster with sample jobs and tasks."),
        "dev": LazyCommand("horae.cli.commands.dev", "Run a single local node for development."),
    },
    "Jobs and runs": {
        "job": LazyCommand("horae.cli.job.group", "Manage jobs."),
        "run": LazyCommand("horae.cli.run.group", "Inspect and manage runs (to start one, use `horae job run`)."),
        "task": LazyCommand("horae.cli.commands.task", "Inspect and control applications' tasks."),
        "schedule": LazyCommand("horae.cli.commands.schedule", "Preview schedule expressions without a server."),
        "backfill": LazyCommand(
            "horae.cli.commands.backfill", "List and cancel backfills (runs for a past time range)."
        ),
        "secret": LazyCommand("horae.cli.commands.secret", "Manage secrets that jobs can reference."),
        "calendar": LazyCommand("horae.cli.commands.calendar", "Manage calendars of days on which jobs do not run."),
        "group": LazyCommand("horae.cli.commands.group", "Manage concurrency and rate limits that jobs share."),
        "notify": LazyCommand("horae.cli.commands.notify", "Test notification destinations."),
    },
    "Troubleshooting": {
        "status": LazyCommand(
            "horae.cli.doctor.status", "Show what is failing, what is running and the cluster's health."
        ),
        "doctor": LazyCommand("horae.cli.doctor.command", "Check the cluster's health and suggest remedies."),
        "verify": LazyCommand("horae.cli.doctor.verify", "Check that every tick has exactly one run or recorded skip."),
        "audit": LazyCommand("horae.cli.commands.audit", "Show the audit log, newest entries first."),
    },
    "Migration": {
        "crontab": LazyCommand("horae.cli.imports.crontab", "Import jobs from crontab files."),
        "k8s": LazyCommand("horae.cli.imports.kubernetes.command", "Import jobs from Kubernetes CronJobs."),
        "dkron": LazyCommand("horae.cli.imports.dkron.command", "Import jobs from Dkron."),
    },
    "Cluster administration": {
        "serve": LazyCommand("horae.cli.commands.serve", "Run a cluster node."),
        "worker": LazyCommand("horae.cli.commands.worker", "Run a cluster worker, which adds capacity for jobs."),
        "cluster": LazyCommand("horae.cli.cluster.group", "Inspect and administer the cluster."),
        "team": LazyCommand("horae.cli.commands.team", "Manage team quotas and settings."),
        "token": LazyCommand("horae.cli.commands.token", "Manage API tokens."),
    },
    "Client settings": {
        "context": LazyCommand("horae.cli.commands.context", "Manage saved cluster connections."),
        "login": LazyCommand("horae.cli.commands.login", "Sign in through the cluster's identity provider."),
        "logout": LazyCommand("horae.cli.commands.login", "End the session of `horae login`."),
        "whoami": LazyCommand("horae.cli.commands.login", "Show the server, context and token in use."),
        "completion": LazyCommand("horae.cli.commands.completion", "Print a shell completion script."),
    },
    "Testing Horae": {
        "bench": LazyCommand("horae.cli.tools.bench", "Benchmark a temporary cluster, by default of three nodes."),
        "chaos": LazyCommand("horae.cli.tools.chaos", "Run fault-injection tests on a temporary cluster."),
    },
}
"""The subcommands, by their heading in `horae --help`."""
COMMANDS = {name: command for section in SECTIONS.values() for name, command in section.items()}
NODE_COMMANDS = ("demo", "dev", "serve", "worker", "bench", "chaos")
"""The subcommands that run nodes or workers. Their modules need Linux."""
NEEDS_LINUX = """This command needs Linux. To run a node in a container, go to the Horae checkout and run:
  docker build -f deploy/Containerfile -t horae .
  docker run --rm --network host -v horae:/var/lib/horae horae dev
Other commands can take the place of `dev`. In Docker Desktop, enable host networking first.
Client commands such as `horae job list` work on this system."""

EPILOG = """Client commands take the server addresses from the first of: --server, --context, HORAE_URL, HORAE_CONTEXT,
the current context. Comma-separated addresses are tried in order. Set HORAE_TOKEN to authenticate.

On a terminal, output is a table with local times. In a pipe it is JSON; for grep, add -o table.

\b
Exit codes:
  0  success
  1  request rejected
  2  invalid usage
  3  cluster unreachable or without quorum
"""


class LazyGroup(click.Group):
    """A group that imports each subcommand on first use."""

    def list_commands(self, context: click.Context) -> list[str]:
        return list(COMMANDS)

    def get_command(self, context: click.Context, name: str) -> click.Command | None:
        if name not in COMMANDS:
            return None
        if name in NODE_COMMANDS and sys.platform != "linux":
            return _needs_linux
        command = getattr(importlib.import_module(COMMANDS[name].module), name)
        assert isinstance(command, click.Command)
        return command

    def invoke(self, context: click.Context) -> Any:
        try:
            return super().invoke(context)
        except ModuleNotFoundError as error:
            if error.name != "fcntl":  # Windows lacks the locks that protect data directories and key files.
                raise
            raise click.ClickException(NEEDS_LINUX) from None
        except BrokenPipeError:  # Click exits quietly, as `horae job list | head` expects.
            raise
        except OSError as error:
            raise click.ClickException(str(error)) from error

    def parse_args(self, context: click.Context, arguments: list[str]) -> list[str]:
        for text in arguments:
            if not _is_utf8(text):
                raise click.UsageError(f"Argument {text!a} is not valid UTF-8.", context)
        return super().parse_args(context, arguments)

    def format_options(self, context: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, COMMANDS))
        for title, section in SECTIONS.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), command.summary) for name, command in section.items()])
        click.Command.format_options(self, context, formatter)

    def resolve_command(
        self, context: click.Context, arguments: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        name = arguments[0] if arguments else ""
        if not name.startswith("-") and name not in COMMANDS:
            near = get_close_matches(name, COMMANDS, n=1)
            meant = job_commands_for(name) or (near and repr(near[0]))
            hint = f" Did you mean {meant}?" if meant else ""
            raise click.UsageError(f"Unknown command {name!r}.{hint}", context)
        if name in NODE_COMMANDS:
            fork_if_init()  # before the command's imports, so that the init stays small
        return super().resolve_command(context, arguments)


@click.command(help=f"\b\n{NEEDS_LINUX}", context_settings={"ignore_unknown_options": True, "allow_extra_args": True})
def _needs_linux() -> None:
    raise click.ClickException(NEEDS_LINUX)


def _is_utf8(argument: str) -> bool:
    """Return False if the argument contains surrogates (undecodable bytes), which JSON and URLs cannot carry."""
    try:
        argument.encode()
    except UnicodeEncodeError:
        return False
    return True


@click.command(cls=LazyGroup, epilog=EPILOG, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(package_name="horae", prog_name="horae")
@click.option(
    "--context",
    envvar="HORAE_CONTEXT",
    show_envvar=True,
    metavar="NAME",
    expose_value=False,
    callback=choose_context,
    help="Name of the context to use. See `horae context`.",
)
def main() -> None:
    """Horae is a distributed cron scheduler that never loses a tick.

    \b
    Examples:
      horae demo
      horae dev
      horae job create --name hello --schedule '@every 5s' --noop
      horae run list hello
      horae status
      horae job explain hello
    """
    # httpx would spend 0.1 s on loading a command line of its own. None makes that optional import fail.
    sys.modules.setdefault("httpx._main", None)  # type: ignore[arg-type]
    if os.environ.get("NO_COLOR"):
        click.get_current_context().color = False
