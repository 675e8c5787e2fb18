"""The TOML configuration file of `horae serve` and `horae worker`. Flags and environment variables override it."""

import re
from collections.abc import Callable, Container, Iterable, Mapping
from difflib import get_close_matches
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource
lazy import tomlkit

from horae.cli.support.options import FILE, Duration, setting
from node.base.config import ConfigError
from node.base.text import UnreadableText, read_toml

NOT_SETTINGS = frozenset({"config", "print_config", "help"})
TABLES = {"peers": 'such as n1 = "10.0.0.1:7101"', "tags": 'such as zone = "eu"'}
"""Settings written as TOML tables, with an example for error messages."""
HOST_NAMES = ("kubernetes", "proxy")
"""Settings that a machine may be named after. Their values are not addresses, so a misplaced one still fails."""
ORIGINS = {
    ParameterSource.COMMANDLINE: "flag",
    ParameterSource.ENVIRONMENT: "environment",
    ParameterSource.DEFAULT_MAP: "file",
    ParameterSource.DEFAULT: "default",
}
_FILE_KEY = f"{__name__}.file"


class ConfiguredCommand(click.Command):
    """A command whose errors name the --config file if the wrong or missing setting belongs in it."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except click.BadParameter as error:
            name = error.param.name if error.param else None
            if not name or not (place := _place_of(ctx, name)):
                raise
            is_missing = isinstance(error, click.MissingParameter)
            raise click.UsageError(f"{place}{name}: {'is required' if is_missing else error.message}", ctx) from None


def usage_error(error: ConfigError) -> click.UsageError:
    """Return the error for invalid settings of the current command. Its message starts with a setting's name."""
    name = re.split(r"[\s:]", str(error), maxsplit=1)[0].replace("-", "_")
    return click.UsageError(f"{_place_of(click.get_current_context(), name)}{error}")


def _place_of(context: click.Context, name: str) -> str:
    """Return the start of a message about a setting: the --config file, unless a flag or a variable overrides it."""
    is_overridden = context.get_parameter_source(name) in (ParameterSource.COMMANDLINE, ParameterSource.ENVIRONMENT)
    return f"--config {context.meta[_FILE_KEY]}: " if _FILE_KEY in context.meta and not is_overridden else ""


def load_settings(context: click.Context, parameter: click.Parameter, path: Path | None) -> Path | None:
    """Load the --config file as the defaults of the command's options. Raises UsageError."""
    if path is not None:
        context.default_map = read_config(context.command, path)
        context.meta[_FILE_KEY] = path
    return path


def read_config(command: click.Command, path: Path) -> dict[str, Any]:
    """Return the settings in a configuration file of `command`. Raises UsageError.

    Relative paths start at the file's directory, so that a node's directory can be moved.
    """
    try:
        values = read_toml(path)
    except UnreadableText as error:
        raise click.UsageError(f"--config {path}: {error}") from None
    options = {option.name: option for option in settings_of(command)}
    found = {}
    for name, value in values.items():
        key = name.replace("-", "_")
        if key not in options:
            near = get_close_matches(key, [str(known) for known in options], n=1)
            hint = f"did you mean {near[0]!r}?" if near else f"`horae {command.name} --print-config` lists all settings"
            raise click.UsageError(f"--config {path}: unknown setting {name}; {hint}")
        if key in found:
            raise click.UsageError(f"--config {path}: duplicate setting {name}")
        if key in TABLES and isinstance(value, dict):
            _reject_misplaced_settings(f"--config {path}", key, value, options)
        found[key] = _checked(f"--config {path}: {name}", key, options[key], value)
        if isinstance(kind := options[key].type, click.Path) and not (kind.allow_dash and value == "-"):
            found[key] = str(path.absolute().parent / found[key])
    return found


def _reject_misplaced_settings(where: str, table: str, names: Iterable[str], settings: Container[str | None]) -> None:
    """Raise UsageError for a setting that was added below a table, where TOML makes it a member of that table."""
    for name in names:
        if table == "peers" and name in HOST_NAMES:
            continue
        if name.replace("-", "_") in settings:
            raise click.UsageError(
                f"{where}: {name} is a setting, but it is inside the table [{table}]; move it above that line. "
                f"To keep it in [{table}], give it another name"
            )


