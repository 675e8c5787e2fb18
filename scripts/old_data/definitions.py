"""Jobs that never run, and set every target type and every field that a build has."""

from typing import Any

Json = dict[str, Any]

NEVER = {"schedule": "0 3 29 2 *", "tz": "Europe/Berlin"}
"""A schedule that does not tick while the data is made or tested."""
NOOP = {"type": "noop"}
SECRET = "${secret:api-key}"


def known_fields(version: int, base: Json, **later: Json) -> Json:
    """Return `base` with those of the fields `since_N` that cluster version `version` has."""
    fields = dict(base)
    for name, added in later.items():
        if version >= int(name.removeprefix("since_")):
            fields |= added
    return fields


def idle_jobs(version: int, address: str) -> dict[str, Json]:
    """Return job definitions by name. `address` is the receiver's HOST:PORT."""
    jobs = {name: {"target": target} for name, target in _targets(version, address).items()}
    jobs["every-policy"] = _every_policy(version, address)
    jobs["intervals"] = {"schedule": "@every 3660d", "misfire_policy": "skip", "priority": "low"}
    jobs["one-off-later"] = {"schedule": None, "run_at": "2099-01-01T09:00:00", "args": [1, "zwei", None]}
    jobs["Überweisung 月次"] = {"labels": {"env": "prod"}, "misfire_policy": "run_once"}
    if version >= 4:
        source = {"name": "crontab:web1:/etc/crontab", "keys": ["line-1"], "digests": {"schedule": "0123abcd"}}
        jobs["imported"] = {"source": source}
    if version >= 5:
        jobs["epoch-interval"] = {"schedule": "@every 3660d", "interval_mode": "epoch"}
        jobs["moved-here"] = {"schedule": None, "run_at": "2020-01-01T09:00:00", "finished": True}
    if version >= 7:
        jobs["hashed"] = {"schedule": "H H 29 2 *", "jitter_s": 600}
        jobs["moved-ticks"] = {
            "move_ticks": "previous",
            "work_week": ["mon", "tue", "wed", "thu"],
            "exclude_calendars": ["holidays"],
        }
        manifest = {"name": "jobs/billing.yaml", "keys": ["imported-and-applied"]}
        jobs["imported-and-applied"] = {"source": source | {"keys": ["line-2"], "file": manifest}}
    return jobs


def _every_policy(version: int, address: str) -> Json:
    notify = known_fields(
        version,
        {
            "on": ["dead", "failed", "late", "recovered", "skipped"],
            "url": f"http://{address}/told",
            "threshold": 2,
            "silence_s": 30,
            "late_s": 90,
            "signing_secret": SECRET,
        },
        since_4={"to": [f"gotify://{address}/AppToken0123456"]},
        since_5={"overdue_s": 7200},
        since_7={"include_output": True},
    )
    return known_fields(
        version,
        {
            "schedule": ["0 3 29 2 *", "30 2 29 2 *"],
            "tz": "America/New_York",
            "args": {"report": {"pages": [1, 2.5], "draft": False}},
            "timeout_s": 12.5,
            "max_retries": 7,
            "backoff_base_s": 3,
            "backoff_multiplier": 1.5,
            "backoff_max_s": 99,
            "backoff_jitter": 0.25,
            "priority": 8,
            "overlap_policy": "queue_all",
            "max_concurrent": 3,
            "start_deadline_s": 600,
            "run_timeout_s": 900,
            "misfire_policy": "catch_up",
            "misfire_grace_s": 15,
            "misfire_window_s": 3600,
            "max_runs": 40,
            "exclude_calendars": ["holidays"],
            "jitter_s": 45,
            "dst_gap": "skip",
            "dst_fold": "both",
            "starts_at": "2020-01-01T00:00:00Z",
            "ends_at": "2099-01-01T00:00:00Z",
            "labels": {"env": "prod", "tier": "gold"},
            "run_on": {"zone": "eu"},
            "notify": notify,
            "pause_on_failure": 4,
            "after_completion": "delete",
            "keep_runs": 50,
            "keep_days": 30,
        },
        since_4={"kill_grace_s": 4, "lease_s": 45},
        since_5={
            "description": "Sets every policy.",
            "runbook_url": f"http://{address}/runbook",
            "group": "database",
            "runs_used": 2,
        },
        since_7={"outage_retries": 5, "previous_success_due_at": "2024-02-29T08:00:00Z"},
    )


def _targets(version: int, address: str) -> dict[str, Json]:
    http = {
        "type": "http",
        "url": f"http://{address}/ok?key={SECRET}",
        "method": "PUT",
        "headers": {"X-Region": "eu"},
        "body": "plain text",
        "success_codes": "200-204,304",
        "verify_tls": False,
        "follow_redirects": True,
        "signing_secret": "a literal signing key",
        "heartbeat_s": 30,
    }
    container = {
        "type": "container",
        "image": f"{address}/export:4",
        "command": ["export", "--full"],
        "entrypoint": ["/bin/env"],
        "env": {"KEY": SECRET},
        "cpu": 0.5,
        "memory_mb": 512,
        "pull": "never",
        "network": "none",
    }
    command = {
        "type": "command",
        "argv": ["/bin/echo", "hello"],
        "env": {"KEY": SECRET},
        "cwd": "/",
        "memory_mb": 256,
        "cpu_s": 60,
        "open_files": 64,
    }
    mounts = {"user": "1000:1000", "workdir": "/srv", "mounts": ["data:/data:ro"], "registry_auth": f"ci:{SECRET}"}
    targets = {
        "target-http": known_fields(
            version,
            http,
            since_5={"no_retry_codes": "410,422"},
            since_7={"success_text": "done", "headers": {"Authorization": "Bearer a-literal-credential"}},
        ),
        "target-container": known_fields(version, container, since_4=mounts, since_5={"no_retry_codes": "2"}),
        "target-command": known_fields(
            version, command, since_4={"stdin": "input", "allow_daemons": True}, since_5={"no_retry_codes": "64-78"}
        ),
    }
    if version >= 4:
        targets |= _targets_since_4(address)
    return targets


def _targets_since_4(address: str) -> dict[str, Json]:
    https = {"type": "http", "url": f"https://{address}/ok"}
    oauth2 = {"token_url": f"https://{address}/token", "client_id": "horae", "client_secret": SECRET, "scopes": ["run"]}
    aws = {"region": "eu-west-1", "access_key_id": "AKIDEXAMPLE", "secret_access_key": SECRET}
    pod = {"restartPolicy": "Never", "containers": [{"name": "export", "image": f"{address}/export:4"}]}
    return {
        "target-oauth2": https | {"oauth2": oauth2, "tls": {"ca_cert": SECRET}},
        "target-aws": https | {"aws": aws},
        "target-kubernetes": {
            "type": "kubernetes",
            "namespace": "batch",
            "job_template": {"spec": {"template": {"spec": pod}}},
        },
        "target-grpc": {
            "type": "grpc",
            "address": address,
            "rpc": "billing.Reports/Send",
            "request": '{"month": 1}',
            "metadata": {"x-key": SECRET},
            "plaintext": True,
        },
    }
