"""Generators for the pages that `make docs` writes."""

import json
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, get_args

from horae.cli.apply.schema import manifest_schema
from horae.server.audit_stream import NODE_LOG, AuditStream
from httpapi.openapi import described_routes, document
from httpapi.sso.config import ProviderConfig
from httpapi.sso.provider import Provider
from httpapi.sso.sign_on import SignOn
from node.base.clock import SystemClock
from node.base.keyring import KeyStore
from node.interface.explanations import warning
from node.runlogs.remote import UploadStats
from node.runlogs.store import RunLogStats
from node.telemetry.certificate_expiry import CertificateExpiry, CertificateFile
from node.telemetry.metrics import Metrics, findings_text
from raftlog.base.interface import LogStatus, Role
from scripts.generate.performance_page import performance_page
from scripts.generate.tasks_page import tasks_page
from statemachine.model.targets import Target
from statemachine.reader import StateReader
from tests.support.httpapi.backend import open_backend
from tests.support.statemachine.driver import scratch_driver

GENERATED = "This page is generated from {source} by `make docs`.\n"


# --- jobs


def jobs_page() -> str:
    with open_backend() as backend:
        schemas = document(described_routes(backend.app()), version="")["components"]["schemas"]
    parts = [
        "# Job fields\n",
        GENERATED.format(source="the job schema"),
        "These fields define a job in `POST /v1/jobs`, batches, `horae job apply` and `horae job create -f`. "
        "Set exactly one of\n`schedule`, `run_at` and `run_in`. Unknown fields are rejected. For the flags of "
        "`horae job create`, see the [CLI reference](cli.md).\n",
        *_fields("JobRequest", schemas),
        "\n## target\n",
        'The `type` field selects a [target type](targets.md). `{"type": "noop"}` has no other fields.',
    ]
    for name in (kind.__name__ for kind in get_args(Target) if kind.__struct_fields__):
        [tag] = schemas[name]["properties"]["type"]["enum"]
        parts += [f"\n### {tag}\n", *_fields(name, schemas, without=("type",))]
    parts += [
        "\n## notify\n",
        "Messages and webhooks for run events. See [Notifications](../how-to/notifications.md).\n",
    ]
    parts += _fields("Notify", schemas)
    return "\n".join(parts) + "\n"


def _fields(name: str, schemas: Mapping[str, Any], *, without: tuple[str, ...] = ()) -> Iterator[str]:
    yield "| Field | Type | Default | Limits | Description |"
    yield "|---|---|---|---|---|"
    yield from _rows(name, schemas, without)


def _rows(name: str, schemas: Mapping[str, Any], without: tuple[str, ...], prefix: str = "") -> Iterator[str]:
    """Yield a row for each field. The fields of a struct inside a target follow the row of that struct."""
    schema = schemas[name]
    for field, member in schema["properties"].items():
        if field in without:
            continue
        default = "required" if field in schema.get("required", ()) else f"`{json.dumps(member.get('default'))}`"
        yield row(f"`{prefix}{field}`", _kind(member), default, _limits(member), member["description"])
        for option in member.get("anyOf", [member]) if name != "JobRequest" else ():
            if "$ref" in option:
                yield from _rows(option["$ref"].rpartition("/")[2], schemas, (), f"{prefix}{field}.")


def _kind(schema: Mapping[str, Any]) -> str:
    """Describe a field's type. Null is omitted, because the default column shows it."""
    if "anyOf" in schema:
        kinds = [_kind(member) for member in schema["anyOf"]]
        return " or ".join(dict.fromkeys(kind for kind in kinds if kind != "null")).replace("target or ", "")
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        return "[target](#target)" if name.endswith("Target") else "[notify](#notify)" if name == "Notify" else "object"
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
    units = {
        "maxLength": "characters",
        "maxItems": "items",
        "maxProperties": "entries",
        "x-maxItemLength": "characters each",
    }
    return ", ".join(f"{schema[keyword]:,} {unit}" for keyword, unit in units.items() if keyword in schema)


# --- metrics


def sample_exposition() -> str:
    with scratch_driver() as driver:
        return _exposition(driver.reader)


def _exposition(reader: StateReader) -> str:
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
        members=("n1", "n2"),
        disk_free_bytes=1,
    )
    metrics = Metrics(
        reader=reader,
        clock=SystemClock(),
        keys=KeyStore(),
        backup_interval_s=None,
        log_status=lambda: status,
        running=lambda: {"http": 0},
        waiting=lambda: 0,
        executors_up=lambda: {"http": True},
        skew_s=lambda nodes: 0.0,
        stale_s=lambda: 0.0,
        loop_lag_s=lambda: 0.0,
        run_log_stats=lambda: RunLogStats(disk_bytes=0, uploads=UploadStats()),
    )
    metrics.observe_start(5, 0.0)
    expiry = CertificateExpiry(lambda: 0)
    expiry.use(CertificateFile(setting="tls-cert", path=Path("node.pem"), expires_s=1.0))
    audit = AuditStream(NODE_LOG, Path("unused"), reader, str, float)
    sign_on = SignOn([Provider(ProviderConfig(issuer="https://login.example.com", rules=[]), int)])
    findings = findings_text([warning("disk_low", "", "", "n1")])
    return (
        findings + metrics.text()[0] + expiry.metrics_text() + audit.metrics_text() + sign_on.metrics_text()
    ).decode()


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
        "[Alerting](../runbooks/alerting.md).\n",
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
    names = [item.partition("=")[0] for item in shown.partition("{")[2].partition("}")[0].split(",") if item]
    return f"{{{','.join(names)}}}" if names else ""


def row(*cells: str) -> str:
    return "| " + " | ".join(cell.replace("|", "\\|").replace("<", "&lt;") for cell in cells) + " |"


PAGES = {
    "reference/jobs.md": jobs_page,
    "reference/manifest.schema.json": manifest_schema,
    "reference/metrics.md": metrics_page,
    "reference/tasks.md": tasks_page,
    "performance.md": performance_page,
}
