"""The check of next ticks, on an in-memory cluster in virtual time."""

from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from chaos.fuzz import invariants
from chaos.fuzz.api import Api
from node.base.clock import rfc3339, unix_ms
from node.cron import schedule, tzif, zones
from node.cron.schedule import instant_text
from node.leader import tick_check
from node.policy.excluded_days import excluded_days
from raftlog.base.load import Load
from statemachine.model.records import FINAL_STATES, Job, RunState
from statemachine.model.targets import HttpTarget
from statemachine.protocol import commands as c
from statemachine.protocol.codec import decode_reply, encode_command
from tests.support.marks import long_cases
from tests.support.node.jobs import job_request
from tests.support.node.memory_cluster import EPOCH_MS, NAMES, MemoryCluster, three_nodes

pytestmark = pytest.mark.slow

HOUR_S = 3600
YEAR_S = 365 * 24 * HOUR_S
VANCOUVER, OLD_RULES, NEW_RULES = "America/Vancouver", "America/Los_Angeles", "America/Phoenix"
"""Vancouver had UTC-8 in winter until tzdata 2025b, and has UTC-7 since. The tests start at 02:00 UTC in November."""


class Cluster(MemoryCluster):
    def create(self, name: str, **fields: Any) -> str:
        fields = {"schedule": None} | fields
        request = job_request(name, target=HttpTarget(url="http://target/5"), **fields)
        return self.wait_for(self.service.jobs.create(request)).job_id

    @property
    def service(self) -> Any:
        return self.serving[0].node.service

    def propose(self, command: c.Command) -> Any:
        return decode_reply(self.apply(self.serving[0], encode_command(command)))

    def set_clocks(self, offset_s: float) -> None:
        """Set all wall clocks to the true time plus an offset, and accept that."""
        for node in self.nodes.values():
            node.clock.offset_s = offset_s
        for _ in range(50):
            self.run(0.1)
            clock_ms, timekeeping = self.read(lambda view: (view.clock_ms(), view.timekeeping()))
            if abs(clock_ms - self.now_ms - offset_s * 1000) < 15_000:
                return
            if timekeeping.jump is not None:
                self.propose(c.AcceptClock(now_ms=clock_ms))
        raise AssertionError("the cluster did not follow the clocks")

    def wait_until(self, at_ms: int) -> None:
        """Skip to shortly before a time, and run until shortly after it."""
        self.set_clocks((at_ms - self.now_ms) / 1000 - 10)
        self.run(14)

    def ticks(self, job_id: str) -> list[int]:
        """Return the due times of the job's first attempts, in the order in which the target saw them."""
        return [unix_ms(one.due_at) for one in self.attempts if one.job_id == job_id and one.number == 1]

    def next_ms(self, job_id: str) -> int | None:
        return self.read(lambda view: view.first_unrecorded_ms(job_id))

    def health(self, job_id: str) -> str:
        return self.read(lambda view: view.job_health(view.job(job_id)))

    def restart(self, *names: str, tzdata: str) -> None:
        for name in names:
            self.nodes[name].tzdata = tzdata
            self.stop(name, 0.1)
            self.run(3)


@pytest.fixture
def cluster(tmp_path: Path, size: int) -> Iterator[Cluster]:
    with closing(Cluster(tmp_path, size=size)) as cluster:
        cluster.run(2)
        yield cluster
        invariants.check(cluster)
        page = None
        while page is None or page.next_cursor:
            page, _ = cluster.wait_for(cluster.service.verification.page(from_ms=0, cursor=page and page.next_cursor))
            assert page.unaccounted_ranges == []
        assert cluster.read(lambda view: view.counters().commands_failed) == 0
        assert max(Counter((one.run_id, one.number) for one in cluster.attempts).values(), default=1) == 1


def at(seconds: float) -> int:
    return EPOCH_MS + round(seconds * 1000)


def go_ahead_and_return(cluster: Cluster, ahead_s: int) -> None:
    cluster.set_clocks(ahead_s)
    cluster.run(6)
    cluster.set_clocks(0)


# A wrong time


