"""`since` declarations: the version that a value needs, and the bytes that it is stored as."""

from enum import StrEnum
from typing import Annotated, Any, Literal

import msgspec
import pytest

from statemachine.model.cluster_version import OMIT_DEFAULT, Feature, as_of_version, newest_feature, since
from statemachine.model.fields import doc, field_doc, limit_errors
from statemachine.protocol.codec import APPLYING_VERSION, decoder_of, encode


@since(9, "blue")
class Colour(StrEnum):
    RED = "red"
    BLUE = "blue"


class OldPart(msgspec.Struct, array_like=True):
    size: int = 0


class Part(OldPart):
    weight: Annotated[float, since(8)] = 1.5
    tags: Annotated[dict[str, str], since(9)] = {}


class Plain(msgspec.Struct, tag=True):
    pass


@since(8)
class Fancy(msgspec.Struct, tag=True):
    pass


class OldRow(msgspec.Struct, array_like=True, tag="row"):
    parts: tuple[OldPart, ...] = ()


class Row(msgspec.Struct, array_like=True, tag="row"):
    parts: tuple[Part, ...] = ()
    note: Annotated[str, since(8)] = ""


class OldSpec(msgspec.Struct):
    mode: str = "a"
    colours: tuple[Colour, ...] = ()
    style: Plain | None = None
    rows: dict[str, OldRow] = {}


class Spec(msgspec.Struct):
    mode: Annotated[Literal["a", "b", "c"], since(8, "c")] = "a"
    colours: tuple[Colour, ...] = ()
    style: Plain | Fancy | None = None
    rate: Annotated[float, since(8), doc("Rate.", ge=0, le=9)] = 0.5
    rows: dict[str, Row] = {}


def encode_at(version: int, value: Any) -> bytes:
    outer = APPLYING_VERSION.set(version)
    try:
        return encode(value)
    finally:
        APPLYING_VERSION.reset(outer)


@pytest.mark.parametrize(
    ("value", "feature"),
    [
        (Spec(mode="b", colours=(Colour.RED,), style=Plain(), rows={"r": Row((Part(size=1),))}), Feature(7)),
        (Spec(rate=float("0.5")), Feature(7)),
        (Spec(rate=0.0), Feature(8, "rate")),
        (Spec(mode="c"), Feature(8, "mode")),
        (Spec(style=Fancy()), Feature(8, "style")),
        (Spec(mode="c", colours=(Colour.RED, Colour.BLUE)), Feature(9, "colours")),
        (Spec(rows={"r": Row((Part(), Part(weight=2)))}), Feature(8, "rows.parts.weight")),
        (Fancy(), Feature(8)),
        (Spec(mode="c", rate=0.0), Feature(8, "mode")),
        (Spec(mode="c", style=Fancy()), Feature(8, "mode")),
        (Part(weight=2, tags={"a": "b"}), Feature(9, "tags")),
    ],
)
def test_newest_feature(value: Any, feature: Feature, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachine.model.cluster_version.VERSION_MAX", 9)
    assert newest_feature(value) == feature


@pytest.mark.parametrize("version", [7, 9])
def test_unused_fields_leave_the_bytes_unchanged(version: int) -> None:
    new = Spec(mode="b", rate=float("0.5"), rows={"r": Row((Part(size=7, weight=float("1.5")),))})
    assert encode_at(version, new) == encode(OldSpec(mode="b", rows={"r": OldRow((OldPart(size=7),))}))


def test_fields_are_stored_only_from_their_version_on() -> None:
    part = Part(size=7, weight=2.0, tags={"a": "b"})
    assert encode_at(7, part) == encode(OldPart(size=7))
    assert decoder_of(Part)(encode_at(8, part)) == Part(size=7, weight=2.0)
    assert encode_at(7, Spec(rate=2.0)) == encode(OldSpec())
    spec = Spec(rate=2.0, rows={"r": Row((part, Part(tags={"a": "b"})), note="n")})
    assert decoder_of(Spec)(encode_at(9, spec)) == spec


def test_omitted_default_needs_no_newer_version() -> None:
    class Sized(OldPart):
        unit: Annotated[str, OMIT_DEFAULT] = "m"

    assert encode_at(7, Sized(size=7)) == encode(OldPart(size=7))
    assert decoder_of(Sized)(encode_at(7, Sized(unit="s"))) == Sized(unit="s")
    assert newest_feature(Sized(unit="s")) == Feature(7)


def test_since_combines_with_doc() -> None:
    assert [path for path, _ in limit_errors(Spec(rate=10.0))] == ["rate"]
    assert field_doc(Spec, "rate").description == "Rate."


def test_items_of_different_classes_are_each_converted() -> None:
    assert as_of_version([Part(size=7, weight=2.0), None, Plain()], 7) == [[7], None, Plain()]
