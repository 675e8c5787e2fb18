"""Parse the commands of transcripts, and format replies, events and records.

    open_session node=n1 incarnation=1 slots=2 ahead=1
    put_job A team=t first_due_ms=5000         a job id, then fields of Job or PutJob
    fire n1 A@5000:5000>6000                   the owner, then JOB@EXPECTED:STEP,...>NEXT for each item
    finish A@5000 token=1 outcome=succeeded    A@5000 is job A's run due at 5000; A@5000-mx is a manual run
    cancel_run A@5000/n2                       the node run of A@5000 on n2

A STEP is DUE or DUE/RELEASE, followed by "!" for a catch-up run, or FROM-UNTIL*COUNT!REASON for a skipped range.
Lists are written as `a,b` and maps as `key:value,key:value`. A target is `noop`, `http`, `other_http` or
`kubernetes:NAMESPACE`.
"""

import re
from itertools import groupby
from typing import Any, get_args

import msgspec

from statemachine.model.groups import GroupSpec
from statemachine.model.job_spec import JobSource, Notify
from statemachine.model.records import AttemptLease, AttemptOutcome, Calendar, Job, Team
from statemachine.model.targets import HttpTarget, KubernetesTarget, NoopTarget, Target, TaskTarget
from statemachine.model.timekeeping import ClockJump
from statemachine.protocol import commands as c
from statemachine.store.keys import node_run_id, parent_id_of, parse_run_id
from tests.support.statemachine.workers import open_worker, worker_token

COMMANDS = {command.__struct_config__.tag: command for command in get_args(c.AnyCommand)}
RUN_ID = re.compile(r"\b([0-9a-f]{12})-(\w+(-\w+)?)")
SHORT_RUN_ID = re.compile(r"(\w+)@(\d+)(-\w+)?(?:/(\w+))?")
NODES = ("n1", "n2", "n3", "n4", "w1", "w2")
"""The nodes whose node runs are shown by name. The id of a node run has only a digest of the name."""
LIST_FIELDS = ("exclude_calendars", "notify", "notify_to", "target_types", "namespaces")
MAP_FIELDS = ("tags", "run_on")


# Parsing


def parse_command(line: str, now_ms: int) -> c.Command:
    tag, *words = line.split()
    names = [word for word in words if "=" not in word]
    fields = {key: _field(key, text) for key, text in (word.split("=", 1) for word in words if "=" in word)}
    return _PARSERS.get(tag, _plain)(tag, names, {"now_ms": now_ms} | fields)


def long_run_id(short: str) -> str:
    """Expand a short run id such as A@5000. Other text is returned unchanged."""
    match = SHORT_RUN_ID.fullmatch(short)
    if match is None:
        return short
    job_id, due_ms, suffix, node = match.groups()
    run_id = f"{int(due_ms):012x}-{job_id}{suffix or ''}"
    return run_id if node is None else node_run_id(run_id, node)


def _field(key: str, text: str) -> Any:
    if key in MAP_FIELDS:
        return dict(pair.split(":") for pair in text.split(","))
    return tuple(text.split(",")) if key in LIST_FIELDS else _value(text)


def _value(text: str) -> Any:
    if text in ("none", "true", "false"):
        return {"none": None, "true": True, "false": False}[text]
    return int(text) if re.fullmatch(r"-?\d+", text) else text


def _plain(tag: str, names: list[str], fields: dict[str, Any]) -> c.Command:
    """Build a command whose positional word, if any, is the id that it acts on."""
    kind = COMMANDS[tag]
    for name in names:
        about = next(field for field in ("backfill_id", "name", "run_id", "job_id") if field in kind.__struct_fields__)
        fields[about] = long_run_id(name)
    return kind(**(_DEFAULTS.get(tag, {}) | fields))


def _finish(tag: str, names: list[str], fields: dict[str, Any]) -> c.Command:
    now_ms = fields["now_ms"]
    fields["outcome"] = AttemptOutcome(fields["outcome"])
    return _plain(tag, names, {"started_ms": now_ms, "finished_ms": now_ms} | fields)