@three_nodes
@pytest.mark.parametrize("ahead_s", [HOUR_S, *long_cases(90, YEAR_S)])
def test_frequent_jobs_resume_within_seconds_after_a_wrong_time(cluster: Cluster, ahead_s: int) -> None:
    variants: list[dict[str, Any]] = [
        {},
        {"overlap_policy": "allow"},
        {"misfire_policy": "run_once", "delivery": "at_most_once"},
        {"start_deadline_s": 5, "run_timeout_s": 600, "jitter_s": 1},
        {"all_nodes": True},
        {"max_runs": 1000},
    ]
    jobs = [cluster.create(f"j{number}", schedule="@every 2s", **fields) for number, fields in enumerate(variants)]
    cluster.run(3)
    go_ahead_and_return(cluster, ahead_s)
    returned_ms = cluster.now_ms
    cluster.run(12)
    for job_id in jobs:
        resumed = [tick_ms for tick_ms in cluster.ticks(job_id) if returned_ms < tick_ms < cluster.now_ms]
        assert resumed and min(resumed) < returned_ms + 6000
        runs = cluster.read(lambda view, job_id=job_id: view.runs_of_job(job_id, limit=200).items)
        assert not [run for run in runs if (run.until_ms or 0) > cluster.now_ms]
        assert not [run for run in runs if run.state not in FINAL_STATES and run.release_ms > cluster.now_ms + 10_000]


def test_ticks_run_once_when_the_wrong_time_comes_for_real(cluster: Cluster) -> None:
    job_id = cluster.create("frequent", schedule="@every 2s", overlap_policy="allow", misfire_grace_s=3)
    go_ahead_and_return(cluster, HOUR_S)
    early = [tick_ms for tick_ms in cluster.ticks(job_id) if tick_ms > at(600)]
    cluster.run(4)
    cluster.wait_until(early[0])
    cluster.run(20)
    ticks = Counter(tick_ms for tick_ms in cluster.ticks(job_id) if early[0] - 6000 <= tick_ms <= early[-1] + 12_000)
    assert ticks == Counter(range(early[0] - 6000, early[-1] + 12_001, 2000))


@three_nodes
def test_pruned_ticks_do_not_run_again_when_clocks_that_were_always_fast_are_corrected(cluster: Cluster) -> None:
    jobs = [cluster.create(f"j{every}", schedule=f"@every {every}s", keep_runs=1) for every in (4, 30)]
    cluster.run(158)
    assert cluster.read(lambda view: view.runs_of_job(jobs[1], limit=200).items[-1].due_ms) > at(30)
    cluster.set_clocks(-140)
    created = cluster.create("new", schedule="@every 2s")
    cluster.run(tick_check.REST_S + 15)
    assert [cluster.health(job_id) for job_id in (*jobs, created)] == ["late", "late", "healthy"]
    assert [max(Counter(cluster.ticks(job_id)).values()) for job_id in jobs] == [1, 1]


@pytest.mark.parametrize("is_caught_up", [True, False])
def test_job_whose_coming_ticks_already_ran_is_late_until_it_continues(cluster: Cluster, is_caught_up: bool) -> None:
    # With a long grace period, the ticks run at once and a later one is stored. Catching up is rewound instead.
    fields = {"misfire_policy": "catch_up"} if is_caught_up else {"misfire_grace_s": 600}
    jobs = [cluster.create(f"j{every}", schedule=f"@every {every}s", backoff_base_s=0, **fields) for every in (8, 150)]
    skipping = cluster.create("skipping", schedule="@every 4s", backoff_base_s=0, misfire_grace_s=3)
    go_ahead_and_return(cluster, 300)
    cluster.run(tick_check.REST_S + 2)
    assert [cluster.health(job_id) == "late" for job_id in (*jobs, skipping)] == [True, True, False]
    explanation, _ = cluster.wait_for(cluster.service.explanations.explain(jobs[0]))
    assert [one.code for one in explanation.findings if "already ran" in one.message] == ["wrong_next_tick"]
    assert cluster.wait_for(cluster.service.cluster.unrunnable_jobs()).wrong_next_ticks == 2
    last_ms = max(cluster.ticks(jobs[0]))
    cluster.wait_until(last_ms + 8000)
    assert max(cluster.ticks(jobs[0])) > last_ms
    assert "late" not in [cluster.health(job_id) for job_id in jobs]


