"""Generator for docs/reference/config.md."""

import click

from horae.cli.commands.serve import serve
from horae.cli.support.config_file import TABLES, describe_range, range_of, settings_of

HEAD = """# Node configuration

This page is generated from the options of `horae serve` by `make docs`.

Each setting can come from a flag, an environment variable or a TOML file (`--config FILE`), in that order of
precedence. `horae serve --print-config` validates the configuration and prints it as TOML, with the source of each
value. Relative paths in the file start at the file's directory. For a sample file,
see [deploy/horae.toml](../../deploy/horae.toml).

| File key | Flag | Environment variable | Default | Description |
|---|---|---|---|---|
"""


def config_page() -> str:
    return HEAD + "".join(map(_row, settings_of(serve)))


def _row(option: click.Option) -> str:
    kind = "table" if option.name in TABLES else "true or false" if option.is_flag else option.type.name
    if (limits := range_of(option)) is not None:
        kind = describe_range(limits).partition(" ")[2] + (", or a duration" if kind == "duration" else "")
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