def config_options[Command: Callable[..., Any]](command: Command) -> Command:
    """Add --config and --print-config."""
    text = "Validate the settings, print them as TOML and exit."
    return setting(
        "--config",
        is_eager=True,
        expose_value=False,
        type=FILE,
        callback=load_settings,
        help="TOML file with any of these settings. Flags and environment variables take precedence.",
    )(click.option("--print-config", is_flag=True, help=text)(command))


def settings_of(command: click.Command) -> list[click.Option]:
    """Return the command's options that are node settings."""
    return [item for item in command.params if isinstance(item, click.Option) and item.name not in NOT_SETTINGS]


def _checked(where: str, key: str, option: click.Option, value: Any) -> Any:
    """Check a TOML value's type and convert it to the form that click expects. Raises UsageError."""
    if key in TABLES:
        if not isinstance(value, dict) or not all(isinstance(item, str) for item in value.values()):
            raise click.UsageError(f"{where} must be a table of strings, {TABLES[key]}")
        pairs = [f"{name}={item}" for name, item in value.items()]
        return pairs if option.multiple else ",".join(pairs)
    if option.is_flag:
        if not isinstance(value, bool):
            raise click.UsageError(f"{where} must be true or false")
        return value
    if isinstance(option.type, Duration) and isinstance(value, str):
        try:
            return option.type.convert(value, None, None)
        except click.BadParameter as error:
            raise click.UsageError(f"{where} must be a valid duration: {error.message}") from None
    if (limits := range_of(option)) is not None:
        # click would truncate a fraction, and overflow on inf or a huge integer.
        kinds = (int,) if isinstance(limits, click.IntRange) else (int, float)
        assert limits.min is not None and limits.max is not None, "every numeric setting has both limits"
        if type(value) not in kinds or not limits.min <= value <= limits.max:
            raise click.UsageError(f"{where} must be {describe_range(limits)}")
    elif not isinstance(value, str):
        raise click.UsageError(f"{where} must be a string")
    elif isinstance(option.type, click.Path) and not value.strip():  # It would mean the file's own directory.
        raise click.UsageError(f"{where} is empty; give it a path, or remove the line")
    return value


def range_of(option: click.Option) -> click.IntRange | click.FloatRange | None:
    """Return the limits of a numeric setting or a duration."""
    limits = option.type.bounds if isinstance(option.type, Duration) else option.type
    return limits if isinstance(limits, click.IntRange | click.FloatRange) else None


def describe_range(limits: click.IntRange | click.FloatRange) -> str:
    """Return the values that a numeric setting accepts, such as 'an integer from 1 to 100'."""
    return f"{'an integer' if isinstance(limits, click.IntRange) else 'a number'} from {limits.min} to {limits.max}"


_URL_PASSWORD = re.compile(r"://[^/]*:[^/]*@|[?&;]pass(word)?=")


def print_settings(context: click.Context, values: Mapping[str, Any]) -> None:
    """Print the effective settings as TOML, with the source of each value."""
    click.echo(f"# Effective settings of `horae {context.command.name}`. This output is a valid --config file.")
    tables = []
    for option in settings_of(context.command):
        name = str(option.name)
        origin = ORIGINS.get(context.get_parameter_source(name) or ParameterSource.DEFAULT, "default")
        value = values[name]
        if name in TABLES:
            tables.append((name, value, origin))
        elif value is None:
            click.echo(f"# {name} = …  # not set")
        elif isinstance(value, str) and _URL_PASSWORD.search(value):
            click.echo(f"# {name} = …  # {origin}; not shown, because it contains a password")
        else:
            click.echo(f"{toml_line(name, value)}  # {origin}")
    for name, table, origin in tables:
        click.echo(f"\n[{name}]  # {origin}")
        for key, text in table.items():
            click.echo(toml_line(key, text))


def toml_line(name: str, value: object) -> str:
    """Format a setting whose value is a string, path, number or boolean."""
    return tomlkit.dumps({name: str(value) if isinstance(value, Path) else value}).removesuffix("\n")