def test_jobs_that_a_wrong_time_finished_run_at_their_real_time(cluster: Cluster) -> None:
    once = {"run_at": instant_text(at(30)), "misfire_policy": "skip"}
    skipped, deleted = cluster.create("skipped", **once), cluster.create("deleted", after_completion="delete", **once)
    passed = cluster.create("passed", run_at=instant_text(at(9)), misfire_policy="skip")
    ran = cluster.create("ran", run_at=instant_text(at(30)))
    ending = cluster.create("ending", schedule="@every 30s", ends_at=instant_text(at(45)))
    bounded = {"schedule": "@every 30s", "ends_at": instant_text(at(45)), "max_runs": 1, "after_completion": "delete"}
    unused, used = cluster.create("unused", **bounded), cluster.create("used", misfire_policy="run_once", **bounded)
    limited = cluster.create("limited", schedule="@every 5s", starts_at=instant_text(at(25)), max_runs=2)
    go_ahead_and_return(cluster, HOUR_S + 1)
    assert cluster.read(lambda view: view.job(deleted).deleted_ms) is not None
    assert [cluster.next_ms(job_id) for job_id in (skipped, passed, ran, ending)] == [None] * 4
    assert (cluster.ticks(ran), cluster.ticks(skipped)) == ([at(30)], [])
    cluster.run(42 - cluster.now_s)
    assert [cluster.ticks(job_id) for job_id in (skipped, deleted, ran, ending, unused, used)] == [[at(30)]] * 6
    assert cluster.ticks(passed) == [at(9)]
    assert len(cluster.ticks(limited)) == 2
    assert cluster.read(lambda view: view.job_stats(skipped).ticks_skipped) == 0


def test_changes_made_at_a_wrong_time_continue_from_the_real_time(cluster: Cluster) -> None:
    paused, resumed, edited = (cluster.create(name, schedule="@every 2s") for name in ("paused", "resumed", "edited"))
    cluster.wait_for(cluster.service.jobs.pause(resumed))
    cluster.set_clocks(HOUR_S)
    cluster.run(3)
    cluster.wait_for(cluster.service.jobs.pause(paused))
    cluster.wait_for(cluster.service.jobs.resume(resumed))
    request = job_request("edited", schedule="@every 3s", target=HttpTarget(url="http://target/5"))
    cluster.wait_for(cluster.service.jobs.update(edited, request))
    created = cluster.create("created", schedule="*/20 * * * *", tz="UTC")
    cluster.set_clocks(0)
    cluster.run(3)
    assert cluster.next_ms(created) == at(20 * 60)
    cluster.wait_for(cluster.service.jobs.resume(paused))
    since_ms = cluster.now_ms
    cluster.run(6)
    for job_id in (paused, resumed, edited):
        assert [tick_ms for tick_ms in cluster.ticks(job_id) if since_ms < tick_ms < cluster.now_ms]


