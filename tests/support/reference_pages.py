"""Generators for docs/jobs.md and docs/metrics.md."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from executor import validation
from executor.base import environment
from executor.http import signing
from executor.process import validation as admission_processes
from httpapi.openapi.document import described_routes, document
from node.interface import ARGS_BYTES_MAX, LABELS_MAX
from node.runlogs.archiver import ArchiveFigures
from node.runlogs.store import LogFigures
from node.telemetry.certificate_expiry import CertificateExpiry, CertificateFile
from node.telemetry.metrics import Metrics, StateGauges
from raftlog.base.interface import LogStatus, Role
from statemachine.model.limits import JOB_CALENDARS_MAX, RUN_ON_MAX
from statemachine.model.records import Counters
from tests.support.httpapi.backend import open_backend

GENERATED = "This page is generated from {source} by `make docs`.\n"
TARGETS = ("HttpTarget", "ContainerTarget", "CommandTarget")
CHECKED_ELSEWHERE: Mapping[str, str] = {
    "JobRequest.args": f"{ARGS_BYTES_MAX // 1024} KiB as JSON",
    "JobRequest.priority": "0 to 9",
    "JobRequest.exclude_calendars": f"{JOB_CALENDARS_MAX} names",
    "JobRequest.run_on": f"{RUN_ON_MAX} tags",
    "JobRequest.labels": f"{LABELS_MAX} labels",
    "HttpTarget.url": f"{validation.URL_CHARS_MAX} characters",
    "HttpTarget.headers": f"{validation.HEADERS_MAX}, of {validation.HEADER_VALUE_CHARS_MAX} characters",
    "HttpTarget.body": f"{validation.BODY_BYTES_MAX // 1024} KiB",
    "HttpTarget.heartbeat_s": f"{validation.HEARTBEAT_S_MIN:g} to {validation.HEARTBEAT_S_MAX:g}",
    "HttpTarget.signing_secret": f"{signing.PLAIN_CHARS_MIN} to {signing.PLAIN_CHARS_MAX} characters, "
    f"or whsec_ and {signing.KEY_BYTES_MIN} to {signing.KEY_BYTES_MAX} bytes as base64",
    "ContainerTarget.image": f"{admission_processes.IMAGE_CHARS_MAX} characters",
    "ContainerTarget.cpu": f"{admission_processes.CPU_MIN:g} to {admission_processes.CPU_MAX:,}",
    "ContainerTarget.memory_mb": f"{admission_processes.CONTAINER_MEMORY_MB_MIN} to "
    f"{admission_processes.MEMORY_MB_MAX:,}",
    "ContainerTarget.command": f"{admission_processes.ARGUMENTS_MAX} arguments, including `entrypoint`",
    "ContainerTarget.env": f"{environment.VARIABLES_MAX} variables",
    "CommandTarget.argv": f"1 to {admission_processes.ARGUMENTS_MAX} arguments",
    "CommandTarget.env": f"{environment.VARIABLES_MAX} variables",
    "CommandTarget.cwd": f"{admission_processes.PATH_CHARS_MAX} characters",
    "CommandTarget.memory_mb": f"{admission_processes.COMMAND_MEMORY_MB_MIN} to {admission_processes.MEMORY_MB_MAX:,}",
    "CommandTarget.cpu_s": f"1 to {admission_processes.CPU_S_MAX:,}",
    "CommandTarget.open_files": f"{admission_processes.OPEN_FILES_MIN} to {admission_processes.OPEN_FILES_MAX:,}",
}
"""Limits that the schema does not express, taken from the validators' constants."""


# --- jobs


def jobs_page() -> str:
    with open_backend() as backend:
        schemas = document(described_routes(backend.app()), version="")["components"]["schemas"]
    parts = [
        "# Job fields\n",
        GENERATED.format(source="the job schema"),
        "These fields define a job in `POST /v1/jobs`, batches, `horae job apply` and `horae job create -f`. "
        "Set exactly one of\n`schedule` and `run_at`. Unknown fields are rejected. For the flags of "
        "`horae job create`, see the [CLI reference](cli.md).\n",
        *_fields("JobRequest", schemas),
        "\n## target\n",
        'The `type` field selects a [target type](targets.md). `{"type": "noop"}` has no other fields.',
    ]
    for name in TARGETS:
        [tag] = schemas[name]["properties"]["type"]["enum"]
        parts += [f"\n### {tag}\n", *_fields(name, schemas, without=("type",))]
    parts += ["\n## notify\n", "Webhook settings for run events. See [Notifications](notifications.md).\n"]
    parts += _fields("Notify", schemas)
    return "\n".join(parts) + "\n"


