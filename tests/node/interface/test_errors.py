"""What a request can be refused with."""

from __future__ import annotations

from node.interface.errors import Conflict, FieldError, NotFound


def test_an_error_says_what_its_class_means_unless_told_otherwise() -> None:
    assert str(NotFound()) == NotFound.__doc__
    assert str(NotFound("There is no job x.")) == "There is no job x."


def test_what_is_wrong_with_the_one_field_is_also_the_whole() -> None:
    error = Conflict.of_field("name", "another job has this name")
    assert str(error) == "Another job has this name."
    assert error.errors == (FieldError(path="name", message="another job has this name"),)
    assert error.status == 409
