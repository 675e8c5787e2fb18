"""Endless and explosive input is refused within a memory cap, and large real input is accepted."""

import json
import subprocess
import sys
import time
from pathlib import Path

import pytest

from horae.cli.support.manifests import dump_yaml, read_manifests
from tests.support.horae.kubernetes import cron_job

MEMORY_BYTES_MAX = 1024**3
RUN_CAPPED = f"""
import json, resource, sys
from click.testing import CliRunner
from horae.cli.main import main

resource.setrlimit(resource.RLIMIT_DATA, ({MEMORY_BYTES_MAX}, {MEMORY_BYTES_MAX}))
resource.setrlimit(resource.RLIMIT_CPU, (60, 60))
for command in sys.argv[1:]:
    result = CliRunner().invoke(main, command.split(), catch_exceptions=False)
    print(json.dumps([result.exit_code, result.stderr]))
"""
NEW_JOB = "job create --name a --schedule @daily --tz UTC"
CAUSE_BY_COMMAND = {
    "job validate -f long.yaml": "limit of 64 MiB of text",
    "job validate -f many.yaml": "limit of 2,000,000 values",
    "job validate -f merges.yaml": "limit of 2,000,000 values",
    "job validate -f key.json": "args (line 1)",
    "job validate -f key.yaml": "args (line 1)",
    "job validate -f dots.json": "args (line 1)",
    "dkron import key.json --tz UTC -o yaml": "key.json:1",
    "k8s import key.yaml -o yaml": "key.yaml:1",
    "k8s import variables.json --target container -o yaml": "repeat more than 1,048,576 characters",
    "k8s import long.yaml -o yaml": "limit of 64 MiB of text",
    "job apply -f /dev/zero": "limit of 128 MiB",
    "job create -f /dev/zero": "limit of 128 MiB",
    "job batch /dev/zero": "limit of 256 MiB",
    "crontab import /dev/zero --tz UTC -o yaml": "limit of 128 MiB",
    "schedule preview --batch /dev/zero": "limit of 128 MiB",
    "chaos fuzz --replay /dev/zero": "limit of 128 MiB",
    "secret set a --from-file /dev/zero": "limit of 64 KiB",
    f"{NEW_JOB} --url http://127.0.0.1:9/ --signing-secret-file /dev/zero": "limit of 64 KiB",
    "run complete a --fence-token 1 --log-file /dev/zero": "limit of 1 MiB",
    "serve --config /dev/zero": "endless device",
    "serve --tls-cert /dev/urandom": "endless device",
    "worker --join http://127.0.0.1:9 --token-file /dev/zero": "endless device",
    "chaos report /dev/zero": "endless device",
    "--context ca job list": "no PEM certificates",
    "--context zero job list": "limit of 64 KiB",
}
JOB = {"schedule": "0 2 * * *", "tz": "UTC", "target": {"type": "noop"}}


def nested_aliases(first: str, level: str = "[{}]") -> str:
    lines = [f"a{n + 1}: &a{n + 1} {level.format(', '.join([f'*a{n}'] * 10))}" for n in range(12)]
    return "\n".join([f"a0: &a0 {first}", *lines])


@pytest.mark.slow
def test_endless_or_explosive_input_is_refused_with_its_cause(tmp_path: Path) -> None:
    """One process runs all commands, because each would spend a second on starting."""
    (tmp_path / "long.yaml").write_text(nested_aliases("x" * 50_000))
    (tmp_path / "many.yaml").write_text(nested_aliases("[]"))
    (tmp_path / "merges.yaml").write_text(nested_aliases("{a: 1}", "{{<<: [{}]}}"))
    job = JOB | {"name": "a", "kind": "Job"}
    (tmp_path / "key.json").write_text(json.dumps([job | {"args": {"k" * 100_000: [0] * 50_000}}]))
    (tmp_path / "dots.json").write_text(json.dumps(job | {"args": {"k." * 50_000: [0] * 50_000}}))
    cronjob = "---\n{kind: CronJob, apiVersion: batch/v1}"
    (tmp_path / "key.yaml").write_text(f"args:\n  ? {'k' * 100_000}\n  : {[0] * 50_000}\n{dump_yaml(job)}{cronjob}")
    variables = [{"name": f"V{n + 1}", "value": f"$(V{n})" * 10} for n in range(12)]
    variables.insert(0, {"name": "k" * 100_000, "value": "".join(f"$(A{n})" for n in range(20_000))})
    (tmp_path / "variables.json").write_text(json.dumps(cron_job(container={"env": variables})))
    (tmp_path / "horae").mkdir()
    contexts = '[contexts.zero]\nservers = ["http://127.0.0.1:7"]\ntoken_file = "/dev/zero"\n'
    contexts += '[contexts.ca]\nservers = ["https://127.0.0.1:7"]\nca_file = "/dev/zero"\n'
    (tmp_path / "horae/contexts.toml").write_text(contexts)
    environment = {"XDG_CONFIG_HOME": str(tmp_path), "HORAE_URL": "http://127.0.0.1:9"}
    command = [sys.executable, "-c", RUN_CAPPED, *CAUSE_BY_COMMAND]
    finished = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert finished.returncode == 0, finished.stderr
    results = map(json.loads, finished.stdout.splitlines())
    for (arguments, cause), (exit_code, error) in zip(CAUSE_BY_COMMAND.items(), results, strict=True):
        assert exit_code in (1, 2), arguments
        assert cause in error, arguments


@pytest.mark.slow
@pytest.mark.parametrize(("count", "fields"), [(8_000, 4), (10_000, 0)], ids=["export", "list"])
def test_large_yaml_list_is_accepted(tmp_path: Path, count: int, fields: int) -> None:
    job = JOB | {"labels": dict.fromkeys("abcdef", "x"), "args": {f"k{n}": "x" * 520 for n in range(fields)}}
    (tmp_path / "jobs.yaml").write_text(dump_yaml([job]) * count)
    documents, errors = read_manifests([str(tmp_path / "jobs.yaml")])
    assert (len(documents), errors) == (count, [])
    assert documents[-1].body == job


@pytest.mark.slow
def test_json_lines_are_read_and_located_in_linear_time(tmp_path: Path) -> None:
    def cpu_s(count: int) -> float:
        (tmp_path / "jobs.json").write_text(f"{json.dumps(JOB | {'args': 'x' * 200})}\n" * count)
        started_s = time.process_time()
        documents, _ = read_manifests([str(tmp_path / "jobs.json")])
        assert documents[-1].at("tz").endswith(f"(line {count})")
        return time.process_time() - started_s

    # Ten times the lines took a hundred times as long when each one counted the line breaks before it.
    assert min(cpu_s(20_000) for _ in range(2)) < 40 * cpu_s(2_000)
