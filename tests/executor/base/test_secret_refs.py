"""Parsing, validation and expansion of secret references."""

from typing import Any
from urllib.parse import parse_qs, unquote, urlsplit

import pytest
from hypothesis import given
from hypothesis import strategies as st
from yarl import URL

from executor.base.secret_refs import expand, is_reference, is_secret_name, needs_expansion, reference_errors
from executor.registry import check_target

VALUES = {"key": "s3cret", "a.b-c_9": 'q"\n& ä/%', "x": "xyz"}
URL_TARGET = {"type": "http", "url": "https://a.example/hook"}


def fill(text: str) -> str:
    target = expand(URL_TARGET | {"body": text}, VALUES.__getitem__)
    return str(target["body"])


@pytest.mark.parametrize(
    ("text", "becomes"),
    [
        ("${secret:key}", "s3cret"),
        ("Bearer ${secret:key}.", "Bearer s3cret."),
        ("${secret:key}${secret:x}", "s3cretxyz"),
        ("${secret:a.b-c_9}", 'q"\n& ä/%'),
        ("$${secret:key}", "${secret:key}"),
        ("$$${secret:key}", "$${secret:key}"),
        ("$${secret:-none}", "${secret:-none}"),
        (
            "$${x} $$ ${x} ${secretary} ${SECRET_KEY} $secret {secret:key}",
            "$${x} $$ ${x} ${secretary} ${SECRET_KEY} $secret {secret:key}",
        ),
    ],
)
def test_reference_expands_and_escape_stays_literal(text: str, becomes: str) -> None:
    assert fill(text) == becomes
    assert needs_expansion(URL_TARGET | {"body": text}) is (text != becomes)
    assert check_target(URL_TARGET | {"body": text}) == []


def test_value_is_not_expanded_again() -> None:
    assert expand(URL_TARGET | {"body": "${secret:x}"}, lambda name: "${secret:y}$${secret:z}")["body"] == (
        "${secret:y}$${secret:z}"
    )


@pytest.mark.parametrize(
    "text",
    [
        "${secrets:key}",
        "${secret:}",
        "${secret}",
        "${secret:Key}",
        "${Secret:key}",
        "${secret: key}",
        "${ secret:key }",
        "${secret.key}",
        "${secret:key",
        "${secret:-x}",
        "${{ secrets.KEY }}",
        "${secret:" + "x" * 64 + "}",
        "${secret:key\n}",
        "ok ${secret:key} and ${secret:kéy}",
    ],
)
def test_malformed_reference_is_rejected_with_a_suggestion(text: str) -> None:
    for target in (
        URL_TARGET | {"body": text},
        URL_TARGET | {"headers": {"X-Key": text}},
        URL_TARGET | {"signing_secret": text},
        {"type": "container", "image": "a", "env": {"KEY": text}},
        {"type": "command", "argv": ["a"], "env": {"KEY": text}},
    ):
        [(path, message)] = check_target(target)
        assert path in ("target.body", "target.headers.X-Key", "target.signing_secret", "target.env.KEY")
        assert "${secret:NAME}" in message
        assert "$${secret" in message and len(message) < 250


def test_every_supported_field_is_expanded() -> None:
    http = URL_TARGET | {
        "url": "https://a.example/${secret:key}?k=${secret:x}",
        "headers": {"A": "Bearer ${secret:key}", "B": "b"},
        "signing_secret": "${secret:x}",
        "success_codes": "200",
    }
    assert expand(http, VALUES.__getitem__) == http | {
        "url": "https://a.example/s3cret?k=xyz",
        "headers": {"A": "Bearer s3cret", "B": "b"},
        "signing_secret": "xyz",
    }
    for target in ({"type": "container", "image": "a"}, {"type": "command", "argv": ["a"]}):
        target |= {"env": {"A": "${secret:key}", "B": "b"}}
        assert expand(target, VALUES.__getitem__)["env"] == {"A": "s3cret", "B": "b"}
    assert not needs_expansion({"type": "noop"})


