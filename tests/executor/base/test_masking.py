"""Masking of secret values in attempt details and output."""

import asyncio
import html
import json
from base64 import b64encode
from contextlib import closing
from io import BytesIO
from urllib.parse import quote, quote_plus

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st
from yarl import URL

from executor.base.masking import MaskedOutput, masked, masked_paced
from executor.base.text import one_line
from executor.http.urls import plain_url


def test_value_is_masked_at_any_position() -> None:
    assert masked("no abcd, no abcdef", ["abcd", "abcdef"]) == "no ***, no ***"
    assert masked("abcdefgh", ["abcdefgh"]) == "***"
    assert masked("", ["abcd"]) == ""


@pytest.mark.parametrize("value", ["a b/c", "q&r=ü", "two\nlines", 'quote"s', "tab\tbed", "back\\slash", "100%41"])
def test_every_encoding_is_masked(value: str) -> None:
    path = URL.build(path=f"/{value}").raw_path
    shown = plain_url(URL.build(scheme="https", host="a.example", path=f"/x/{value}"))
    spellings = [value, quote(value, safe=""), quote(value), repr(value), path, shown]
    for text in spellings:
        reported = masked(f"it said {text} to me", [value])
        assert "***" in reported
        assert value not in reported and quote(value, safe="") not in reported


def test_a_value_in_a_host_name_is_masked() -> None:
    host = URL("http://HeaderSecretValue99.invalid/").host
    assert masked(f"cannot resolve {host}", ["HeaderSecretValue99"]) == "cannot resolve ***.invalid"


def test_fragment_of_a_value_is_masked() -> None:
    pem = "-----BEGIN KEY-----\nMIIEvQIBADANBg\nabc\n-----END KEY-----\n"
    reported = masked("bad line (MIIEvQIBADANBg) or (IEvQIBADA), not MIIE", [pem])
    assert reported == "bad line (***) or (***), not MIIE"


def test_truncated_value_is_masked() -> None:
    assert masked("it was abcdefgh…", ["abcdefghijkl"]) == "it was ***…"
    assert masked("it was abc…", ["abcdefghijkl"]) == "it was abc…"
    assert masked("it was all…", ["abcdefghijkl"]) == "it was all…"


def test_very_short_value_is_not_masked() -> None:
    assert masked("exit code 1", ["1", ""]) == "exit code 1"


WORDS = st.text(alphabet=st.characters(exclude_categories=("Cs",)), min_size=8, max_size=40).filter(
    lambda text: text.split() == [text]
)


@pytest.mark.slow
@given(value=WORDS, before=st.text(alphabet="xyz ", max_size=260))
def test_no_long_fragment_survives_masking(value: str, before: str) -> None:
    reported = masked(one_line(f"{before} {value} after"), [value])
    shown = one_line(value)
    assume(shown[:5] not in one_line(f"{before} after"))
    assert not any(shown[:length] in reported for length in range(5, len(shown) + 1) if "*" not in shown[:length])


def streamed(text: str, values: list[str], size: int) -> str:
    output, data = BytesIO(), text.encode()
    with closing(MaskedOutput(output, values)) as sink:
        for start in range(0, len(data), size):
            sink.write(data[start : start + size])
    return output.getvalue().decode()


@pytest.mark.slow
@given(values=st.lists(st.text("abcü\n", min_size=4, max_size=200), min_size=1, max_size=3), size=st.integers(1, 300))
def test_a_stream_is_masked_wherever_it_is_split(values: list[str], size: int) -> None:
    assert streamed("".join(f"<{value}>" for value in values), values, size) == "<***>" * len(values)


@pytest.mark.parametrize("size", [1, 7, 4096])
@pytest.mark.parametrize("value", ['p@ss "wörd"/&?>>', "".join(map(str, range(200)))], ids=["short", "long"])
def test_common_encodings_are_masked_in_a_stream(value: str, size: int) -> None:
    data = value.encode()
    for form in (
        value * 2,
        quote(value),
        quote_plus(value),
        json.dumps(value)[1:-1],
        html.escape(value),
        data.hex(),
        b64encode(data).decode(),
    ):
        assert streamed(f"<{form}>", [value], size) == "<***>"
    for user in (b"a:", b"ab:", b"abc:"):
        assert len(streamed(b64encode(user + data).decode(), [value], size)) <= len("YWJjOn***A==")


def test_prefixed_lines_and_truncated_values_are_masked() -> None:
    assert streamed("> first-line\r\n> second-line\r\n", ["first-line\nsecond-line"], 3) == "> ***\r\n> ***\r\n"
    assert streamed("key=hunter2-an", ["hunter2-and-more"], 3) == "key=***"
    assert streamed("the hunt", ["hunter2-and-more"], 3) == "the hunt"


def test_live_output_is_held_back_only_while_it_may_be_a_secret() -> None:
    output = BytesIO()
    MaskedOutput(output, ["hunter2"]).write(b"line\nhunt")
    assert output.getvalue() == b"line\n"


async def test_masking_details_of_large_secrets_waits_for_the_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("executor.base.pacing.BUDGET_S", 1e-9)
    tasks = [asyncio.create_task(masked_paced("bad key xxxxxxxx", ["x" * 16384])) for _ in range(5)]
    await asyncio.sleep(0)
    assert not tasks[-1].done()
    assert await asyncio.gather(*tasks) == ["bad key ***"] * 5
