"""Tests for reading and writing manifests."""

import json
from pathlib import Path
from typing import Any

import msgspec
import pytest
import yaml
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from horae.cli.support.manifests import Document, dump_yaml, read_manifests
from horae.cli.support.manifests.files import FILE_BYTES_MAX
from horae.cli.support.manifests.values import job_shape, typed
from horae.cli.support.manifests.yaml_parser import REPEATED_VALUES_MAX, parse_yaml
from tests.support.saved_text import Save, each_saved_form


def read(tmp_path: Path, text: str, name: str = "jobs.yaml") -> tuple[list[Document], list[str]]:
    (tmp_path / name).write_text(text)
    return read_manifests([str(tmp_path / name)])


def bodies(tmp_path: Path, text: str, name: str = "jobs.yaml") -> list[Any]:
    documents, errors = read(tmp_path, text, name)
    assert errors == []
    return [document.body for document in documents]


def read_error(tmp_path: Path, text: str, name: str = "jobs.yaml") -> str:
    documents, [read_error] = read(tmp_path, text, name)
    assert documents == []
    return read_error.removeprefix(f"{tmp_path}/")


def test_documents_are_numbered_and_empty_ones_skipped(tmp_path: Path) -> None:
    text = "# only words\n---\nname: a\n---\n---\nname: b\ntarget: {type: noop}\n"
    documents, _ = read(tmp_path, text)
    assert [document.body for document in documents] == [{"name": "a"}, {"name": "b", "target": {"type": "noop"}}]
    assert [document.place for document in documents] == ["1", "2"]
    assert documents[1].at("target.type") == f"{tmp_path}/jobs.yaml:2:target.type (line 7)"
    assert documents[1].at("schedule") == f"{tmp_path}/jobs.yaml:2:schedule (line 6)"


def test_scalars_follow_yaml_1_2(tmp_path: Path) -> None:
    text = "on: no\nrun_at: 2030-01-01T09:00:00Z\nat: 12:30:00\nmode: 0755\nx: 1e3\ny: 0.5\nz: ~\nt: true\nv: 1_000\n"
    [body] = bodies(tmp_path, text)
    times = {"run_at": "2030-01-01T09:00:00Z", "at": "12:30:00"}
    assert body == {"on": "no", **times, "mode": 755, "x": 1000.0, "y": 0.5, "z": None, "t": True, "v": "1_000"}


def test_lists_are_expanded_into_documents(tmp_path: Path) -> None:
    text = "items:\n- name: a\n- name: b\n  tz: UTC\nnext_cursor: null\n"
    documents, _ = read(tmp_path, text)
    assert [document.body["name"] for document in documents] == ["a", "b"]
    assert documents[1].at("tz") == f"{tmp_path}/jobs.yaml:1[1]:tz (line 4)"
    assert [item["name"] for item in bodies(tmp_path, '[{"name": "a"}, {"name": "b"}]', "jobs.json")] == ["a", "b"]


def test_json_file_may_contain_several_documents(tmp_path: Path) -> None:
    text = '{"name": "a"}\n{"name": "b", "args": "\\ud83d\\ude00"} {"name": "c"}\n'
    assert [item["name"] for item in bodies(tmp_path, text, "jobs.json")] == ["a", "b", "c"]
    assert read(tmp_path, text, "jobs.json")[0][1].at("name").endswith("jobs.json:2:name (line 2)")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("name: a\nname: b\n", "jobs.yaml:2: duplicate key 'name', first defined on line 1"),
        ("a:\n  b: 1\n  b: 2\n", "jobs.yaml:3: duplicate key 'b'"),
        ("schedule: */5 * * * *\n", "jobs.yaml:1: a string that starts with *"),
        ("schedule: @daily\n", "'@daily' must be quoted"),
        ("a:\n\tb: 1\n", "jobs.yaml:2: invalid YAML: the line is indented with a tab"),
        ("a: 1\n\t# note\nb: 1\n", "jobs.yaml:2: invalid YAML: the line is indented with a tab"),
        ("a:\n\u00a0\u00a0b: 1\n", "jobs.yaml:2: the line is indented with no-break"),
        ("a: 1\nb:\u00a02\nc: 3\n", "line 2 has a no-break space"),
        ("b:\u00a02\nc: 3\n", "line 1 has a no-break space"),
        ('a: "C:\\Users\\me"\n', "single quotes"),
        ("a: *.txt\n", "a string that starts with *"),
        ("a: *b\n", "no anchor &b"),
        ("a: {{ name }}\n", "quote a value that starts with {{"),
        ("<<: 1\n", "must be followed by a mapping"),
        ("[" * 100_000, "the limit is 100 levels"),
        ("a0: &a0 []\n" + "".join(f"a{n + 1}: &a{n + 1} [*a{n}]\n" for n in range(200)), "the limit is 100 levels"),
        ("{[a]: x}\n", "is not a string"),
        ("a: !!python/object:os.system x\n", "only plain values"),
        ("a: !!timestamp x\n", "only plain values"),
        ("a: !!bool x\n", "invalid YAML"),
        ("a: !!int x\n", "invalid YAML"),
        ("a: [1\n", "jobs.yaml:2: invalid YAML"),
        ("a: \x07\n", "invalid YAML"),
        ("a: &a [*a]\n", "recursive"),
    ],
    ids=lambda text: text[:30],
)
def test_invalid_yaml_is_rejected_with_its_line(tmp_path: Path, text: str, expected: str) -> None:
    assert expected in read_error(tmp_path, text)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('{"a": 1,\n"a": 2}', "jobs.json: duplicate key 'a'"),
        ('{"a": 1}\n{"a": }', "jobs.json:2: invalid JSON"),
        ('{"a": NaN}', "NaN"),
        ('{"a": 1 // one\n}', "JSON has no comments"),
        ("```json\n{}\n```", "line 1 is a Markdown code fence"),
        ('{"a":\u00a01}', "line 1 has a no-break space"),
        ("[" * 100_000, "nested too deep"),
    ],
)
def test_invalid_json_is_rejected(tmp_path: Path, text: str, expected: str) -> None:
    assert expected in read_error(tmp_path, text, "jobs.json")


