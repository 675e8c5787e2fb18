"""horae.proto is current, and compatible with its previous text."""

import os

import pytest

from httpapi.grpc.schema import PROTO_FILE, Field, Message, declarations, numbered
from scripts.generate.proto import message_text, proto_text


@pytest.mark.slow
def test_proto_file_is_current() -> None:
    recorded = PROTO_FILE.read_text()
    generated = proto_text(recorded)
    lost = {each[:3] for each in declarations(recorded)} - {each[:3] for each in declarations(generated)}
    assert not lost, "this would break generated clients; replace a deleted field with `reserved N;` in horae.proto"
    if os.environ.get("HORAE_REWRITE"):
        PROTO_FILE.write_text(generated)
    assert PROTO_FILE.read_text() == generated, "run `make docs` to regenerate horae.proto"


def test_new_field_gets_the_next_number_wherever_it_is_declared() -> None:
    message = Message("Job", "", [Field(key=key, type="string", doc="") for key in ("new", "team", "name")])
    recorded = "message Job {\n  optional string name = 1;\n  map<string, string> team = 7;\n}\n"
    assert [(number, field.key) for number, field in numbered(message, recorded)] == [
        (1, "name"),
        (7, "team"),
        (8, "new"),
    ]


def test_number_of_a_deleted_field_stays_reserved() -> None:
    message = Message("Job", "", [Field(key=key, type="string", doc="") for key in ("name", "new")])
    recorded = "message Job {\n  optional string name = 1;\n  reserved 2;\n}\nmessage Run {\n  reserved 9;\n}\n"
    lines = ["message Job {", "  optional string name = 1;", "  optional string new = 3;", "  reserved 2;", "}"]
    assert message_text(message, recorded).splitlines() == lines
