"""Files of jobs, YAML or JSON, one or many documents each, as plain values with the lines that they stand on.

YAML is read by the rules of its version 1.2: `on`, `no` and `12:30` are text, and a date is text. The older rules,
which most readers still have, would turn the `on` of a job's `notify` into `true`.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from math import isfinite
from pathlib import Path
from typing import Any, NoReturn

import yaml
from yaml.constructor import ConstructorError

FILE_BYTES_MAX = 16 * 1024 * 1024
NODES_MAX = 200_000
"""Values of one document, those behind its aliases counted wherever they are used: a few lines can mean billions."""
ENDINGS = (".yaml", ".yml", ".json")
STANDARD_INPUT = "-"
TOO_MANY_DIGITS = "a number has more digits than can be read; quote it if it is meant as text"
LIST_NAMES = frozenset({"items", "next_cursor"})
"""What `horae job list -o yaml` prints: a list of jobs as one document."""
_SURROGATE = re.compile("[\ud800-\udfff]")


class ManifestFault(Exception):
    """A file or a document that cannot be read; the message says where and why."""


@dataclass(frozen=True, kw_only=True)
class Document:
    """One job of a file. `place`: which document it is, from 1; `lines`: where its members stand, by dotted path."""

    file: str
    place: str
    body: Any
    lines: Mapping[str, int] = field(default_factory=dict)

    def at(self, path: str) -> str:
        """'jobs.yaml:2:target.url (line 14)', or as much of that as is known."""
        line = self.lines.get(path) or self.lines.get(path.partition("[")[0]) or self.lines.get("")
        where = f"{self.file}:{self.place}" + (f":{path}" if path else "")
        return where if line is None else f"{where} (line {line})"


def read_manifests(
    places: Sequence[str], *, is_recursive: bool = False, list_kind: str | None = None
) -> tuple[list[Document], list[str]]:
    """All documents of files, folders and standard input in order, and a sentence for each that cannot be read.
    `list_kind`: a document of that kind stands for its items."""
    documents: list[Document] = []
    faults: list[str] = []
    for place in places:
        try:
            files = list(_files(place, is_recursive))
        except ManifestFault as fault:
            faults.append(str(fault))
            continue
        for file in files:
            try:
                documents += list(_documents(file, read_text(file), list_kind))
            except ManifestFault as fault:
                faults.append(str(fault))
    return documents, faults


def _files(place: str, is_recursive: bool) -> Iterator[str]:
    path = Path(place)
    if place == STANDARD_INPUT or not path.is_dir():
        yield place
        return
    found = path.rglob("*") if is_recursive else path.glob("*")
    files = sorted(one for one in found if one.suffix.lower() in ENDINGS and not one.name.startswith("."))
    if not files:
        raise ManifestFault(f"{place}: the folder has no file that ends in {', '.join(ENDINGS)}")
    yield from map(str, files)


def read_text(file: str) -> str:
    """The whole file, or standard input. Raises ManifestFault."""
    try:
        if file == STANDARD_INPUT:
            data = sys.stdin.buffer.read(FILE_BYTES_MAX + 1)
        else:
            with Path(file).open("rb") as opened:
                data = opened.read(FILE_BYTES_MAX + 1)
        if len(data) > FILE_BYTES_MAX:
            raise ManifestFault(f"{file}: is larger than {FILE_BYTES_MAX // 1024 // 1024} MiB")
        return data.decode("utf-8-sig")
    except OSError as fault:
        raise ManifestFault(f"{file}: {(fault.strerror or str(fault)).lower()}") from None
    except UnicodeDecodeError:
        raise ManifestFault(f"{file}: is not text in UTF-8") from None


def _documents(file: str, text: str, list_kind: str | None) -> Iterator[Document]:
    """The file's documents, and instead of a document that is a list of jobs, those. Raises ManifestFault."""
    is_json = file.endswith(".json") or (file == STANDARD_INPUT and text.lstrip()[:1] in ("{", "["))
    for number, (body, lines) in enumerate((_json_bodies if is_json else _yaml_bodies)(file, text), 1):
        _refuse_unsendable(file, body, lines)
        items, prefix = _listed(body, list_kind)
        if items is None:
            yield Document(file=file, place=str(number), body=body, lines=lines)
            continue
        for index, item in enumerate(items):
            start = f"{prefix}[{index}]"
            own = {path[len(start) :].lstrip("."): line for path, line in lines.items() if _is_below(path, start)}
            yield Document(file=file, place=f"{number}[{index}]", body=item, lines=own)


