"""Measure the cost of Python code without a clock."""

import sys
from collections.abc import Callable
from types import FrameType
from typing import Any


def lines_executed(function: Callable[[], object]) -> int:
    """Call `function` and return the number of Python lines that it executed in this thread.

    Unlike elapsed or CPU time, the count does not depend on the machine or its load. Work inside C code is not counted.
    """
    count = 0

    def trace(frame: FrameType, event: str, argument: Any) -> Any:
        nonlocal count
        count += event == "line"
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        function()
    finally:
        sys.settrace(previous)
    return count
