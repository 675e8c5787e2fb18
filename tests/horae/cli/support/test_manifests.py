"""Tests for reading and writing manifests."""

import json
from pathlib import Path
from typing import Any

import pytest
import yaml
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from horae.cli.support.manifests import FILE_BYTES_MAX, NODES_MAX, Document, dump_yaml, read_manifests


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
        ("env: {8080: x}\n", "jobs.yaml:1: key 8080"),
        ("{[a]: x}\n", "is not a string"),
        ("a: !!python/object:os.system x\n", "only plain values"),
        ("a: !!timestamp x\n", "only plain values"),
        ("a: !!bool x\n", "invalid YAML"),
        ("a: !!int x\n", "invalid YAML"),
        ("a: [1\n", "jobs.yaml:2: invalid YAML"),
        ("a: \x07\n", "invalid YAML"),
        ("a: &a [*a]\n", "recursive"),
    ],
)
def test_invalid_yaml_is_rejected_with_its_line(tmp_path: Path, text: str, expected: str) -> None:
    assert expected in read_error(tmp_path, text)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('{"a": 1,\n"a": 2}', "jobs.json: duplicate key 'a'"),
        ('{"a": 1}\n{"a": }', "jobs.json:2: invalid JSON"),
        ('{"a": NaN}', "NaN"),
        ("[" * 100_000, "nested too deep"),
    ],
)
def test_invalid_json_is_rejected(tmp_path: Path, text: str, expected: str) -> None:
    assert expected in read_error(tmp_path, text, "jobs.json")


def test_alias_expansion_is_bounded(tmp_path: Path) -> None:
    lines = ["a0: &a0 [x, x, x, x, x, x, x, x, x, x]"]
    lines += [f"a{n}: &a{n} [{', '.join([f'*a{n - 1}'] * 10)}]" for n in range(1, 12)]
    assert f"more than {NODES_MAX:,} values" in read_error(tmp_path, "\n".join(lines))


def test_unreadable_file_does_not_hide_the_others(tmp_path: Path) -> None:
    (tmp_path / "b.yaml").write_bytes(b"\xff\xfe")
    (tmp_path / "a.yml").write_text("name: a\n")
    (tmp_path / ".hidden.yaml").write_text("name: hidden\n")
    (tmp_path / "notes.txt").write_text("no job\n")
    (tmp_path / "below").mkdir()
    (tmp_path / "below" / "c.json").write_text('{"name": "c"}')
    documents, errors = read_manifests([str(tmp_path), str(tmp_path / "none.yaml")])
    assert [document.body["name"] for document in documents] == ["a"]
    assert errors == [
        f"{tmp_path}/b.yaml: file is not valid UTF-8",
        f"{tmp_path}/none.yaml: no such file or directory",
    ]
    documents, _ = read_manifests([str(tmp_path)], is_recursive=True)
    assert [document.body["name"] for document in documents] == ["a", "c"]
    (tmp_path / "empty").mkdir()
    assert "no files" in read_manifests([str(tmp_path / "empty")])[1][0]


def test_oversized_file_is_rejected(tmp_path: Path) -> None:
    with (tmp_path / "jobs.yaml").open("wb") as file:
        file.truncate(FILE_BYTES_MAX + 1)
    assert "is larger than 16 MiB" in read_manifests([str(tmp_path / "jobs.yaml")])[1][0]


VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=8,
)


@pytest.mark.slow
@settings(deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(VALUES)
@example(["0E0", "089", "1e3"])
def test_dumped_yaml_round_trips(value: Any) -> None:
    from horae.cli.support.manifests import _Loader, _yaml_bodies

    text = dump_yaml({"name": value})
    [(body, _)] = list(_yaml_bodies("x", text, _Loader))
    assert json.dumps(body) == json.dumps({"name": value})
    assert list(yaml.safe_load(text)) == ["name"]


@pytest.mark.parametrize(
    ("name", "value", "expected"),
    [
        ("jobs.yaml", "1e400", "jobs.yaml:2: number is out of range"),
        ("jobs.yaml", '!!float ".inf"', "jobs.yaml:2: number is out of range"),
        ("jobs.yaml", r'"\ud800"', "jobs.yaml:2: string contains an unpaired surrogate"),
        ("jobs.yaml", r'{"\udc00": 1}', "jobs.yaml:2: string contains an unpaired surrogate"),
        ("jobs.yaml", "9" * 5000, "jobs.yaml:2: number has too many digits"),
        ("jobs.json", "[1e400]", "jobs.json:1: number is out of range"),
        ("jobs.json", r'"\ud800"', "jobs.json:1: string contains an unpaired surrogate"),
        ("jobs.json", "9" * 5000, "jobs.json:1: number has too many digits"),
    ],
)
def test_value_that_json_cannot_represent_is_rejected(tmp_path: Path, name: str, value: str, expected: str) -> None:
    """An infinite number would otherwise be sent as null, silently."""
    text = f"name: a\nargs: {value}\n" if name.endswith("yaml") else f'{{"name": "a", "args": {value}}}'
    assert read_error(tmp_path, text, name).startswith(expected)


def test_surrogate_pair_is_accepted(tmp_path: Path) -> None:
    [body] = bodies(tmp_path, r'{"name": "a", "args": "\ud83d\ude00"}', "jobs.json")
    assert body["args"] == "\U0001f600"


def test_a_script_is_written_as_a_block() -> None:
    assert dump_yaml({"script": "#!/bin/sh\necho 'a'\n"}) == "script: |\n  #!/bin/sh\n  echo 'a'\n"
