"""Values arrive as they were typed, in every command that takes a job or its `args`."""

import json
import shlex
from pathlib import Path

import pytest

from tests.support.horae.cli import Horae, create, shown_job
from tests.support.httpapi.threaded import Server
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
    result = horae(*shlex.split(command), "--args", '{"offset": -0}', exit_code=2)
    assert '--args: offset: -0 would arrive as 0; quote it ("-0")' in result.stderr


def test_args_flag_refuses_a_duplicate_key(horae: Horae) -> None:
    create(horae)
    assert "duplicate key 'a'" in horae("job", "run", "beat", "--args", '{"a": 1, "a": 2}', exit_code=2).stderr


def test_batch_refuses_only_the_line_whose_number_would_change(horae: Horae) -> None:
    args = ["1.10", "-0", '"-0"', '"\xff"']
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


EXACT = '{"price":1.10,"rate":0.1234567890123456789012,"list":[1E3,1e-7,2.50,2.50,-0.0,123456789012345678901234567890]}'


@pytest.mark.parametrize("args", [EXACT, "1.10"], ids=["object", "number"])
def test_numbers_keep_their_spelling_through_every_change(
    horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch, args: str
) -> None:
    def assert_stored() -> None:
        assert server.backend.jobs()[0].args.decode() == args

    def edit(filename: str) -> None:
        Path(filename).write_text(Path(filename).read_text().replace("@every 5s", "@every 7s"))

    create(horae, "--args", args)
    assert_stored()
    updated = json.loads(horae("job", "update", "beat", "--description", "x").stdout)
    assert [change["path"] for change in updated["changes"]] == ["description"]
    assert_stored()
    monkeypatch.setattr("click.edit", edit)
    horae("job", "edit", "beat")
    assert_stored()
    horae("job", "update", "beat", "--args", "1.1")
    assert f'"old":{args}' in "".join(horae("job", "diff", "beat").stdout.split())
    horae("job", "rollback", "beat")
    assert_stored()
    assert args in horae("job", "show", "beat", "-o", "table").stdout
    for command in ("show", "export"):
        for output in ("json", "yaml"):
            exported = horae("job", command, "beat", "-o", output).stdout
            horae("job", "apply", "-f", "-", "--diff", "--exit-code", input=exported)
            horae("job", "delete", "beat", "--yes")
            horae("job", "apply", "-f", "-", input=exported)
            assert_stored()


def test_another_spelling_is_a_change(horae: Horae) -> None:
    create(horae, "--args", '{"price": 1.10}')
    assert "args.price: 1.10 → 1.1" in horae("job", "update", "beat", "--args", '{"price": 1.1}', "-o", "table").stdout


@pytest.mark.parametrize("output", ["json", "yaml"])
def test_control_characters_are_printed_as_escapes(horae: Horae, output: str) -> None:
    args = {"\x9b2J": ["\x1b[2J", "a\x7fb\x85", "\\\x9d", "two\nlines\u202e"]}
    create(horae, "--args", json.dumps(args))
    for command in ("show", "export"):
        text = horae("job", command, "beat", "-o", output).stdout
        assert text.replace("\n", "").isprintable()
        horae("job", "apply", "-f", "-", "--diff", "--exit-code", input=text)
    refused = horae("job", "batch", "-", input=json.dumps({"\x9b": 1}), exit_code=1).stdout
    assert r"\u009b" in refused


def test_diff_does_not_repeat_a_long_key_for_each_value(horae: Horae) -> None:
    args = {"k" * 30_000: dict.fromkeys(map(str, range(3_000)), 0)}
    job = json.dumps({"name": "a", "schedule": "@every 5s", "target": {"type": "noop"}, "args": args})
    assert len(horae("job", "apply", "-f", "-", "--diff", input=job).stdout) < 5 * len(job)
