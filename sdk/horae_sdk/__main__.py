"""The SDK's commands: `python -m horae_sdk --help`."""

from __future__ import annotations

import sys
from argparse import ArgumentParser
from collections.abc import Sequence

from horae_sdk.errors import ClientError
from horae_sdk.tasks.migration import migrate
from horae_sdk.worker.command import add_arguments, run
from horae_sdk.worker.loading import load


def main(arguments: Sequence[str] | None = None) -> None:
    """Run a command. Raises SystemExit if it fails."""
    parser = ArgumentParser("python -m horae_sdk", epilog="Set HORAE_URL, HORAE_TOKEN and HORAE_ENVIRONMENT.")
    commands = parser.add_subparsers(dest="command", required=True)
    add_arguments(commands.add_parser("worker", help="run an application's tasks"))
    commands.add_parser("migrate", help="move the schedules and one-offs of SDK 0.5 to workers")
    for command in commands.choices.values():
        command.add_argument("application", metavar="MODULE:NAME", help="the Tasks object, such as app:tasks")
    options = parser.parse_args(arguments)
    try:
        if options.command == "worker":
            run(options.application, vars(options))
        else:
            tasks = load(options.application)
            sys.stdout.write(f"One-offs moved: {migrate(tasks.jobs)}\n")
            tasks.sync()  # A process of SDK 0.5 that restarted has taken the schedules back.
    except ClientError as error:
        sys.exit(f"Error: {error}")
    except KeyboardInterrupt:
        sys.exit(130)


if __name__ == "__main__":
    main()
