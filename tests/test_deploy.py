"""The files in deploy/ are accepted by systemd, Prometheus and Horae."""

import json
import re
import shutil
import subprocess
import sys
import tomllib
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from click.testing import CliRunner

from horae.cli.main import main
from node.base.config import NodeConfig
from scripts.generate.reference_pages import sample_exposition
from tests.support.horae.commands import parse_command_line
from tests.support.horae.processes import dev
from tests.support.programs import program

__all__ = ["dev"]

ROOT = Path(__file__).resolve().parent.parent
DEPLOY = ROOT / "deploy"
RULES = DEPLOY / "prometheus-rules.yml"
DASHBOARD = DEPLOY / "grafana-dashboard.json"
CHILDREN_OF_FAMILIES = re.compile(r"_(bucket|sum|count)$")


def run(*command: str, folder: Path = DEPLOY) -> str:
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


# --- systemd


def unit() -> dict[str, list[str]]:
    lines = [line for line in (DEPLOY / "horae.service").read_text().splitlines() if re.match(r"\w+=", line)]
    settings: dict[str, list[str]] = {}
    for line in lines:
        name, _, value = line.partition("=")
        settings.setdefault(name, []).append(value)
    return settings


def test_systemd_accepts_the_unit(tmp_path: Path) -> None:
    analyze = shutil.which("systemd-analyze")
    if analyze is None:
        pytest.skip("systemd-analyze is not installed")
    text = (DEPLOY / "horae.service").read_text()
    [command] = unit()["ExecStart"]
    program = command.split()[0]
    (tmp_path / "horae.service").write_text(text.replace(program, sys.executable))
    assert run(analyze, "verify", str(tmp_path / "horae.service")) == ""


def test_unit_allows_time_to_drain_and_uses_sd_notify() -> None:
    settings = unit()
    config = NodeConfig(node="n1", http="", raft="")
    assert float(settings["TimeoutStopSec"][0]) > config.shutdown_timeout_s + 10
    assert (settings["Type"], settings["NotifyAccess"], settings["KillMode"]) == (["notify"], ["main"], ["process"])
    # The watchdog must outlast a lease, so that losing a lease does not also kill the node.
    assert float(settings["WatchdogSec"][0]) > 2 * config.cluster.session_ttl_s


def test_unit_starts_the_node_with_the_config_file() -> None:
    [command] = unit()["ExecStart"]
    assert command.split()[1:] == ["serve", "--config", "/etc/horae/horae.toml"]


def test_sample_config_is_valid() -> None:
    result = CliRunner().invoke(main, ["serve", "--config", str(DEPLOY / "horae.toml"), "--print-config"])
    assert result.exit_code == 0, result.output
    assert "insecure = true  # file" in result.output


# --- the image


def test_chart_and_compose_file_use_the_current_version() -> None:
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    assert yaml.safe_load((DEPLOY / "helm/horae/Chart.yaml").read_text())["appVersion"] == version
    services = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]
    assert {service["image"] for service in services.values()} == {f"horae:{version}"}


def test_image_includes_all_extras() -> None:
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    [installed] = re.findall(r"'\.\[(.*)\]'", (DEPLOY / "Containerfile").read_text())
    assert set(installed.split(",")) == extras.keys() - {"dev", "dist"}


def test_image_includes_all_packages_and_runs_as_non_root() -> None:
    lines = (DEPLOY / "Containerfile").read_text().replace("\\\n", " ").splitlines()
    parsed = [line.split(None, 1) for line in lines if line and not line.startswith("#")]
    copied = [words for name, words in parsed if name == "COPY" and not words.startswith("--from")]
    sources = [source for words in copied for source in words.split()[:-1]]
    assert [source for source in sources if not (ROOT / source).exists()] == []
    build = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["hatch"]["build"]
    assert set(build["targets"]["wheel"]["only-include"]) <= set(sources)
    instructions = dict(parsed)
    assert instructions["USER"] == "7101:7101"
    assert {words.split()[0] for name, words in parsed if name == "FROM"} == {"$BASE_IMAGE"}
    assert instructions["ARG"].partition(":")[2] not in ("latest", "")
    command = [*json.loads(instructions["ENTRYPOINT"]), *json.loads(instructions["CMD"])]
    assert command[0] == "horae"
    with pytest.raises(Exception, match="cannot read"):  # there is no such file here; all else is understood
        parse_command_line(command[1:])


