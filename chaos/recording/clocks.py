"""The record of the periods in which wall clocks were wrong."""

from collections import defaultdict
from dataclasses import replace
from math import inf

from chaos.history.events import ClockError


class ClockLog:
    """Collector of `errors` from successive observations of each node's clock."""

    def __init__(self) -> None:
        self.errors: list[ClockError] = []
        self._open: defaultdict[str, dict[float, int]] = defaultdict(dict)
        """Node -> offset -> position in `errors`."""

    def observe(self, at_s: float, node: str, offsets_s: set[float]) -> None:
        """Record the offsets from true time that a clock shows from `at_s` on. A strobing clock has two."""
        positions = self._open[node]
        for offset_s in positions.keys() - offsets_s:
            position = positions.pop(offset_s)
            self.errors[position] = replace(self.errors[position], until_s=at_s)
        for offset_s in offsets_s - positions.keys() - {0.0}:
            positions[offset_s] = len(self.errors)
            self.errors.append(ClockError(node=node, from_s=at_s, until_s=inf, offset_s=offset_s))
