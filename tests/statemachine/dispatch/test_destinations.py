"""Runs that wait for an unavailable destination. tests/node/runner has whole outages and rate limits."""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import pytest
from msgspec.structs import replace

from chaos.fuzz import invariants
from node.policy import pending_reasons
from statemachine.dead.causes import cause_of
from statemachine.model.groups import GroupSpec
from statemachine.model.job_spec import Notify
from statemachine.model.records import OVERDUE, AttemptOutcome, JobError, Run, WaitsFor
from statemachine.model.targets import ContainerTarget, GrpcTarget, HttpTarget, KubernetesTarget, NoopTarget
from statemachine.protocol import commands as c
from statemachine.protocol.codec import decode_notification, decode_run
from statemachine.runs.misdated import is_misdated, redate
from statemachine.store.destinations import destination_rows
from statemachine.store.job_health import mark_late
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, fire, open_session, put_job, tick
from tests.support.statemachine.runs import open_node
from tests.support.statemachine.timeline import Timeline

API, OTHER_PATH = HttpTarget(url="http://api.test/a"), HttpTarget(url="http://api.test/b")
CORRECTED = HttpTarget(url="http://other.test/a")
REFUSED = "cannot connect to api.test:80: Connection refused"
DAY_S = 86_400
ANSWERS = {429: "rate_limit", 503: "outage"}


