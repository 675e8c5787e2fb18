"""Tests for the progress bar."""

import io
import sys

import pytest

from horae.cli.support.output import progress


class Screen(io.StringIO):
    def isatty(self) -> bool:
        return True


@pytest.mark.parametrize("total", [3, None])
def test_a_bar_is_shown_on_a_terminal(monkeypatch: pytest.MonkeyPatch, total: int | None) -> None:
    monkeypatch.setattr(sys, "stderr", Screen())
    monkeypatch.setenv("TERM", "xterm")
    with progress("working", total) as advance:
        advance()
        advance(2)
    assert "working" in sys.stderr.getvalue()  # type: ignore[attr-defined]


def test_bar_is_hidden_without_a_terminal_or_for_few_items(monkeypatch: pytest.MonkeyPatch) -> None:
    for stream, total in ((io.StringIO(), 100), (Screen(), 2)):
        monkeypatch.setattr(sys, "stderr", stream)
        with progress("working", total, min_total=3) as advance:
            advance()
            advance(5)
        assert stream.getvalue() == ""
