"""A command survives restarts of its node under the shipped unit and a real systemd."""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.paths import ROOT
from tests.support.systemd import PYTHON, Systemd, booted

BINARY = ROOT / "dist" / "horae"
STATE = "var/lib/horae"
CONFIG = """
data_dir = "/var/lib/horae/data"
node_id = "n1"
http = "127.0.0.1:8101"
raft = "127.0.0.1:7101"
cluster_secret_file = "/etc/horae/secret"
allow_commands = true
[peers]
n1 = "127.0.0.1:7101"
"""
JOB = """#!/bin/sh -e
cd /var/lib/horae
echo started >> starts
kept="$(mktemp -p /tmp) $(mktemp -p /var/tmp)"
count=0
until [ -e finish ]; do
    rm "$(mktemp -p /tmp)" "$(mktemp -p /var/tmp)"
    count=$((count + 1))
    echo $count | tee -a lines
    sleep 0.1
done
rm $kept
exit 3
"""
HORAE = "HORAE_URL=http://127.0.0.1:8101 horae"


@pytest.fixture(params=["python", "binary"])
def machine(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Systemd]:
    """A machine with Horae installed as deploy/README.md describes."""
    with booted(tmp_path) as systemd:
        unit = (ROOT / "deploy" / "horae.service").read_text()
        program = systemd.root / "usr/local/bin/horae"
        systemd.output("rm -rf /usr/local/bin/horae /etc/horae /var/lib/horae /var/cache/horae; mkdir /etc/horae")
        if request.param == "binary":
            shutil.copy(BINARY, program)
        else:
            program.write_text(f'#!/bin/sh\nexec {PYTHON} -m horae "$@"\n')
        (systemd.root / "units/horae.service").write_text(unit)
        (systemd.root / "etc/horae/horae.toml").write_text(CONFIG)
        (systemd.root / "usr/local/bin/job").write_text(JOB)
        systemd.output("""
            id horae || useradd --system --home-dir /var/lib/horae --shell /usr/sbin/nologin horae
            head -c 32 /dev/urandom | base64 > /etc/horae/secret
            chmod 600 /etc/horae/secret; chown -R horae /etc/horae; chmod 755 /usr/local/bin/horae /usr/local/bin/job
            systemctl daemon-reload; systemctl set-environment HORAE_BOOTSTRAP=true
            systemctl start horae; systemctl unset-environment HORAE_BOOTSTRAP
        """)
        systemd.wait_until("the cluster has formed", lambda: systemd.run(f"{HORAE} job list").returncode == 0)
        yield systemd


@pytest.mark.long
def test_command_survives_a_restart_an_upgrade_and_a_crash(machine: Systemd) -> None:
    def show(name: str) -> str:
        return machine.output(f"systemctl show horae --value --property {name}")

    def lines() -> list[str]:
        return machine.run(f"cat /{STATE}/lines").stdout.split()

    def wait_for_new_output() -> None:
        """Wait until the node's log of the run has a line that the command writes from now on."""
        count = len(lines())
        logs = f"{HORAE} run logs {run_id}"
        machine.wait_until("the log continues", lambda: str(count + 1) in machine.run(logs).stdout.split())

    machine.wait_until("the node is ready", lambda: machine.run(f"{HORAE} job list").returncode == 0)
    machine.output(
        f"{HORAE} job create --name long --schedule '@every 1d' --command job --timeout 3600 --max-retries 0"
    )
    run_id = json.loads(machine.output(f"{HORAE} job run long"))["run_id"]
    wait_for_new_output()

    machine.output("cd /usr/local/bin; cp horae new; mv new horae; systemctl restart horae")
    wait_for_new_output()
    machine.output(f"kill -9 {show('MainPID')}")
    machine.wait_until("systemd restarts the node", lambda: (show("NRestarts"), show("SubState")) == ("1", "running"))
    wait_for_new_output()
    machine.output(f"systemctl stop horae; touch /{STATE}/finish")
    assert show("Result") == "success"
    machine.wait_until("the command has exited", lambda: machine.run("pgrep -x job").returncode == 1)
    machine.output("systemctl start horae")

    get = f"{HORAE} run show {run_id}"
    machine.wait_until(
        "the run has finished", lambda: json.loads(machine.run(get).stdout or "{}").get("state") == "dead"
    )
    attempts = json.loads(machine.output(get))["attempts"]
    assert [(attempt["outcome"], attempt["status"]) for attempt in attempts] == [("failed", 3)]
    assert machine.output(f"cat /{STATE}/starts") == "started"
    assert machine.output(f"{HORAE} run logs {run_id}").split() == lines()
    machine.output("systemctl stop horae")
    machine.wait_until("all processes have exited", lambda: machine.run("pgrep -u horae").returncode == 1)


