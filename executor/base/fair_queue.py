"""A queue in which flows, such as teams, take turns, so that one flow's backlog does not delay the others."""

from collections import OrderedDict, deque
from collections.abc import Hashable, Iterable, Iterator
from itertools import chain


class FairQueue[Flow: Hashable, Item]:
    """A round-robin queue of FIFO flows. A turn ends when its items have cost `quantum`, or the flow is empty."""

    __slots__ = ("_length", "_quantum", "_spent", "flows")

    def __init__(self, quantum: float = 1) -> None:
        self.flows: OrderedDict[Flow, deque[Item]] = OrderedDict()
        """The flows that have items, in order of turn. Callers may reorder items, but not add or remove any."""
        self._quantum = quantum
        self._spent: float = 0
        self._length = 0

    def __len__(self) -> int:
        return self._length

    def __iter__(self) -> Iterator[Item]:
        """Iterate over all items, one flow after another."""
        return chain.from_iterable(self.flows.values())

    def push(self, flow: Flow, item: Item) -> None:
        """Append an item. A new flow gets the last turn."""
        if flow in self.flows:
            self.flows[flow].append(item)
        else:
            self.flows[flow] = deque((item,))
        self._length += 1

    def extend(self, flow: Flow, items: Iterable[Item]) -> None:
        """Append several items of one flow."""
        if added := list(items):
            self.flows.setdefault(flow, deque()).extend(added)
            self._length += len(added)

    def peek(self) -> tuple[Flow, Item]:
        """Return the flow whose turn it is, and its first item. Raises IndexError if the queue is empty."""
        for flow in self.flows:
            return flow, self.flows[flow][0]
        raise IndexError("the queue is empty")

    def pop(self, cost: float = 1) -> Item:
        """Remove and return the next item, and charge `cost` to the turn. Raises IndexError if the queue is empty."""
        flows = self.flows
        for flow in flows:
            items = flows[flow]
            item = items.popleft()
            self._length -= 1
            self._spent += cost
            if not items:
                del flows[flow]
                self._spent = 0
            elif self._spent >= self._quantum:
                flows.move_to_end(flow)
                self._spent = 0
            return item
        raise IndexError("the queue is empty")

    def take(self, count: int) -> list[Item]:
        """Remove and return the next `count` items, or all if there are fewer, at a cost of 1 each."""
        return [self.pop() for _ in range(min(count, self._length))]

    def charge(self, flow: Flow, cost: float) -> None:
        """Add a cost that was not known at `pop`, if it is still the flow's turn. An infinite cost ends the turn."""
        if self._has_turn(flow):
            self._spent += cost
            if self._spent >= self._quantum:
                self.flows.move_to_end(flow)
                self._spent = 0

    def discard(self, flow: Flow, item: Item) -> bool:
        """Remove an item and return whether it was queued. The time is proportional to its position in the flow."""
        try:
            self.flows[flow].remove(item)
        except KeyError, ValueError:
            return False
        self._length -= 1
        if not self.flows[flow]:
            self.pop_flow(flow)
        return True

    def pop_flow(self, flow: Flow) -> deque[Item]:
        """Remove and return all items of a flow, which may have none."""
        if self._has_turn(flow):
            self._spent = 0
        items = self.flows.pop(flow, None) or deque()
        self._length -= len(items)
        return items

    def clear(self) -> None:
        self.flows.clear()
        self._spent = self._length = 0

    def _has_turn(self, flow: Flow) -> bool:
        return bool(self.flows) and next(iter(self.flows)) == flow