def _start(tag: str, names: list[str], fields: dict[str, Any]) -> c.Command:
    if "lease" in fields:
        fields["lease"] = AttemptLease(length_ms=fields["lease"], remote=fields.pop("remote", None))
    return _plain(tag, names, {"started_ms": fields["now_ms"]} | fields)


def _expire_leases(tag: str, names: list[str], fields: dict[str, Any]) -> c.Command:
    return c.ExpireLeases(run_ids=tuple(map(long_run_id, names)), **fields)


def _complete(tag: str, names: list[str], fields: dict[str, Any]) -> c.Command:
    return _plain(tag, names, fields | {"outcome": AttemptOutcome(fields["outcome"])})


def _set_clock(tag: str, names: list[str], fields: dict[str, Any]) -> c.Command:
    """`set_clock n2 jump=60000`: the members that have learned the time, and the offset of a jump that begins now."""
    if "jump" in fields:
        fields["jump"] = ClockJump(offset_ms=fields["jump"], since_ms=fields["now_ms"], accept_ms=fields["now_ms"] + 1)
    return c.SetClock(synced=tuple(names), **fields)


def _put_job(tag: str, names: list[str], fields: dict[str, Any]) -> c.Command:
    own_names = ("now_ms", "idempotency_key", "expected_version", "runs_used")
    own = {name: fields.pop(name) for name in own_names if name in fields}
    digest = str(fields.pop("body", "")).encode()
    if "notify" in fields:
        to = fields.pop("notify_to", ())
        times = {name: float(fields.pop(name)) for name in ("late_s", "overdue_s") if name in fields}
        fields["notify"] = Notify(on=fields["notify"], to=to, url="" if to else "http://u", **times)
    if "source" in fields:
        fields["source"] = JobSource(name=fields["source"], keys=("k",))
    target = _target(fields.pop("target", "noop"))
    usual = {"name": names[0].lower(), "team": "t", "created_ms": own["now_ms"], "updated_ms": own["now_ms"]}
    job = Job(job_id=names[0], target=target, **(usual | fields))
    return c.PutJob(job=job, body_digest=digest, **({"expected_version": job.version - 1} | own))


def _target(text: str) -> Target:
    kind, _, namespace = text.partition(":")
    if kind == "task":
        return TaskTarget(application="shop", task=namespace)
    if kind == "kubernetes":
        return KubernetesTarget(namespace=namespace, job_template={"spec": {}})
    return {"noop": NoopTarget(), "http": HttpTarget(url="http://a"), "other_http": HttpTarget(url="http://b")}[kind]


def _poll_tasks(tag: str, names: list[str], fields: dict[str, Any]) -> c.Command:
    """`poll_tasks A@1000:1:failed`: the results, each with its token and outcome."""
    parts = (name.split(":") for name in names)
    results = tuple(c.TaskResult(run_id=long_run_id(run), token=int(token), outcome=end) for run, token, end in parts)
    return c.PollTasks(team="t", application="shop", tasks=("a",), results=results, **fields)


def _register_release(tag: str, names: list[str], fields: dict[str, Any]) -> c.Command:
    """`register_release a:2`: the tasks and their limits."""
    tasks = {task: _value(limit) for task, limit in (name.split(":") for name in names)}
    return c.RegisterRelease(team="t", application="shop", tasks=tasks, **fields)


def _put_team(tag: str, names: list[str], fields: dict[str, Any]) -> c.Command:
    own = {name: fields.pop(name) for name in ("now_ms", "expected_version") if name in fields}
    return c.PutTeam(team=Team(team=names[0], **fields), **own)


def _put_group(tag: str, names: list[str], fields: dict[str, Any]) -> c.Command:
    own = {name: fields.pop(name) for name in ("now_ms", "expected_version") if name in fields}
    return c.PutGroup(team="t", name=names[0], spec=GroupSpec(**fields), **own)


def _delete_team(tag: str, names: list[str], fields: dict[str, Any]) -> c.Command:
    return c.DeleteTeam(team=names[0], **fields)


