"""The release timers: every claim starts once and on time, despite lost, duplicated or late events."""

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from node.runner.timers import (
    DUE_MAX,
    Claimed,
    ClaimKey,
    Due,
    Finished,
    Reconciled,
    ReleaseTimers,
    SessionLost,
    ShuttingDown,
    Stopped,
    Superseded,
)
from statemachine.protocol.events import RunClaimed
from tests.support.marks import example_count
from tests.support.node.runner import claim

pytestmark = pytest.mark.slow


def timers() -> ReleaseTimers:
    created = ReleaseTimers()
    created.open(1)
    return created


def key(of: RunClaimed) -> ClaimKey:
    return ClaimKey(of.run_id, of.token)


def test_claim_starts_once_at_its_release_time() -> None:
    held = timers()
    first = claim()
    assert held.step(999, [Claimed(index=1, claim=first)]).start == []
    assert held.next_release_ms() == 1000
    assert held.step(1000).start == [first]
    assert held.step(2000, [Claimed(index=1, claim=first)]).start == []


def test_due_claims_start_by_priority_then_by_release_time() -> None:
    low, high, older = claim("a", priority=2), claim("b", priority=8), claim("c", priority=2, release_ms=500)
    events = [Claimed(index=1, claim=item) for item in (low, high, older)]
    assert timers().step(1000, events).start == [high, older, low]


def test_burst_is_released_in_batches_by_priority() -> None:
    held = timers()
    claims = [claim(f"r{number:04}", priority=number % 3) for number in range(2 * DUE_MAX)]
    first = held.step(1000, [Claimed(index=1, claim=claim) for claim in claims])
    assert held.next_release_ms() == 1000, "more claims are due"
    second = held.step(1000)
    assert (len(first.start), len(second.start), len(held.step(1000).start)) == (DUE_MAX, DUE_MAX, 0)
    assert [item.priority for item in (*first.start, *second.start)] == sorted(
        (claim.priority for claim in claims), reverse=True
    )


def test_claim_of_another_session_is_ignored() -> None:
    assert timers().step(1000, [Claimed(index=1, claim=claim(session=2))]).start == []


def test_stop_withdraws_only_unstarted_claims_and_only_once() -> None:
    held = timers()
    first, later = claim("a"), claim("b", release_ms=5000)
    assert held.step(1000, [Claimed(index=1, claim=item) for item in (first, later)]).start == [first]
    stops = [Stopped(key=key(item)) for item in (first, later, claim("unknown"))]
    assert held.step(2000, stops).stopped == [later]
    assert held.step(5000, stops) == Due(start=[], superseded=(), stopped=[], returned=())


def test_no_claim_starts_after_the_session_lapses() -> None:
    held = timers()
    held.step(0, [Claimed(index=1, claim=claim())])
    assert held.step(1000, [SessionLost(incarnation=1)]).start == []
    assert held.session is None and len(held) == 0


def test_lapse_of_an_older_session_is_ignored() -> None:
    held = timers()
    held.open(2)
    one = claim(session=2)
    assert held.step(1000, [SessionLost(incarnation=1), Claimed(index=1, claim=one)]).start == [one]


def test_deleting_a_job_withdraws_only_its_unstarted_claims() -> None:
    held = timers()
    started, waiting, other = claim("a"), claim("b", release_ms=5000), claim("c", release_ms=5000, job_id="k")
    held.step(1000, [Claimed(index=1, claim=item) for item in (started, waiting, other)])
    step = held.step(1001, [Superseded(job_id="j", version=2**53)])
    assert step.superseded == [waiting]
    assert held.step(6000).start == [other]


def test_updating_a_job_withdraws_only_claims_of_older_versions() -> None:
    held = timers()
    old, new = claim("a", version=1, release_ms=5000), claim("b", version=2, release_ms=5000)
    held.step(0, [Claimed(index=1, claim=item) for item in (old, new)])
    assert held.step(1, [Superseded(job_id="j", version=2)]).superseded == [old]
    assert held.step(5000).start == [new]


def test_shutdown_returns_current_and_later_unstarted_claims() -> None:
    held = timers()
    early, late = claim("a"), claim("b")
    held.step(0, [Claimed(index=1, claim=early)])
    step = held.step(1000, [ShuttingDown()])
    assert (step.returned, step.start) == ([early], [])
    assert held.step(2000, [Claimed(index=2, claim=late)]).returned == [late]


def test_reconciliation_adds_a_claim_whose_event_was_lost() -> None:
    held = timers()
    one = claim()
    assert held.step(1000, [Reconciled(index=5, shown={key(one)}, unknown=[one])]).start == [one]
    assert held.step(1001, [Claimed(index=5, claim=one)]).start == []


def test_reconciliation_drops_a_revoked_claim() -> None:
    held = timers()
    held.step(0, [Claimed(index=3, claim=claim())])
    assert held.step(1000, [Reconciled(index=4, shown=frozenset())]).start == []


def test_read_older_than_a_claim_does_not_drop_it() -> None:
    held = timers()
    one = claim()
    held.step(0, [Claimed(index=5, claim=one)])
    assert held.step(1000, [Reconciled(index=4, shown=frozenset())]).start == [one]


def test_lagging_read_does_not_restart_a_finished_claim() -> None:
    held = timers()
    one = claim()
    held.step(1000, [Claimed(index=5, claim=one)])
    held.step(1001, [Finished(key=key(one))])
    # Reads from before the claim, from between claim and finish, and from after it.
    for index, shown in ((4, set()), (5, {key(one)}), (6, {key(one)}), (7, set())):
        unknown = [one] if shown and not held.contains(key(one)) else []
        assert held.step(1002, [Reconciled(index=index, shown=shown, unknown=unknown)]).start == []
    assert not held.contains(key(one))


