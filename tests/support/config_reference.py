"""docs/config.md, made of the options of `horae serve`."""

from __future__ import annotations

import click

from horae.cli.commands.serve import serve
from horae.cli.support.config_file import TABLES, settings_of

HEAD = """# The settings of a node

Made of the options of `horae serve` by `HORAE_REWRITE=1 pytest tests/horae/cli/test_reference.py`.

A flag goes before the environment, that before the file (`--config FILE`, TOML, the names of this table), that before
the default. `horae serve --print-config` prints what is in effect as such a file, each setting with where it is from,
and says what cannot be. A sample: [deploy/horae.toml](../deploy/horae.toml).

| in the file | flag | environment | default | |
|---|---|---|---|---|
"""


def config_page() -> str:
    return HEAD + "".join(map(_row, settings_of(serve)))


def _row(option: click.Option) -> str:
    kind = "table" if option.name in TABLES else "true or false" if option.is_flag else option.type.name
    cells = (
        f"`{option.name}` ({kind})",
        f"`{option.opts[0]}`",
        f"`{option.envvar}`",
        _default(option),
        option.help or "",
    )
    return "| " + " | ".join(cell.replace("|", "\\|").replace("<", "&lt;") for cell in cells) + " |\n"


def _default(option: click.Option) -> str:
    if option.required:
        return "required"
    if option.is_flag:
        return "`false`"
    return f"`{option.default}`" if option.show_default and option.default not in (None, "") else ""
