"""A missing home directory or a failing disk gives a message, not a traceback."""

import errno
import pwd
from pathlib import Path
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from horae.cli.main import main


def test_commands_work_for_a_user_id_without_an_account(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("HOME", raising=False)
    monkeypatch.delenv("XDG_CONFIG_HOME", raising=False)
    monkeypatch.setattr(pwd, "getpwuid", Mock(side_effect=KeyError))
    assert CliRunner().invoke(main, ["context", "list"], catch_exceptions=False).exit_code == 0


def test_file_in_the_home_of_an_unknown_user_is_named() -> None:
    environment = {"HORAE_URL": "https://127.0.0.1:1", "HORAE_CACERT": "~no-such-user/ca.pem"}
    result = CliRunner(env=environment).invoke(main, ["job", "list"], catch_exceptions=False)
    assert result.exit_code != 0
    assert "~no-such-user/ca.pem" in result.stderr


def test_folder_that_cannot_be_created_is_named(tmp_path: Path) -> None:
    (file := tmp_path / "file").touch()
    result = CliRunner(env={"XDG_STATE_HOME": str(file)}).invoke(main, ["dev"], catch_exceptions=False)
    assert result.exit_code == 1
    assert str(file) in result.stderr


@pytest.mark.parametrize(("number", "message"), [(errno.ENOSPC, "Error: [Errno 28] failed\n"), (errno.EPIPE, "")])
def test_failed_output(number: int, message: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("click.echo", Mock(side_effect=OSError(number, "failed")))
    result = CliRunner().invoke(main, ["job", "schema"], catch_exceptions=False)
    assert (result.exit_code, result.stderr) == (1, message)
