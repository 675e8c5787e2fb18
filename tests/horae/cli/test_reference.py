"""Check that the generated pages docs/reference/cli.md and docs/reference/config.md are up to date."""

import os

import click

from horae.cli.main import main
from scripts.generate.cli_reference import reference
from scripts.generate.config_reference import config_page
from tests.support.horae.commands import commands
from tests.support.paths import ROOT

PAGE = ROOT / "docs/reference/cli.md"


def test_cli_reference_is_up_to_date() -> None:
    assert isinstance(main, click.Group)
    created = reference(main)
    if os.environ.get("HORAE_REWRITE"):
        PAGE.write_text(created)
    assert PAGE.read_text() == created, "rewrite it: HORAE_REWRITE=1 pytest tests/horae/cli/test_reference.py"


def test_config_reference_is_up_to_date() -> None:
    page, created = PAGE.with_name("config.md"), config_page()
    if os.environ.get("HORAE_REWRITE"):
        page.write_text(created)
    assert page.read_text() == created, "rewrite it: HORAE_REWRITE=1 pytest tests/horae/cli/test_reference.py"


def test_every_command_and_option_is_on_the_page() -> None:
    text = PAGE.read_text()
    for path, command in commands(main):
        assert f" horae {' '.join(path)}\n" in text, path
        for option in command.params:
            if isinstance(option, click.Option) and not option.hidden:
                assert f"`{option.opts[-1]}`" in text, (path, option.opts)
