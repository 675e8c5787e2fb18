"""Tests for `horae job edit`."""

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.horae.cli import Horae, create, shown_job
from tests.support.httpapi.threaded import Server

Step = Callable[[str], str | None]
"""One visit to the editor. It returns the text to save, or None to close the editor without saving."""
Editor = Callable[..., list[str]]


@pytest.fixture(autouse=True)
def private_temporary_directory(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))


@pytest.fixture
def editor(monkeypatch: pytest.MonkeyPatch) -> Editor:
    """A function that scripts the user's visits to the editor, and returns a list of the texts that they saw."""

    def script(*steps: Step) -> list[str]:
        seen: list[str] = []

        def visit(filename: str) -> None:
            seen.append(Path(filename).read_text())
            if (text := steps[len(seen) - 1](seen[-1])) is not None:
                Path(filename).write_text(text)

        monkeypatch.setattr("click.edit", visit)
        return seen

    return script


@pytest.mark.slow
def test_real_editor_changes_the_job_and_keeps_its_secret(horae: Horae, server: Server, tmp_path: Path) -> None:
    flags = ("--name", "a", "--schedule", "@every 5s", "--url", "http://a.example", "--signing-secret-file", "-")
    horae("job", "create", *flags, input="first-signing-secret")
    result = horae("job", "edit", "a", env={"VISUAL": "sed -i s/5s/7s/", "EDITOR": "false"})
    assert json.loads(result.stdout)["changes"] == [{"path": "schedule", "old": "@every 5s", "new": "@every 7s"}]
    assert server.backend.jobs()[0].target.signing_secret == "first-signing-secret"
    horae("job", "edit", "a", env={"VISUAL": "false"}, exit_code=1)
    assert list(tmp_path.glob("horae-edit-*")) == []


@pytest.mark.slow
@pytest.mark.parametrize("step", [lambda text: None, lambda text: "", lambda text: text + "# a comment\n"])
def test_unchanged_or_empty_file_cancels(horae: Horae, editor: Editor, step: Step) -> None:
    create(horae)
    editor(step)
    assert "cancelled" in horae("job", "edit", "beat").stderr
    assert shown_job(horae, "beat")["version"] == 1


def test_errors_reopen_the_editor(horae: Horae, editor: Editor) -> None:
    create(horae)
    create(horae, "--name", "taken")
    seen = editor(
        lambda text: text + "timeout_s: @ # mine\n",
        lambda text: text.replace("@ #", "-1 #"),
        lambda text: text.replace("-1 #", "5m #").replace("name: beat", "name: taken"),
        lambda text: text.replace("name: taken", "name: beat"),
    )
    horae("job", "edit", "beat")
    assert f".yaml:{len(seen[1].splitlines())}: invalid YAML" in seen[1]
    assert "#   timeout_s: " in seen[2] and "invalid YAML" not in seen[2]
    assert "#   name: " in seen[3] and "# mine" in seen[3]
    assert shown_job(horae, "beat")["timeout_s"] == 300


@pytest.mark.slow
def test_edit_that_cannot_be_saved_is_kept(horae: Horae, editor: Editor, tmp_path: Path) -> None:
    create(horae)
    editor(lambda text: text + "timeout_s: -1\n", lambda text: text)
    message = horae("job", "edit", "beat", exit_code=1).stderr
    [kept] = tmp_path.glob("horae-edit-*")
    assert str(kept) in message and "timeout_s: -1" in kept.read_text() and kept.stat().st_mode & 0o077 == 0
    kept.unlink()
    editor(lambda text: horae("job", "delete", "beat") and text + "timeout_s: 7\n")
    horae("job", "edit", "beat", exit_code=1)
    [kept] = tmp_path.glob("horae-edit-*")
    horae("job", "apply", "-f", str(kept))
    assert shown_job(horae, "beat")["timeout_s"] == 7


@pytest.mark.slow
def test_concurrent_changes_to_other_fields_are_merged(horae: Horae, editor: Editor) -> None:
    create(horae)

    def step(text: str) -> str:
        horae("job", "update", "beat", "--label", "theirs=1", "--priority", "9")
        horae("job", "pause", "beat")
        return text + "labels: {mine: '1'}\n"

    editor(step)
    horae("job", "edit", "beat")
    job = shown_job(horae, "beat")
    assert (job["labels"], job["priority"], job["state"]) == ({"mine": "1", "theirs": "1"}, 9, "paused")


@pytest.mark.parametrize(("confirm", "exit_code", "timeout_s"), [(lambda text: text, 0, 7), (lambda text: None, 1, 9)])
def test_conflict_needs_confirmation(
    horae: Horae, editor: Editor, confirm: Step, exit_code: int, timeout_s: int
) -> None:
    create(horae)

    def step(text: str) -> str:
        horae("job", "update", "beat", "--timeout", "9", "--priority", "9")
        return text + "timeout_s: 7\n"

    seen = editor(step, confirm)
    horae("job", "edit", "beat", exit_code=exit_code)
    assert "timeout_s: 9" in seen[1] and "\ntimeout_s: 7\n" in seen[1]
    job = shown_job(horae, "beat")
    assert (job["timeout_s"], job["priority"]) == (timeout_s, 9)
