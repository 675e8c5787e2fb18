"""The definition of a credential in a target, for everything that shows a job or a request.

A credential is the literal value of a name such as `Authorization` or `PGPASSWORD`, wherever the pair is written, the
password of a URL, or the token of a well-known webhook. A reference to a secret is not one.

The patterns run on users' text whenever a job is read, so each takes linear time.
"""

import re
import string
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from executor.base.run_values import DEPTH_MAX

_SEARCHED_FIELDS = frozenset(
    {"url", "headers", "body", "request", "metadata", "oauth2"}
    | {"env", "stdin", "argv", "command", "entrypoint", "job_template"}
)
_MAPS_OF_NAMES = ("headers", "metadata", "env", "params")

# The patterns are for lower-case text. Each alternative starts with a literal, which makes a search many times faster.
_WORDS = (
    *("authorization", "cookie", "token(?!s|iz)", "secret", "passw", "passphrase", "sshpass", "credential"),
    *(f"{kind}[_.-]?key" for kind in ("api", "access", "private", "encryption", "license", "subscription")),
    *(f"{word}(?<![a-z]{word})(?![a-z])" for word in ("pass", "pwd", "auth", "sig")),
    *("signature", "functions-key", "key(?<=[?&]key)(?==)"),
)
_NAME_END = r"[\w-]{0,32}+(?<!file)(?<!path)(?<!dir)(?<!url)(?<!name)(?<![_-]id)(?<![_-]stdin)"
"""The allowed ending of a credential's name. A name such as TOKEN_FILE only says where the credential is."""
_NAME = f"(?:{'|'.join(_WORDS)}){_NAME_END}"
_VALUE = r"""(?:"((?:[^"\\\n]|\\.)++)|'([^'\n]++)|([^\s&;"']++))"""
_CREDENTIAL_NAME = re.compile(rf"{_NAME}\Z")
_IN_TEXT = tuple(
    re.compile(pattern)
    for pattern in (
        r'://[^\s/?#":]*+:([^\s/?#"]+)@',  # postgres://user:PASSWORD@host
        r'https?://([^\s/?#":]+)@',  # https://TOKEN@host
        r"://(?:hooks\.slack\.com/\w++/|discord(?:app)?\.com/api/webhooks/|api\.telegram\.org/bot)([^\s?\"']++)",
        # name=VALUE in a query, a form or a shell; "name": "VALUE" in JSON; a header in a command
        rf"""{_NAME}(?:(?:=|["']\s*+:\s*+(?=["'])){_VALUE}|: ++([^"'\r\n]++))""",
        rf"--(?<![\w-]--)[a-z-]{{0,32}}?{_NAME} ++(?![-<>|]){_VALUE}",
        r"""-(?<!\S-)(?:u|-user)[ =]["']?[^\s:]{1,256}+:(?!\d++\s)([^\s"']++)""",  # curl, but not a user and group
        rf"m(?:ysql|ariadb)[^|;&\n]{{0,200}}? -p(?!\d{{4}}\b){_VALUE}",  # but not the port in -P3306
        r"private key-----\s++([\w+/=*][\w+/=*\s]*+)",
    )
)
"""The last group that matches is the credential."""
_CLUE = re.compile(r"""[@=\s"']|hooks|telegram""")
"""Text that every match of _IN_TEXT has. Most URLs, arguments and variables have none."""
_ASCII_LOWER = str.maketrans(string.ascii_uppercase, string.ascii_lowercase)
"""Unlike `str.lower`, it never changes the length of a text."""
_LABEL = r"(?<![\w-])(?:(?i:bearer|basic|token|bot|oauth|ssws|[a-z-]{0,16}key) |[\w-]++[=:])"
_REFERENCE = re.compile(rf"(?:{_LABEL})?\$\{{(?:secret|run):[\w.-]++\}}")
"""A reference with its label, as in `Bearer ${secret:NAME}`."""
_SCHEME = re.compile(r"\A(?i:bearer|basic|token) ")
_SHELL_EXPANSION = re.compile(r"(?:\w++ )?(?:\$[A-Z_][A-Z0-9_]*+\Z|\$[({]|`)")

