"""Conversion of another scheduler's labels."""

from collections.abc import Mapping
from typing import Any

from node.base.names import label_error
from statemachine.model.limits import LABELS_MAX


def convert_labels(labels: Mapping[str, Any], notes: list[str]) -> dict[str, str]:
    """Return the labels that a job can have, and add a note for each other one."""
    kept: dict[str, str] = {}
    for name, value in labels.items():
        text = "" if value is None else str(value)
        error = label_error(name, text) if len(kept) < LABELS_MAX else f"a job has at most {LABELS_MAX} labels"
        if error is None:
            kept[name] = text
        else:
            notes.append(f"label {name} is dropped: {error}")
    return kept