def _fire(tag: str, names: list[str], fields: dict[str, Any]) -> c.Command:
    common = {"version": fields.get("version", 1), "epoch": fields.get("epoch", 1)}
    return c.Fire(now_ms=fields["now_ms"], node=names[0], items=tuple(_item(name, common) for name in names[1:]))


def _with_skip_and_body(tag: str, names: list[str], fields: dict[str, Any]) -> c.Command:
    """Build a command that may have `skip`, written as a Fire step, and `body`, as in put_job."""
    if "skip" in fields:
        fields["skip"] = _fire_skip(fields["skip"])
    if "body" in fields:
        fields["body_digest"] = str(fields.pop("body")).encode()
    return _plain(tag, names, fields)


def _put_calendar(tag: str, names: list[str], fields: dict[str, Any]) -> c.Command:
    """`put_calendar x days=3,5-9`"""
    own = {name: fields.pop(name) for name in ("now_ms", "expected_version") if name in fields}
    days = [str(text).partition("-") for text in str(fields.pop("days", "")).split(",") if text]
    spans = tuple((int(first), int(last or first)) for first, _, last in days)
    return c.PutCalendar(calendar=Calendar(name=names[0], spans=spans, **fields), **own)


def _step_backfill(tag: str, names: list[str], fields: dict[str, Any]) -> c.Command:
    """`step_backfill b ... due_ms=5000,6000`. Omit `expected_ms` if no ticks remain."""
    due_ms = tuple(int(text) for text in str(fields.pop("due_ms", "")).split(",") if text)
    return _plain(tag, names, {"expected_ms": None, "due_ms": due_ms} | fields)


def _item(text: str, common: dict[str, int]) -> c.FireItem:
    match = re.fullmatch(r"(\w+)@(\d+):(.*)>(\w+)", text)
    assert match, text
    job_id, expected_ms, steps, next_ms = match.groups()
    skips = [step for step in steps.split(",") if "!" in step and not step.endswith("!")]
    runs = [step for step in steps.split(",") if step and step not in skips]
    return c.FireItem(
        job_id=job_id,
        expected_ms=int(expected_ms),
        runs=tuple(_fire_run(step) for step in runs),
        skips=tuple(_fire_skip(step) for step in skips),
        next_ms=_value(next_ms),
        **common,
    )


def _fire_run(step: str) -> c.FireRun:
    due_ms, _, release_ms = step.removesuffix("!").partition("/")
    return c.FireRun(due_ms=int(due_ms), release_ms=int(release_ms or due_ms), catch_up=step.endswith("!"))


def _fire_skip(step: str) -> c.FireSkip:
    """FROM-UNTIL*COUNT[/RECORDED][+OFFSET]!REASON"""
    match = re.fullmatch(r"(\d+)-(\d+)\*(\d+)(?:/(\d+))?(?:\+(\d+))?!(.+)", step)
    assert match, step
    from_ms, until_ms, count, recorded, offset_ms, reason = match.groups("0")
    return c.FireSkip(
        from_ms=int(from_ms),
        until_ms=int(until_ms),
        count=int(count),
        recorded=int(recorded),
        offset_ms=int(offset_ms),
        reason=reason,
    )


def _reschedule(tag: str, names: list[str], fields: dict[str, Any]) -> c.Command:
    """`reschedule A rewind A@5000 stored_ms=9000 next_ms=5000`: a job, an action and the misdated runs."""
    now_ms, (job_id, action, *run_ids) = fields.pop("now_ms"), names
    if "skip" in fields:
        fields["skip"] = _fire_skip(fields["skip"])
    if "run_at_ms" in fields:
        fields["times"] = c.JobTimes(run_at_ms=fields.pop("run_at_ms"), starts_at_ms=None, ends_at_ms=None)
    fields = {"version": 1, "job_id": job_id, "action": action, "run_ids": tuple(map(long_run_id, run_ids))} | fields
    return c.Reschedule(now_ms=now_ms, items=(c.RescheduleItem(**fields),))


