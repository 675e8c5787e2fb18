"""Tests for the configuration file of `horae serve`."""

import re
import tomllib
from dataclasses import asdict, fields
from pathlib import Path

import click
import pytest
from click.testing import CliRunner, Result

from horae.cli.cluster.install.directory import NodeDirectory
from horae.cli.commands.serve import read_settings, serve
from horae.cli.main import main
from horae.cli.support.config_file import ORIGINS, read_config, settings_of
from horae.server.settings import ServeSettings
from tests.support.saved_text import Save, each_saved_form

WHOLE = """
data-dir = "/d"
node_id = "n2"
http = "0.0.0.0:8102"
raft = "127.0.0.1:7102"
cluster_secret_file = "/s"
grpc_listen = "127.0.0.1:9109"
advertise_http = "localhost:8109"
advertise_raft = "127.0.0.1:7102"
public_url = "https://example.com/horae"
smtp_url = "mailto://mail.example.com?from=horae@example.com"
trusted_proxies = "10.0.0.0/8"
bootstrap = true
bootstrap_wait_s = 10
hold_cluster_version = true
insecure = true
tls_cert = "/cert.pem"
tls_key = "/key.pem"
tls_ca = "/ca.pem"
tls_days = 30
raft_tls_cert = "/raft.pem"
raft_tls_key = "/raft.key"
raft_tls_ca = "/raft-ca.pem"
auth = "tokens"
first_token_digest = "01JD0000000000000000000000:abababababababababababababababababababababababababababababababab"
open = "healthz"
slots = 8
container_slots = 3
command_slots = 2
ahead = 9
callback_url = "https://horae.example"
keep_days = 7.5
local_workers = 2
requests_per_s = 20
raft_log_mib = 2
timeout_scale = 2
log_mib = 3
attempt_log_mib = 2
audit_log = "-"
sso_config = "/sso.toml"
log_store = "s3://logs/prod"
log_store_endpoint = "http://127.0.0.1:9000"
db_max_mib = 100
archive_after_s = 60
archive_wait_s = 60
archive_store = "s3://history/prod"
archive_store_endpoint = "http://127.0.0.1:9000"
backup_store = "s3://backups/prod"
backup_store_endpoint = "http://127.0.0.1:9000"
backup_interval_s = 60
backup_keep = 3
allow_link_local = true
allow_egress = "10.1.0.0/16"
deny_egress = "10.0.0.0/8"
proxy = "http://proxy.example:3128"
no_proxy = "example.com"
proxy_resolves_names = true
allow_aws_identity = "billing"
allow_commands = true
docker_socket = "unix:///d.sock"
allow_host_network = true
allow_mounts = "/srv/data:ro@billing"
allow_users = "backup@billing"
kubernetes = true
kubeconfig = "/dev/null"
access_log = true
shutdown_timeout = 5
stop_attempts_on_exit = true
otel_endpoint = "http://127.0.0.1:4318"
log_level = "debug"
log_format = "json"

[peers]
n1 = "127.0.0.1:7101"
n2 = "127.0.0.1:7102"

[tags]
zone = "eu"
"""
OWN_CERTIFICATE = 'tls_ca = "/ca.pem"\ntls_ca_key = "/ca.key"\ntls_names = "horae.test"\n'
"""Settings that exclude the certificates in WHOLE."""
LEAST = 'data_dir = "/d"\nnode_id = "n1"\ncluster_secret_file = "/s"\nslots = 8\npeers = {n1 = "127.0.0.1:7101"}\n'


@pytest.fixture
def file(tmp_path: Path) -> Path:
    (tmp_path / "horae.toml").write_text(LEAST)
    return tmp_path / "horae.toml"


def horae(*arguments: str, environment: dict[str, str] | None = None) -> Result:
    return CliRunner(env=environment or {}).invoke(main, ["serve", *arguments])


def test_every_setting_can_be_in_a_file(served: list[ServeSettings], file: Path) -> None:
    file.write_text(WHOLE)
    keys = {name.replace("-", "_") for name in tomllib.loads(WHOLE) | tomllib.loads(OWN_CERTIFICATE)}
    assert keys == {field.name for field in fields(ServeSettings)}, "name every setting in this test"
    assert horae("--config", str(file)).exit_code == 7
    default = ServeSettings(
        data_dir=Path("/"), node_id="x", http="x", raft="x", peers={}, cluster_secret_file=Path("/")
    )
    [settings] = served
    same = {name for name, value in asdict(settings).items() if value == getattr(default, name)}
    assert same == {"bootstrap", "tls_ca_key", "tls_names"}
    assert (settings.peers, settings.tags) == ({"n1": "127.0.0.1:7101", "n2": "127.0.0.1:7102"}, {"zone": "eu"})
    assert (settings.data_dir, settings.keep_days) == (Path("/d"), 7.5)
    assert settings.audit_log == Path("-")

    file.write_text(LEAST + OWN_CERTIFICATE)
    assert horae("--config", str(file)).exit_code == 7
    assert (served[1].tls_ca_key, served[1].tls_names) == (Path("/ca.key"), "horae.test")