def test_changes_made_before_the_correction_do_not_prevent_it(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    paused, edited = (cluster.create(name, schedule="@every 2s") for name in ("paused", "edited"))
    with monkeypatch.context() as patch:
        patch.setattr(tick_check.TickScan, "step", lambda *_: None)
        go_ahead_and_return(cluster, HOUR_S)
        cluster.run(2)
        cluster.wait_for(cluster.service.jobs.pause(paused))
        cluster.wait_for(cluster.service.jobs.resume(paused))
        request = job_request("edited", schedule="@every 3s", target=HttpTarget(url="http://target/5"))
        cluster.wait_for(cluster.service.jobs.update(edited, request))
    since_ms = cluster.now_ms
    cluster.run(8)
    for job_id in (paused, edited):
        assert [tick_ms for tick_ms in cluster.ticks(job_id) if since_ms < tick_ms < cluster.now_ms]


def test_frequent_job_does_not_wait_for_the_scan_of_all_jobs(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    for number in range(40):
        cluster.create(f"yearly{number}", schedule="0 0 1 7 *", tz="UTC")
    job_id = cluster.create("frequent", schedule="@every 2s")
    monkeypatch.setattr(tick_check, "PASS_ROWS_PER_STEP", 1)
    monkeypatch.setattr(tick_check, "PASS_SLEEP_S_MIN", 1.0)
    go_ahead_and_return(cluster, HOUR_S)
    cluster.run(4)
    assert cluster.next_ms(job_id) < cluster.now_ms + 10_000
    assert cluster.read(lambda view: view.tick_index().last_check().epoch) < 2


# New time zone rules


@pytest.fixture
def use_rules(monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """A function that gives Vancouver the rules of another zone."""
    read = tzif.zone_bytes

    def clear_caches() -> None:
        for cached in (zones._read_zone, zones.zone_info, schedule._compile_cached, excluded_days):
            cached.cache_clear()

    def use(rules: str) -> None:
        for module in (tzif, zones):
            monkeypatch.setattr(module, "zone_bytes", lambda name: read(rules if name == VANCOUVER else name))
        clear_caches()

    yield use
    clear_caches()


@three_nodes
@pytest.mark.parametrize(
    ("before", "after", "shift_s"), [(OLD_RULES, NEW_RULES, -HOUR_S), (NEW_RULES, OLD_RULES, HOUR_S)]
)
def test_next_ticks_follow_new_rules(cluster: Cluster, use_rules: Any, before: str, after: str, shift_s: int) -> None:
    use_rules(before)
    daily, paused = (cluster.create(name, schedule="30 16 * * *", tz=VANCOUVER) for name in ("daily", "paused"))
    local = cluster.create("local", run_at="2026-11-30T16:30:00", tz=VANCOUVER)
    starting = cluster.create("starting", schedule="@every 1m", starts_at="2026-12-09T10:00:00", tz=VANCOUVER)
    fixed = cluster.create("fixed", run_at="2026-12-05T16:30:00-08:00", tz=VANCOUVER)
    cluster.wait_for(cluster.service.jobs.pause(paused))
    old = {job_id: cluster.next_ms(job_id) for job_id in (daily, paused, local, starting, fixed)}
    use_rules(after)
    cluster.restart(*NAMES, tzdata="new")
    shifts = {job_id: (cluster.next_ms(job_id) - old_ms) // 1000 for job_id, old_ms in old.items()}
    assert shifts == dict.fromkeys(old, shift_s) | {fixed: 0}
    assert cluster.read(lambda view: view.job(daily).version) == 1
    assert cluster.health(daily) == "new"
    cluster.wait_for(cluster.service.jobs.resume(paused))
    for at_ms in sorted((old[daily], old[daily] + shift_s * 1000)):
        cluster.wait_until(at_ms)
    assert [cluster.ticks(job_id) for job_id in (daily, paused, local)] == [[old[daily] + shift_s * 1000]] * 3


@three_nodes
def test_tick_that_ran_at_its_old_time_does_not_run_at_its_new_time(cluster: Cluster, use_rules: Any) -> None:
    use_rules(NEW_RULES)
    job_id = cluster.create("daily", schedule="1 19 * * *", tz=VANCOUVER)
    cluster.wait_until(at(60))
    use_rules(OLD_RULES)
    cluster.restart(*NAMES, tzdata="new")
    assert (cluster.ticks(job_id), cluster.next_ms(job_id)) == ([at(60)], at(60 + 25 * HOUR_S))


@three_nodes
def test_tick_whose_new_time_has_passed_is_not_lost(cluster: Cluster, use_rules: Any) -> None:
    use_rules(OLD_RULES)
    skipping = cluster.create("skipping", schedule="5 19 * * *", tz=VANCOUVER, misfire_grace_s=60)
    running = cluster.create("running", schedule="5 19 * * *", tz=VANCOUVER, misfire_policy="run_once")
    cluster.wait_until(at(1200))
    use_rules(NEW_RULES)
    cluster.restart(*NAMES, tzdata="new")
    cluster.run(2)
    assert (cluster.ticks(running), cluster.health(skipping)) == ([at(300)], "late")
    cluster.wait_until(at(300 + HOUR_S))
    cluster.run(tick_check.REST_S)
    assert (cluster.ticks(running), cluster.ticks(skipping)) == ([at(300)], [at(300 + HOUR_S)])
    assert {cluster.next_ms(running), cluster.next_ms(skipping)} == {at(300 + 24 * HOUR_S)}
    assert cluster.read(lambda view: view.tick_index().wrong_next_ticks()) == 0


@pytest.mark.parametrize(
    ("changes", "schedule_text"),
    [
        (("edit", "rules"), "@every 1d"),
        (("rules", "edit"), "@every 1d"),
        (("edit", "rules", "edit"), "5 19 * * *"),
        (("pause", "rules", "resume"), "5 19 * * *"),
        (("rules", "pause", "resume"), "5 19 * * *"),
        (("rules", "new schedule"), "5 19 * * *"),
    ],
    ids=str,
)
def test_change_between_the_new_and_the_old_time_loses_no_tick(
    cluster: Cluster, use_rules: Any, changes: tuple[str, ...], schedule_text: str
) -> None:
    use_rules(OLD_RULES)
    fields = {"schedule": schedule_text, "starts_at": "2020-07-01T19:05:00", "tz": VANCOUVER, "misfire_grace_s": 5}
    job_id = cluster.create("digest", **fields)
    cluster.wait_until(at(1200))
    for number, change in enumerate(changes):
        api, path = Api(cluster.service, "n1"), f"/v1/jobs/{job_id}"
        if change == "rules":
            use_rules(NEW_RULES)
            cluster.restart("n1", tzdata="new")
            cluster.run(4)
        elif change in ("pause", "resume"):
            assert cluster.wait_for(api.request("POST", f"{path}:{change}", None, {})).ok
        else:
            patch = {"description": f"edit {number}"} if change == "edit" else {"schedule": "0 12 * * *"}
            assert cluster.wait_for(api.request("PATCH", path, patch, {})).ok
    cluster.run(3)
    cluster.wait_until(at(300 + HOUR_S))
    runs = cluster.read(lambda view: view.runs_of_job(job_id, limit=9).items)
    assert [run.due_ms for run in runs] in ([at(300)], [at(300 + HOUR_S)])
    assert cluster.next_ms(job_id) > at(12 * HOUR_S)


def test_edit_after_new_rules_does_not_repeat_the_tick_that_ran_at_its_old_time(
    cluster: Cluster, use_rules: Any
) -> None:
    use_rules(NEW_RULES)
    job_id = cluster.create("daily", schedule="1 19 * * *", tz=VANCOUVER)
    cluster.wait_until(at(60))
    use_rules(OLD_RULES)
    cluster.restart("n1", tzdata="new")
    cluster.run(4)
    edit = Api(cluster.service, "n1").request("PATCH", f"/v1/jobs/{job_id}", {"description": "new"}, {})
    assert cluster.wait_for(edit).body["next_run_at"] == rfc3339(at(60 + 25 * HOUR_S))


@three_nodes
def test_mixed_rules_are_reported_and_no_tick_runs_twice(cluster: Cluster, use_rules: Any) -> None:
    use_rules(NEW_RULES)
    soon = cluster.create("soon", schedule="1 19 * * *", tz=VANCOUVER)
    daily = cluster.create("daily", schedule="30 16 * * *", tz=VANCOUVER)
    old_ms = cluster.next_ms(daily)
    use_rules(OLD_RULES)
    cluster.restart("n1", tzdata="new")
    cluster.run(tick_check.REST_S)
    cluster.wait_until(at(60))
    assert (cluster.next_ms(daily), cluster.health(daily)) == (old_ms, "late")
    assert (cluster.ticks(soon), cluster.next_ms(soon)) == ([at(60)], at(60 + 25 * HOUR_S))
    explanation, _ = cluster.wait_for(cluster.service.explanations.explain(daily))
    assert [finding.code for finding in explanation.findings] == ["wrong_next_tick"]
    assert cluster.wait_for(cluster.service.cluster.unrunnable_jobs()).wrong_next_ticks == 2
    cluster.restart("n2", "n3", tzdata="new")
    assert (cluster.next_ms(daily), cluster.health(daily)) == (old_ms + HOUR_S * 1000, "new")


# The continuous check


def put_job(cluster: Cluster, like: str, job_id: str, **fields: Any) -> None:
    job: Job = replace(cluster.read(lambda view: view.job(like)), job_id=job_id, name=job_id, **fields)
    assert cluster.propose(c.PutJob(now_ms=cluster.now_ms, job=job)).code == "ok"


def test_wrong_next_ticks_are_corrected_or_reported(cluster: Cluster) -> None:
    good = cluster.create("good", schedule="0 * * * *", tz="UTC")
    wrong = {"TOOLATE": at(50 * HOUR_S), "NOTATICK": at(1234), "MISSING": None}
    for job_id, first_due_ms in wrong.items():
        put_job(cluster, good, job_id, first_due_ms=first_due_ms)
    put_job(cluster, good, "NOZONE", tz="Mars/Olympus")
    cluster.run(tick_check.REST_S + 2)
    assert [cluster.next_ms(job_id) for job_id in wrong] == [at(HOUR_S)] * 3
    assert cluster.health("NOZONE") == "late"
    metrics, _ = cluster.service.cluster.metrics_text()
    assert b"horae_jobs_wrong_next_tick 1.0" in metrics and b"horae_next_ticks_corrected_total 3.0" in metrics


def test_tick_that_is_due_soon_is_checked_before_the_other_jobs(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tick_check.TickScan, "_start", start_without_scan_of_jobs)
    cluster.restart("n1", tzdata="t")
    put_job(cluster, cluster.create("good", schedule="0 3 * * *", tz="UTC"), "Z", first_due_ms=at(4 * HOUR_S + 5))
    cluster.run(tick_check.REST_S + 2)
    assert cluster.next_ms("Z") == at(HOUR_S)


def start_without_scan_of_jobs(scan: tick_check.TickScan, *args: Any, start: Any = tick_check.TickScan._start) -> None:
    start(scan, *args)
    scan._cursors = [cursor for cursor in scan._cursors if cursor.table != "jobs"]


def test_check_proposes_nothing_while_all_is_well(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    variants: list[dict[str, Any]] = [
        {"schedule": "@every 1s", "jitter_s": 3},
        {"schedule": "@every 2s", "tz": VANCOUVER, "max_runs": 2},
        {"schedule": "H H * * *", "tz": VANCOUVER},
        {"schedule": "@every 2s", "ends_at": instant_text(at(8)), "keep_runs": 1},
        {"run_at": instant_text(at(5))},
    ]
    jobs = [cluster.create(f"j{number}", **fields) for number, fields in enumerate(variants)]
    monkeypatch.setattr(tick_check, "REST_S", 0.0)
    proposed: list[c.Reschedule] = []
    monkeypatch.setattr(tick_check.TickScan, "on_result", lambda _, command, codes: proposed.append(command))
    for change in (cluster.service.jobs.pause, cluster.service.jobs.resume):
        cluster.run(4)
        for job_id in jobs:
            cluster.wait_for(change(job_id))
    cluster.run(6)
    assert not [command for command in proposed if command.items]
    assert cluster.read(lambda view: view.runs_of_job(jobs[0], [RunState.SUCCEEDED]).items)


def test_a_new_cluster_records_its_basis_without_a_full_pass(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "node.leader.tick_check")
    with closing(MemoryCluster(tmp_path)) as new:
        new.run(3)
        assert new.read(lambda view: view.tick_index().last_check()) is not None
    assert [record for record in caplog.records if record.name == "node.leader.tick_check"] == []


def test_the_check_rests_under_lag_but_not_for_ever(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    steps = []
    monkeypatch.setattr(tick_check.TickScan, "step", lambda _, now_ms, *rest: steps.append(now_ms))
    monkeypatch.setattr(type(cluster.serving[0]), "load", Load(commit_s=1.0))
    cluster.run(20)
    assert 2 <= len(steps) <= 4
