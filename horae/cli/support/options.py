"""Options shared by several commands."""

import dataclasses
import math
import re
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import click

from horae.cli.support.completers import complete_jobs, complete_teams
from horae.cli.support.times import parse_time
from node.base.durations import accepted_form, parse_duration


class Number(click.types.FloatParamType):
    """A float other than nan and inf, which pass range checks and cannot be sent as JSON."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        number = super().convert(value, param, ctx)
        if not math.isfinite(number):
            self.fail(f"{value!r} is not a finite number.", param, ctx)
        return number


class NumberRange(click.FloatRange, Number):
    """A finite float in a range."""


class Duration(click.ParamType[float]):
    """A duration such as 90s, 5m or 1h30m, converted to `unit`. A plain number is already in that unit.

    `bounds` is a click number type that checks the result, such as click.IntRange(1). The default minimum is 0.
    """

    name = "duration"

    def __init__(self, bounds: click.ParamType[Any] | None = None, *, unit: str = "s") -> None:
        self.bounds = bounds
        self.unit = unit

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        try:
            number = parse_duration(value if isinstance(value, str) else f"{value:.18f}", self.unit)
        except ValueError:
            self.fail(f"{value!r} is not {accepted_form(self.unit)}.", param, ctx)
        if self.bounds is None:
            NumberRange(0).convert(number, param, ctx)
            return number
        if isinstance(self.bounds, click.types.IntParamType) and not isinstance(number, int):
            self.fail(f"{value!r} is not a multiple of 1{self.unit}.", param, ctx)
        converted: float = self.bounds.convert(number, param, ctx)
        return converted


class Time(click.ParamType[str]):
    """A point in time (see `parse_time`), converted to RFC 3339 with an offset."""

    name = "time"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        try:
            return parse_time(value)
        except ValueError:
            examples = "'2026-12-26 07:00', 'yesterday 23:00' or 07:00 (local time), or 1h (one hour ago)"
            self.fail(f"{value!r} is not a time such as 2026-12-26T07:00:00Z, {examples}.", param, ctx)


class File(click.Path):
    """The path of a file or a pipe. A library that reads it whole would never finish with a device like /dev/zero."""

    def __init__(self, *, exists: bool = False) -> None:
        super().__init__(exists=exists, dir_okay=False, path_type=Path)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if Path(value).is_char_device() and Path(value).resolve().name in ("zero", "full", "random", "urandom"):
            self.fail(f"{value} is an endless device; name a file.", param, ctx)
        return super().convert(value, param, ctx)


FILE = File()
DURATION = Duration()
POSITIVE_DURATION = Duration(NumberRange(0, min_open=True))
TIME = Time()


def setting[Command: Callable[..., Any]](flag: str, *names: str, **attributes: Any) -> Callable[[Command], Command]:
    """Declare an option that can also be set in the environment, such as HORAE_DATA_DIR for --data-dir."""
    name = names[0] if names else flag.removeprefix("--").replace("-", "_")
    attributes.setdefault("show_default", bool(attributes.get("default")))
    return click.option(flag, *names, envvar=f"HORAE_{name.upper()}", show_envvar=True, **attributes)


def setting_for(settings: Any) -> Callable[..., Callable[[Any], Any]]:
    """Return a `setting` that takes each default from the field of the same name in the dataclass `settings`."""
    defaults = {
        f"--{field.name.replace('_', '-')}": {"default": field.default}
        for field in dataclasses.fields(settings)
        if type(field.default) in (str, int, float)  # Flags and unset values keep click's defaults.
    }
    return lambda flag, *names, **attributes: setting(flag, *names, **defaults.get(flag, {}), **attributes)


def parse_limit(text: str) -> int | None:
    """Parse a non-negative integer, or 'none' for no limit. Raises BadParameter."""
    if text != "none" and not (text.isascii() and text.isdigit()):
        raise click.BadParameter(f"{text!r} must be a non-negative integer or 'none'")
    return None if text == "none" else int(text)


def given_options(options: dict[str, Any]) -> dict[str, Any]:
    """Return only the options given on the command line, because 'none' and an omitted option both parse as None."""
    context, source = click.get_current_context(), click.core.ParameterSource.COMMANDLINE
    return {name: value for name, value in options.items() if context.get_parameter_source(name) is source}


def parse_tags(option: str, texts: Iterable[str]) -> dict[str, str]:
    """Parse NAME=VALUE pairs into a mapping. Raises UsageError naming `option`."""
    tags: dict[str, str] = {}
    for text in texts:
        name, equals, value = text.partition("=")
        if not equals or not name:
            raise click.UsageError(f"{option} {text!r}: expected NAME=VALUE, such as zone=eu")
        if name in tags:
            raise click.UsageError(f"{option}: duplicate name {name!r}")
        tags[name] = value
    return tags


def _parse_selector(context: click.Context, parameter: click.Parameter, texts: Iterable[str]) -> tuple[str, ...]:
    terms = []
    for term in (term.strip() for text in texts for term in text.split(",")):
        found = _SELECTOR_TERM.fullmatch(term)
        if found is None:
            problem = f"{term!r} is not supported" if term else "the selector is empty"
            raise click.BadParameter(f"{problem}. Use NAME=VALUE or NAME, separated by commas, such as env=prod,tier.")
        terms.append(found[1] if found[2] is None else f"{found[1]}={found[2]}")
    return tuple(dict.fromkeys(terms))


_SELECTOR_TERM = re.compile(r"([^\s=!<>()]+)(?:\s*==?\s*(.*))?")
selector_option = click.option(
    "-l",
    "--selector",
    "--label",
    "selector",
    multiple=True,
    metavar="NAME[=VALUE],…",
    callback=_parse_selector,
    help="Select the jobs that have all of these labels. Can be repeated.",
)
"""Passes `selector`, a tuple of NAME and NAME=VALUE terms. It is empty only if the option is absent."""

version_option = click.option("--version", type=click.IntRange(1), help="Fail unless the job has this version.")
key_option = click.option(
    "--idempotency-key",
    help="Unique key for this request. Repeating the command with the same key has no further effect.",
)
job_argument = click.argument("job", metavar="NAME|ID", shell_complete=complete_jobs)
team_option = click.option(
    "--team", shell_complete=complete_teams, help="Team that owns the job, if its name is ambiguous."
)


def optional_job_argument[Command: Callable[..., Any]](command: Command) -> Command:
    """Add the optional argument JOB. It can also be given as --job, like for `horae run redrive`."""

    def remember(context: click.Context, parameter: click.Parameter, job: str | None) -> None:
        context.meta[__name__] = job

    def choose(context: click.Context, parameter: click.Parameter, job: str | None) -> str | None:
        option: str | None = context.meta.get(__name__)
        if job is not None and option is not None:
            raise click.UsageError("Specify either JOB or --job.", context)
        return option if job is None else job

    option = click.option("--job", "job_option", hidden=True, is_eager=True, expose_value=False, callback=remember)
    argument = click.argument("job", metavar="[JOB]", required=False, callback=choose, shell_complete=complete_jobs)
    return argument(option(command))
