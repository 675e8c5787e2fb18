"""Linearizability checker for the calls on a single object.

Uses just-in-time linearization (Gavin Lowe, "Testing for linearizability", 2017), as Knossos does. It walks the events
in time order and keeps every possible configuration: a state, plus the pending calls that have taken effect in it. A
call takes effect only when a return needs it. If no configuration explains a return, the history is not linearizable.
The search is exponential in the worst case, so it stops at a limit and reports an unknown result.
"""

from collections import defaultdict, deque
from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Protocol

CONFIGURATIONS_MAX = 200_000
"""Search limit for one object. A typical history needs a few configurations per call."""


class Model[State: Hashable, Act](Protocol):
    """Sequential specification of an object."""

    @property
    def initial(self) -> State: ...

    def after(self, state: State, act: Act) -> State | None:
        """Return the state after `act`, or None if `act` is impossible in `state`."""
        ...

    def is_read(self, act: Act) -> bool:
        """Return whether `act` never changes the state. Such a call can be linearized as early as possible."""
        ...


@dataclass(frozen=True, kw_only=True, slots=True)
class Call[Act]:
    """One call. If its outcome is unknown, `returned_s` is infinite: it may take effect at any time, or never."""

    invoked_s: float
    returned_s: float
    act: Act

    @property
    def is_lost(self) -> bool:
        return self.returned_s == float("inf")


@dataclass(frozen=True, kw_only=True, slots=True)
class Linearized[State: Hashable, Act]:
    """Result of a search.

    `unexplained` is the first return that no order explains, and `states` are the states that were possible before it.
    `decided` is False if the search reached its limit.
    """

    unexplained: Call[Act] | None = None
    states: Sequence[State] = ()
    decided: bool = True


@dataclass(frozen=True, slots=True)
class _Configuration[State: Hashable]:
    """A possible state, with the pending calls that have already taken effect.

    `done` holds the calls that will return later, and `lost` the calls that never return.
    """

    state: State
    done: frozenset[int]
    lost: frozenset[int]


def linearize[Act, State: Hashable](
    calls: Sequence[Call[Act]], model: Model[State, Act], configurations_max: int = CONFIGURATIONS_MAX
) -> Linearized[State, Act]:
    """Search for a sequential order of `calls` that `model` allows. The model must not use None as a state.

    A call that starts at the instant another returns is concurrent with it.
    """
    search = _Search(calls, model, configurations_max)
    for number, returns in _events(calls):
        if not returns:
            search.pending.append(number)
            continue
        before = search.possible
        search.take_return(number)
        if search.budget < 0:
            return Linearized(decided=False)
        if not search.possible:
            states = sorted({config.state for config in before}, key=repr)
            return Linearized(unexplained=calls[number], states=states)
    return Linearized()


def _events[Act](calls: Sequence[Call[Act]]) -> Iterable[tuple[int, bool]]:
    """Return (call number, is a return) in time order, with invocations first on a tie."""
    events = [(call.invoked_s, False, number) for number, call in enumerate(calls)]
    events += [(call.returned_s, True, number) for number, call in enumerate(calls) if not call.is_lost]
    return [(number, returns) for _, returns, number in sorted(events)]


class _Search[State: Hashable, Act]:
    """Breadth-first search. It is abandoned when `budget`, the configurations left to visit, falls below zero."""

    def __init__(self, calls: Sequence[Call[Act]], model: Model[State, Act], configurations_max: int) -> None:
        self._calls = calls
        self._model = model
        self.budget = configurations_max
        self.pending: list[int] = []
        self.possible: list[_Configuration[State]] = [_Configuration(model.initial, frozenset(), frozenset())]

    def take_return(self, number: int) -> None:
        """Keep the configurations in which call `number` has taken effect, applying other calls only as needed."""
        kept: _MinimalSet[State] = _MinimalSet()
        seen: _MinimalSet[State] = _MinimalSet(self.possible)
        open_ = deque(self.possible)
        while open_ and self.budget >= 0:
            self.budget -= 1
            found = self._apply_reads(open_.popleft())
            if number in found.done:
                kept.add(replace(found, done=found.done - {number}))
                continue
            open_.extend(following for following in self._successors(found) if seen.add(following))
        self.pending.remove(number)
        self.possible = kept.all()

    def _apply_reads(self, found: _Configuration[State]) -> _Configuration[State]:
        """Apply every pending read that matches the state. Doing so never rules out an order."""
        reads = {
            number
            for number in self.pending
            if number not in found.done and self._model.is_read(self._calls[number].act)
            if self._model.after(found.state, self._calls[number].act) == found.state
        }
        return replace(found, done=found.done | reads) if reads else found

    def _successors(self, found: _Configuration[State]) -> Iterable[_Configuration[State]]:
        for number in self.pending:
            if number in found.done or number in found.lost:
                continue
            state = self._model.after(found.state, self._calls[number].act)
            if state is None:
                continue
            if self._calls[number].is_lost:
                yield _Configuration(state, found.done, found.lost | {number})
            else:
                yield _Configuration(state, found.done | {number}, found.lost)


class _MinimalSet[State: Hashable]:
    """Set of configurations without redundant ones.

    A configuration is redundant if another differs only in having applied fewer lost calls, because those can still
    take effect later.
    """

    def __init__(self, first: Iterable[_Configuration[State]] = ()) -> None:
        self._lost: defaultdict[tuple[State, frozenset[int]], list[frozenset[int]]] = defaultdict(list)
        for config in first:
            self.add(config)

    def add(self, config: _Configuration[State]) -> bool:
        """Add a configuration, and return False if it was redundant."""
        known = self._lost[config.state, config.done]
        if any(lost <= config.lost for lost in known):
            return False
        known[:] = [lost for lost in known if not config.lost <= lost]
        known.append(config.lost)
        return True

    def all(self) -> list[_Configuration[State]]:
        return [_Configuration(state, done, lost) for (state, done), known in self._lost.items() for lost in known]