class Outage(Timeline):
    def add(self, *job_ids: str, ahead_ms: int = 0, **fields: Any) -> list[str]:
        """Create jobs without retries, fire one tick of each, and return the run ids."""
        due_ms = self.now_ms + ahead_ms
        fields = {"target": API, "max_retries": 0, "first_due_ms": due_ms, "now_ms": self.now_ms} | fields
        ticks = (tick(due_ms, job_id=job_id) for job_id in job_ids)
        self.driver.apply(*(put_job(job_id, **fields) for job_id in job_ids), fire(*ticks, now_ms=self.now_ms))
        return [run_id_of(job_id, due_ms) for job_id in job_ids]

    def edit(self, job_id: str = "A", **fields: Any) -> None:
        usual = {"target": CORRECTED, "version": 2, "first_due_ms": None, "now_ms": self.now_ms}
        assert self.driver.put(job_id, **usual | fields).code == "ok"

    def runs(self) -> list[Run]:
        return list(map(decode_run, self.driver.table("runs").values()))

    def claimed(self) -> list[str]:
        return [run.run_id for run in self.runs() if run.state == "claimed"]

    def fail(self, status: int | None = None, *, backoff_ms: int = 0, **fields: Any) -> list[str]:
        """Report every claim as unsent, or as answered with a status. Return the codes of the replies."""
        usual = dict.fromkeys(("now_ms", "started_ms", "finished_ms"), self.now_ms)
        usual |= {"outcome": AttemptOutcome.FAILED, "status": status, "detail": REFUSED}
        usual |= {"retry_at_ms": self.now_ms + backoff_ms}
        kind = c.FinishUnsent if status is None else partial(c.FinishFailed, answer=ANSWERS.get(status))
        held = [run for run in self.runs() if run.state == "claimed"]
        reports = [kind(**{"run_id": run.run_id, "token": run.token} | usual | fields) for run in held]
        return [reply.code for reply in self.driver.apply(*reports).replies]

    def retry(self, run_id: str) -> None:
        """Let a failed run be claimed again."""
        self.wait(2)
        if (run := self.driver.run(run_id)).state == "retrying":
            self.send(c.Release, run_id=run_id, token=run.token)

    def stay_down(self, seconds: int) -> None:
        for _ in range(seconds // 2):
            self.wait(2)
            self.fail()

    def skip_time(self, seconds: int) -> None:
        """Let time pass in one step. A lone node's clock is believed after a few renewals."""
        self.now_ms += seconds * 1000
        for _ in range(30):
            self.wait(0)

    def recover(self) -> list[str]:
        """Let every call succeed, and return the runs in the order of their calls."""
        self.wait(16)
        order = []
        while claimed := self.claimed():
            order.append(claimed[0])
            self.finish(claimed[0])
        return order

    def events(self) -> list[tuple[str, str | None]]:
        return [(one.event, one.detail) for one in map(decode_notification, self.driver.table("outbox").values())]


Step = Callable[[Outage, dict[str, Any]], object]


@pytest.fixture
def outage(driver: Driver) -> Iterator[Outage]:
    driver.open(slots=100)
    driver.own_all()
    yield Outage(driver)
    invariants.check(driver)
    with driver.read_view() as view:
        assert not view.counters().commands_failed and not view.find_stuck("runs", None, rows_max=99, keys_max=1).keys


@pytest.mark.parametrize(
    ("status", "fields", "state"),
    [
        (None, {"delivery": "at_most_once"}, "succeeded"),
        (429, {"delivery": "at_most_once"}, "dead"),
        (429, {}, "succeeded"),
        (503, {}, "dead"),
        (None, {"target": GrpcTarget(address="api.test:1", rpc="a.B/C")}, "succeeded"),
        (None, {"target": ContainerTarget(image="missing")}, "succeeded"),
        (None, {"target": KubernetesTarget(namespace="full", job_template={})}, "succeeded"),
    ],
)
def test_which_runs_wait(outage: Outage, status: int | None, fields: dict[str, Any], state: str) -> None:
    outage.add("A", **fields)
    assert (outage.fail(token=9), outage.fail(outcome=AttemptOutcome.SUCCEEDED)) == (["fenced"], ["malformed"])
    outage.fail(status)
    assert outage.health() == "failing" and not outage.claimed()
    outage.recover()
    assert [(run.state, run.retries) for run in outage.runs()] == [(state, 0)]
    outage.wait(62)
    assert not outage.driver.table("destinations")


def test_probes_are_few_and_rotate(outage: Outage) -> None:
    runs, probed = outage.add(*"ABCDEF"), set()
    outage.fail()
    for _ in range(20):
        outage.wait(2)
        assert len(outage.claimed()) <= 2
        probed.update(outage.claimed())
        outage.fail()
    assert probed == set(runs)
    with outage.driver.read_view() as view:
        assert ([one.waiting for one in view.destinations("t")], list(view.destinations("u"))) == ([6], [])
        assert [view.renewals().has_maintenance(outage.now_ms + ms) for ms in (0, 15_000)] == [False, True]


@pytest.mark.parametrize(
    ("fields", "executions"),
    [
        ({"max_retries": 3}, 11),
        ({"max_retries": 1, "outage_retries": 2}, 4),
        ({"max_retries": 0, "outage_retries": 2}, 3),
        ({"max_retries": 3, "outage_retries": 0}, 4),
        ({"max_retries": 0}, 1),
        ({"max_retries": 3, "delivery": "at_most_once"}, 4),
    ],
)
def test_outage_answers_are_counted(outage: Outage, fields: dict[str, Any], executions: int) -> None:
    [run_id] = outage.add("A", **fields)
    for _ in range(2):
        for _ in range(executions):
            assert outage.fail(503) == ["ok"]
            outage.retry(run_id)
        run = outage.driver.run(run_id)
        assert (run.state, run.reason, run.backoffs) == ("dead", "failed", executions - 1)
        outage.send(c.Redrive, run_id=run_id)


def test_another_failure_ends_a_run_that_uses_its_outage_retries(outage: Outage) -> None:
    [run_id] = outage.add("A", outage_retries=5)
    outage.fail(503)
    outage.wait(2)
    outage.fail(500)
    assert (outage.driver.run(run_id).state, outage.driver.run(run_id).attempt) == ("dead", 2)


def test_backoff_grows_with_answers_but_not_with_failures_to_connect(outage: Outage) -> None:
    [run_id], backoffs = outage.add("A", max_retries=1), []
    for status in (429, None, 500, 429, None, 503):
        assert outage.fail(status)
        outage.retry(run_id)
        backoffs.append(outage.driver.run(run_id).backoffs)
    assert backoffs == [1, 1, 2, 3, 3, 4]


def test_refused_runs_return_at_ten_a_second_plus_two_for_each_success(outage: Outage) -> None:
    outage.add(*map(str, range(40)))
    outage.fail(429)
    [fresh] = outage.add("F")
    outage.finish(fresh)
    assert not outage.claimed()
    outage.now_ms += 1000
    outage.wait(0)
    first, second, *_ = claimed = outage.claimed()
    assert len(claimed) == 10
    outage.finish(first)
    outage.finish(second, AttemptOutcome.FAILED)
    assert len(outage.claimed()) == 10 - 2 + 2


def test_an_outage_lapses_while_long_calls_have_no_result(outage: Outage) -> None:
    outage.add(*map(str, range(40)))
    outage.fail()
    outage.wait(28)
    assert len(outage.claimed()) < 40
    outage.wait(20)
    assert len(outage.claimed()) == 40


def test_work_of_an_apply_is_bounded(outage: Outage, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachine.store.apply_context.BULK_RUNS_MAX", 3)
    outage.add(*map(str, range(20)))
    outage.fail(429)
    outage.wait(2)
    assert len(outage.claimed()) == 3


def test_failure_to_connect_holds_back_only_runs_that_connect_alike(outage: Outage) -> None:
    outage.driver.apply(replace(open_session("n2", 1, slots=9, ahead=0), tags={"zone": "b"}))
    outage.add("A")
    assert outage.fail() and outage.fail()
    [held], [ahead] = outage.add("F", target=OTHER_PATH), outage.add("G", ahead_ms=5000)
    others = outage.add("H", team="u") + outage.add("I", run_on={"zone": "b"})
    others += outage.add("J", target=HttpTarget(url=API.url, verify_tls=False))
    others += outage.add("K", target=HttpTarget(url="https://api.test/a"))
    assert outage.claimed() == others
    assert outage.driver.run(held).waits_for is WaitsFor.DESTINATION and outage.driver.run(ahead).state == "scheduled"
    outage.send(c.RunNow, job_id="A", nonce="x")
    assert len(outage.claimed()) == len(others) + 1


@pytest.mark.each_value_once
@pytest.mark.parametrize("status", [429, 503])
@pytest.mark.parametrize("group", [None, "lock"])
def test_answers_hold_back_no_other_run(outage: Outage, status: int, group: str | None) -> None:
    outage.send(c.PutGroup, team="t", name="lock", spec=GroupSpec(max_concurrent=1))
    outage.add(*"ABCDEFGH", outage_retries=1, group=group)
    while outage.fail(status, backoff_ms=3_600_000):
        pass
    assert all(run.waits_for is WaitsFor.DESTINATION for run in outage.runs())
    assert outage.add("X", group=group) == outage.claimed()


def test_a_probe_without_an_answer_does_not_end_the_outage(outage: Outage) -> None:
    outage.add("A")
    outage.fail()
    outage.wait(2)
    outage.finish(outage.claimed()[0], AttemptOutcome.TIMED_OUT)
    [later] = outage.add("F")
    assert outage.driver.run(later).waits_for is WaitsFor.DESTINATION


@pytest.mark.parametrize("status", [429, 500, 503])
def test_any_answer_ends_the_outage(outage: Outage, status: int) -> None:
    outage.add("A")
    outage.fail()
    outage.wait(2)
    outage.fail(status, backoff_ms=60_000)
    assert outage.add("F") == outage.claimed()


def test_run_waits_for_its_own_backoff(outage: Outage) -> None:
    runs = outage.add("A")
    outage.fail(429, backoff_ms=20_000)
    outage.wait(18)
    assert not outage.claimed()
    outage.wait(2)
    assert outage.claimed() == runs


def test_run_that_only_waits_behind_others_outlives_the_day(outage: Outage) -> None:
    outage.add(*map(str, range(30)))
    outage.fail(429)
    outage.skip_time(DAY_S + 60)
    outage.fail(429)
    assert {run.state for run in outage.runs()} == {"queued", "dead"}
    survivors = sum(run.state == "queued" for run in outage.runs())
    assert len(outage.recover()) == survivors


def test_runs_that_were_never_tried_die_after_a_day_of_outage(outage: Outage) -> None:
    outage.add("A")
    outage.fail()
    outage.add(*map(str, range(30)))
    outage.skip_time(DAY_S)
    outage.stay_down(60)
    assert {(run.state, run.reason) for run in outage.runs()} == {("dead", f"unavailable: {REFUSED}")}


def test_runs_are_not_rerouted_to_nodes_that_have_just_failed(outage: Outage) -> None:
    outage.driver.open("n2")
    outage.add("A")
    assert outage.fail() and outage.fail() and not outage.fail()
    outage.wait(2)
    assert outage.fail() and not outage.fail()
    assert len(outage.recover()) == 1 and not outage.driver.table("unreachable")


@pytest.mark.parametrize(
    ("fields", "limit_s", "is_probing"),
    [
        ({"start_deadline_s": 9}, 9, False),
        ({"start_deadline_s": 9}, 9, True),
        ({"run_timeout_s": 9}, 9, False),
        ({"run_timeout_s": 9}, 9, True),
        ({}, DAY_S, True),
    ],
)
def test_run_dies_at_its_deadline(outage: Outage, fields: dict[str, Any], limit_s: int, is_probing: bool) -> None:
    [run_id] = outage.add("A", **fields)
    outage.fail()
    outage.skip_time(limit_s - 2)
    assert outage.claimed()
    if not is_probing:
        outage.fail()
        outage.send(c.PauseCluster)
    outage.wait(2)
    if not outage.fail():
        outage.send(c.Deadline, run_id=run_id, at_ms=NOW_MS + limit_s * 1000)
    run = outage.driver.run(run_id)
    assert (run.state, run.reason, cause_of(run)) == ("dead", f"unavailable: {REFUSED}", "connection refused")
    if not is_probing:
        outage.send(c.ResumeCluster)
    outage.send(c.Redrive, run_id=run_id)
    outage.fail()
    outage.wait(2)
    assert outage.driver.run(run_id).destination_wait.since_ms == NOW_MS + limit_s * 1000


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fields", "delivered"),
    [
        ({"overlap_policy": "skip", "misfire_grace_s": 600}, [0]),
        ({"misfire_grace_s": 50}, [2, 3]),
        ({"misfire_policy": "run_once"}, [3]),
        ({"misfire_policy": "run_once", "misfire_window_s": 1}, [3]),
    ],
)
def test_overdue_ticks_give_way(outage: Outage, fields: dict[str, Any], delivered: list[int]) -> None:
    outage.create(target=API, **{"misfire_grace_s": 1} | fields)
    ticks = []
    for number in range(4):
        outage.stay_down(30 if number else 0)
        ticks.append(outage.tick())
        outage.fail()
    assert outage.recover() == [ticks[number] for number in delivered]
    assert {run.reason for run in outage.runs()} <= {None, OVERDUE, f"overlap: {ticks[0]}"}


def test_waiting_frees_a_lock_and_keeps_the_order_of_its_group(outage: Outage) -> None:
    outage.send(c.PutGroup, team="t", name="lock", spec=GroupSpec(max_concurrent=1))
    runs = outage.add(*"ABCDEFGH", group="lock")
    for _ in range(12):
        outage.wait(2)
        while outage.fail():
            pass
    assert all(run.waits_for is WaitsFor.DESTINATION for run in outage.runs())
    assert outage.recover() == runs


def test_untried_runs_wait_behind_their_group(outage: Outage) -> None:
    outage.send(c.PutGroup, team="t", name="lock", spec=GroupSpec(max_concurrent=1))
    runs = outage.add(*"ABC", group="lock")
    outage.fail()
    runs += outage.add("D", group="lock", target=OTHER_PATH)
    outage.wait(0)
    assert not outage.claimed()
    assert outage.add("F", group="lock", target=CORRECTED) == outage.claimed()
    assert [run_id for run_id in outage.recover() if run_id in runs] == runs


@pytest.mark.parametrize("policy", ["allow", "skip"])
def test_tick_that_uses_its_outage_retries_dies_at_the_next_tick(outage: Outage, policy: str) -> None:
    outage.create(target=API, max_retries=0, outage_retries=5, overlap_policy=policy, misfire_grace_s=1)
    first = outage.tick()
    outage.fail(503, backoff_ms=3_600_000)
    outage.wait(30)
    assert outage.driver.run(first).waits_for is WaitsFor.DESTINATION
    assert [outage.tick()] == outage.claimed()
    outage.fail(503)
    assert (outage.driver.run(first).state, outage.driver.run(first).reason) == ("dead", f"unavailable: {REFUSED}")


def after_a_brief_outage(outage: Outage) -> str:
    """Return a run of the group "lock" that waits for a destination that is up again."""
    outage.send(c.PutGroup, team="t", name="lock", spec=GroupSpec(max_concurrent=1))
    [answered], [run_id] = outage.add("X"), outage.add("A", group="lock")
    times = dict.fromkeys(("started_ms", "finished_ms"), outage.now_ms)
    outage.send(c.FinishUnsent, run_id=run_id, token=1, outcome=AttemptOutcome.FAILED, **times)
    outage.finish(answered)
    return run_id


def test_group_keeps_its_order_just_after_an_outage(outage: Outage) -> None:
    runs = [after_a_brief_outage(outage), *outage.add("B", group="lock")]
    outage.wait(0)
    with outage.driver.read_view() as view:
        assert [job.job_id for job in view.jobs() if view.job_health(job) == "failing"] == ["A"]
    assert not outage.claimed()
    assert outage.recover() == runs


def test_run_of_a_higher_priority_does_not_wait_behind_its_group(outage: Outage) -> None:
    after_a_brief_outage(outage)
    assert outage.add("B", group="lock", priority=9) == outage.claimed()


def test_run_that_leaves_its_group_no_longer_holds_it_up(outage: Outage) -> None:
    run_id = after_a_brief_outage(outage)
    outage.edit(target=API)
    assert [run_id, *outage.add("B", group="lock")] == outage.claimed()


def test_waiting_runs_count_for_their_group_and_team(outage: Outage) -> None:
    def counts() -> list[int | None]:
        with outage.driver.read_view() as view:
            queued = [view.queued_runs(team, outage.now_ms) for team in (None, "t", "u", "x" * 600)]
            return [*queued, *(view.due_in_group(group, outage.now_ms) for group in view.groups())]

    outage.driver.apply(*(c.PutGroup(now_ms=NOW_MS, team=team, name="g", spec=GroupSpec()) for team in "tu"))
    first, *_ = outage.add("A", "B", "C", group="g")
    outage.add("D")
    outage.add("E", team="u")
    outage.fail()
    assert counts() == [5, 4, 1, 0, 3, 0]
    outage.driver.apply(c.CancelRun(now_ms=NOW_MS, run_id=first))
    outage.edit("B")
    assert counts() == [3, 2, 1, 0, 1, 0]
    outage.recover()
    assert counts() == [0] * 6


def test_the_destinations_of_one_team_hide_no_other_team(outage: Outage, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pending_reasons, "DESTINATIONS_READ_MAX", 4)
    for number, team in enumerate("aaaaaz"):
        outage.add(f"J{number}", team=team, target=HttpTarget(url=f"http://h{number}"))
    outage.fail()
    with outage.driver.read_view() as view:
        found = [pending_reasons.unavailable_destinations(view, team, 9) for team in (None, "a", "b")]
    assert ["".join(one.team for one in listed) for listed in found] == ["aaz", "aaaa", ""]


@pytest.mark.parametrize(("before_s", "after_s"), [(None, 5), (1000, 5), (1000, 2000), (1000, None)])
def test_an_edited_run_timeout_limits_the_wait(outage: Outage, before_s: int | None, after_s: int | None) -> None:
    [run_id] = outage.add("A", run_timeout_s=before_s)
    outage.fail(429, backoff_ms=900_000)
    outage.wait(2)
    outage.edit(target=API, run_timeout_s=after_s)
    run = outage.driver.run(run_id)
    assert run.waits_for is WaitsFor.DESTINATION and run.end_by_ms == (after_s and outage.now_ms + after_s * 1000)


@pytest.mark.each_value_once
@pytest.mark.parametrize(
    ("status", "fields", "backoff_s", "state"),
    [
        (429, {"run_timeout_s": 60}, 60, "dead"),
        (429, {"run_timeout_s": 60}, 59, "queued"),
        (503, {"run_timeout_s": 60}, 60, "dead"),
        (429, {"start_deadline_s": 60}, 60, "dead"),
        (503, {"start_deadline_s": 60}, 60, "queued"),  # The run has started.
    ],
)
@pytest.mark.parametrize("is_edited", [False, True])
def test_a_run_does_not_wait_for_an_attempt_after_its_deadline(
    outage: Outage, status: int, fields: dict[str, Any], backoff_s: int, state: str, is_edited: bool
) -> None:
    fields = {"target": API, "max_retries": 0, "outage_retries": 3} | fields
    [run_id] = outage.add("A", **fields)
    if is_edited:
        outage.edit(priority=9, **fields)
    outage.fail(status, backoff_ms=backoff_s * 1000)
    run = outage.driver.run(run_id)
    assert (run.state, run.reason) == (state, f"unavailable: {REFUSED}" if state == "dead" else None)


def test_spellings_of_a_host_are_one_destination(outage: Outage) -> None:
    urls = ["https://h", "HTTPS://H:443/a", "https://u:p@h.:0443", "https://h.:", "http://h:80"]
    urls += ["https://h:80", "http://[::1]", "http://[::1]:80"]
    for number, url in enumerate(urls):
        outage.add(f"J{number}", target=HttpTarget(url=url))
    outage.add("G", target=GrpcTarget(address="H.:80", rpc="a.B/C"))
    outage.fail()
    with outage.driver.read_view() as view:
        found = pending_reasons.unavailable_destinations(view, None, 9)
    assert {one.name: one.waiting for one in found} == {"host h": 5, "host h:80": 2, "host [::1]": 2}
    outage.add("N", target=NoopTarget())
    assert len(outage.recover()) == 10


def test_node_runs_wait_for_their_own_node(outage: Outage) -> None:
    outage.driver.open("n2")
    outage.create(target=API, all_nodes=True, max_retries=0)
    parent = outage.tick()
    assert len(outage.fail()) == 2 and outage.health() == "failing"
    assert len(outage.recover()) == 2 and outage.driver.run(parent).state == "succeeded"


@pytest.mark.parametrize("stage", ["waiting", "retry", "sending", "claimed"])
def test_corrected_address_is_called_at_once(outage: Outage, stage: str) -> None:
    [run_id] = outage.add("A", max_retries=1)
    if stage == "retry":
        outage.finish(run_id, AttemptOutcome.FAILED)
        outage.send(c.Release, run_id=run_id, token=1)
    outage.fail()
    outage.wait(2 if stage in ("sending", "claimed") else 0)
    outage.edit(priority=9)
    if stage == "sending":
        outage.fail()
    elif stage == "claimed":
        outage.send(c.Withdraw, run_id=run_id, token=2, reason="superseded")
    assert [(run.state, run.job_version) for run in outage.runs()] == [("claimed", 2)]
    outage.fail()
    with outage.driver.read_view() as view:
        assert view.destination_of(view.run(run_id)).name == "host other.test"


@pytest.mark.each_value_once
@pytest.mark.parametrize("status", [429, 500, 503])
@pytest.mark.parametrize("policy", ["allow", "skip"])
@pytest.mark.parametrize(
    ("change", "is_started"),
    [({"target": CORRECTED}, True), ({"target": OTHER_PATH}, True), ({"run_on": {}}, True), ({"priority": 9}, False)],
)
def test_only_a_new_target_or_run_on_ends_a_backoff(
    outage: Outage, status: int, policy: str, change: dict[str, Any], is_started: bool
) -> None:
    open_node(outage.driver, "n2", tags={"zone": "eu"})
    fields = {"target": API, "run_on": {"zone": "eu"}, "max_retries": 3, "overlap_policy": policy}
    [run_id] = outage.add("A", **fields)
    outage.fail(status, backoff_ms=3_600_000)
    outage.edit(**fields | change)
    assert outage.claimed() == [run_id] * is_started
    if is_started:
        run = outage.driver.run(run_id)
        assert (run.attempt, run.job_version) == (2, 2)


def pause(outage: Outage, _fields: dict[str, Any]) -> None:
    outage.send(c.PauseJob, job_id="A")


def resume(outage: Outage, _fields: dict[str, Any]) -> None:
    outage.send(c.ResumeJob, job_id="A", expected_version=version_of(outage), first_due_ms=None)


def change(**changed: Any) -> Step:
    return lambda outage, fields: outage.edit(version=version_of(outage) + 1, **fields | changed)


def version_of(outage: Outage) -> int:
    with outage.driver.read_view() as view:
        return view.job("A").version


CHANGES: dict[str, list[Step]] = {
    "a pause": [pause, resume],
    "two pauses": [pause, resume, pause, resume],
    "an edit in a pause": [pause, change(priority=9), resume],
    "a stricter overlap policy": [change(overlap_policy="queue_one")],
    "no overlap policy": [change(overlap_policy="allow")],
    "a concurrency limit": [change(overlap_policy="allow", max_concurrent=2)],
    "a group": [change(group="g")],
    "a group and a pause": [change(group="g"), pause, resume],
}


@pytest.mark.each_value_once
@pytest.mark.parametrize("status", [429, 503])
@pytest.mark.parametrize("policy", ["allow", "skip"])
@pytest.mark.parametrize("steps", CHANGES)
def test_a_backoff_outlasts_a_change_of_the_job(outage: Outage, status: int, policy: str, steps: str) -> None:
    outage.send(c.PutGroup, team="t", name="g", spec=GroupSpec())
    fields = {"target": API, "max_retries": 0, "outage_retries": 3, "overlap_policy": policy}
    [run_id] = outage.add("A", **fields)
    outage.fail(status, backoff_ms=20_000)
    for step in CHANGES[steps]:
        step(outage, fields)
        invariants.check(outage.driver)
    outage.wait(18)
    assert outage.claimed() == []
    outage.wait(4)
    assert outage.claimed() == [run_id] and outage.driver.run(run_id).retry_at_ms is None


def test_a_backoff_that_begins_in_a_pause_outlasts_it(outage: Outage) -> None:
    [run_id] = outage.add("A")
    pause(outage, {})
    outage.fail(429, backoff_ms=90_000)
    outage.wait(70)  # The destination is forgotten meanwhile.
    resume(outage, {})
    outage.wait(18)
    assert outage.claimed() == []
    outage.wait(4)
    assert outage.claimed() == [run_id]


@pytest.mark.parametrize("in_pause", [change(target=CORRECTED), lambda outage, _: outage.wait(22)])
def test_a_backoff_can_end_in_a_pause(outage: Outage, in_pause: Step) -> None:
    [run_id] = outage.add("A")
    outage.fail(429, backoff_ms=20_000)
    pause(outage, {})
    in_pause(outage, {})
    resume(outage, {})
    assert outage.claimed() == [run_id]


def test_a_backoff_outlasts_a_wait_behind_another_run(outage: Outage) -> None:
    outage.create(target=API, misfire_grace_s=600)
    first = outage.tick()
    outage.fail(429, backoff_ms=34_000)
    second = outage.tick()
    outage.fail(429, backoff_ms=20_000)
    outage.edit(target=API, overlap_policy="queue_all")
    outage.wait(6)
    outage.finish(first)
    outage.wait(12)
    assert outage.claimed() == []
    outage.wait(4)
    assert outage.claimed() == [second]


def test_operations_that_end_a_waiting_run(outage: Outage) -> None:
    runs = outage.add(*"ABDE", run_at_ms=NOW_MS)
    outage.fail()
    outage.send(c.CancelRun, run_id=runs[0])
    outage.send(c.DeleteJob, job_id="B")
    outage.edit("D", run_at_ms=NOW_MS + 99_000, first_due_ms=NOW_MS + 99_000)
    outage.send(c.ReportStall, run_id=runs[3], reason="x")
    outage.wait(0)
    assert [run.reason for run in outage.runs()] == ["cancelled", "superseded", "superseded", "quarantined"]


@pytest.mark.each_value_once
@pytest.mark.parametrize("status", [None, 429])
@pytest.mark.parametrize("is_probing", [False, True])
def test_a_waiting_one_off_outlasts_a_pause(outage: Outage, status: int | None, is_probing: bool) -> None:
    [run_id] = outage.add("A", run_at_ms=NOW_MS)
    outage.fail(status)
    outage.wait(2 * is_probing)
    assert bool(outage.claimed()) is is_probing
    outage.send(c.PauseJob, job_id="A")
    if is_probing:
        outage.send(c.Withdraw, run_id=run_id, token=2, reason="superseded")
    assert outage.recover() == []
    outage.send(c.ResumeJob, job_id="A", expected_version=2, first_due_ms=None)
    assert outage.recover() == [run_id_of("A", NOW_MS)]


def test_unsent_run_of_a_deleted_job_is_skipped(outage: Outage) -> None:
    outage.add("A")
    outage.send(c.DeleteJob, job_id="A")
    outage.fail()
    assert [run.reason for run in outage.runs()] == ["superseded"]


def test_paused_cluster_does_not_probe(outage: Outage) -> None:
    outage.add("A")
    outage.fail()
    outage.send(c.PauseCluster)
    outage.wait(4)
    assert outage.runs()[0].waits_for is WaitsFor.DESTINATION


@pytest.mark.parametrize("events", [{}, {"on": ("dead", "recovered", "skipped")}])
def test_alert_is_sent_when_the_retries_would_have_run_out(outage: Outage, events: dict[str, Any]) -> None:
    outage.add("A", max_retries=2, backoff_base_s=4, notify=Notify(url="http://alerts.test/", **events))
    outage.fail()
    outage.stay_down(10)
    assert outage.events() == []
    outage.stay_down(4)
    assert outage.events() == [("unhealthy", REFUSED)]
    outage.recover()
    outage.wait(2)
    assert [event for event, _ in outage.events()] == ["unhealthy", "recovered"]


@pytest.mark.parametrize("events", [{}, {"on": ("dead",)}])
def test_alert_is_sent_when_outage_retries_begin(outage: Outage, events: dict[str, Any]) -> None:
    [run_id] = outage.add("A", max_retries=1, backoff_base_s=30, notify=Notify(url="http://alerts.test/", **events))
    outage.fail(503)
    outage.retry(run_id)
    assert outage.events() == []
    outage.fail(503, backoff_ms=3_600_000)
    outage.wait(2)
    assert outage.events() == [("unhealthy", REFUSED)]


def test_outage_of_a_job_that_is_already_failing_is_notified(outage: Outage) -> None:
    [run_id] = outage.add("A", max_retries=1, notify=Notify(url="http://alerts.test/", on=("dead",)))
    outage.finish(run_id, AttemptOutcome.FAILED)
    outage.wait(2)
    outage.send(c.Release, run_id=run_id, token=1)
    outage.stay_down(14)
    assert outage.events() == [("unhealthy", REFUSED)]


@pytest.mark.parametrize(
    ("on", "threshold", "events"),
    [(("dead",), 1, [("unhealthy", REFUSED)]), (("dead",), 2, []), (("dead", "failed"), 2, [])],
)
def test_outage_below_the_threshold_does_not_subscribe_a_job_to_lateness(
    outage: Outage, on: Any, threshold: int, events: list[tuple[str, str]]
) -> None:
    [run_id] = outage.add("A", max_retries=3, notify=Notify(url="http://alerts.test/", on=on, threshold=threshold))
    late = JobError(run_id=run_id, at_ms=outage.now_ms, reason="misfire")
    outage.in_apply(lambda ctx: mark_late(ctx, ctx.job("A"), late))
    outage.fail()
    outage.wait(2)
    assert [event for event in outage.events() if event[0] == "unhealthy"] == events


@pytest.mark.each_value_once
@pytest.mark.parametrize("late_s", [0, 4])
@pytest.mark.parametrize(
    ("status", "fields", "is_cancelled"),
    [(429, {}, False), (429, {}, True), (None, {}, True), (429, {"delivery": "at_most_once"}, False)],
)
def test_late_start_is_notified_once_although_the_call_is_refused(
    outage: Outage, status: int | None, fields: dict[str, Any], is_cancelled: bool, late_s: int
) -> None:
    [run_id] = outage.add("A", notify=Notify(url="http://alerts.test/", on=("late",), late_s=2), **fields)
    outage.wait(late_s)
    if is_cancelled:
        outage.send(c.CancelRun, run_id=run_id)
    outage.fail(status)
    outage.stay_down(6)
    outage.recover()
    outage.wait(2)
    assert [event for event, _ in outage.events()] == ["late"] * bool(late_s)


def test_orphaned_rows_are_removed(outage: Outage) -> None:
    first, second = outage.add("A", "B")
    outage.fail()
    rows = list(destination_rows(outage.driver.run(first)))
    outage.send(c.CancelRun, run_id=first)
    outage.in_apply(lambda ctx: [ctx.transaction.put(*row, db=getattr(ctx.tables, name)) for name, *row in rows])
    outage.edit()
    assert outage.recover() == [second]


def test_wait_continues_after_the_clock_is_set_back(outage: Outage) -> None:
    [run_id] = outage.add("A")
    outage.skip_time(600)
    outage.fail()
    outage.skip_time(-600)
    assert is_misdated(outage.driver.run(run_id), outage.now_ms)
    outage.in_apply(lambda ctx: redate(ctx, ctx.listed_run(run_id)))
    assert outage.recover() == [run_id]


def test_short_outage_sends_no_alert(outage: Outage) -> None:
    [run_id] = outage.add("A", max_retries=1, notify=Notify(url="http://alerts.test/", on=("dead",)))
    outage.fail()
    outage.wait(2)
    outage.finish(run_id)
    outage.wait(14)
    assert outage.events() == []


def test_answer_from_a_former_address_releases_nothing(outage: Outage) -> None:
    outage.add("A")
    outage.fail()
    [other] = outage.add("B", target=CORRECTED)
    outage.edit("B", target=API)
    outage.now_ms += 500
    outage.finish(other)
    assert not outage.claimed()


def test_probe_in_flight_is_not_displaced_by_the_next_tick(outage: Outage) -> None:
    outage.create(target=API, overlap_policy="skip")
    first = outage.tick()
    outage.fail()
    assert outage.driver.run(outage.tick()).reason == f"overlap: {first}"
