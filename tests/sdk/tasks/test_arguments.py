"""An argument or a result survives its round trip through JSON, or is refused."""

import json
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Any
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pytest
from pydantic import AfterValidator, BaseModel, Field, PlainSerializer, SecretBytes, SecretStr, create_model

from horae_sdk.tasks.arguments import Parameters

SECRET = "hunter2"


def model(kind: Any, value: object, definition: Any = ...) -> tuple[Any, Any]:
    """Return a model with the field `x`, and an instance."""
    created = create_model("Model", x=(kind, definition))
    return created, created.model_construct(x=value)


class Animal(BaseModel):
    _owner: str = ""


class Dog(Animal):
    breed: str


Login, login = model(SecretStr, SecretStr(SECRET))
owned = Animal()
owned._owner = "me"
cycle: list[Any] = []
cycle.append(cycle)


@dataclass
class Account:
    login: Login = field(compare=False)


@dataclass
class Price:
    cents: int

    def __post_init__(self) -> None:
        self.cents *= 100


def parameters_of(kind: Any) -> Parameters:
    def function(value: kind) -> kind: ...

    return Parameters("task", function)


def round_trips(kind: Any, value: object) -> list[Any]:
    parameters = parameters_of(kind)
    stored = json.loads(json.dumps([parameters.encode({"value": value}), parameters.encode_result(value)]))
    return [parameters.decode(stored[0])["value"], parameters.decode_result(stored[1])]


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        model(str | None, "a", Field(None, serialization_alias="X")),
        model(str, "a", Field(serialization_alias="X")),
        model(str | None, "a", Field(None, alias="X")),
        (dict[UUID, tuple[date, Decimal]], {uuid4(): (date(2030, 1, 1), Decimal("0.10"))}),
        (set[timedelta], {timedelta(microseconds=1)}),
        (bytes, b"\xff"),
        (float, 1),
        (Any, {"a": [1, None, 0.1]}),
    ],
)
def test_value_arrives_equal(kind: Any, value: object) -> None:
    assert round_trips(kind, value) == [value, value]


@pytest.mark.parametrize(
    ("kind", "value", "path"),
    [
        (Login, login, ".x"),
        (dict[str, list[Login]], {"a": [login]}, "['a'][0].x"),
        (Account, Account(login), ".login.x"),
        (SecretStr, SecretStr(SECRET), ":"),
        (*model(SecretBytes, SecretBytes(SECRET.encode())), ".x"),
        (*model(str, SECRET, Field("", exclude=True)), ".x"),
        (*model(str, "a", Field("", validation_alias="X")), ".x"),
        (*model(Annotated[float, PlainSerializer(lambda x: round(x))], 1.5), ".x"),
        (*model(Annotated[int, AfterValidator(lambda x: x + 1)], 1), ".x"),
        (*model(Annotated[str, AfterValidator(lambda x: {}[x])], "a"), ":"),
        (*model(Any, date(2030, 1, 1)), ".x"),
        (*model(float | None, float("inf")), ".x"),
        (*model(Animal, Dog(breed="pug")), ".x"),
        (Animal, owned, "._owner"),
        (Price, Price(1), ".cents"),
        (set[Any], {uuid4()}, " "),
        (Any, (1, 2), " "),
        (Any, json.loads("[" * 62 + "]" * 62), " is nested"),
        (Any, cycle, ":"),
    ],
)
def test_value_that_would_change_is_refused(kind: Any, value: object, path: str) -> None:
    with pytest.raises(TypeError) as argument:
        parameters_of(kind).encode({"value": value})
    with pytest.raises(TypeError) as result:
        parameters_of(kind).encode_result(value)
    assert str(argument.value).startswith(f"task: argument value{path}")
    assert str(result.value).startswith(f"task: result{path}")
    assert SECRET not in f"{argument.value}{result.value}"


def test_annotation_may_name_a_later_class() -> None:
    def function(value: Later) -> None: ...

    parameters = Parameters("task", function)

    @dataclass
    class Later:
        x: int

    assert parameters.encode({"value": Later(1)}) == {"value": {"x": 1}}


def test_time_in_the_repeated_hour_keeps_its_instant() -> None:
    at = datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
    assert [value.x for value in round_trips(*model(datetime, at))] == [at.astimezone(UTC)] * 2
