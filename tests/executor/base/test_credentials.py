"""The definition of a credential in a target."""

from typing import Any

import pytest

from executor.base.credentials import masked_target

MASK = "********"


def env(name: str, value: str = "hunter2") -> dict[str, Any]:
    return {"env": {name: value}}


def shell(command: str) -> dict[str, Any]:
    return {"argv": ["/bin/sh", "-c", command]}


def pod(**container: Any) -> dict[str, Any]:
    return {"job_template": {"spec": {"template": {"spec": {"containers": [{"name": "main", **container}]}}}}}


@pytest.mark.parametrize(
    "target",
    [
        *({"url": f"https://{user}@a.example/x"} for user in ("bob:hunter2", "hunter2", ":hunter2", "bob:a@hunter2")),
        *({"url": f"https://a.example/x?a=1&{name}=hunter2&b=2"} for name in ("token", "api_key", "key", "sig")),
        {"url": "https://hooks.slack.com/services/T1/B2/hunter2"},
        {"url": "https://api.telegram.org/bot1:hunter2/sendMessage"},
        *({"headers": {name: "Bearer hunter2"}} for name in ("Authorization", "X-API-Key", "X-Auth-Token", "cookie")),
        {"headers": {"Cookie": "a=hunter2; b=${secret:b}"}},
        {"metadata": {"authorization": "hunter2"}},
        {"oauth2": {"params": {"password": "hunter2"}}},
        *map(env, ("PGPASSWORD", "MYSQL_PWD", "DB_PASS", "AWS_SECRET_ACCESS_KEY", "SECRET_KEY_BASE", "SSHPASS")),
        env("DATABASE_URL", "postgres://app:hunter2@db/app"),
        env("DSN", "host=db password=hunter2"),
        {"body": "user=a&password=hunter2"},
        {"request": '{"user": "a", "password": "a \\" hunter2"}'},
        {"stdin": "-----BEGIN PRIVATE KEY-----\nAAAA\nhunter2=\n-----END PRIVATE KEY-----"},
        shell("PGPASSWORD='a hunter2' pg_dump app"),
        shell('curl -H "Authorization: Bearer hunter2" https://a.example'),
        shell("curl -u bob:hunter2 https://a.example"),
        shell("mysqldump -u root -phunter2 app"),
        shell("backup --db-password hunter2"),
        shell("İ=1 TOKEN=https://a:b@c.example/hunter2 run"),
        {"argv": ["backup", "--password", "hunter2"]},
        {"argv": ["curl", "-u", "bob:hunter2"]},
        {"command": ["backup", "--token=hunter2"]},
        pod(env=[{"name": "PGPASSWORD", "value": "hunter2"}]),
        pod(args=["--api-key", "hunter2"]),
    ],
    ids=str,
)
def test_credential_is_masked(target: dict[str, Any]) -> None:
    shown = masked_target(target, MASK)
    assert "hunter2" not in str(shown) and MASK in str(shown)
    assert masked_target(shown, MASK) == shown
    assert "hunter2" in str(target)


@pytest.mark.parametrize(
    "target",
    [
        {"url": "https://token-service:8080/secrets/rotate?page=2&to=a@b.example"},
        {"url": "https://a.example/x?token=${secret:token}"},
        {"headers": {"Authorization": "Bearer ${secret:key}", "Cookie": "a=${secret:a}; b=${secret:b}"}},
        {"headers": {"X-Fence-Token": "${run:fence_token}", "Idempotency-Key": "report", "X-Author": "ann"}},
        *map(env, ("PGPASSFILE", "TOKEN_FILE", "MAX_TOKENS", "SECRET_NAME", "AWS_ACCESS_KEY_ID", "BYPASS")),
        env("REPOSITORY", "ssh://git@git.example/app"),
        {"body": '{"password": "${secret:pw}", "token": null, "text": "********"}'},
        shell('PGPASSWORD=$(cat /etc/pw) psql; curl -H "Authorization: Bearer $TOKEN" https://a.example'),
        shell("docker run -u 1000:1000 -v /secrets:/secrets registry/token-refresher:4 && mkdir -p /srv"),
        {"argv": ["docker", "login", "--password-stdin", "registry.example"]},
        pod(env=[{"name": "PGPASSWORD", "valueFrom": {"secretKeyRef": {"name": "db", "key": "password"}}}]),
    ],
    ids=str,
)
def test_other_text_is_shown(target: dict[str, Any]) -> None:
    assert masked_target(target, MASK) == target


def test_text_around_a_credential_is_kept() -> None:
    shown = masked_target({"url": "https://bob:pw@a.example/x?token=abc&page=2"}, MASK)
    assert shown == {"url": f"https://bob:{MASK}@a.example/x?token={MASK}&page=2"}