def _assign_buckets(tag: str, names: list[str], fields: dict[str, Any]) -> c.Command:
    """`assign_buckets 0-1023/0=n1`: a bucket range, the expected epoch, and the new owner or `none`."""
    moves = []
    for key, node in fields.items():
        match = re.fullmatch(r"(\d+)(?:-(\d+))?/(\d+)", key)
        if match:
            first, last, epoch = int(match[1]), int(match[2] or match[1]), int(match[3])
            moves += [c.BucketMove(bucket=b, expected_epoch=epoch, node=node) for b in range(first, last + 1)]
    return c.AssignBuckets(now_ms=fields["now_ms"], moves=tuple(moves))


_DEFAULTS: dict[str, dict[str, Any]] = {
    "open_session": {"slots": 2, "ahead": 2, "http": "h", "raft": "r", "version": "v", "tzdata": "z"},
    "expire_session": {"renewal": 0},
}
_PARSERS = {
    "put_job": _put_job,
    "set_clock": _set_clock,
    "poll_tasks": _poll_tasks,
    "register_release": _register_release,
    "put_team": _put_team,
    "put_group": _put_group,
    "delete_team": _delete_team,
    "put_calendar": _put_calendar,
    "start_backfill": _with_skip_and_body,
    "step_backfill": _step_backfill,
    "pause_job": _with_skip_and_body,
    "resume_job": _with_skip_and_body,
    "fire": _fire,
    "reschedule": _reschedule,
    "finish": _finish,
    "finish_failed": _finish,
    "finish_unsent": _finish,
    "start": _start,
    "expire_leases": _expire_leases,
    "detach": _start,
    "complete": _complete,
    "assign_buckets": _assign_buckets,
    "worker_token": lambda tag, names, fields: worker_token(*names, **fields),
    "login_token": lambda tag, names, fields: worker_token(*names, role="viewer", roles={"t": "editor"}, **fields),
    "join_token": lambda tag, names, fields: worker_token(*names, role="join", **fields),
    "open_worker": lambda tag, names, fields: open_worker(*names, **fields),
}


# Formatting


def format_reply(reply: c.Reply) -> str:
    return " ".join([reply.code, *_fields(reply, skip=("code",))])


def format_event(topic: str, event: c.AnyEvent) -> str:
    return " ".join(
        [
            f"{topic}:",
            str(event.__struct_config__.tag),
            *_fields(
                event, skip=("job_version", "attempts_max", "team", "wall_ms", "retries", "losses", "has_started")
            ),
        ]
    )


def format_record(record: msgspec.Struct, *names: str) -> str:
    """Format the fields that differ from their defaults, restricted to `names` if any are given."""
    fields = _fields(record, skip=())
    return " ".join(field for field in fields if not names or field.split("=")[0] in names)


def _fields(value: msgspec.Struct, skip: tuple[str, ...]) -> list[str]:
    shown = []
    for field in msgspec.structs.fields(value):
        content = getattr(value, field.name)
        if content not in (field.default, {}) and field.name not in skip:
            shown.append(f"{field.name}={format_value(content)}")
    return shown


def format_value(value: Any) -> str:
    if isinstance(value, tuple):
        return "[" + ", ".join(_grouped([format_value(item) for item in value])) + "]"
    if isinstance(value, msgspec.Struct):
        return "{" + format_record(value) + "}"
    if value is None:
        return "none"
    return RUN_ID.sub(_short_run_id, str(value))


def _grouped(texts: list[str]) -> list[str]:
    """Collapse equal neighbours into TEXT*COUNT."""
    counted = [(text, len(list(group))) for text, group in groupby(texts)]
    return [text if count == 1 else f"{text}*{count}" for text, count in counted]


def _short_run_id(match: re.Match[str]) -> str:
    key = parse_run_id(match[0])
    if key is None:
        return match[0]
    suffix = match[0].partition(key.job_id)[2]
    if suffix.startswith("-n"):
        parent_id = parent_id_of(match[0])
        [node] = [node for node in NODES if node_run_id(parent_id, node) == match[0]]
        return f"{format_value(parent_id)}/{node}"
    return f"{key.job_id}@{key.due_ms}{suffix}"