def test_out_of_order_reconciliation_is_ignored() -> None:
    held = timers()
    one = claim()
    held.step(0, [Reconciled(index=9, shown=frozenset())])
    assert held.step(1000, [Reconciled(index=8, shown={key(one)}, unknown=[one])]).start == []


class Claims(RuleBasedStateMachine):
    """A state that assigns, finishes and revokes claims, and a node that gets the events late, twice or never."""

    def __init__(self) -> None:
        super().__init__()
        self.held = ReleaseTimers()
        self.held.open(1)
        self.now_ms = 0
        self.index = 0
        self.tokens: dict[str, int] = {}
        self.state: dict[ClaimKey, RunClaimed] = {}
        self.history: list[dict[ClaimKey, RunClaimed]] = [{}]
        self.undelivered: list[Claimed] = []
        self.read_index = 0
        self.started: list[ClaimKey] = []
        self.unfinished: set[ClaimKey] = set()

    def advance(self) -> None:
        self.index += 1
        self.history.append(dict(self.state))

    def collect(self, *events: Claimed | Finished | Reconciled) -> None:
        for item in self.held.step(self.now_ms, list(events)).start:
            assert item.release_ms <= self.now_ms
            self.started.append(key(item))
            self.unfinished.add(key(item))

    @rule(run=st.sampled_from("abc"), in_ms=st.integers(-5, 50), delivered=st.booleans())
    def assign(self, run: str, in_ms: int, delivered: bool) -> None:
        if any(held.run_id == run for held in self.state):
            return
        self.tokens[run] = self.tokens.get(run, 0) + 1
        created = claim(run, token=self.tokens[run], release_ms=self.now_ms + in_ms)
        self.state[key(created)] = created
        self.advance()
        if delivered:
            self.undelivered.append(Claimed(index=self.index, claim=created))

    @precondition(lambda self: self.undelivered)
    @rule(again=st.booleans())
    def deliver(self, again: bool) -> None:
        event = self.undelivered[0] if again else self.undelivered.pop(0)
        self.collect(event)

    @rule(ms=st.integers(0, 30))
    def wait(self, ms: int) -> None:
        self.now_ms += ms
        self.collect()

    @precondition(lambda self: self.unfinished)
    @rule(data=st.data())
    def finish(self, data: st.DataObject) -> None:
        done = data.draw(st.sampled_from(sorted(self.unfinished)))
        self.unfinished.discard(done)
        self.state.pop(done, None)
        self.advance()
        self.collect(Finished(key=done))

    @precondition(lambda self: self.state)
    @rule(data=st.data())
    def revoke(self, data: st.DataObject) -> None:
        gone = data.draw(st.sampled_from(sorted(self.state)))
        del self.state[gone]
        self.advance()

    @rule(data=st.data())
    def read(self, data: st.DataObject) -> None:
        """Reconcile with a replica that may lag but never goes back."""
        self.read_index = data.draw(st.integers(self.read_index, self.index))
        view = self.history[self.read_index]
        unknown = [item for one_key, item in view.items() if not self.held.contains(one_key)]
        self.collect(Reconciled(index=self.read_index, shown=view.keys(), unknown=unknown))

    @invariant()
    def no_claim_starts_twice(self) -> None:
        assert len(self.started) == len(set(self.started))

    def teardown(self) -> None:
        """Check that every remaining claim starts after an up-to-date read."""
        self.read_index = self.index
        view = self.history[-1]
        unknown = [item for one_key, item in view.items() if not self.held.contains(one_key)]
        self.collect(Reconciled(index=self.index, shown=view.keys(), unknown=unknown))
        self.now_ms += 1000
        self.collect()
        assert view.keys() <= set(self.started)


TestClaims = Claims.TestCase
TestClaims.settings = settings(max_examples=example_count(100), stateful_step_count=30, deadline=None)


def test_another_team_overtakes_a_burst_and_nothing_starts_early() -> None:
    created = timers()
    burst = [claim(f"r{number}", priority=9) for number in range(3 * DUE_MAX)]
    other = claim("other", release_ms=1001, priority=0, team="other")
    assert other in created.step(1001, [Claimed(index=1, claim=item) for item in (*burst, other)]).start
    assert created.next_release_ms() in (1000, 1001)
    assert not created.step(0).start
    assert not created.step(999).start
    assert [len(created.step(1000).start) for _ in range(4)] == [DUE_MAX, DUE_MAX, 1, 0]


def test_claims_of_one_interval_start_when_the_last_is_due() -> None:
    held = timers()
    whole, early, late = claim("a"), claim("b", release_ms=1001), claim("c", release_ms=1030)
    held.step(500, [Claimed(index=1, claim=item) for item in (late, early, whole)])
    assert (held.next_release_ms(), held.step(1000).start) == (1000, [whole])
    assert (held.next_release_ms(), held.step(1029).start) == (1030, [])
    assert held.step(1030).start == [early, late]


def test_a_claim_that_arrives_due_does_not_wait_for_its_interval() -> None:
    held = timers()
    ahead, due = claim("a", release_ms=1040), claim("b", release_ms=1010)
    held.step(500, [Claimed(index=1, claim=ahead)])
    assert held.step(1010, [Claimed(index=2, claim=due)]).start == [due]