def test_precedence_is_flag_then_environment_then_file(served: list[ServeSettings], file: Path) -> None:
    horae("--config", str(file))
    horae("--config", str(file), environment={"HORAE_SLOTS": "7"})
    horae("--config", str(file), "--slots", "6", environment={"HORAE_SLOTS": "7"})
    horae(environment={"HORAE_CONFIG": str(file)})
    horae("--config", str(file), "--peers", "n1=127.0.0.1:7101,n9=127.0.0.1:7109")
    assert [settings.slots for settings in served] == [8, 7, 6, 8, 8]
    assert list(served[-1].peers) == ["n1", "n9"]


@pytest.mark.parametrize(
    ("more", "expected"),
    [
        ("slts = 1", "setting slts; did you mean 'slots'?"),
        ("zzzzz = 1", "--print-config"),
        ("worker = false", "unknown setting worker"),
        ("config = 'x'", "unknown setting config"),
        ("node-id = 'n1'", "duplicate setting node-id"),
        ("bootstrap = 'yes'", "bootstrap must be true or false"),
        ("ahead = true", "ahead must be an integer"),
        ("ahead = '9'", "ahead must be an integer"),
        ("ahead = -9", "ahead must be an integer from 0 to 1000000"),
        ("ahead = 2.9", "ahead must be an integer"),
        pytest.param("ahead = " + "9" * 5000, "invalid TOML", id="too-many-digits"),
        pytest.param("ahead = " + "[" * 5000, "invalid TOML", id="too-deep"),
        ("http = 8101", "http must be a string"),
        ("http = 'a'", "HOST:PORT"),
        ("log_level = 'loud'", "loud"),
        ("tags = ['zone=eu']", "tags must be a table of strings"),
        ("tags = {zone = 1}", "tags must be a table of strings"),
        ("a = [", "invalid TOML"),
    ],
)
def test_invalid_config_file_is_a_usage_error(
    served: list[ServeSettings], file: Path, more: str, expected: str
) -> None:
    file.write_text(LEAST + more)
    result = horae("--config", str(file))
    assert (result.exit_code, served) == (2, [])
    assert expected in result.output


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", [option.name for option in settings_of(serve) if re.search("integer|float|duration", option.type.name)]
)
def test_every_numeric_setting_is_bounded(file: Path, name: str) -> None:
    for value in ("inf", "nan", "-1", "1000000000", "9" * 400, "0x" + "f" * 5000):
        file.write_text(f"{name} = {value}")
        result = horae("--config", str(file), "--print-config")
        assert (result.exit_code, f"{name} must be" in result.output) == (2, True), value
        file.write_text(LEAST)
        flag = "--" + name.replace("_", "-")
        result = horae("--config", str(file), f"{flag}={value}", "--print-config")
        assert (result.exit_code, f"'{flag}'" in result.output) == (2, True), value


def test_missing_config_file_is_a_usage_error(served: list[ServeSettings], tmp_path: Path) -> None:
    result = horae("--config", str(tmp_path / "none.toml"))
    assert (result.exit_code, "no such file" in result.output.lower()) == (2, True)


def test_printed_config_round_trips(served: list[ServeSettings], file: Path) -> None:
    for text in (LEAST, WHOLE):
        file.write_text(text)
        horae("--config", str(file), "--log-format", "json")
        printed = horae("--config", str(file), "--log-format", "json", "--print-config")
        assert printed.exit_code == 0
        file.write_text(printed.output)
        horae("--config", str(file))
        assert served[-1] == served[-2]
    assert 'log_format = "json"  # flag\n' in printed.output
    assert 'log_level = "debug"  # file\n' in printed.output
    assert "[peers]  # file\n" in printed.output


def test_printed_config_shows_the_source_of_each_value(file: Path) -> None:
    shown = horae("--config", str(file), "--print-config", environment={"HORAE_AHEAD": "5"}).output
    assert "ahead = 5  # environment\n" in shown
    assert "slots = 8  # file\n" in shown
    assert 'log_level = "info"  # default\n' in shown
    assert "# callback_url = …  # not set\n" in shown
    assert {"flag", "environment", "file", "default"} == set(ORIGINS.values())
    for option in settings_of(serve):
        assert re.search(rf"^(# |\[)?{option.name}\b", shown, re.MULTILINE), option.name


