"""The errors that a request can fail with."""

from node.interface.errors import Conflict, FieldError, NotFound


def test_default_message_is_the_class_docstring() -> None:
    assert str(NotFound()) == NotFound.__doc__
    assert str(NotFound("There is no job x.")) == "There is no job x."


def test_single_field_error_uses_its_message_as_detail() -> None:
    error = Conflict.of_field("name", "another job has this name")
    assert str(error) == "Another job has this name."
    assert error.errors == (FieldError(path="name", message="another job has this name"),)
    assert error.status == 409