@pytest.mark.long
def test_commands_run_as_other_users_with_the_units_capabilities(machine: Systemd) -> None:
    machine.output("""
        sed -i 's/^#AmbientCapabilities/AmbientCapabilities/' /units/horae.service
        sed -i '1a allow_users = "daemon"' /etc/horae/horae.toml
        systemctl daemon-reload; systemctl restart horae
    """)
    script = "id -un; grep -E 'Cap(Prm|Amb)' /proc/self/status; test -r /etc/horae/secret || echo denied"
    (machine.root / "usr/local/bin/job").write_text(f"#!/bin/sh\n{script}\n(setsid env -i sleep 600 &)\n")

    def log_of(user: str) -> list[str]:
        options = f"--command job --user {user} --timeout 2 --max-retries 0"
        create = f"{HORAE} job create --name {user} --schedule '@every 1d' {options}"
        machine.wait_until("the node accepts the job", lambda: machine.run(create).returncode == 0)
        run_id = json.loads(machine.output(f"{HORAE} job run {user}"))["run_id"]
        machine.wait_until("the run times out", lambda: "timed_out" in machine.run(f"{HORAE} run show {run_id}").stdout)
        assert machine.run("pgrep -x sleep -u daemon,horae").returncode == 1
        return machine.output(f"{HORAE} run logs {run_id}").split()

    no_capabilities = ["CapPrm:", "0" * 16, "CapAmb:", "0" * 16]
    assert log_of("daemon") == ["daemon", *no_capabilities, "denied"]
    assert log_of("horae") == ["horae", *no_capabilities]


@pytest.mark.long
def test_failed_command_names_the_restriction_and_the_documented_override_lifts_it(machine: Systemd) -> None:
    cases = {
        "home": ("/home/ada/x.sh >/dev/null 2>&1", "hides /home; set ProtectHome=no with `systemctl edit horae"),
        "log": ("echo a >> /var/log/ada/x.log", "add ReadWritePaths=/var/log/ada "),
        "relative": ("cd /var/log/ada; touch x", "ReadWritePaths="),
        "tmp": ("cat /tmp/shared", "has its own /tmp"),
    }
    machine.output("""
        mkdir -p /home/ada /var/log/ada; chmod 777 /var/log/ada; chmod 755 /home /home/ada; touch /tmp/shared
        printf '#!/bin/sh\\n' > /home/ada/x.sh; chmod 755 /home/ada/x.sh; chmod 644 /tmp/shared
    """)
    lines = {name: command for name, (command, _) in cases.items()} | {"other": "cat /etc/missing 2>&1 >/dev/null"}
    for name, command in lines.items():
        job = {"name": name, "schedule": "@every 1d", "max_retries": 0}
        job["target"] = {"type": "command", "argv": ["/bin/sh", "-c", command]}
        (machine.root / f"etc/horae/{name}.json").write_text(json.dumps(job))
    machine.wait_until("the jobs exist", lambda: machine.run(f"{HORAE} job apply -f /etc/horae").returncode == 0)

    def detail_of(name: str) -> str | None:
        run = json.loads(machine.run(f"{HORAE} job run {name} --wait -o json").stdout)
        return run["attempts"][0].get("detail")

    for name, (_, expected) in cases.items():
        assert expected in str(detail_of(name))
    assert detail_of("other") == "exit code 1"
    assert json.loads(machine.run(f"{HORAE} job explain home").stdout)["findings"][0]["code"] == "sandbox"

    # A running command keeps its supervisor, and thus the old sandbox, alive through the restart.
    machine.output(f"{HORAE} job create --name long --schedule '@every 1d' --command 'sleep 50'; {HORAE} job run long")
    machine.wait_until("the command runs", lambda: machine.run("pgrep -x sleep").returncode == 0)
    override = (ROOT / "docs/how-to/migrate-from-crontab.md").read_text().split("```text")[1].split("```")[0]
    machine.output("mkdir /units/horae.service.d")
    (machine.root / "units/horae.service.d/override.conf").write_text(override)
    machine.output("systemctl daemon-reload; systemctl restart horae")
    machine.wait_until("the node is ready", lambda: machine.run(f"{HORAE} job list").returncode == 0)
    assert [detail_of(name) for name in cases] == [None] * len(cases)