@pytest.mark.parametrize(
    "url",
    [
        "https://${secret:x}/hook",
        "https://${secret:x}.example/hook",
        "https://a.example:${secret:x}/hook",
        "https://user:${secret:x}@a.example/hook",
        "https://a.example${secret:x}",
        "https://a.example${secret:x}/hook",
        "${secret:x}",
        "${secret:x}://a.example/",
        "https:${secret:x}",
        "https://a.example\\${secret:x}/",
    ],
)
def test_reference_in_the_host_is_rejected(url: str) -> None:
    [(path, message)] = check_target(URL_TARGET | {"url": url})
    assert (path, "host" in message) == ("target.url", True)
    with pytest.raises(ValueError, match="host"):
        expand(URL_TARGET | {"url": url}, VALUES.__getitem__)


@pytest.mark.slow
@given(value=st.text(min_size=1, max_size=30))
def test_value_cannot_change_the_url_structure(value: str) -> None:
    url = expand(URL_TARGET | {"url": "https://a.example/v1/${secret:x}/end?k=${secret:x}&z=1#f"}, lambda name: value)[
        "url"
    ]
    parts = urlsplit(url)
    assert (parts.scheme, parts.netloc, parts.fragment) == ("https", "a.example", "f")
    assert unquote(parts.path) == f"/v1/{value}/end"
    assert parse_qs(parts.query, keep_blank_values=True) == {"k": [value], "z": ["1"]}
    assert URL(url).host == "a.example"
    assert URL(url).query["k"] == value


def test_slashes_are_kept_in_a_path_value() -> None:
    url = expand(URL_TARGET | {"url": "https://a.example/${secret:x}"}, lambda name: "T0/B0/x y")["url"]
    assert url == "https://a.example/T0/B0/x%20y"


@pytest.mark.parametrize(
    ("target", "path"),
    [
        ({"type": "command", "argv": ["a", "${secret:x}"]}, "target.argv[1]"),
        ({"type": "container", "image": "a", "command": ["--key=${secret:x}"]}, "target.command[0]"),
        ({"type": "container", "image": "a", "entrypoint": ["${secret:x}"]}, "target.entrypoint[0]"),
    ],
)
def test_references_in_arguments_are_rejected(target: dict[str, Any], path: str) -> None:
    """Arguments are visible to every user of the machine. A shell's own ${secret} is still allowed."""
    assert check_target(target) == [
        (path, "is visible to every user of the machine and cannot contain a secret; use target.env")
    ]
    assert check_target({"type": "command", "argv": ["sh", "-c", 'echo "${secret:-none} $${secret}"']}) == []


def test_field_with_a_reference_is_still_validated() -> None:
    target = URL_TARGET | {
        "url": "http://169.254.169.254/${secret:x}",
        "headers": {"Horae-Run-Id": "${secret:x}", "X": "${secret:}"},
        "signing_secret": "${secret:x}",
        "method": "${secret:x}",
    }
    assert [path for path, _ in check_target(target)] == [
        "target.headers.X",
        "target.url",
        "target.method",
        "target.headers.Horae-Run-Id",
    ]


def test_signing_secret_may_be_a_reference() -> None:
    assert check_target(URL_TARGET | {"signing_secret": "${secret:x}"}) == []
    assert check_target(URL_TARGET | {"signing_secret": "whsec_${secret:x}"}) == []
    assert [path for path, _ in check_target(URL_TARGET | {"signing_secret": "x"})] == ["target.signing_secret"]


def test_is_reference_requires_exactly_one_reference() -> None:
    assert is_reference("${secret:key}")
    assert not any(
        map(is_reference, ("", "key", "${secret:key} ", "$${secret:key}", "${secrets:key}", "${secret:a}${secret:b}"))
    )


@pytest.mark.parametrize(
    ("name", "fits"),
    [
        ("a", True),
        ("a.b_c-9", True),
        ("9" * 63, True),
        ("", False),
        ("A", False),
        ("-a", False),
        (".", False),
        ("a b", False),
        ("a/b", False),
        ("a\n", False),
        ("x" * 64, False),
        ("é", False),
    ],
)
def test_secret_name_syntax(name: str, fits: bool) -> None:
    assert is_secret_name(name) is fits


@pytest.mark.parametrize("path", ["url", "body", "headers.A", "env.A"])
def test_expansion_is_bounded(path: str) -> None:
    field, _, key = path.partition(".")
    text = "http://a.example/" + "${secret:a}" * 5000
    target = {"type": "http", field: {key: text} if key else text}
    assert [found for found, _ in reference_errors(target)] == [f"target.{path}"]
    opened = []
    with pytest.raises(ValueError, match="64 KiB"):
        expand(target, lambda name: opened.append(name) or "x" * 16384)
    assert len(opened) == 5
