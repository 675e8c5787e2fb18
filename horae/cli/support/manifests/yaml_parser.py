"""Parsing of YAML with libyaml.

Values are built from the parser's events, because only these have a value's spelling and an alias before it is
expanded. The YAML 1.2 libraries that are fast enough return finished values, and most of them run out of memory on
nested aliases.
"""

from collections.abc import Iterator
from functools import cached_property, partial
from typing import Any, NamedTuple, NoReturn

import yaml

from horae.cli.support.manifests.document import FindLines, Lines
from horae.cli.support.manifests.values import BOOLEANS, DEPTH_MAX, NULLS, NUMBER, TOO_DEEP, InvalidSyntax, Unquoted
from node.base.text import MIB, SPACE_LOOK_ALIKES, line_of, pasting_hint

REPEATED_VALUES_MAX = 2_000_000
REPEATED_TEXT_MAX = 64 * MIB
"""Limits on what all aliases of a file stand for. A few lines of nested aliases can otherwise mean gigabytes."""
MERGE_KEY = "<<"
_STANDARD_TAG = "tag:yaml.org,2002:"
_UNQUOTED_STAR = "a string that starts with * must be quoted, for example schedule: '*/5 * * * *'"
_ENDS = frozenset({yaml.SequenceEndEvent, yaml.MappingEndEvent, yaml.StreamEndEvent})
_FALSE_INDENTS = tuple(SPACE_LOOK_ALIKES)


def parse_yaml(text: str) -> Iterator[tuple[Any, FindLines]]:
    """Yield each document that has more than comments. Raises InvalidSyntax."""
    lines = _LineIndex(text)
    try:
        for number, body in enumerate(_Builder(text).documents()):
            if not (isinstance(body, Unquoted) and body in NULLS):
                yield body, partial(lines.of_document, number)
    except yaml.MarkedYAMLError as error:
        raise _explained(error, text) from None
    except yaml.reader.ReaderError as error:
        line = text.encode().count(b"\n", 0, error.position) + 1
        raise InvalidSyntax(line, f"invalid YAML: {error.reason}; remove U+{error.character:04X}") from None


class _Events:
    """The events of a text, in order."""

    def __init__(self, text: str) -> None:
        self.next: Any = yaml.CBaseLoader(text).get_event

    def until_end(self) -> Iterator[Any]:
        """Yield the first event of each member of the open list, mapping or stream. The caller reads the rest."""
        while type(event := self.next()) not in _ENDS:
            yield event

    def documents(self) -> Iterator[Any]:
        """Yield the first event of each document's value."""
        self.next()  # the start of the stream
        for _ in self.until_end():
            yield self.next()
            self.next()  # the end of the document


class _Anchor(NamedTuple):
    """A value that aliases can repeat, and its size with the aliases inside it expanded."""

    value: Any
    values: int
    characters: int


class _Builder:
    """A builder of dicts, lists and strings. An alias shares its anchor's value, and is charged for its size."""

    def __init__(self, text: str) -> None:
        self._events = _Events(text)
        self._anchors: dict[str, _Anchor | None] = {}
        """None while the anchor's own value is being built."""
        self._values = self._characters = 0
        self._repeated_values = self._repeated_characters = 0

    def documents(self) -> Iterator[Any]:
        for event in self._events.documents():
            self._anchors.clear()
            yield self._value(event, 0)

    def _value(self, event: Any, depth: int) -> Any:
        if event.anchor is None:
            return self._content(event, depth)
        if type(event) is yaml.AliasEvent:
            return self._repeat(event)
        values, characters = self._values, self._characters
        self._anchors[event.anchor] = None
        value = self._content(event, depth)
        self._anchors[event.anchor] = _Anchor(value, self._values - values, self._characters - characters)
        return value

    def _content(self, event: Any, depth: int) -> Any:
        self._values += 1
        if type(event) is yaml.ScalarEvent:
            self._characters += len(event.value)
            if event.tag is not None:
                return _tagged(event)
            return event.value if event.style else Unquoted(event.value)
        if depth >= DEPTH_MAX:
            _reject(event, TOO_DEEP)
        if event.tag not in (None, "!", f"{_STANDARD_TAG}seq", f"{_STANDARD_TAG}map"):
            _reject_tag(event)
        if type(event) is yaml.SequenceStartEvent:
            return [self._value(item, depth + 1) for item in self._events.until_end()]
        return self._mapping(depth + 1)

    def _mapping(self, depth: int) -> dict[str, Any]:
        members: dict[str, Any] = {}
        inherited: dict[str, Any] = {}
        keys: dict[str, Any] = {}
        for event in self._events.until_end():
            key = self._value(event, depth)
            name = _name(event, key)
            if name in keys:
                _reject(event, f"duplicate key {name!r}, first defined on line {_line(keys[name])}")
            keys[name] = event
            value = self._value(self._events.next(), depth)
            if name == MERGE_KEY and isinstance(key, Unquoted):
                inherited = _merged(event, value)
            else:
                members[name] = value
        return inherited | members if inherited else members

    def _repeat(self, alias: Any) -> Any:
        if alias.anchor not in self._anchors:
            _reject(alias, f"no anchor &{alias.anchor} is above this alias in its document; {_UNQUOTED_STAR}")
        anchor = self._anchors[alias.anchor]
        if anchor is None:
            _reject(alias, f"*{alias.anchor} is recursive: it is inside the value that it names")
        self._values += anchor.values
        self._characters += anchor.characters
        self._repeated_values += anchor.values
        self._repeated_characters += anchor.characters
        remedy = "use fewer aliases, or split the file"
        if self._repeated_values > REPEATED_VALUES_MAX:
            _reject(alias, f"aliases repeat more than the limit of {REPEATED_VALUES_MAX:,} values; {remedy}")
        if self._repeated_characters > REPEATED_TEXT_MAX:
            _reject(alias, f"aliases repeat more than the limit of {REPEATED_TEXT_MAX // MIB} MiB of text; {remedy}")
        return anchor.value