def test_print_config_validates_the_settings(file: Path) -> None:
    result = horae("--config", str(file), "--raft", "127.0.0.1:9", "--print-config")
    assert (result.exit_code, "raft: 127.0.0.1:9" in result.output) == (2, True)


def test_printed_settings_omit_passwords(tmp_path: Path) -> None:
    file = tmp_path / "horae.toml"
    file.write_text(WHOLE.replace("mailto://", "mailto://user:hunter2@"))
    result = CliRunner().invoke(main, ["serve", "--config", str(file), "--print-config"])
    assert result.exit_code == 0 and "# smtp_url" in result.output and "hunter2" not in result.output


@pytest.mark.parametrize(
    ("table", "line"),
    [
        ("tags", 'auth = "tokens"'),
        ("tags", 'deny-egress = "10.0.0.0/8"'),
        ("tags", "slots = 4"),
        ("peers", 'http = "a:1"'),
    ],
)
def test_setting_below_a_table_is_refused(tmp_path: Path, table: str, line: str) -> None:
    (tmp_path / "horae.toml").write_text(f'[{table}]\nsite = "main"\n\n{line}\n')
    with pytest.raises(click.UsageError, match=rf"{line.split()[0]} is a setting.*\[{table}\]; move it above"):
        read_config(serve, tmp_path / "horae.toml")


@each_saved_form
def test_saved_form_does_not_change_the_settings(tmp_path: Path, save: Save) -> None:
    (tmp_path / "horae.toml").write_bytes(save('node_id = "n1"\n[peers]\nproxy = "a:1"\n'))
    assert read_config(serve, tmp_path / "horae.toml") == {"node_id": "n1", "peers": "proxy=a:1"}
    directory = NodeDirectory(tmp_path)  # as `cluster init` and `join` read it
    assert tomllib.loads(directory.save().read_text())["node_id"] == "n1"


def test_printed_settings_can_be_read_back() -> None:
    flags = ["--node-id", "n1", "--data-dir", "/𠮷田", "--tag", "site=𠮷", "--peers", "n1=127.0.0.1:7101"]
    flags += ["--cluster-secret-file", "/s"]
    settings = tomllib.loads(CliRunner().invoke(main, ["serve", *flags, "--print-config"]).stdout)
    assert (settings["data_dir"], settings["tags"]) == ("/𠮷田", {"site": "𠮷"})


def test_choices_ignore_case(served: list[ServeSettings], file: Path) -> None:
    file.write_text(LEAST + 'log_level = "INFO"\nauth = "None"\n')
    horae("--config", str(file), environment={"HORAE_LOG_FORMAT": "JSON"})
    assert [(one.log_level, one.log_format, one.auth) for one in served] == [("info", "json", "none")]


@pytest.mark.parametrize(
    ("text", "name"),
    [
        (LEAST + "log_level = 'loud'", "log_level"),
        (LEAST + "http = 'a'", "http"),
        (LEAST + "tls_cert = '/'", "tls_cert"),
        (LEAST.replace('"/d"', '""'), "data_dir"),
        (LEAST + "public_url = 'a'", "public-url"),
        (LEAST.replace('node_id = "n1"', ""), "node_id"),
    ],
    ids=["choice", "address", "path", "empty", "url", "missing"],
)
def test_error_names_the_file(served: list[ServeSettings], file: Path, text: str, name: str) -> None:
    file.write_text(text)
    for flags in ((), ("--print-config",)):
        assert f"--config {file}: {name}" in horae("--config", str(file), *flags).stderr
    with pytest.raises(click.UsageError, match=f"--config {file}: {name}"):
        read_settings(file)


def test_error_in_a_flag_or_variable_does_not_name_the_file(served: list[ServeSettings], file: Path) -> None:
    for name, value in {"log-level": "loud", "http": "a"}.items():
        variable = {f"HORAE_{name.upper().replace('-', '_')}": value}
        for result in (
            horae("--config", str(file), f"--{name}", value),
            horae("--config", str(file), environment=variable),
        ):
            assert result.exit_code == 2
            assert str(file) not in result.stderr


def test_error_of_a_cluster_worker_names_its_file(file: Path) -> None:
    file.write_text("join = 'ftp://a'\ntoken_file = 't'\n")
    assert f"--config {file}: join" in CliRunner().invoke(main, ["worker", "--config", str(file)]).stderr
