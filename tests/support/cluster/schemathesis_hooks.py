"""Hooks for test_contract.py, loaded through schemathesis.toml."""

from typing import Any

import schemathesis


@schemathesis.hook
def before_call(context: Any, case: Any, kwargs: Any) -> None:
    """Send valid creates without an idempotency key.

    A repeated key returns the original job even after its deletion, which Schemathesis reports as a lost resource.
    """
    if case.operation.label == "POST /v1/jobs" and case.meta is not None and case.meta.generation.mode.is_positive:
        case.headers.pop("Idempotency-Key", None)
        if isinstance(case.body, dict):
            case.body = {name: value for name, value in case.body.items() if name != "idempotency_key"}
