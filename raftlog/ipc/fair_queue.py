"""A queue that keeps one sender's backlog from delaying the others."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable, Iterator
from itertools import chain
from typing import Generic, TypeVar

T = TypeVar("T", bound=Hashable)


class FairQueue(Generic[T]):
    """A queue that serves flows (senders) round-robin, each in FIFO order and for `quantum` of item cost per turn."""

    def __init__(self, quantum: int) -> None:
        self._quantum = quantum
        self._flows: OrderedDict[str, OrderedDict[T, int]] = OrderedDict()
        self._spent = 0
        self._length = 0

    def __len__(self) -> int:
        return self._length

    def __iter__(self) -> Iterator[T]:
        """Iterate over all items, starting with the one that `pop` returns next."""
        return chain.from_iterable(self._flows.values())

    def push(self, flow: str, item: T, cost: int = 1) -> None:
        """Append an item that is not yet queued."""
        if flow not in self._flows:
            self._flows[flow] = OrderedDict()
        self._flows[flow][item] = cost
        self._length += 1

    def pop(self) -> T:
        """Remove and return the next item. The queue must not be empty."""
        flow, items = next(iter(self._flows.items()))
        item, cost = items.popitem(last=False)
        self._length -= 1
        self._spent += cost
        if not items:
            del self._flows[flow]
            self._spent = 0
        elif self._spent >= self._quantum:
            self._flows.move_to_end(flow)
            self._spent = 0
        return item

    def discard(self, flow: str, item: T) -> bool:
        """Remove an item. Return whether it was queued."""
        items = self._flows.get(flow)
        if items is None or items.pop(item, None) is None:
            return False
        self._length -= 1
        if not items:
            del self._flows[flow]
        return True
