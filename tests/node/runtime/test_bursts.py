"""Results are held back during a burst, and requests are prepared before they are due."""

import asyncio
import weakref
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from executor.base.interface import Assignment, Outcome, OutcomeKind, OutputSink, PreparingExecutor
from executor.base.masking import SecretValue
from executor.registry import REGISTRY
from node.base.clock import rfc3339
from node.runner import prefetch, reconciliation, reporter, runner, shared_targets
from node.runner.assignment import MemberCallbacks
from node.runner.backlog import Slots
from node.runner.timers import ClaimKey
from node.service.secrets import SecretRequest
from node.service.teams import TeamRequest
from statemachine.model.job_spec import JobRequest, Notify
from statemachine.model.records import RunState
from statemachine.model.targets import HttpTarget
from statemachine.queries.read_view import ReadView
from tests.support.node.memory_cluster import EPOCH_MS, MemoryCluster, Target

pytestmark = pytest.mark.slow

DUE_S = 10
RUN_AT = rfc3339(EPOCH_MS + DUE_S * 1000)


@pytest.fixture
def assignments() -> list[Assignment]:
    return []


@pytest.fixture
def prepared_s() -> list[float]:
    return []


@pytest.fixture
def warm_ups() -> list[tuple[str, list[Any], float]]:
    return []


@pytest.fixture
def cluster(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    assignments: list[Assignment],
    prepared_s: list[float],
    warm_ups: list[Any],
) -> Iterator[MemoryCluster]:
    """A cluster whose nodes run one call at a time, and on which two waiting calls are a burst. Every call succeeds."""
    run = Target.run

    async def succeed(target: Target, one: Assignment, output: OutputSink) -> Outcome:
        assignments.append(one)
        await run(target, one, output)
        return Outcome(kind=OutcomeKind.SUCCEEDED)

    class Prepared(NamedTuple):
        url: str
        args: bytes

        def varied(self, path: str, args: bytes) -> Prepared:
            prepared_s.append(started.now_s)
            return Prepared(self.url + path, args)

    monkeypatch.setattr(Target, "run", succeed)
    monkeypatch.setattr(Target, "prepare", lambda _, target, args: Prepared(target["url"], args), raising=False)
    monkeypatch.setattr(Target, "warm_up", lambda _, *arguments: warm_ups.append(arguments), raising=False)
    monkeypatch.setattr(runner, "BURST_STARTS", 2)
    monkeypatch.setitem(REGISTRY, "http", REGISTRY["http"]._replace(slots_max=1))
    with closing(MemoryCluster(tmp_path)) as started:
        started.run(2)
        yield started
    PreparingExecutor._abc_caches_clear()  # isinstance() would remember that Target has `prepare`


def create(cluster: MemoryCluster, count: int, url: str = "http://target/200", **fields: Any) -> list[str]:
    requests = (JobRequest(name=f"job-{n}", run_at=RUN_AT, target=HttpTarget(url=url), **fields) for n in range(count))
    return [cluster.call(lambda service, one=one: service.jobs.create(one)).job_id for one in requests]


def succeeded(cluster: MemoryCluster) -> int:
    run_ids = {attempt.run_id for attempt in cluster.attempts}
    return cluster.read(lambda view: sum(view.run(run_id).state is RunState.SUCCEEDED for run_id in run_ids))


def run_until(cluster: MemoryCluster, at_s: float) -> None:
    cluster.run(at_s - cluster.now_s)


def test_results_are_held_until_the_burst_has_been_sent(cluster: MemoryCluster) -> None:
    create(cluster, 30, url="http://target/400")
    run_until(cluster, DUE_S + 3.3)
    assert len(cluster.attempts) == 27 and succeeded(cluster) == 0
    cluster.run(1.8)
    assert succeeded(cluster) == 30


def test_later_bursts_wait_a_limited_time_for_the_results_of_this_one(cluster, monkeypatch) -> None:
    async def hang(*arguments) -> None:
        await asyncio.Event().wait()

    runtime = cluster.nodes["n1"].node.runtime
    monkeypatch.setattr(runtime.runner, "_config", replace(runtime.runner._config, slots=4))
    create(cluster, 30)
    run_until(cluster, DUE_S - 1)
    assert not runtime._ticks._ticker.is_yielding
    monkeypatch.setattr(runtime.runner._reporter, "_report", hang)
    run_until(cluster, DUE_S + 5)
    assert len(cluster.attempts) == 30 and runtime._ticks._ticker.is_yielding
    cluster.run(11)
    assert not runtime._ticks._ticker.is_yielding


