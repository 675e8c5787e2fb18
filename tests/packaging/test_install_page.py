"""The install page as written: the standalone binary on three hosts, each with its own systemd and network."""

import json
import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.cluster.machines import block
from tests.support.paths import ROOT
from tests.support.systemd import Systemd, booted

pytestmark = pytest.mark.long


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[list[Systemd]]:
    """The administrator's machine, which also holds the switch, and the hosts 10.0.0.1 to 10.0.0.3."""
    with ExitStack() as stack:
        booted_machines = [stack.enter_context(booted(tmp_path / str(number))) for number in range(4)]
        own, *hosts = booted_machines
        own.output("ip link add name switch up type bridge; ip address add 10.0.0.100/24 dev switch")
        for number, host in enumerate(hosts, 1):
            own.connect(f"port{number}", host, "eth0")
            own.output(f"ip link set port{number} master switch up")
            host.output(f"ip address add 10.0.0.{number}/24 dev eth0; ip link set eth0 up")
        for machine in booted_machines:
            machine.output("rm -rf /etc/horae /var/lib/horae /var/cache/horae /root/.config/horae")
            shutil.copy(ROOT / "dist/horae", machine.root / "usr/local/bin/horae")
        yield booted_machines


def roles(machine: Systemd) -> list[str]:
    done = machine.run("horae cluster status")
    return sorted(node["role"] for node in json.loads(done.stdout or '{"nodes": []}')["nodes"] if node["live"])


def test_five_commands_install_a_cluster_and_the_same_line_replaces_a_host(machines: list[Systemd]) -> None:
    own, first, second, third = machines
    line = first.output(block("install.md", "cluster init"))
    token = line.split()[5]
    assert line == block("install.md", "cluster join").strip().replace('"$TOKEN"', token)
    for host in (second, third):
        host.output(line)
    assert roles(first) == ["follower", "follower", "leader"]

    _, set_context = block("install.md", "context set").split("\n", 1)
    for name in ("ca.pem", "admin.token"):  # in place of scp
        shutil.copy(first.root / "etc/horae" / name, own.root / "root")
    own.output(set_context)
    own.output("horae job create --name kept --schedule @yearly --tz UTC --noop")
    for host in (first, second, third):
        assert host.output("systemctl is-enabled horae") == "enabled"
        assert host.output("ps -o user= -p $(systemctl show horae --value --property MainPID)") == "horae"

    first.output("systemctl disable --now horae; rm -r /etc/horae /var/lib/horae /etc/systemd/system/horae.service")
    own.wait_until("the first host is down", lambda: len(roles(own)) == 2)
    assert "used up" in first.run(line.replace("10.0.0.1", "10.0.0.2")).stderr
    first.output(second.output(block("install.md", "cluster invite")))
    third.output("systemctl stop horae")
    assert json.loads(own.output("horae job run kept --wait -o json"))["state"] == "succeeded"


def test_service_runs_from_other_directories(machines: list[Systemd]) -> None:
    host = machines[1]
    assert "could not see" in host.run("horae cluster init 10.0.0.1 --dir /root/horae --systemd").stderr
    host.output("umask 077; horae cluster init 10.0.0.1 --dir /opt/horae/etc --data-dir /srv/horae/data --systemd")
    assert roles(host) == ["leader"]
