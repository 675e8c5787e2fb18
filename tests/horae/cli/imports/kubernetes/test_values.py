"""Tests for Kubernetes quantities and variable references."""

import contextlib
from decimal import Decimal
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from horae.cli.imports.kubernetes.container import expand_variables, mebibytes, quantity


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("500m", "0.5"),
        (1, "1"),
        (0.25, "0.25"),
        ("1Gi", "1073741824"),
        ("1k", "1000"),
        ("1e3", "1000"),
        ("2E", "2e18"),
        (".5", "0.5"),
    ],
)
def test_quantity_is_parsed(text: Any, value: str) -> None:
    assert quantity(text) == Decimal(value)


@pytest.mark.parametrize("text", ["", "1 Gi", "1K", "1mi", "m", "1ki", True, None, "1e", "0x1"])
def test_invalid_quantity_is_rejected(text: Any) -> None:
    with pytest.raises(ValueError, match="not a valid quantity"):
        quantity(text)


@pytest.mark.parametrize(("text", "value"), [("1Gi", 1024), ("128Mi", 128), ("100M", 96), (1, 1), ("1Mi", 1)])
def test_memory_is_rounded_up(text: Any, value: int) -> None:
    assert mebibytes(text) == value


@pytest.mark.parametrize(
    ("text", "value"),
    [("$(A)-$(B)", "1-$(B)"), ("$$(A)", "$(A)"), ("$A", "$A"), ("$(A", "$(A"), ("a$$b", "a$b"), ("$(A)$(A)", "11")],
)
def test_variable_references_are_expanded(text: str, value: str) -> None:
    assert expand_variables(text, {"A": "1"}) == value


@pytest.mark.slow
@given(st.text())
def test_quantity_raises_only_value_error(text: str) -> None:
    with contextlib.suppress(ValueError):
        quantity(text)


@pytest.mark.parametrize("text", ["1e99", "99E", "1e999999999", "1e99999999999999999999"])
def test_oversized_quantity_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="too large"):
        mebibytes(text)
