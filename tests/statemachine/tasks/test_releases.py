"""The releases and the workers of an application."""

import pytest

from statemachine.jobs.completed import last_job_key
from statemachine.model.limits import DECLARATION_KEPT_MS, TEAM_APPLICATIONS_MAX
from statemachine.model.tasks import task_job_name
from statemachine.protocol import commands as c
from statemachine.protocol.codec import encode_command
from statemachine.tasks import applications
from tests.support.statemachine.driver import NOW_MS, fire, put_job, tick
from tests.support.statemachine.runs import set_team
from tests.support.statemachine.tasks import SHOP, Shop, task

DELETE = (c.DeleteJob(now_ms=NOW_MS, job_id="A", expected_version=1),)


def test_an_older_release_does_not_become_current_while_a_newer_one_lives(shop: Shop) -> None:
    def current_after(release: str, **fields: bool) -> str | None:
        shop.register(release, **fields)
        with shop.driver.read_view() as view:
            return view.task_index.application(SHOP).release

    shop.register("old")
    shop.register("new", changes=(put_job(target=task(), first_due_ms=None),))
    assert shop.register("new", changes=DELETE, expected_version=1).code == "version_conflict"
    shop.wait(80)
    shop.poll(release="new")
    shop.wait(80)
    shop.now_ms += 3_600_000  # Workers cannot poll during an outage of the cluster.
    shop.send(c.SetClock, epoch=0)
    assert current_after("old") == "new"
    shop.wait(30)
    assert [current_after("old"), current_after("new")] == ["old", "new"]
    assert [current_after("old", force=True), current_after("new")] == ["old", "old"]


def test_declared_tasks_add_up_to_a_limit(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(applications, "DECLARED_TASKS_MAX", 3)
    for release, names, dropped in (("1", "ab", ""), ("2", "cd", ""), ("3", "b", "d")):
        shop.register(release, tasks=dict.fromkeys(names), scheduled=tuple(names), dropped=tuple(dropped))
    with shop.driver.read_view() as view:
        assert {name: one.release for name, one in view.task_index.tasks(SHOP)} == {"b": "3", "c": "2"}
        assert view.task_index.undeclared_until_ms(shop.now_ms) == shop.now_ms - DECLARATION_KEPT_MS


@pytest.mark.parametrize(
    ("change", "code"),
    [
        (put_job("B", group="missing"), "unknown_group"),
        (put_job("B", name="taken"), "name_taken"),
        (put_job("B"), "jobs_limit"),
        (put_job("B", version=2), "unknown_job"),
        (c.DeleteJob(now_ms=NOW_MS, job_id="B"), "unknown_job"),
    ],
)
def test_a_rejected_schedule_changes_nothing(shop: Shop, change: c.Command, code: str) -> None:
    set_team(shop.driver, max_jobs=2)
    shop.register(changes=(put_job(target=task()), put_job("D", name="taken")))
    before = shop.driver.table("jobs"), shop.driver.table("applications")
    reply = shop.register("2", changes=(*DELETE, put_job("C"), change))
    assert (reply.code, reply.job_id) == (code, "B")
    assert (shop.driver.table("jobs"), shop.driver.table("applications")) == before
    assert shop.register("2", changes=(*DELETE, put_job("C"))).code == "ok"


def test_contradictory_changes_do_not_register_the_release(shop: Shop) -> None:
    shop.register(changes=(put_job(target=task()),))
    assert shop.register("2", changes=DELETE * 2).code == "unknown_job"
    with shop.driver.read_view() as view:
        assert view.task_index.application(SHOP).release == "1"


def test_a_team_has_a_limit_on_applications(shop: Shop) -> None:
    about = {"now_ms": NOW_MS, "team": "t", "application": "shop"}
    caller = {"caller_id": "1", "caller": "me", "address": ""}
    shop.send(c.Audited, command=encode_command(c.RegisterRelease(**about, release="1", tasks={"a": 1})), **caller)
    shop.poll()
    shop.driver.apply(*(shop.command(application=f"a{number}") for number in range(TEAM_APPLICATIONS_MAX - 1)))
    assert {shop.poll(application="more").code, shop.register(application="more").code} == {"applications_limit"}
    shop.send(c.Audited, command=encode_command(c.DeleteApplication(**about)), **caller)
    assert shop.poll(application="more").code == "ok"
    shop.put(team="u")
    with shop.driver.read_view() as view:
        assert list(view.task_index.names(None, b"t\0a98\0")) == [("t", "more"), ("u", "shop")]
        assert not list(view.task_index.tasks(SHOP))


def test_silent_workers_make_room_for_new_ones(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(applications, "APPLICATION_WORKERS_MAX", 20)
    shop.put()
    assert [shop.poll(worker=f"w{number:02}").code for number in range(21)][-2:] == ["ok", "workers_limit"]
    shop.wait(91)
    for number in range(18):
        shop.poll(worker=f"w{number:02}", tasks=("b",), is_leaving=number > 0)
    assert [shop.poll(worker="x").code for _ in range(2)][-1] == "ok"
    with shop.driver.read_view() as view:
        index = view.task_index
        assert [worker.name for worker in index.live_workers(SHOP, shop.now_ms)] == ["w00", "x"]
        assert [index.has_worker(SHOP + name, shop.now_ms) for name in (b"a\0", b"b\0", b"c\0")] == [True, True, False]
        assert index.worker(SHOP, "w19") is None


def test_the_last_completed_job_of_a_name_is_remembered(shop: Shop) -> None:
    for job_id in "AB":
        shop.put(job_id, name="key", first_due_ms=shop.now_ms, after_completion="delete")
        shop.driver.apply(fire(tick(shop.now_ms, job_id=job_id), now_ms=shop.now_ms))
        shop.report(*shop.take())
        shop.wait(1)
        with shop.driver.read_view() as view:
            assert view.idempotency_entry("t", last_job_key("key")).job_id == job_id
    assert len(shop.driver.table("idempotency")) == 1


def test_a_dotted_task_and_a_key_get_different_job_names() -> None:
    assert (task_job_name("shop", "a.b"), task_job_name("shop", "a", "b")) == ("shop.a:b", "shop.a.b")
