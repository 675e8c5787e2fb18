"""Limits declared on struct fields."""

import math
from typing import Annotated, Any, get_args

import msgspec
import pytest

from statemachine.model.defaults import non_default_reader
from statemachine.model.fields import doc, limit_errors
from statemachine.model.job_spec import Notify, NotifyEvent


class Inner(msgspec.Struct):
    ratio: Annotated[float, doc("Ratio.", gt=0, le=1)] = 1.0


class Outer(msgspec.Struct):
    count: Annotated[int | str | None, doc("Count, or a named count.", ge=1, le=3)] = None
    text: Annotated[str, doc("Text.", min_length=2, max_length=3)] = "ab"
    texts: Annotated[str | list[str], doc("One text or several.", max_items=1, item_length=2)] = ""
    pairs: Annotated[dict[str, str], doc("Pairs.", max_entries=1, item_length=2)] = {}
    inner: Annotated[Inner | None, doc("Nested struct.")] = None
    unlimited: Annotated[str, doc("No limits.")] = ""
    undocumented: int = 0


@pytest.mark.parametrize(
    ("fields", "paths"),
    [
        ({"count": 3, "text": "abc", "texts": ["ab"], "pairs": {"ab": "cd"}, "inner": Inner(ratio=0.1)}, []),
        ({"texts": [], "text": None}, []),
        ({"count": "many", "texts": "a single text", "unlimited": "x" * 99, "undocumented": -1}, []),
        ({"count": 0, "text": "a"}, ["count", "text"]),
        ({"count": 4, "text": "abcd"}, ["count", "text"]),
        ({"texts": ["a", "b"], "pairs": {"a": "", "b": ""}}, ["texts", "pairs"]),
        ({"texts": ["abc"], "pairs": {"a": "abc"}}, ["texts[0]", "pairs.a"]),
        ({"pairs": {"abc": ""}}, ["pairs.abc"]),
        ({"inner": Inner(ratio=0.0)}, ["inner.ratio"]),
        ({"inner": Inner(ratio=math.nan)}, ["inner.ratio"]),
    ],
)
def test_every_value_outside_its_limits_is_reported(fields: dict[str, Any], paths: list[str]) -> None:
    assert [path for path, _ in limit_errors(Outer(**fields))] == paths


def test_all_events_are_accepted_and_older_versions_keep_their_limit() -> None:
    events = get_args(NotifyEvent)
    assert limit_errors(Notify(on=events)) == []
    assert msgspec.json.schema(Notify)["$defs"]["Notify"]["properties"]["on"]["maxItems"] == len(events)
    assert limit_errors(Notify(on=("dead",) * 6)) == [("on", "has more than 5 entries")]


def test_a_reader_returns_the_fields_that_differ_from_their_defaults() -> None:
    value = Outer(count=0, text="".join("ab"), pairs={}, inner=Inner(), undocumented=2)
    assert list(non_default_reader(Outer)(value).items()) == [("count", 0), ("inner", Inner()), ("undocumented", 2)]
    assert non_default_reader(Outer, ("text", "inner"))(value) == {"inner": Inner()}
    assert non_default_reader(Outer)(Outer()) == {}
