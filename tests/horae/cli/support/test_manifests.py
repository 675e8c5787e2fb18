"""Files of jobs: how documents are told apart, what is refused, and where it stands."""

from __future__ import annotations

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
    documents, faults = read(tmp_path, text, name)
    assert faults == []
    return [document.body for document in documents]


def fault(tmp_path: Path, text: str, name: str = "jobs.yaml") -> str:
    documents, [fault] = read(tmp_path, text, name)
    assert documents == []
    return fault.removeprefix(f"{tmp_path}/")


def test_documents_are_told_apart_and_empty_ones_passed_over(tmp_path: Path) -> None:
    text = "# only words\n---\nname: a\n---\n---\nname: b\ntarget: {type: noop}\n"
    documents, _ = read(tmp_path, text)
    assert [document.body for document in documents] == [{"name": "a"}, {"name": "b", "target": {"type": "noop"}}]
    assert [document.place for document in documents] == ["1", "2"]
    assert documents[1].at("target.type") == f"{tmp_path}/jobs.yaml:2:target.type (line 7)"
    assert documents[1].at("schedule") == f"{tmp_path}/jobs.yaml:2:schedule (line 6)"


def test_values_are_read_by_the_rules_of_yaml_1_2(tmp_path: Path) -> None:
    text = "on: no\nrun_at: 2030-01-01T09:00:00Z\nat: 12:30:00\nmode: 0755\nx: 1e3\ny: 0.5\nz: ~\nt: true\nv: 1_000\n"
    [body] = bodies(tmp_path, text)
    times = {"run_at": "2030-01-01T09:00:00Z", "at": "12:30:00"}
    assert body == {"on": "no", **times, "mode": 755, "x": 1000.0, "y": 0.5, "z": None, "t": True, "v": "1_000"}


def test_lists_of_jobs_are_jobs(tmp_path: Path) -> None:
    text = "items:\n- name: a\n- name: b\n  tz: UTC\nnext_cursor: null\n"
    documents, _ = read(tmp_path, text)
    assert [document.body["name"] for document in documents] == ["a", "b"]
    assert documents[1].at("tz") == f"{tmp_path}/jobs.yaml:1[1]:tz (line 4)"
    assert [one["name"] for one in bodies(tmp_path, '[{"name": "a"}, {"name": "b"}]', "jobs.json")] == ["a", "b"]


def test_json_documents_follow_one_another(tmp_path: Path) -> None:
    text = '{"name": "a"}\n{"name": "b", "args": "\\ud83d\\ude00"} {"name": "c"}\n'
    assert [one["name"] for one in bodies(tmp_path, text, "jobs.json")] == ["a", "b", "c"]
    assert read(tmp_path, text, "jobs.json")[0][1].at("name").endswith("jobs.json:2:name (line 2)")


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("name: a\nname: b\n", "jobs.yaml:2: 'name' is there twice; it stands on line 1 already"),
        ("a:\n  b: 1\n  b: 2\n", "jobs.yaml:3: 'b' is there twice"),
        ("schedule: */5 * * * *\n", "jobs.yaml:1: a text that begins with * has to be quoted"),
        ("schedule: @daily\n", "a text such as '@daily' has to be quoted"),
        ("env: {8080: x}\n", "jobs.yaml:1: the name 8080 is not text; quote it"),
        ("{[a]: x}\n", "the name a list or a mapping is not text"),
        ("a: !!python/object:os.system x\n", "only plain values are read"),
        ("a: !!timestamp x\n", "only plain values are read"),
        ("a: !!bool x\n", "this is not YAML"),
        ("a: !!int x\n", "this is not YAML"),
        ("a: [1\n", "jobs.yaml:2: this is not YAML"),
        ("a: \x07\n", "this is not YAML"),
        ("a: &a [*a]\n", "nested too deep, or contains itself"),
    ],
)
def test_what_is_no_yaml_is_refused_with_its_line(tmp_path: Path, text: str, says: str) -> None:
    assert says in fault(tmp_path, text)


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ('{"a": 1,\n"a": 2}', "jobs.json: 'a' is there twice in one object"),
        ('{"a": 1}\n{"a": }', "jobs.json:2: this is not JSON"),
        ('{"a": NaN}', "NaN is no number"),
        ("[" * 100_000, "nested too deep"),
    ],
)
def test_what_is_no_json_is_refused(tmp_path: Path, text: str, says: str) -> None:
    assert says in fault(tmp_path, text, "jobs.json")


