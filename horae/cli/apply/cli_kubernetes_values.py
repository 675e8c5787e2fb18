"""Values of Kubernetes manifests: quantities, and references to variables."""

from __future__ import annotations

import re
from collections.abc import Mapping
from decimal import Decimal, InvalidOperation, Overflow
from math import ceil
from typing import Any

MIB = 1024 * 1024
QUANTITY_MAX = Decimal(2**63)
"""As Kubernetes has it, too."""
_QUANTITY = re.compile(r"(?P<number>[+-]?(?:\d+(?:\.\d*)?|\.\d+)(?:[eE][+-]?\d+)?)(?P<suffix>[numkKMGTPE]i?|)\Z")
_SCALES = {
    "": Decimal(1),
    "n": Decimal("1e-9"),
    "u": Decimal("1e-6"),
    "m": Decimal("1e-3"),
    "k": Decimal(10**3),
    "M": Decimal(10**6),
    "G": Decimal(10**9),
    "T": Decimal(10**12),
    "P": Decimal(10**15),
    "E": Decimal(10**18),
    **{f"{letter}i": Decimal(1024**power) for power, letter in enumerate("KMGTPE", 1)},
}
_REFERENCE = re.compile(r"\$(\$|\((?P<name>[A-Za-z_.-][A-Za-z0-9_.-]*)\))")


def quantity(value: Any) -> Decimal:
    """'500m' → 0.5, '1Gi' → 1073741824. Raises ValueError."""
    found = None if isinstance(value, bool) else _QUANTITY.fullmatch(str(value))
    if found is None or found["suffix"] not in _SCALES:
        raise ValueError(f"{value!r} is no quantity, such as 500m or 128Mi")
    try:
        amount = Decimal(found["number"]) * _SCALES[found["suffix"]]
    except (InvalidOperation, Overflow):
        amount = QUANTITY_MAX + 1
    if abs(amount) > QUANTITY_MAX:
        raise ValueError(f"{value!r} is more than any machine has")
    return amount


def mebibytes(value: Any) -> int:
    """Never less than what was asked for. Raises ValueError."""
    return ceil(quantity(value) / MIB)


def expanded(text: str, variables: Mapping[str, str]) -> str:
    """`$(NAME)` replaced by what is known of it, `$$` by `$`, and all else as it is."""

    def replacement(found: re.Match[str]) -> str:
        if found[1] == "$":
            return "$"
        return variables.get(found["name"], found[0])

    return _REFERENCE.sub(replacement, text)