def _listed(body: Any, list_kind: str | None) -> tuple[list[Any] | None, str]:
    if isinstance(body, list):
        return body, ""
    if isinstance(body, dict) and isinstance(body.get("items"), list):
        is_list = set(body) <= LIST_NAMES if list_kind is None else str(body.get("kind", "")).endswith(list_kind)
        if is_list:
            return body["items"], "items"
    return None, ""


def _is_below(path: str, start: str) -> bool:
    return path == start or path.startswith(f"{start}.")


def _refuse_unsendable(file: str, body: Any, lines: Mapping[str, int]) -> None:
    """What Python reads and JSON cannot say would be sent as null, or not at all. Raises ManifestFault."""
    left = [("", body)]
    while left:
        path, value = left.pop()
        if isinstance(value, dict):
            left += [(f"{path}.{name}" if path else name, member) for name, member in value.items()]
            fault = next((found for name in value if (found := _why_unsendable(name))), None)
        else:
            left += [(f"{path}[{at}]", one) for at, one in enumerate(value)] if isinstance(value, list) else []
            fault = _why_unsendable(value)
        if fault is not None:
            where = file if (line := lines.get(path) or lines.get("")) is None else f"{file}:{line}"
            raise ManifestFault(f"{where}: {fault}")


def _why_unsendable(value: Any) -> str | None:
    if isinstance(value, float) and not isfinite(value):
        return f"a number is larger than any that can be sent, or none: {value}"
    if isinstance(value, str) and not value.isascii() and _SURROGATE.search(value):
        return r"a text has half a character (\ud800 to \udfff); write both halves, or the character itself"
    return None


# --- JSON


def _json_bodies(file: str, text: str) -> Iterator[tuple[Any, dict[str, int]]]:
    """JSON values one after the other, with or without line breaks between them."""
    decoder = json.JSONDecoder(
        object_pairs_hook=lambda members: _refuse_repeats(file, members),
        parse_constant=lambda word: _refuse_constant(file, word),
    )
    position = _skip_blanks(text, 0)
    while position < len(text):
        line = text.count("\n", 0, position) + 1
        try:
            body, end = decoder.raw_decode(text, position)
        except json.JSONDecodeError as fault:
            raise ManifestFault(f"{file}:{fault.lineno}: this is not JSON: {fault.msg}") from None
        except RecursionError:
            raise ManifestFault(f"{file}:{line}: is nested too deep") from None
        except ValueError:  # of int(), which bounds the digits that it reads
            raise ManifestFault(f"{file}:{line}: {TOO_MANY_DIGITS}") from None
        yield body, {"": line}
        position = _skip_blanks(text, end)


def _skip_blanks(text: str, position: int) -> int:
    while position < len(text) and text[position] in " \t\r\n":
        position += 1
    return position


def _refuse_repeats(file: str, members: list[tuple[str, Any]]) -> dict[str, Any]:
    body: dict[str, Any] = {}
    for name, value in members:
        if name in body:
            raise ManifestFault(f"{file}: {name!r} is there twice in one object; which of them is meant?")
        body[name] = value
    return body


def _refuse_constant(file: str, word: str) -> NoReturn:
    raise ManifestFault(f"{file}: {word} is no number of JSON")


# --- YAML


class _Loader(yaml.SafeLoader):
    """PyYAML's safe loader with the scalars of YAML 1.2 (its core schema), without octal and hexadecimal numbers."""

    yaml_implicit_resolvers: dict[str, list[tuple[str, re.Pattern[str]]]] = {}  # noqa: RUF012
    yaml_constructors = {  # noqa: RUF012
        tag: constructor
        for tag, constructor in yaml.SafeLoader.yaml_constructors.items()
        if tag is None or tag.rpartition(":")[2] in ("null", "bool", "int", "float", "str", "seq", "map")
    }