def _name(event: Any, key: Any) -> str:
    """Return a key as text, which is the only kind of key that JSON has."""
    if not isinstance(key, str):
        _reject(event, "a list or mapping is not a string, so it cannot be a key; quote a value that starts with {{")
    if isinstance(key, Unquoted) and key.startswith(_FALSE_INDENTS):
        _reject(event, "the line is indented with no-break or full-width spaces; replace them with plain spaces")
    return str(key)


def _merged(event: Any, value: Any) -> dict[str, Any]:
    """Return the members that a merge key adds. In a list of mappings, the first one wins."""
    merged: dict[str, Any] = {}
    for source in reversed(value) if isinstance(value, list) else [value]:
        if not isinstance(source, dict):
            _reject(event, f"{MERGE_KEY} must be followed by a mapping or a list of mappings")
        merged |= source
    return merged


def _tagged(event: Any) -> str:
    text: str = event.value
    match event.tag.removeprefix(_STANDARD_TAG):
        case "str" | "!":
            return text
        case "int" | "float":
            fits = NUMBER.match(text) is not None
        case "bool":
            fits = text in BOOLEANS
        case "null":
            fits = text in NULLS
        case "merge":
            fits = text == MERGE_KEY
        case _:
            _reject_tag(event)
    if not fits:
        _reject(event, "invalid YAML: the value does not fit its tag; remove the tag")
    return Unquoted(text)


def _reject_tag(event: Any) -> NoReturn:
    tag = event.tag.replace(_STANDARD_TAG, "!!")
    _reject(event, f"{tag} is a tag, and only plain values are supported; quote a string that starts with !")


def _reject(event: Any, message: str) -> NoReturn:
    raise InvalidSyntax(_line(event), message)


def _line(event: Any) -> int:
    return int(event.start_mark.line) + 1


def _explained(error: yaml.MarkedYAMLError, text: str) -> InvalidSyntax:
    """Return libyaml's error with the remedy for the usual mistakes."""
    line = error.problem_mark.line + 1 if error.problem_mark else 1
    problem, content = error.problem or "cannot be parsed", line_of(text, line)
    if "nesting depth" in problem:
        return InvalidSyntax(line, TOO_DEEP)
    if "alias" in (error.context or ""):
        return InvalidSyntax(line, _UNQUOTED_STAR)
    if content.lstrip(" -").startswith("\t"):
        return InvalidSyntax(line, "invalid YAML: the line is indented with a tab; replace it with spaces")
    if "invalid Unicode character escape" in problem:
        return InvalidSyntax(line, r"YAML has no surrogates (\ud800 to \udfff); write the character itself")
    if "unknown escape" in problem or "expected hexdecimal" in problem:
        return InvalidSyntax(line, f"invalid YAML: {problem}; put a string with backslashes in single quotes")
    if "cannot start any token" in problem:
        hint = pasting_hint(text, line) or "; a string such as '@daily' must be quoted"
        return InvalidSyntax(line, f"invalid YAML: {problem}{hint}")
    # A line with a look-alike character often parses as text, and the next one then fails.
    start = error.context_mark.line + 1 if error.context_mark else line
    hints = (pasting_hint(text, suspect) for suspect in (line, line - 1, start) if suspect > 0)
    return InvalidSyntax(line, f"invalid YAML: {problem}{next(filter(None, hints), '')}")


class _LineIndex:
    """The lines of the fields in a text that has been parsed without an error."""

    def __init__(self, text: str) -> None:
        self._text = text

    def of_document(self, number: int) -> Lines:
        return self._documents[number]

    @cached_property
    def _documents(self) -> list[Lines]:
        events = _Events(self._text)
        return [_find_lines(events, first, Lines(_line(first))) for first in events.documents()]


def _find_lines(events: _Events, event: Any, lines: Lines) -> Lines:
    if type(event) is yaml.SequenceStartEvent:
        for index, item in enumerate(events.until_end()):
            _find_lines(events, item, lines.add(f"[{index}]", _line(item)))
    elif type(event) is yaml.MappingStartEvent:
        for key in events.until_end():
            name = key.value if type(key) is yaml.ScalarEvent else f"*{key.anchor}"
            _find_lines(events, events.next(), lines.add(name, _line(key)))
    return lines