def _fields(name: str, schemas: Mapping[str, Any], *, without: tuple[str, ...] = ()) -> Iterator[str]:
    schema = schemas[name]
    yield "| Field | Type | Default | Limits | Description |"
    yield "|---|---|---|---|---|"
    for field, member in schema["properties"].items():
        if field in without:
            continue
        default = "required" if field in schema.get("required", ()) else f"`{json.dumps(member.get('default'))}`"
        limits = CHECKED_ELSEWHERE.get(f"{name}.{field}") or _limits(member)
        yield row(f"`{field}`", _kind(member), default, limits, member["description"])


def _kind(schema: Mapping[str, Any]) -> str:
    """Describe a field's type. Null is omitted, because the default column shows it."""
    if "anyOf" in schema:
        kinds = [_kind(one) for one in schema["anyOf"]]
        return " or ".join(dict.fromkeys(kind for kind in kinds if kind != "null")).replace("target or ", "")
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        return f"[{'target' if name.endswith('Target') else 'notify'}](#{'notify' if name == 'Notify' else 'target'})"
    if "enum" in schema:
        return ", ".join(f"`{value}`" for value in schema["enum"] if value is not None)
    if schema.get("type") == "array":
        items = schema.get("items", {})
        return f"list of {_kind(items)}" if items else "list"
    if schema.get("type") == "object":
        return "object of strings" if schema.get("additionalProperties", {}) == {"type": "string"} else "object"
    return str(schema.get("type", "any JSON"))


def _limits(schema: Mapping[str, Any]) -> str:
    if "exclusiveMinimum" in schema:
        return f"above {schema['exclusiveMinimum']:g}, at most {schema['maximum']:,g}"
    if "minimum" in schema:
        return f"{schema['minimum']:g} to {schema['maximum']:,.12g}"
    if "maxLength" in schema:
        return f"{schema.get('minLength', 0)} to {schema['maxLength']} characters"
    return f"{schema['maxItems']} in a list" if "maxItems" in schema else ""


# --- metrics


def sample_exposition() -> str:
    """Return a sample of every metric, including those that need a log store, a disk check or certificates."""
    status = LogStatus(
        node="n1",
        role=Role.LEADER,
        leader="n1",
        term=1,
        commit_index=1,
        applied_index=1,
        last_index=1,
        quorum=True,
        members=("n1",),
        disk_free_bytes=1,
    )
    metrics = Metrics(
        state_gauges=lambda: StateGauges(counters=Counters()),
        log_status=lambda: status,
        running=lambda: {"http": 0},
        waiting=lambda: 0,
        executors_up=lambda: {"http": True},
        skew_s=lambda nodes: 0.0,
        loop_lag_s=lambda: 0.0,
        run_log_stats=lambda: LogFigures(disk_bytes=0, archive=ArchiveFigures()),
    )
    metrics.observe_start(5, 0.0)
    expiry = CertificateExpiry(lambda: 0)
    expiry.use(CertificateFile(setting="tls-cert", path=Path("node.pem"), expires_s=1.0))
    return (metrics.text()[0] + expiry.metrics_text()).decode()


def metrics_page() -> str:
    lines = sample_exposition().splitlines()
    descriptions = dict(line.removeprefix("# HELP ").split(" ", 1) for line in lines if line.startswith("# HELP "))
    kinds = dict(line.removeprefix("# TYPE ").split(" ", 1) for line in lines if line.startswith("# TYPE "))
    parts = [
        "# Metrics\n",
        GENERATED.format(source="the exported metrics"),
        "Each node serves these metrics at `/metrics` in the Prometheus text format. Cluster-wide counters (runs, "
        "ticks, dead runs) are\nreplicated and survive a failover, so aggregate them with `max`, not `sum`. The other "
        "metrics describe the node that serves them.\nNo metric has a per-job label. For alert rules, see "
        "[Alerting](alerting.md).\n",
        "| Metric | Type | Description |",
        "|---|---|---|",
        *(
            row(f"`{name}{_labels(name, lines)}`", kinds[name], descriptions[name])
            for name in sorted(descriptions)
            if name.startswith("horae_") and not name.endswith("_created")
        ),
        "\nEach histogram is exported as `_bucket`, `_sum` and `_count` series.",
    ]
    return "\n".join(parts) + "\n"


LABELS = {"horae_ticks_skipped_total": "reason", "horae_dead_runs_total": "team", "horae_team_claims": "team"}
"""Label names of the metrics that have no samples on a new node."""


def _labels(name: str, lines: list[str]) -> str:
    if name in LABELS:
        return f"{{{LABELS[name]}}}"
    shown = next((line for line in lines if line.startswith((f"{name}{{", f"{name}_count{{"))), "")
    names = [one.partition("=")[0] for one in shown.partition("{")[2].partition("}")[0].split(",") if one]
    return f"{{{','.join(names)}}}" if names else ""


def row(*cells: str) -> str:
    return "| " + " | ".join(cell.replace("|", "\\|").replace("<", "&lt;") for cell in cells) + " |"


PAGES = {"jobs.md": jobs_page, "metrics.md": metrics_page}
