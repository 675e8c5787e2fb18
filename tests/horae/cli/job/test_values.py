"""Values arrive as they were typed, in every command that takes a job or its `args`."""

import json
import shlex
from pathlib import Path

import pytest

from tests.support.horae.cli import Horae, create, shown_job
from tests.support.saved_text import Save, each_saved_form

HEAD = '"schedule": "@every 60s", "target": {"type": "http", "url": "http://127.0.0.1:9/"'
UNQUOTED = f'{{"name": "a", {HEAD}, "success_codes": 200, "headers": {{"X-Version": 1.10}}}}, "timeout_s": 1.50}}\n'
READERS = [("job", "create", "-f", "-"), ("job", "batch", "-"), ("job", "apply", "-f", "-")]


@pytest.mark.slow
@each_saved_form
@pytest.mark.parametrize("command", READERS, ids=" ".join)
def test_unquoted_value_in_a_text_field_is_that_text(horae: Horae, command: tuple[str, ...], save: Save) -> None:
    horae(*command, input=save(UNQUOTED))
    job = shown_job(horae, "a")
    assert (job["target"]["success_codes"], job["target"]["headers"]) == ("200", {"X-Version": "1.10"})
    assert job["timeout_s"] == 1.5


@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [
        "job create --name b --schedule @daily --tz UTC --noop",
        "job update beat",
        "job run beat",
        "job backfill beat --from 2020-01-01T00:00:00Z --to 2020-01-02T00:00:00Z",
    ],
)
def test_args_flag_refuses_a_number_that_would_change(horae: Horae, command: str) -> None:
    create(horae)
    result = horae(*shlex.split(command), "--args", '{"version": 1.10}', exit_code=2)
    assert '--args: version: 1.10 would arrive as 1.1; quote it ("1.10")' in result.stderr


def test_args_flag_refuses_a_duplicate_key(horae: Horae) -> None:
    create(horae)
    assert "duplicate key 'a'" in horae("job", "run", "beat", "--args", '{"a": 1, "a": 2}', exit_code=2).stderr


def test_batch_refuses_only_the_line_whose_number_would_change(horae: Horae) -> None:
    args = ["1.1", "1234e56", '"1234e56"', '"\xff"']
    lines = [f'{{"name": "j{number}", {HEAD}}}, "args": [{text}]}}\n' for number, text in enumerate(args)]
    output = horae("job", "batch", "-", input="".join(lines).encode("latin-1"), exit_code=1).stdout
    results = [json.loads(line) for line in output.splitlines()]
    assert [(result["line"], result["status"]) for result in results] == [(1, 201), (2, 422), (3, 201), (4, 400)]
    assert results[1]["problem"]["errors"][0]["path"] == "args[0]"
    alone = horae("job", "batch", "-", input=lines[1], exit_code=1)
    assert alone.stderr == "0 created, 0 existing, 1 rejected\n"


@pytest.mark.slow
def test_exported_strings_apply_unchanged(horae: Horae) -> None:
    args = ["01234", "1.10", "1234e56", "+4930123456", "0o17", 1e-7, 1e22]
    create(horae, "--args", json.dumps(args))
    exported = horae("job", "show", "beat", "-o", "yaml").stdout
    horae("job", "delete", "beat", "--yes")
    horae("job", "apply", "-f", "-", input=exported)
    assert shown_job(horae, "beat")["args"] == args


@pytest.mark.slow
@each_saved_form
def test_edit_survives_an_editor_that_changes_the_encoding(
    horae: Horae, monkeypatch: pytest.MonkeyPatch, save: Save
) -> None:
    create(horae, "--args", '{"zip": 1}')
    edits = [("zip: 1", "zip: 01234"), ("zip: 01234", "zip: '01234'")]
    shown: list[str] = []

    def edit(filename: str) -> None:
        shown.append(Path(filename).read_text())
        old, new = edits.pop(0)
        Path(filename).write_bytes(save(shown[-1].replace(old, new)))

    monkeypatch.setattr("click.edit", edit)
    horae("job", "edit", "beat")
    assert 'quote it ("01234")' in shown[1]
    assert shown_job(horae, "beat")["args"] == {"zip": "01234"}