@pytest.mark.parametrize(("starts_s", "ends_s"), [(DUE_S - 2, DUE_S - 2), (DUE_S + 1, DUE_S + 3)])
def test_a_backup_waits_until_the_burst_has_been_sent(cluster: MemoryCluster, starts_s: int, ends_s: int) -> None:
    async def back_up(service: Any) -> float:
        assert [part async for part in service.cluster.backup()]
        return cluster.now_s

    create(cluster, 30, url="http://target/400")
    run_until(cluster, starts_s)
    assert ends_s <= cluster.call(back_up) < ends_s + 1


def test_a_backup_that_is_short_of_time_does_not_wait(cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    async def back_up(service: Any) -> float:
        assert [part async for part in service.cluster.backup()]
        return cluster.now_s

    monkeypatch.setattr("node.service.backups.format.YIELDING_S_MAX", 0)
    create(cluster, 30, url="http://target/400")
    run_until(cluster, DUE_S + 1)
    assert cluster.call(back_up) < DUE_S + 2


@pytest.mark.parametrize(("burst_starts", "sleep_per_claim_s", "passes"), [(2, 0, 0), (999, 0.5, 0), (999, 0, 1)])
def test_reconciliation_waits_for_a_burst_and_in_proportion_to_the_claims(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch, burst_starts: int, sleep_per_claim_s: float, passes: int
) -> None:
    passes_s, claims_of = [], ReadView.claims_of

    def noting(view: ReadView, node: str, incarnation: int) -> Iterator[tuple[str, int]]:
        claims = list(claims_of(view, node, incarnation))
        if node == "n1" and len(claims) > 5:
            passes_s.append(cluster.now_s)
        return iter(claims)

    monkeypatch.setattr(ReadView, "claims_of", noting)
    monkeypatch.setattr(reconciliation, "SLEEP_PER_CLAIM_S", sleep_per_claim_s)
    monkeypatch.setattr(runner, "BURST_STARTS", burst_starts)
    create(cluster, 45, url="http://target/400")  # 6 s of calls for each node
    run_until(cluster, DUE_S - 2)
    cluster.nodes["n1"].node.runtime.runner.reconciliation.recover_events()
    cluster.run(0.1)
    passes_s.clear()
    run_until(cluster, DUE_S + 4.5)
    assert len(passes_s) == passes


def test_results_are_held_for_five_seconds_at_most(cluster: MemoryCluster) -> None:
    create(cluster, 45, url="http://target/400")  # 6 s of calls for each node
    run_until(cluster, DUE_S + 4.85)
    assert succeeded(cluster) == 0
    cluster.run(0.65)  # The first call took 0.4 s.
    assert succeeded(cluster) >= 36


def test_a_result_is_held_for_a_quarter_of_the_time_to_the_next_tick(cluster: MemoryCluster) -> None:
    create(cluster, 60)
    target = HttpTarget(url="http://target/200")
    request = JobRequest(name="often", schedule="@every 10s", priority=9, target=target)
    job_id = cluster.call(lambda service: service.jobs.create(request)).job_id
    for at_s, state in ((2.3, RunState.CLAIMED), (2.7, RunState.SUCCEEDED)):
        run_until(cluster, DUE_S + at_s)
        assert cluster.read(lambda view: view.last_tick_run(job_id, EPOCH_MS + DUE_S * 1000)).state is state
    assert succeeded(cluster) == 1


@pytest.mark.parametrize(("settings", "held_s"), [({"late_s": 1}, 5), ({"on": ("overdue",), "overdue_s": 4}, 2)])
def test_a_result_is_held_for_half_of_the_time_to_an_alert(cluster, monkeypatch, settings, held_s) -> None:
    monkeypatch.setattr(reporter, "LARGE_ROUND", 1)
    create(cluster, 45, url="http://target/400", notify=Notify(url="http://receiver/", **settings))  # for 6 s
    run_until(cluster, DUE_S + held_s - 0.15)
    assert succeeded(cluster) == 0
    cluster.run(0.4)
    assert succeeded(cluster) > 0


@pytest.mark.parametrize("fields", [{"delivery": "at_most_once"}, {"start_deadline_s": 60}, {"run_timeout_s": 3600}])
def test_results_are_not_held_if_a_delay_could_change_them(cluster: MemoryCluster, fields: dict[str, Any]) -> None:
    create(cluster, 30, **fields)
    run_until(cluster, DUE_S + 0.7)
    assert succeeded(cluster) == 9


def test_a_burst_does_not_make_a_frequent_job_overlap_itself(cluster: MemoryCluster) -> None:
    create(cluster, 105)
    target = HttpTarget(url="http://target/200")
    request = JobRequest(name="often", schedule="@every 2s", overlap_policy="skip", priority=9, target=target)
    job_id = cluster.call(lambda service: service.jobs.create(request)).job_id
    run_until(cluster, DUE_S + 7)
    due = [attempt.run_id for attempt in cluster.attempts if attempt.run_id.endswith(job_id)]
    assert len(due) == 7


def test_runs_that_were_not_claimed_ahead_do_not_wait_for_the_burst(cluster: MemoryCluster) -> None:
    create(cluster, 30)
    request = JobRequest(name="late", run_at=RUN_AT, target=HttpTarget(url="http://target/200"))
    run_until(cluster, DUE_S + 0.1)
    job_id = cluster.call(lambda service: service.jobs.create(request)).job_id
    cluster.run(0.8)
    [run] = cluster.read(lambda view: view.runs_of_job(job_id).items)
    assert (run.state, succeeded(cluster)) == (RunState.SUCCEEDED, 1)


def test_a_completion_token_is_signed_with_the_key_at_the_start(
    cluster: MemoryCluster, assignments: list[Assignment], prepared_s: list[float], monkeypatch: pytest.MonkeyPatch
) -> None:
    create(cluster, 1)
    run_until(cluster, DUE_S - 1)
    assert prepared_s
    monkeypatch.setattr(MemberCallbacks, "completion_token", lambda *_: "rotated")
    cluster.run(2)
    assert [one.completion_token for one in assignments] == ["rotated"]


def test_a_completion_token_is_valid_on_every_node(cluster: MemoryCluster, assignments: list[Assignment]) -> None:
    create(cluster, 1)
    run_until(cluster, DUE_S + 1)
    [one] = assignments
    for host in cluster.serving:
        assert host.node.service.tokens.verify_completion_token(one.run_id, one.completion_token) == one.fence_token


def test_a_request_to_withdraw_does_not_stop_a_call(cluster: MemoryCluster) -> None:
    create(cluster, 1, url="http://target/2000")
    run_until(cluster, DUE_S + 1)
    [call] = cluster.attempts
    cluster.nodes[call.node].node.runtime.runner.on_withdraw_requested(ClaimKey(call.run_id, call.token))
    cluster.run(2)
    assert (cluster.attempts, succeeded(cluster)) == ([call], 1)


def test_a_graceful_stop_during_a_burst_repeats_no_call(cluster: MemoryCluster) -> None:
    create(cluster, 60)
    run_until(cluster, DUE_S + 1.1)
    cluster.stop("n2", downtime_s=60)
    cluster.run(10)
    assert succeeded(cluster) == 60
    assert set(Counter(attempt.run_id for attempt in cluster.attempts).values()) == {1}


def test_a_request_is_prepared_before_it_is_due_and_only_for_the_jobs_own_args(
    cluster: MemoryCluster, assignments: list[Assignment], prepared_s: list[float]
) -> None:
    [job_id] = create(cluster, 1, args=1)
    run_until(cluster, DUE_S + 1)
    assert len(prepared_s) == 1 and prepared_s[0] < DUE_S - 1
    cluster.call(lambda service: service.jobs.run_now(job_id, args=2))
    cluster.run(1)
    assert [(one.args, one.prepared) for one in assignments] == [(b"1", ("http://target/200", b"1")), (b"2", None)]


def set_secret(cluster: MemoryCluster, value: str) -> None:
    assert cluster.call(lambda service: service.secrets.put("a", SecretRequest(value=value)))


@pytest.mark.parametrize("changes_secret", [False, True])
def test_a_request_with_run_values_is_prepared_before_it_is_due(
    cluster: MemoryCluster, assignments: list[Assignment], prepared_s: list[float], changes_secret: bool
) -> None:
    set_secret(cluster, "first")
    create(cluster, 1, url="http://target/${secret:a}/${run:due_at}/${run:attempt}/200", args="${run:id}")
    run_until(cluster, DUE_S - 1)
    if changes_secret:
        set_secret(cluster, "second")
    cluster.run(2)
    assert len(prepared_s) == 1 and prepared_s[0] < DUE_S - 1
    url, [one] = f"http://target/{'second' if changes_secret else 'first'}/{RUN_AT}/1/200", assignments
    assert (one.target["url"], one.args) == (url, b'"${run:id}"')
    assert one.prepared == (None if changes_secret else (url, one.args))


def test_a_large_job_with_a_secret_is_prepared_before_it_is_due(
    cluster: MemoryCluster, assignments: list[Assignment], prepared_s: list[float]
) -> None:
    set_secret(cluster, "here")  # what the target writes
    [job_id] = create(cluster, 1, url="http://target/${secret:a}/200", args="x" * 5000)
    run_until(cluster, DUE_S + 1)
    assert len(prepared_s) == 1 and prepared_s[0] < DUE_S - 1
    assert [(one.target["url"], one.prepared[0]) for one in assignments] == [("http://target/here/200",) * 2]
    [run] = cluster.read(lambda view: view.runs_of_job(job_id).items)
    assert run.attempts[0].log_bytes == len("***")


@pytest.mark.parametrize(("before", "after"), [("first", "second"), (None, "second"), ("first", None)])
def test_a_secret_that_changes_after_preparation_takes_effect(
    cluster: MemoryCluster, assignments: list[Assignment], before: str | None, after: str | None
) -> None:
    if before is not None:
        set_secret(cluster, before)
    [job_id] = create(cluster, 1, url="http://target/${secret:a}/200", max_retries=0)
    run_until(cluster, DUE_S - 0.5)
    if after is None:
        cluster.call(lambda service: service.secrets.delete("a", force=True))
    else:
        set_secret(cluster, after)
    run_until(cluster, DUE_S + 1)
    [run] = cluster.read(lambda view: view.runs_of_job(job_id).items)
    expected = [] if after is None else [("http://target/second/200", None)]
    assert [(one.target["url"], one.prepared) for one in assignments] == expected
    assert run.state is (RunState.DEAD if after is None else RunState.SUCCEEDED)


def test_jobs_that_share_a_prepared_target_need_their_own_teams_grant(
    cluster: MemoryCluster, assignments: list[Assignment], prepared_s: list[float]
) -> None:
    granted = create(cluster, 6, team="a")
    create(cluster, 6, team="b", max_retries=0)
    run_until(cluster, DUE_S - 0.5)
    assert len(prepared_s) == 12
    cluster.call(lambda service: service.teams.put("b", TeamRequest(target_types=("noop",))))
    run_until(cluster, DUE_S + 2)
    assert sorted(one.job_id for one in assignments) == sorted(granted)


def test_a_secret_leaves_memory_after_its_last_use(cluster: MemoryCluster) -> None:
    set_secret(cluster, "short-lived")
    create(cluster, 1, url="http://target/${secret:a}/200")
    run_until(cluster, DUE_S + 1)
    value = weakref.ref(SecretValue.of("short-lived"))
    assert value() is not None
    cluster.run(shared_targets.KEPT_MS / 1000 + 6)
    assert value() is None


def test_claims_beyond_the_memory_limit_are_built_when_they_are_due(
    cluster: MemoryCluster, prepared_s: list[float], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(prefetch, "PREFETCHED_BYTES_MAX", 1)
    create(cluster, 30)
    run_until(cluster, DUE_S + 5)
    assert (sum(at_s < DUE_S - 1 for at_s in prepared_s), len(prepared_s), succeeded(cluster)) == (3, 30, 30)


def test_single_ticks_get_no_warm_up(
    cluster: MemoryCluster, warm_ups: list[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Slots, "team_max", lambda *_: 10)
    create(cluster, 7)
    run_until(cluster, DUE_S + 0.5)
    assert cluster.attempts and not warm_ups


def test_the_executor_learns_of_the_first_attempts_of_a_burst(
    cluster: MemoryCluster, warm_ups: list[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Slots, "team_max", lambda *_: 10)
    create(cluster, 60)
    urgent = JobRequest(name="urgent", run_at=RUN_AT, priority=9, target=HttpTarget(url="http://target/100"))
    run_until(cluster, DUE_S - 3)
    assert [(calls[0][0], len(calls), round(in_s, 1)) for calls, in_s in warm_ups] == [("default", 10, 3.7)] * 3
    cluster.call(lambda service: service.jobs.create(urgent))
    run_until(cluster, DUE_S + 1)
    [(calls, _)] = warm_ups[3:]
    assert [url for _, (url, _), _ in calls] == ["http://target/100"] + ["http://target/200"] * 9


def test_the_executor_learns_which_attempts_tolerate_a_loss(
    cluster: MemoryCluster, warm_ups: list[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Slots, "team_max", lambda *_: 100)
    monkeypatch.setattr(prefetch, "WARM_UP_CLAIMS_MIN", 1)
    create(cluster, 30)
    last = JobRequest(name="last", run_at=RUN_AT, max_retries=0, target=HttpTarget(url="http://target/100"))
    cluster.call(lambda service: service.jobs.create(last))
    run_until(cluster, DUE_S)
    found = {(url[-3:], tolerates_loss) for calls, _ in warm_ups for _, (url, _), tolerates_loss in calls}
    assert found == {("100", False), ("200", True)}


def test_every_destination_of_a_burst_is_warmed_up(
    cluster: MemoryCluster, warm_ups: list[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Slots, "team_max", lambda *_: 100)
    monkeypatch.setattr(prefetch, "WARM_UP_CLAIMS_MIN", 1)
    urls = [f"http://target-{number}/200" for number in range(12)]
    for url in urls:
        job = JobRequest(name=f"job-{urls.index(url)}", run_at=RUN_AT, target=HttpTarget(url=url))
        cluster.call(lambda service, job=job: service.jobs.create(job))
    run_until(cluster, DUE_S - 3)
    assert {url for calls, _ in warm_ups for _, (url, _), _ in calls} == set(urls)