def test_alias_expansion_is_bounded(tmp_path: Path) -> None:
    lines = ["a0: &a0 [x, x, x, x, x, x, x, x, x, x]"]
    lines += [f"a{n}: &a{n} [{', '.join([f'*a{n - 1}'] * 10)}]" for n in range(1, 12)]
    assert f"limit of {REPEATED_VALUES_MAX:,} values" in read_error(tmp_path, "\n".join(lines))


def test_unreadable_file_does_not_hide_the_others(tmp_path: Path) -> None:
    (tmp_path / "b.yaml").write_bytes(b"name: \xff")
    (tmp_path / "a.yml").write_text("name: a\n")
    (tmp_path / ".hidden.yaml").write_text("name: hidden\n")
    (tmp_path / "notes.txt").write_text("no job\n")
    (tmp_path / "below").mkdir()
    (tmp_path / "below" / "c.json").write_text('{"name": "c"}')
    documents, errors = read_manifests([str(tmp_path), str(tmp_path / "none.yaml")])
    assert [document.body["name"] for document in documents] == ["a"]
    assert errors == [
        f"{tmp_path}/b.yaml: line 1 is not valid UTF-8; save the file as UTF-8",
        f"{tmp_path}/none.yaml: no such file or directory",
    ]
    documents, _ = read_manifests([str(tmp_path)], is_recursive=True)
    assert [document.body["name"] for document in documents] == ["a", "c"]
    (tmp_path / "empty").mkdir()
    assert "no files" in read_manifests([str(tmp_path / "empty")])[1][0]


@pytest.mark.slow
def test_oversized_file_is_rejected(tmp_path: Path) -> None:
    with (tmp_path / "jobs.yaml").open("wb") as file:
        file.truncate(FILE_BYTES_MAX + 1)
    assert "is larger than the limit of 128 MiB" in read_manifests([str(tmp_path / "jobs.yaml")])[1][0]


VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=8,
)


