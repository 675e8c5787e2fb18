"""Option types that several commands share."""

import re

import click
import pytest
from click.testing import CliRunner

from horae.cli.main import main
from tests.support.horae.commands import commands


@pytest.mark.parametrize("value", ["nan", "inf"])
@pytest.mark.parametrize(
    "command",
    ["job create a --timeout", "cluster keys rotate --timeout", "serve --shutdown-timeout", "team set a --keep-days"],
)
def test_number_must_be_finite(command: str, value: str) -> None:
    result = CliRunner().invoke(main, [*command.split(), value])
    assert result.exit_code == 2
    assert f"'{command.split()[-1]}'" in result.stderr and f"'{value}' is not a duration" in result.stderr


def test_every_option_in_seconds_or_days_takes_a_duration() -> None:
    options = [
        (path, option)
        for path, command in commands(main)
        for option in command.get_params(click.Context(command))
        if isinstance(option, click.Option) and not option.hidden and re.search("integer|float", option.type.name)
    ]
    takes_time = re.compile(r"(?<!per)_s$|days|^timeout(?!_scale)|duration|interval|\bseconds\b", re.IGNORECASE)
    assert [
        (path, item.name) for path, item in options if any(map(takes_time.search, (item.name, item.help or "")))
    ] == []
