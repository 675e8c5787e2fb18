"""An importer names what it cannot carry over, and prints no credential."""

import json
import re

import pytest

from horae.cli.imports.crontab_convert import Crontab, convert_crontab
from horae.cli.imports.dkron.job import Settings, convert_job
from horae.cli.support.manifests import Document
from tests.support.horae.cli import Horae
from tests.support.horae.kubernetes import converted, cron_job

DKRON = {"name": "a", "schedule": "@daily", "executor": "shell"}


def unset(notes: list[str]) -> list[str]:
    return re.findall(r"\$(\w+) is used but not set", "\n".join(notes))


@pytest.mark.parametrize(
    ("command", "names"),
    [
        ("/opt/shop/tidy >> $LOG_DIR/tidy.log", ["LOG_DIR"]),
        ("""echo "it's ${A:-x} and '$B'" $A $LATER""", ["A", "B", "LATER"]),
        ("bash -lc 'cd $APP && run'", ["APP"]),
        ("CLASSPATH=$CLASSPATH:/lib run --DAY=$DAY", ["CLASSPATH", "DAY"]),
        ("run $SET $HOME $PWD $RANDOM $HORAE_RUN_ID $1 $$ $? $(date) # $COMMENT", []),
        (r"""ps | awk '{print $NF}' \$A "\$B" """, []),
        ("D=1; for f in a; do echo $f $D; done | while read -r a b; do echo $a$b; done", []),
    ],
)
def test_crontab_names_the_variables_that_it_does_not_set(command: str, names: list[str]) -> None:
    [entry] = convert_crontab(Crontab(file="x", source="x", text=f"SET=1\n0 1 * * * {command}\nLATER=1\n"), {})
    assert unset(entry.notes) == names


def test_dkron_names_what_it_drops() -> None:
    config = {"shell": "true", "command": "run $A $B $ENV_JOB_NAME", "env": "A=1,2"}
    body = DKRON | {"executor_config": config, "schedule": "@manually", "expires_at": "2090-01-01T00:00:00Z"}
    notes = convert_job(Document(file="x", place="1", body=body), Settings()).notes
    assert unset(notes) == ["B"]
    assert {"executor_config.env", "starts_at and expires_at"} <= {note.partition(":")[0] for note in notes}


def test_container_names_what_only_kubernetes_provides() -> None:
    container = {"args": ["$(DB_SERVICE_HOST)", "$(A) $(date) $$(B)"], "env": [{"name": "A", "value": "$(C)"}]}
    pod = {"nodeSelector": {"kubernetes.io/os": "windows"}}
    imported = converted(cron_job(container=container, pod=pod), target="container")
    assert re.findall(r"\$\((\w+)\) stays", "\n".join(imported.notes)) == ["C", "DB_SERVICE_HOST"]
    assert "kubernetes.io/os" in imported.errors[0]


CRON_JOB = json.dumps(cron_job(container={"env": [{"name": "DB_PASSWORD", "value": "hunter2"}]}))
CALL = {"url": "https://a.example/?token=hunter2", "method": "GET", "headers": '["Authorization: Bearer hunter2"]'}


@pytest.mark.parametrize(
    ("command", "text"),
    [
        ("crontab import --notify-url https://a.example/hunter2", "API_TOKEN=hunter2\n@daily curl -u a:hunter2 x\n"),
        ("dkron import", json.dumps(DKRON | {"executor": "http", "executor_config": CALL})),
        ("k8s import", CRON_JOB),
        ("k8s import --target container", CRON_JOB),
    ],
    ids=["crontab", "dkron", "kubernetes", "container"],
)
def test_manifest_has_placeholders_that_cannot_create_a_job(horae: Horae, command: str, text: str) -> None:
    printed = horae(*command.split(), "-", "--tz", "UTC", "-o", "yaml", input=text)
    assert "hunter2" not in printed.output
    assert "has a credential" in printed.stderr
    assert "placeholder" in horae("job", "apply", "-f", "-", input=printed.stdout, exit_code=1).output
