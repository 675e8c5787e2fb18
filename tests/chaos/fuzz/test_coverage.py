"""The fuzzer's first seeds pass, and use every job field, target option, kind of token and API operation.

Both sides are derived: the features from the product's declarations, and their use from what the cluster accepted.
"""

import re
from collections.abc import Iterator
from typing import Any, get_args

import msgspec
import pytest
from msgspec import inspect

from chaos.fuzz.boundaries import boundary_scenario
from chaos.fuzz.checks.access import ROUTES
from chaos.fuzz.generate import generate
from chaos.fuzz.model import Model, Token
from chaos.fuzz.runner import run_scenario
from chaos.fuzz.scenario import EPOCH_MS
from node.service.tokens import TokenRequest
from scripts.mutants.catalog import FUZZ
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import TokenRole

pytestmark = pytest.mark.slow

NOT_GENERATED = {
    "POST /v1/cluster:transfer": "needs Raft, which the fuzzer replaces; the live nemesis `transfer` sends it",
    "POST /v1/cluster/members": "needs Raft and another process; the live nemesis `members` sends it",
    "DELETE /v1/cluster/members": "needs Raft; the live nemesis `members` sends it",
    "DELETE /v1/cluster/alarms": "needs a replica that differs from the others, but the fuzzer's nodes share one",
    "POST /v1/cluster:accept-time": "moves cluster time away from the true time, by which every checker judges",
    "POST /v1/tokens:revoke": "the fuzzer's model has no token owners; test_token_owners.py sends it",
    "join token": "it admits another process, which the fuzzer lacks; the tests of `cluster join` use it",
    "join token of a team": "a join token has no team",
    "POST /v1/changes": "the fuzzer sends its dry run, which shares the code; routes/test_changes.py sends it",
    "job.first_tick_at": "the model's jobs have no tick before their creation; test_continued_jobs.py sends it",
    "GET /v1/workers:connect": "needs a WebSocket; the fuzzer's workers enter behind it, and live workers use it",
}
"""Features that never succeed in the fuzzer, and why. It still checks that they refuse the wrong tokens."""


def declared_fields(kind: inspect.Type, prefix: str) -> Iterator[tuple[str, Any]]:
    """Yield the path and default of every field of a struct and of the structs in it. A tag is part of the path."""
    if isinstance(kind, inspect.Metadata):
        yield from declared_fields(kind.type, prefix)
    elif isinstance(kind, inspect.UnionType):
        for one in kind.types:
            yield from declared_fields(one, prefix)
    elif isinstance(kind, inspect.StructType):
        if kind.tag is not None:
            yield (prefix := f"{prefix}.{kind.tag}"), None
        for field in kind.fields:
            default = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
            yield f"{prefix}.{field.encode_name}", list(default) if isinstance(default, tuple) else default
            yield from declared_fields(field.type, f"{prefix}.{field.encode_name}")


DEFAULTS = dict(declared_fields(inspect.type_info(JobRequest), "job"))
DEFAULTS |= declared_fields(inspect.type_info(TokenRequest), "token")
TOKEN_KINDS = {f"{role} token{scope}" for role in get_args(TokenRole) for scope in ("", " of a team")}
OPERATIONS = {f"{verb} {path}": re.compile(re.sub(r"\{\w+\}", "[^/:]+", f"{verb} {path}")) for verb, path, _ in ROUTES}
DECLARED = {*DEFAULTS, *TOKEN_KINDS, "completion token", *OPERATIONS}


def fields_set(value: Any, prefix: str) -> Iterator[str]:
    """Yield the paths of the fields that have a value other than their default."""
    if isinstance(value, dict):
        if "type" in value:
            yield (prefix := f"{prefix}.{value['type']}")
        for name, item in value.items():
            path = f"{prefix}.{name}"
            if path in DEFAULTS and (list(item) if isinstance(item, tuple) else item) not in (None, DEFAULTS[path]):
                yield path
                yield from fields_set(item, path)


def kind_of(token: Token) -> str:
    return f"{token.role} token{' of a team' if token.team else ''}"


def features_used(model: Model) -> Iterator[str]:
    """Yield the features of the requests that succeeded. Target options and workers count only with a call."""
    for token, verb, path, body, _, status, _ in model.exchanges:
        if status < 300:
            request = f"{verb} {path.partition('?')[0]}"
            yield kind_of(token)
            yield from (name for name, pattern in OPERATIONS.items() if pattern.fullmatch(request))
            if re.fullmatch(r"\w+ /v1/jobs(/\w+)?", request):
                yield from (name for name in fields_set(body, "job") if not name.startswith("job.target."))
            elif request.startswith("PUT /v1/jobs/fuzzed."):  # checks/tasks.py fails unless these run.
                yield from fields_set(body["target"], "job.target")
            elif request == "POST /v1/tokens":
                yield from fields_set(body, "token")
    for call in model.calls:
        yield from fields_set(call.assignment.target, "job.target")
        if call.node in model.workers:
            yield kind_of(model.workers[call.node])


def test_seed_passes() -> None:
    assert run_scenario(generate(0)) == [], "horae chaos fuzz --seed 0 --seeds 1"


@pytest.mark.long
def test_the_first_seeds_pass_and_use_every_feature() -> None:
    used: set[str] = set()
    for seed in range(FUZZ.seeds):
        model = Model()
        assert run_scenario(generate(seed), model) == [], f"horae chaos fuzz --seed {seed} --seeds 1"
        used.update(features_used(model))
    missing = sorted(DECLARED - used - NOT_GENERATED.keys())
    assert not missing, f"generate these in chaos/fuzz/, or give the reason in NOT_GENERATED: {missing}"
    assert NOT_GENERATED.keys() <= DECLARED - used, "a reason in NOT_GENERATED is out of date"


@pytest.mark.long
def test_the_cluster_accepts_every_step_of_the_boundary_scenario() -> None:
    """A job that is refused tests nothing, and no checker would notice."""
    steps = [step for step in boundary_scenario(0) if step.verb != "SWEEP"]
    model = Model()
    assert run_scenario(steps, model) == []
    last_ms = EPOCH_MS + 1000 * steps[-1].at_s
    writes = (one for one in model.exchanges if one.verb != "GET" and one.when.first_ms <= last_ms)
    assert [(one.path, one.response) for one in writes if one.status >= 400] == []


def test_a_new_nested_field_is_a_feature_until_it_is_set() -> None:
    inner = msgspec.defstruct("Inner", [("new", int, 0)])
    outer = msgspec.defstruct("Outer", [("inner", inner | None, None)])
    assert dict(declared_fields(inspect.type_info(outer), "job")) == {"job.inner": None, "job.inner.new": 0}
    assert set(fields_set({"notify": {"threshold": 1, "late_s": 2}}, "job")) == {"job.notify", "job.notify.late_s"}
