"""Tests for `horae secret`."""

import json
from pathlib import Path
from typing import Any

import pytest

from horae_sdk import AsyncClient
from tests.support.horae.cli import Horae, create
from tests.support.httpapi.threaded import Server
from tests.support.saved_text import Save, each_saved_form

PLACE = ("default", "key")


@pytest.mark.slow
def test_a_secret_is_set_listed_and_deleted(horae: Horae, server: Server) -> None:
    created = json.loads(horae("secret", "set", "key", "--team", "red", input="hunter2\n").stdout)
    assert (created["name"], created["team"], created["version"]) == ("key", "red", 1)
    assert server.backend.secret_value("red", "key") == "hunter2"
    shown = horae("secret", "list", "--team", "red", "-o", "table").stdout
    assert shown.splitlines()[1].split()[:3] == ["key", "red", "1"]
    assert "hunter2" not in shown + json.dumps(created)
    assert "deleted secret key" in horae("secret", "delete", "key", "--team", "red").stderr
    assert json.loads(horae("secret", "list", "--all").stdout)["items"] == []
    assert "key" in horae("secret", "delete", "key", exit_code=1).stderr


@pytest.mark.slow
def test_value_is_read_from_a_file_or_standard_input(horae: Horae, server: Server, tmp_path: Path) -> None:
    file = tmp_path / "key"
    for data, value in ((b"from a file", "from a file"), (b"two\nlines\n\n", "two\nlines\n"), (b"crlf\r\n", "crlf")):
        file.write_bytes(data)
        horae("secret", "set", "key", "--from-file", str(file))
        assert server.backend.secret_value(*PLACE) == value
    horae("secret", "set", "key", "--from-file", "-", input="from a pipe")
    assert server.backend.secret_value(*PLACE) == "from a pipe"


def test_value_is_prompted_for_without_echo_on_a_terminal(
    horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("horae.cli.commands.secret._is_interactive", lambda: True)
    prompted = horae("secret", "set", "key", input="hunter2\nhunter2\n")
    assert server.backend.secret_value(*PLACE) == "hunter2"
    assert "Value" in prompted.stderr and "hunter2" not in prompted.output


@pytest.mark.slow
def test_version_option_is_a_compare_and_set(horae: Horae) -> None:
    horae("secret", "set", "key", "--version", "0", input="hunter2")
    horae("secret", "set", "key", "--version", "0", input="hunter2", exit_code=1)
    horae("secret", "delete", "key", "--version", "2", exit_code=1)
    horae("secret", "delete", "key", "--version", "1")


def test_errors_do_not_contain_the_value(horae: Horae) -> None:
    assert "base64" in horae("secret", "set", "key", input=b"hunter2\xff", exit_code=2).stderr
    options = horae("secret", "set", "key", input="hunter2" + "x" * 20_000, exit_code=1).stderr
    assert "value: " in options and "16384" in options and "hunter2" not in options


def test_secret_table_shows_the_next_cursor(horae: Horae) -> None:
    for name in ("a", "b"):
        horae("secret", "set", name, input="hunter2")
    assert "--cursor" in horae("secret", "list", "--limit", "1", "-o", "table").stdout


def test_secret_in_use_is_deleted_only_by_force(horae: Horae) -> None:
    horae("secret", "set", "key", input="hunter2")
    create(horae, "--notify-to", "${secret:key}")
    refused = horae("secret", "delete", "key", exit_code=1).stderr
    assert "job beat" in refused and "--force" in refused
    horae("secret", "delete", "key", "--force")
    assert json.loads(horae("secret", "list").stdout)["items"] == []


@pytest.mark.slow
@each_saved_form
def test_saved_form_is_not_part_of_the_value(horae: Horae, monkeypatch: pytest.MonkeyPatch, save: Save) -> None:
    sent: list[str] = []
    put_secret = AsyncClient.put_secret

    async def record(client: AsyncClient, name: str, value: str, **options: Any) -> Any:
        sent.append(value)
        return await put_secret(client, name, value, **options)

    monkeypatch.setattr(AsyncClient, "put_secret", record)
    horae("secret", "set", "key", "--from-file", "-", input=save("tok-abc123\n"))
    assert sent == ["tok-abc123"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "warns"), [("abcd\r\n", False), ("abcd \n", True), ("abcd\n\n", True), ("\u00a0abcd", True)]
)
def test_white_space_around_the_value_gets_a_warning(horae: Horae, text: str, warns: bool) -> None:
    assert ("white space" in horae("secret", "set", "key", input=text).stderr) is warns