for _tag, _pattern, _first in (
    ("null", r"~|null|Null|NULL|", ["~", "n", "N", ""]),
    ("bool", r"true|True|TRUE|false|False|FALSE", list("tTfF")),
    ("int", r"[-+]?[0-9]+", list("-+0123456789")),
    ("float", r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?", list("-+.0123456789")),
    ("merge", r"<<", ["<"]),
):
    _Loader.add_implicit_resolver(f"tag:yaml.org,2002:{_tag}", re.compile(f"(?:{_pattern})\\Z"), _first)


_NAME_TAGS = ("tag:yaml.org,2002:str", "tag:yaml.org,2002:merge")


def _decimal(loader: _Loader, node: yaml.ScalarNode) -> int:
    """0755 is seven hundred and fifty-five, as YAML 1.2 has it."""
    text = loader.construct_scalar(node)
    if len(text) > sys.get_int_max_str_digits() > 0:
        raise ConstructorError(None, None, TOO_MANY_DIGITS, node.start_mark)
    return int(text)


_Loader.add_constructor("tag:yaml.org,2002:int", _decimal)


def _yaml_bodies(file: str, text: str) -> Iterator[tuple[Any, dict[str, int]]]:
    loader = None
    try:
        loader = _Loader(text)
        while loader.check_node():
            node = loader.get_node()
            assert node is not None, "check_node says that there is one"
            lines: dict[str, int] = {}
            _survey(file, node, "", lines, [0])
            body = loader.construct_document(node)
            if body is not None:  # a document of comments alone
                yield body, lines
    except yaml.MarkedYAMLError as fault:
        raise ManifestFault(_told(file, fault)) from None
    except (yaml.YAMLError, ValueError, KeyError) as fault:  # the latter two: a value that its own !!tag denies
        raise ManifestFault(f"{file}: this is not YAML: {str(fault).splitlines()[0]}") from None
    except RecursionError:
        raise ManifestFault(f"{file}: is nested too deep, or contains itself") from None
    finally:
        if loader is not None:
            loader.dispose()


def _survey(file: str, node: yaml.Node, path: str, lines: dict[str, int], count: list[int]) -> None:
    """Note the line of each member, and refuse what is there twice. Raises ManifestFault."""
    count[0] += 1
    if count[0] > NODES_MAX:
        raise ManifestFault(f"{file}: one document has more than {NODES_MAX:,} values".replace(",", " "))
    lines.setdefault(path, node.start_mark.line + 1)
    if isinstance(node, yaml.SequenceNode):
        for index, member in enumerate(node.value):
            _survey(file, member, f"{path}[{index}]", lines, count)
    elif isinstance(node, yaml.MappingNode):
        seen: dict[str, int] = {}
        for key, member in node.value:
            line = key.start_mark.line + 1
            if key.tag not in _NAME_TAGS:
                shown = key.value if isinstance(key, yaml.ScalarNode) else "a list or a mapping"
                raise ManifestFault(f"{file}:{line}: the name {shown} is not text; quote it")
            name = key.value
            if name in seen:
                raise ManifestFault(f"{file}:{line}: {name!r} is there twice; it stands on line {seen[name]} already")
            seen[name] = line
            below = f"{path}.{name}" if path else name
            lines.setdefault(below, line)
            _survey(file, member, below, lines, count)


def _told(file: str, fault: yaml.MarkedYAMLError) -> str:
    mark = fault.problem_mark or fault.context_mark
    line = "" if mark is None else f":{mark.line + 1}"
    problem = fault.problem or "it cannot be read"
    if "undefined alias" in problem or "expected alphabetic or numeric character" in problem:
        return f"{file}{line}: a text that begins with * has to be quoted, such as schedule: '*/5 * * * *'"
    if "cannot start any token" in problem:
        return f"{file}{line}: this is not YAML: {problem}; a text such as '@daily' has to be quoted"
    if isinstance(fault, ConstructorError):
        return f"{file}{line}: {problem}; only plain values are read"
    return f"{file}{line}: this is not YAML: {problem}"


class _Dumper(yaml.SafeDumper):
    """The safe dumper, which would write some line breaks of Unicode as they are, and read blanks in their place."""


def _text_node(dumper: _Dumper, text: str) -> yaml.ScalarNode:
    # The dumper knows only YAML 1.1, where 1e3 and 089 are text. The loader would read them as numbers.
    is_ambiguous = any(pattern.match(text) for _, pattern in _Loader.yaml_implicit_resolvers.get(text[:1], ()))
    style = '"' if any(character in text for character in "\x85\u2028\u2029") else "'" if is_ambiguous else None
    return dumper.represent_scalar("tag:yaml.org,2002:str", text, style=style)


_Dumper.add_representer(str, _text_node)


def dump_yaml(value: Any) -> str:
    """Plain values as YAML, members in order; text that readers of older YAML would take for another type is quoted."""
    text: str = yaml.dump(
        value, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=120, default_flow_style=False
    )
    return text