@pytest.mark.slow
@settings(deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(VALUES)
@example(["0E0", "089", "1e3", "01234", "1.10", "1234e56", "+4930123456", 1e-7, 1e16, {"<<": 1, "\u00a0a": "\tb\nc"}])
def test_dumped_yaml_round_trips(value: Any) -> None:
    text = dump_yaml({"args": value})
    [(body, _)] = parse_yaml(text)
    assert json.dumps(typed(body, job_shape())) == json.dumps({"args": value})
    assert yaml.safe_load(text) == {"args": value}, "a YAML 1.1 reader gets the same"


@pytest.mark.parametrize(
    ("name", "value", "expected"),
    [
        ("jobs.yaml", "1e400", "jobs.yaml:1:args (line 2): number is out of range"),
        ("jobs.yaml", '!!float ".inf"', "jobs.yaml:2: invalid YAML"),
        ("jobs.yaml", r'"\ud800"', "jobs.yaml:2: YAML has no surrogates"),
        ("jobs.yaml", "9" * 5000, "jobs.yaml:1:args (line 2): number has too many digits"),
        ("jobs.json", "[1e400]", "jobs.json:1:args[0] (line 1): number is out of range"),
        ("jobs.json", r'"\ud800"', "jobs.json:1:args (line 1): string contains an unpaired surrogate"),
        ("jobs.json", r'{"\udc00": 1}', "jobs.json:1:args (line 1): string contains an unpaired surrogate"),
        ("jobs.json", "9" * 5000, "jobs.json:1:args (line 1): number has too many digits"),
    ],
)
def test_value_that_json_cannot_represent_is_rejected(tmp_path: Path, name: str, value: str, expected: str) -> None:
    """An infinite number would otherwise be sent as null, silently."""
    text = f"name: a\nargs: {value}\n" if name.endswith("yaml") else f'{{"name": "a", "args": {value}}}'
    assert read_error(tmp_path, text, name).startswith(expected)


def test_surrogate_pair_is_accepted(tmp_path: Path) -> None:
    [body] = bodies(tmp_path, r'{"name": "a", "args": "\ud83d\ude00"}', "jobs.json")
    assert body["args"] == "\U0001f600"


@pytest.mark.parametrize("text", ["München", "𠮷田 🎉", "\ue000", "\ue00001f389", "\U0010ffff0"])
def test_text_is_written_without_escapes(text: str) -> None:
    assert dump_yaml({text: text}) == f"{text}: {text}\n"


@pytest.mark.parametrize("separator", ["", " ", "\t", "\n", ": "])
def test_long_text_with_emoji_round_trips(separator: str) -> None:
    text = separator.join("🎉" * 300)
    assert yaml.safe_load(dump_yaml({text: text})) == {text: text}


def test_a_script_is_written_as_a_block() -> None:
    assert dump_yaml({"script": "#!/bin/sh\necho 'a'\n"}) == "script: |\n  #!/bin/sh\n  echo 'a'\n"


@each_saved_form
@pytest.mark.parametrize(
    ("name", "text"),
    [("a.yaml", "name: 𠮷\t# a tab\nargs: |\n  x\n"), ("A.JSON", '{"name": "𠮷",\n"args": "x\\n"}\n')],
    ids=["yaml", "json"],
)
def test_saved_form_does_not_change_the_document(tmp_path: Path, save: Save, name: str, text: str) -> None:
    (tmp_path / name).write_bytes(save(text))
    [document], _ = read_manifests([str(tmp_path / name)])
    assert document.body == {"name": "𠮷", "args": "x\n"}
    assert document.at("args").endswith("(line 2)")


@pytest.mark.parametrize("number", ["1.10", "1234e56", "1E3", "-0.0", "0.12345678901234567890", "0.00001", "1e-7"])
def test_json_number_keeps_its_spelling_in_args(tmp_path: Path, number: str) -> None:
    [body] = bodies(tmp_path, f"args: {number}\n")
    [again] = bodies(tmp_path, dump_yaml(body))
    assert msgspec.json.encode(again).decode() == f'{{"args":{number}}}'
    assert yaml.safe_load(dump_yaml(body)) == {"args": float(number)}


@pytest.mark.parametrize("number", ["01234", "0755", "+4930123456", ".5", "5.", "-0", "01.5"])
def test_number_that_would_lose_its_spelling_is_refused_in_args(tmp_path: Path, number: str) -> None:
    error = read_error(tmp_path, f"- name: a\n- args:\n    list: [1, {number}]\n")
    assert error.startswith("jobs.yaml:1[1]:args.list[1] (line 3): ")
    assert f'quote it ("{number}")' in error
    assert bodies(tmp_path, f"args: ['{number}', !!str {number} ]") == [{"args": [number, number]}]


def test_each_misspelt_number_is_reported(tmp_path: Path) -> None:
    _, errors = read(tmp_path, "args: {zip: 01234, ok: 1.5, version: 01.10}\n---\nargs: +49\n")
    assert [error.split()[0].rpartition(":")[2] for error in errors] == ["args.zip", "args.version", "args"]


def test_field_decides_the_type_of_an_unquoted_value(tmp_path: Path) -> None:
    text = """
        name: 2024
        timeout_s: &shared 1.50
        labels: {version: *shared, removed: null}
        args: {404: [0, -1, 1.0, 0x1F, true, 12345678901234567890123]}
        target: {env: {PORT: 8080, UMASK: 022, DEBUG: True}, success_codes: 200, argv: [sleep, 0.10], verify_tls: false}
    """
    target = {"env": {"PORT": "8080", "UMASK": "022", "DEBUG": "True"}, "success_codes": "200"}
    expected = {
        "name": "2024",
        "timeout_s": 1.5,
        "labels": {"version": "1.50", "removed": None},
        "args": {"404": [0, -1, 1.0, "0x1F", True, 12345678901234567890123]},
        "target": target | {"argv": ["sleep", "0.10"], "verify_tls": False},
    }
    assert msgspec.json.encode(bodies(tmp_path, text)) == msgspec.json.encode([expected])


def test_merged_members_give_way_and_are_copies(tmp_path: Path) -> None:
    text = "- &a {tz: a, args: {x: 1}}\n- &b {tz: b, team: b}\n- {name: c, <<: [*a, *b], team: c}\n"
    first, _, merged = bodies(tmp_path, text)
    assert merged == {"name": "c", "tz": "a", "team": "c", "args": {"x": 1}}
    assert merged["args"] is not first["args"]


def test_key_with_dots_is_located(tmp_path: Path) -> None:
    [document], _ = read(tmp_path, "labels:\n  a.b: x\n  a.c: y\nargs:\n- [1,\n  2]\n")
    places = [document.at(path).rpartition(" ")[2] for path in ("labels.a.c", "labels.z", "args[0][1]")]
    assert places == ["3)", "1)", "6)"]