def test_aliases_cannot_make_billions(tmp_path: Path) -> None:
    lines = ["a0: &a0 [x, x, x, x, x, x, x, x, x, x]"]
    lines += [f"a{n}: &a{n} [{', '.join([f'*a{n - 1}'] * 10)}]" for n in range(1, 12)]
    assert f"more than {NODES_MAX:,} values".replace(",", " ") in fault(tmp_path, "\n".join(lines))


def test_a_file_that_cannot_be_read_does_not_hide_the_others(tmp_path: Path) -> None:
    (tmp_path / "b.yaml").write_bytes(b"\xff\xfe")
    (tmp_path / "a.yml").write_text("name: a\n")
    (tmp_path / ".hidden.yaml").write_text("name: hidden\n")
    (tmp_path / "notes.txt").write_text("no job\n")
    (tmp_path / "below").mkdir()
    (tmp_path / "below" / "c.json").write_text('{"name": "c"}')
    documents, faults = read_manifests([str(tmp_path), str(tmp_path / "none.yaml")])
    assert [document.body["name"] for document in documents] == ["a"]
    assert faults == [
        f"{tmp_path}/b.yaml: is not text in UTF-8",
        f"{tmp_path}/none.yaml: no such file or directory",
    ]
    documents, _ = read_manifests([str(tmp_path)], is_recursive=True)
    assert [document.body["name"] for document in documents] == ["a", "c"]
    (tmp_path / "empty").mkdir()
    assert "has no file that ends in" in read_manifests([str(tmp_path / "empty")])[1][0]


def test_a_file_that_is_too_large_is_refused(tmp_path: Path) -> None:
    with (tmp_path / "jobs.yaml").open("wb") as file:
        file.truncate(FILE_BYTES_MAX + 1)
    assert "is larger than 16 MiB" in read_manifests([str(tmp_path / "jobs.yaml")])[1][0]


VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=8,
)


@settings(deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(VALUES)
@example(["0E0", "089", "1e3"])
def test_what_is_printed_as_yaml_is_read_as_it_was(value: Any) -> None:
    from horae.cli.support.manifests import _yaml_bodies

    text = dump_yaml({"name": value})
    [(body, _)] = list(_yaml_bodies("x", text))
    assert json.dumps(body) == json.dumps({"name": value})
    assert list(yaml.safe_load(text)) == ["name"]


@pytest.mark.parametrize(
    ("name", "value", "told"),
    [
        ("jobs.yaml", "1e400", "jobs.yaml:2: a number is larger"),
        ("jobs.yaml", '!!float ".inf"', "jobs.yaml:2: a number is larger"),
        ("jobs.yaml", r'"\ud800"', "jobs.yaml:2: a text has half a character"),
        ("jobs.yaml", r'{"\udc00": 1}', "jobs.yaml:2: a text has half a character"),
        ("jobs.yaml", "9" * 5000, "jobs.yaml:2: a number has more digits"),
        ("jobs.json", "[1e400]", "jobs.json:1: a number is larger"),
        ("jobs.json", r'"\ud800"', "jobs.json:1: a text has half a character"),
        ("jobs.json", "9" * 5000, "jobs.json:1: a number has more digits"),
    ],
)
def test_what_json_cannot_say_is_refused_where_it_stands(tmp_path: Path, name: str, value: str, told: str) -> None:
    """A number beyond all bounds would become null on its way, without a word."""
    text = f"name: a\nargs: {value}\n" if name.endswith("yaml") else f'{{"name": "a", "args": {value}}}'
    assert fault(tmp_path, text, name).startswith(told)


def test_both_halves_of_a_character_are_one(tmp_path: Path) -> None:
    [body] = bodies(tmp_path, r'{"name": "a", "args": "\ud83d\ude00"}', "jobs.json")
    assert body["args"] == "\U0001f600"
