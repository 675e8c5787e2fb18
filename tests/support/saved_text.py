"""The forms in which editors and shells save a text."""

import codecs
from collections.abc import Callable

import pytest

Save = Callable[[str], bytes]


def _crlf(text: str) -> str:
    return text.replace("\n", "\r\n")


FORMS: dict[str, Save] = {
    "notepad": lambda text: _crlf(text).encode("utf-8-sig"),
    "powershell": lambda text: codecs.BOM_UTF16_LE + _crlf(text).encode("utf-16-le"),
    "big-endian": lambda text: codecs.BOM_UTF16_BE + text.encode("utf-16-be"),
}
each_saved_form = pytest.mark.parametrize("save", FORMS.values(), ids=FORMS)