Keys = tuple[str | int, ...]
Span = tuple[int, int]


class Text(NamedTuple):
    """A string in a JSON value."""

    keys: Keys
    name: str
    """The header, variable or option whose value it is, or ""."""
    value: str


def texts_of(target: Mapping[str, Any]) -> Iterator[Text]:
    """Yield the strings of a target that can hold a credential. The target need not be valid."""
    for field, value in target.items():
        if value and field in _SEARCHED_FIELDS:
            yield from _texts(value, (field,), "")


def _texts(value: Any, keys: Keys, name: str) -> Iterator[Text]:
    if isinstance(value, str):
        yield Text(keys, name, value)
    elif len(keys) > DEPTH_MAX:
        return
    elif isinstance(value, dict):
        for key, member in value.items():
            own_name = key if keys[-1] in _MAPS_OF_NAMES else ""
            # Kubernetes writes a variable as {name: …, value: …}.
            yield from _texts(member, (*keys, key), str(value.get("name", "") if key == "value" else own_name))
    elif isinstance(value, list | tuple):
        option = ""
        for number, item in enumerate(value):
            is_option = isinstance(item, str) and item.startswith("-")
            yield from _texts(item, (*keys, number), "" if is_option else option)
            option = item if is_option and "=" not in item else ""


def credential_spans(value: str, name: str = "") -> list[Span]:
    """Return where the credentials in a text are. `name` is that of its header, variable or option."""
    if name and _CREDENTIAL_NAME.search(name.lower()):
        return [(0, len(value))] if _is_literal(value) else []
    if name in ("-u", "--user"):
        shift = len("-u ")
        return [(start - shift, end - shift) for start, end in credential_spans(f"-u {value} ")]
    lowered = value.translate(_ASCII_LOWER)
    if not _CLUE.search(lowered):
        return []
    found = sorted(match.span(match.lastindex or 0) for pattern in _IN_TEXT for match in pattern.finditer(lowered))
    spans: list[Span] = []
    for start, end in (span for span in found if _is_literal_in_text(value[slice(*span)])):
        if spans and start <= spans[-1][1]:  # Two patterns overlap.
            spans[-1] = spans[-1][0], max(end, spans[-1][1])
        else:
            spans.append((start, end))
    return spans


def _is_literal(value: str) -> bool:
    return bool(_REFERENCE.sub("", value).strip(" ;,:"))


def _is_literal_in_text(value: str) -> bool:
    return _is_literal(value) and not _SHELL_EXPANSION.match(value)


def without_credentials(value: str, mask: str, name: str = "") -> str:
    """Return a text with `mask` in the place of each credential."""
    if not (spans := credential_spans(value, name)):
        return value
    parts: list[str] = []
    position = 0
    for start, end in spans:
        parts += value[position:start], mask
        position = end
    return "".join(parts) + value[position:]


def with_texts(value: Any, texts: Mapping[Keys, str]) -> Any:
    """Return a JSON value with other strings at some of its places. The value itself is not changed."""
    if not texts:
        return value
    if () in texts:
        return texts[()]
    below: dict[str | int, dict[Keys, str]] = {}
    for keys, text in texts.items():
        below.setdefault(keys[0], {})[keys[1:]] = text
    copy: Any = dict(value) if isinstance(value, dict) else list(value)
    for key, inner in below.items():
        copy[key] = with_texts(copy[key], inner)
    return copy


def credentials_in(target: Mapping[str, Any]) -> list[str]:
    """Return a target's credentials, and each without its scheme, such as `Bearer`."""
    found = [text.value[slice(*span)] for text in texts_of(target) for span in credential_spans(text.value, text.name)]
    return list(dict.fromkeys(form for one in found for form in (one, _SCHEME.sub("", one))))


def masked_target(target: Mapping[str, Any], mask: str) -> dict[str, Any]:
    """Return a target with `mask` in the place of each credential."""
    texts = {text.keys: without_credentials(text.value, mask, text.name) for text in texts_of(target)}
    return dict(with_texts(target, texts))
