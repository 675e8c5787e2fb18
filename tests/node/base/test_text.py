"""Tests for reading the text files that people save."""

import io
from pathlib import Path

import pytest

from node.base.keyring import Keyring, read_keyring
from node.base.text import MIB, UnreadableText, decode_text, read_secret_text, read_text, read_toml
from tests.support.saved_text import Save, each_saved_form


@each_saved_form
def test_saved_form_does_not_change_the_value(tmp_path: Path, save: Save) -> None:
    assert read_secret_text(io.BytesIO(save("tok-𠮷\n"))) == "tok-𠮷"
    (tmp_path / "a.toml").write_bytes(save('node_id = "n1"\n'))
    assert read_toml(tmp_path / "a.toml") == {"node_id": "n1"}


@each_saved_form
def test_saved_keyring_is_not_mistaken_for_a_plain_secret(tmp_path: Path, save: Save) -> None:
    keyring = Keyring.of_secret(b"k" * 32)
    (tmp_path / "secret").write_bytes(save(keyring.encode().decode()))
    assert read_keyring(tmp_path / "secret") == keyring


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        ("a\nMüller\n".encode("cp1252"), "line 2 is not valid UTF-8"),
        ("a\nb\nc".encode("utf-16")[:-1], "line 3 is not valid UTF-16"),
        ("token".encode("utf-16-le"), "UTF-16 without a byte order mark"),
    ],
)
def test_undecodable_text_gets_its_cause_and_remedy(data: bytes, cause: str) -> None:
    with pytest.raises(UnreadableText, match=f"{cause}.*save the file as UTF-8"):
        decode_text(data)


@pytest.mark.parametrize(
    ("line", "cause"),
    [("b =\u00a01", "no-break space"), ("b = \u201cx\u201d", "typographic quotes"), ("\u200bb = 1", "invisible")],
)
def test_pasted_character_is_named(tmp_path: Path, line: str, cause: str) -> None:
    (tmp_path / "a.toml").write_text(f"a = 1\n{line}\n")
    with pytest.raises(UnreadableText, match=f"line 2 has .*{cause}"):
        read_toml(tmp_path / "a.toml")


def test_limit_is_exact() -> None:
    assert len(read_text(io.BytesIO(b"x" * 2 * MIB), 2 * MIB)) == 2 * MIB
    with pytest.raises(UnreadableText, match="limit of 2 MiB"):
        read_text(io.BytesIO(b"x" * (2 * MIB + 1)), 2 * MIB)