# --- prometheus and grafana


def expressions_of_rules() -> list[str]:
    groups = yaml.safe_load(RULES.read_text())["groups"]
    return [rule["expr"] for group in groups for rule in group["rules"]]


def expressions_of_dashboard() -> list[str]:
    panels = json.loads(DASHBOARD.read_text())["panels"]
    return [target["expr"] for panel in panels for target in panel.get("targets", [])]


@pytest.mark.slow
def test_alert_rules_are_valid_and_fire() -> None:
    tool = program("promtool")
    assert "SUCCESS" in run(tool, "check", "rules", str(RULES))
    assert "SUCCESS" in run(tool, "test", "rules", "prometheus-rules.test.yml")


def test_documented_scrape_config_is_valid(tmp_path: Path) -> None:
    tool = program("promtool")
    for name in ("prometheus.yml", RULES.name):
        shutil.copy(DEPLOY / name, tmp_path)
    (tmp_path / "horae.token").touch()
    assert "SUCCESS" in run(tool, "check", "config", str(tmp_path / "prometheus.yml"))


def test_grafana_queries_are_valid(tmp_path: Path) -> None:
    tool = program("promtool")
    queries = [item.replace("$__rate_interval", "1m").replace("$job", "horae") for item in expressions_of_dashboard()]
    rules = [{"record": f"panel:{number}", "expr": query} for number, query in enumerate(queries)]
    (tmp_path / "panels.yml").write_text(yaml.safe_dump({"groups": [{"name": "panels", "rules": rules}]}))
    assert f"{len(queries)} rules found" in run(tool, "check", "rules", str(tmp_path / "panels.yml"))


def test_every_alert_has_a_summary_and_severity() -> None:
    for group in yaml.safe_load(RULES.read_text())["groups"]:
        for rule in (rule for rule in group["rules"] if "alert" in rule):
            assert rule["labels"]["severity"] in ("critical", "warning", "info"), rule["alert"]
            assert rule["annotations"]["summary"], rule["alert"]


def test_grafana_panels_have_unique_ids_and_do_not_overlap() -> None:
    panels = json.loads(DASHBOARD.read_text())["panels"]
    assert len({panel["id"] for panel in panels}) == len(panels)
    taken: set[tuple[int, int]] = set()
    for panel in panels:
        place = panel["gridPos"]
        cells = {
            (x, y)
            for x in range(place["x"], place["x"] + place["w"])
            for y in range(place["y"], place["y"] + place["h"])
        }
        assert not cells & taken, panel["title"]
        assert place["x"] + place["w"] <= 24
        taken |= cells


def metrics_in(expression: str) -> Iterator[str]:
    for name in re.findall(r"\bhorae_\w+", expression):
        yield CHILDREN_OF_FAMILIES.sub("", name)


@pytest.mark.cluster
@pytest.mark.slow
def test_alerts_and_panels_use_the_exported_metrics(dev: Any) -> None:
    dev.horae("cluster", "status")  # returns when the node is ready
    with urllib.request.urlopen(f"{dev.address}/metrics", timeout=10) as response:
        text = response.read().decode()
    exported = set(re.findall(r"^# TYPE (\S+)", text, re.MULTILINE))
    # Only a node with --audit-log or --sso-config exports these.
    exported |= set(re.findall(r"^# TYPE (horae_(?:audit_stream|sso)_\S+)", sample_exposition(), re.MULTILINE))
    used = {name for item in [*expressions_of_rules(), *expressions_of_dashboard()] for name in metrics_in(item)}
    assert len(used) > 30
    assert used - exported == set()
    unused = {name for name in exported if name.startswith("horae_") and not name.endswith("_created")} - used
    # The panel and the alerts for horae_finding cover these.
    covered = (
        "horae_(archive_(lag|files_missing)|attempts_disconnected|audit_stream|backup|cluster_(paused|version)"
        "|corruption|destination|disk_low|jobs_quarantined|keyring|lmdb|log_lines_dropped|rebuilding|run_logs_lost"
        "|secrets|sso|stalls|state_digest)"
    )
    exempt = {"horae_raft_first_index", *(name for name in unused if re.match(covered, name))}
    assert unused <= exempt, "add a panel for the metric, or exempt it here"
