"""Check that the example commands in help texts and documentation parse."""

import re
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import pytest

from horae.cli.commands.serve import serve
from horae.cli.main import main
from tests.support.changelog import require_step
from tests.support.horae.commands import commands, parse_command_line
from tests.support.manual import CURRENT, PROMISED, USER_PAGES, Manual

ASSIGNMENT = re.compile(r"[A-Z_]+=")
"""A variable assignment that prefixes a command."""
SEPARATORS = frozenset({"|", "&&", "||", ";", ">", ">>", "<"})


def examples_of(help_text: str) -> list[str]:
    """Return the command lines after 'Example', with continuation lines joined."""
    _, _, after = help_text.partition("Example")
    text = re.sub(r"\\\\?\n\s*", " ", after)
    text = re.sub(r"\|\n\s*", "| ", text)
    return [line.strip() for line in text.splitlines() if re.search(r"(^|[\s\"(])horae ", line)]


def invocations(line: str) -> Iterator[list[str]]:
    """Yield the arguments of each `horae` call in a shell line, command substitutions first."""
    for inner in re.findall(r"\$\((.*?)\)", line):
        yield from invocations(inner)
    line = re.sub(r"\$\(.*?\)", "x", line)
    lexer = shlex.shlex(line, posix=True, punctuation_chars="|&;<>")
    lexer.whitespace_split = True
    part: list[str] = []
    for word in [*lexer, ";"]:
        if word in SEPARATORS:
            while part and (part[0] in ("eval", "do") or ASSIGNMENT.match(part[0])):
                part = part[1:]
            if part and part[0] in ("horae", ".venv/bin/horae"):
                yield part[1:]
            part = []
        else:
            part.append(word)


@pytest.fixture(autouse=True, scope="module")
def _stub_example_files(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Stub out the files, directories and contexts that examples refer to."""
    config = tmp_path_factory.mktemp("config")
    (config / "horae").mkdir()
    servers = 'servers = ["http://127.0.0.1:1"]\n'
    (config / "horae" / "contexts.toml").write_text(f"[contexts.prod]\n{servers}[contexts.dev]\n{servers}")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_CONFIG_HOME", str(config))
        for variable in ("HORAE_URL", "HORAE_CONTEXT"):
            patch.delenv(variable, raising=False)
        patch.setattr(click.File, "convert", lambda self, value, parameter, context: value)
        patch.setattr(click.Path, "convert", lambda self, value, parameter, context: Path(value))
        [option] = [option for option in serve.params if option.name == "config"]
        patch.setattr(option, "callback", lambda context, parameter, value: _least(context, value))
        yield


def _least(context: click.Context, value: Any) -> Any:
    if value is not None:
        context.default_map = {"data_dir": "/d", "node_id": "n1", "peers": "n1=a:1", "cluster_secret_file": "/s"}
    return value


ALL = [((), main), *commands(main)]


@pytest.mark.parametrize(("path", "command"), ALL, ids=[" ".join(path) or "horae" for path, _ in ALL])
def test_every_command_has_examples_that_parse(path: tuple[str, ...], command: click.Command) -> None:
    context = click.Context(command, info_name=" ".join(("horae", *path)))
    examples = examples_of(command.help or "")
    assert examples, "has no example"
    found = [parse_command_line(words) for line in examples for words in invocations(line)]
    assert found
    assert context.command is command


def command_lines(manual: Manual, page: str) -> Iterator[list[str]]:
    """Yield the arguments of each complete `horae` call in a page's code blocks."""
    for block in manual.blocks(page, "", "sh", "bash"):
        joined = re.sub(r"\\\n\s*", " ", block).replace("$DEADLINE", "1h")
        for line in joined.splitlines():
            line = re.sub(r"\s+#.*", "", line.removeprefix("$ "))
            if not re.search(r"(^|[\s(])(\.venv/bin/)?horae ", line) or line.startswith(("#", "…")):
                continue
            for words in invocations(line):
                if "…" not in words:
                    yield [word for word in words if word != "$@"]


@pytest.mark.slow
@pytest.mark.parametrize("page", CURRENT.files("README.md", "docs/**/*.md"))
def test_documentation_commands_parse(page: str) -> None:
    for words in command_lines(CURRENT, page):
        parse_command_line(words)


@pytest.mark.slow
def test_commands_of_the_promised_release_parse_or_have_an_upgrade_step() -> None:
    lines = [words for page in PROMISED.files(*USER_PAGES) for words in command_lines(PROMISED, page)]
    assert len(lines) > 300
    for words in lines:
        try:
            parse_command_line(words)
        except click.NoSuchCommand as error:
            require_step(error.command_name)
        except click.NoSuchOption as error:
            require_step(error.option_name)


def test_invalid_example_is_detected() -> None:
    [words] = invocations("horae job list --nonsense | jq .")
    with pytest.raises(click.UsageError):
        parse_command_line(words)
    assert [
        words
        for line in examples_of("x\nExample:\n  a | horae b \\\n    c && horae d\n")
        for words in invocations(line)
    ] == [
        ["b", "c"],
        ["d"],
    ]
