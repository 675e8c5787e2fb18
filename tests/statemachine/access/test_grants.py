"""The replicated authentication flag and per-team target type grants."""

import pytest
from msgspec.structs import replace

from statemachine.access.grants import denied_field
from statemachine.model.records import ANONYMOUS, AttemptOutcome, Team
from statemachine.model.targets import (
    CommandTarget,
    ContainerTarget,
    HttpTarget,
    KubernetesTarget,
    NoopTarget,
    TargetType,
)
from statemachine.protocol import commands as c
from statemachine.protocol.codec import encode_command
from tests.support.statemachine.driver import NOW_MS, Driver, a_job, open_session, put_job

COMMAND = CommandTarget(argv=("cat", "secret"))
TARGETS = {
    "noop": NoopTarget(),
    "http": HttpTarget(url="http://a.example/"),
    "container": ContainerTarget(image="busybox"),
    "command": COMMAND,
}


def require_tokens(driver: Driver) -> None:
    driver.apply(replace(open_session("n2", 1, slots=0, ahead=0), requires_tokens=True))


def grant(driver: Driver, *types: TargetType) -> None:
    assert driver.apply(c.PutTeam(now_ms=NOW_MS, team=Team(team="t", target_types=types))).reply.code == "ok"


def allowed(driver: Driver, team: str = "t") -> set[str]:
    with driver.read_view() as view:
        return {name for name, target in TARGETS.items() if not view.missing_grant(a_job(team=team, target=target))}


def test_a_restart_without_the_flag_keeps_authentication_on(driver: Driver) -> None:
    require_tokens(driver)
    driver.open("n2", 2)
    with driver.read_view() as view:
        assert view.requires_tokens()


def test_an_anonymous_write_from_a_lagging_node_is_rejected(owned: Driver) -> None:
    def create(job_id: str) -> str:
        command = encode_command(put_job(job_id))
        return owned.apply(
            c.Audited(now_ms=NOW_MS, caller_id=ANONYMOUS, caller="", address="", command=command)
        ).reply.code

    assert create("A") == "ok"
    require_tokens(owned)
    assert create("B") == "token_required"
    assert len(owned.table("jobs")) == 1


def test_defaults_and_grants(driver: Driver) -> None:
    assert allowed(driver) == set(TARGETS)
    grant(driver, "container")
    assert allowed(driver) == {"noop", "container"}
    require_tokens(driver)
    assert allowed(driver) == {"noop", "container"}
    assert allowed(driver, "other") == {"noop", "http"}


@pytest.mark.parametrize("operation", ["create", "update", "resume", "run", "backfill", "redrive"])
def test_every_write_needs_the_grant(owned: Driver, operation: str) -> None:
    owned.put("A", target=COMMAND, max_retries=0, first_due_ms=None)
    run_id = owned.apply(c.RunNow(now_ms=NOW_MS, job_id="A", nonce="x")).reply.run_id
    owned.apply(
        c.Finish(
            now_ms=NOW_MS, run_id=run_id, token=1, outcome=AttemptOutcome.FAILED, started_ms=NOW_MS, finished_ms=NOW_MS
        )
    )
    require_tokens(owned)
    assert owned.apply(c.PauseJob(now_ms=NOW_MS, job_id="A")).reply.code == "ok"
    command = {
        "create": put_job("B", target=COMMAND),
        "update": put_job("A", version=3, target=COMMAND),
        "resume": c.ResumeJob(now_ms=NOW_MS, job_id="A", expected_version=2, first_due_ms=None),
        "run": c.RunNow(now_ms=NOW_MS, job_id="A", nonce="y", args=b"1"),
        "backfill": c.StartBackfill(now_ms=NOW_MS, backfill_id="b", job_id="A", from_ms=0, to_ms=1000),
        "redrive": c.Redrive(now_ms=NOW_MS, run_id=run_id),
    }[operation]
    assert owned.apply(command).reply.code == "target_not_granted"
    grant(owned, "command")
    assert owned.apply(command).reply.code == "ok"


def test_kubernetes_needs_a_grant_for_the_namespace(driver: Driver) -> None:
    def namespaces(*granted: str, is_set: bool = True) -> set[str]:
        team = Team(team="t", target_types=("kubernetes",), namespaces=granted if is_set else None)
        assert driver.apply(c.PutTeam(now_ms=NOW_MS, team=team)).reply.code == "ok"
        jobs = {name: a_job(team="t", target=KubernetesTarget(namespace=name, job_template={})) for name in "ab"}
        with driver.read_view() as view:
            return {name for name, job in jobs.items() if not view.missing_grant(job)}

    assert namespaces(is_set=False) == {"a", "b"}
    assert namespaces("a") == {"a"}
    require_tokens(driver)
    assert namespaces(is_set=False) == set()
    assert namespaces("*") == {"a", "b"}


def test_denial_names_its_field(driver: Driver) -> None:
    driver.apply(c.PutTeam(now_ms=NOW_MS, team=Team(team="t", target_types=("kubernetes",), namespaces=())))
    targets = COMMAND, KubernetesTarget(namespace="a", job_template={})
    denials = [driver.apply(put_job("A", team="t", target=target)).reply.detail for target in targets]
    assert [denied_field(denial) for denial in denials] == ["target.type", "target.namespace"]


def test_each_job_of_a_batch_needs_its_own_namespace(driver: Driver) -> None:
    driver.apply(c.PutTeam(now_ms=NOW_MS, team=Team(team="t", target_types=("kubernetes",), namespaces=("a",))))
    targets = {name: KubernetesTarget(namespace=name.lower(), job_template={}) for name in "AB"}
    creates = tuple(put_job(name, team="t", target=target) for name, target in targets.items())
    replies = driver.apply(c.CreateJobs(now_ms=NOW_MS, creates=creates)).reply.replies
    assert [reply.code for reply in replies] == ["ok", "target_not_granted"]


@pytest.mark.parametrize(("version", "advice"), [(7, "--namespaces shop,default`"), (8, "--namespaces +default`")])
def test_the_advice_for_a_missing_namespace(tmp_path, version, advice):
    driver = Driver(tmp_path, version)
    driver.apply(c.PutTeam(now_ms=NOW_MS, team=Team(team="t", namespaces=("shop",))))
    with driver.read_view() as view:
        job = a_job(team="t", target=KubernetesTarget(namespace="default", job_template=b"{}"))
        assert view.missing_grant(job).endswith(advice)
