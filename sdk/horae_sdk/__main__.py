"""The SDK's commands: `python -m horae_sdk --help`."""

import sys
from argparse import ArgumentParser
from collections.abc import Sequence

from horae_sdk.errors import ClientError
from horae_sdk.worker.command import add_arguments, run


def main(arguments: Sequence[str] | None = None) -> None:
    """Run a command. Raises SystemExit if it fails."""
    parser = ArgumentParser("python -m horae_sdk", epilog="Set HORAE_URL, HORAE_TOKEN and HORAE_ENVIRONMENT.")
    commands = parser.add_subparsers(dest="command", required=True)
    worker = commands.add_parser("worker", help="start a task worker, which runs an application's tasks")
    add_arguments(worker)
    worker.add_argument("application", metavar="MODULE:NAME", help="the Tasks object, such as app:tasks")
    options = parser.parse_args(arguments)
    try:
        run(options.application, vars(options))
    except ClientError as error:
        sys.exit(f"Error: {error}")
    except KeyboardInterrupt:
        sys.exit(130)


if __name__ == "__main__":
    main()
