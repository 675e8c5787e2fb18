"""`horae cluster init`, `init-node`, `move-node` and `renew-certs`."""

import json
import ssl
import stat
import tomllib
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from horae.cli.main import main
from horae.cli.support.contexts import contexts_path, read_contexts
from node.base.keyring import read_keyring

DIRECTORY = Path("horae-cluster")
HOSTS = {"n1": "10.0.0.1", "n2": "node2.example.com", "n3": "fd00::3", "n5": "10.0.0.1"}
INIT = ("init", "n1=10.0.0.1", "n2=Node2.example.com:443:7000", "n3=[fd00::3]", "n5=10.0.0.1")


@pytest.fixture(autouse=True)
def _isolated(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))


def cluster(*arguments: str, exit_code: int = 0) -> str:
    result = CliRunner().invoke(main, ["cluster", *arguments], catch_exceptions=False)
    assert result.exit_code == exit_code, result.output
    return result.output


def settings(node: Path, *flags: str) -> dict[str, Any]:
    """Return a node's settings after `horae serve` has validated them."""
    result = CliRunner().invoke(main, ["serve", "--config", str(node / "horae.toml"), "--print-config", *flags])
    assert result.exit_code == 0, result.output
    return tomllib.loads(result.stdout)


def contents() -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in DIRECTORY.rglob("*") if path.is_file()}


def handshake(client: str, server: str, host: str) -> None:
    """Perform a mutual TLS handshake with strict verification on both sides. Raises SSLError."""
    pipes, sides = (ssl.MemoryBIO(), ssl.MemoryBIO()), []
    for name, purpose, ends in (
        (client, ssl.Purpose.SERVER_AUTH, pipes),
        (server, ssl.Purpose.CLIENT_AUTH, pipes[::-1]),
    ):
        context = ssl.create_default_context(purpose, cafile=DIRECTORY / name / "ca.pem")
        context.verify_mode = ssl.CERT_REQUIRED
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        context.load_cert_chain(DIRECTORY / name / "node.pem", DIRECTORY / name / "node.key")
        sides.append(context.wrap_bio(*ends, server_side=bool(sides), server_hostname=None if sides else host))
    for side in sides * 3:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    assert all(side.getpeercert() for side in sides)


@pytest.mark.slow
def test_certificates_pass_strict_verification_for_their_hosts() -> None:
    cluster(*INIT, "--san", "horae.example.com")
    for name, host in HOSTS.items():
        handshake("n5", name, host)
        handshake("n1", name, "horae.example.com")
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake("n1", "n2", HOSTS["n1"])


def test_node_directories_are_valid_private_and_relocatable(tmp_path: Path) -> None:
    cluster(*INIT)
    for path in (DIRECTORY, *DIRECTORY.rglob("*")):
        assert stat.S_IMODE(path.stat().st_mode) == (0o700 if path.is_dir() else 0o600), path
    for private in ("ca.key", "admin.token"):
        assert sum((DIRECTORY / private).read_bytes().strip() in data for data in contents().values()) == 1
    moved = (DIRECTORY / "n2").rename(tmp_path / "moved")
    n2, n3, n5 = settings(moved), settings(DIRECTORY / "n3"), settings(DIRECTORY / "n5")
    assert (n2["data_dir"], n2["raft_tls_key"]) == (str(moved / "data"), str(moved / "node.key"))
    assert (n2["http"], n2["advertise_http"], n2["bootstrap"]) == ("0.0.0.0:443", "node2.example.com:443", True)
    assert n3["raft"] == "[fd00::3]:7101"
    assert n5["http"] == "10.0.0.1:8102"
    assert n5["peers"] == {
        "n5": "10.0.0.1:7102",
        "n1": "10.0.0.1:7101",
        "n2": "node2.example.com:7000",
        "n3": "[fd00::3]:7101",
    }


def test_nothing_is_overwritten() -> None:
    cluster(*INIT)
    before, contexts = contents(), read_contexts(contexts_path())
    cluster(*INIT, "--name", "other", exit_code=1)
    cluster(*INIT, "--dir", "other", exit_code=2)
    cluster("init-node", "n1=10.0.0.9", exit_code=2)
    cluster("init-node", "n1=10.0.0.9", "--replaces", "n1", exit_code=1)
    assert (contents(), read_contexts(contexts_path())) == (before, contexts)
    assert "horae context use other" in cluster(*INIT, "--dir", "other", "--name", "other")
    assert read_contexts(contexts_path()).current == "horae"


@pytest.mark.parametrize(
    "arguments",
    [
        "10.0.0.1",
        "../n1=a",
        "secret=a",
        "n1=a n1=b",
        "n1=0.0.0.0",
        "n1=fd00::1",
        "n1=10.0.0.256",
        "n1=bücher.example",
        "n1=a:70000",
        "n1=a:1:1",
        "n1=a:8101 n2=a:8101",
        "n1=a n2=a --data-dir /var/lib/horae",
        "n1=a --san *",
        "n1=a --name /",
        " ".join(f"n{number}=a" for number in range(10)),
    ],
)
def test_invalid_arguments_write_nothing(arguments: str, tmp_path: Path) -> None:
    cluster("init", *arguments.split(), exit_code=2)
    assert list(tmp_path.iterdir()) == []


def test_added_node_joins_without_bootstrap() -> None:
    cluster(*INIT[:-1])
    assert "horae cluster add n4 --raft 10.0.0.4:7101" in cluster("init-node", "n4=10.0.0.4", "--replaces", "n3")
    n4 = settings(DIRECTORY / "n4")
    assert (list(n4["peers"]), n4["bootstrap"], n4.get("first_token_digest")) == (["n1", "n2", "n4"], False, None)
    assert (DIRECTORY / "n4" / "secret").read_bytes() == (DIRECTORY / "secret").read_bytes()
    handshake("n1", "n4", "10.0.0.4")


def test_replacement_gets_the_common_settings_and_enters_the_context() -> None:
    cluster(*INIT[:-1])
    for name in ("n1", "n2", "n3"):
        with (DIRECTORY / name / "horae.toml").open("a") as file:
            file.write(f'allow_commands = true\ntags = {{ rack = "{name}" }}\n')
    assert "horae cluster remove n3" in cluster("init-node", "n4=10.0.0.4", "--replaces", "n3")
    n4 = settings(DIRECTORY / "n4")
    assert (n4["allow_commands"], n4.get("tags", {})) == (True, {})
    assert read_contexts(contexts_path()).known["horae"].servers[2:] == ("https://10.0.0.4:8101",)


def test_inventory_with_an_unknown_field_is_refused() -> None:
    cluster(*INIT)
    inventory = json.loads((DIRECTORY / "cluster.json").read_text())
    inventory["nodes"]["n5"]["worker"] = True
    (DIRECTORY / "cluster.json").write_text(json.dumps(inventory))
    assert "unknown field `worker`" in cluster("init-node", "n4=10.0.0.4", exit_code=1)
    assert not (DIRECTORY / "n4").exists()


def test_setting_below_a_peers_table_is_named(tmp_path: Path) -> None:
    (tmp_path / "horae.toml").write_text('[peers]\nn1 = "10.0.0.1:7101"\nallow_commands = true\n')
    result = CliRunner().invoke(main, ["serve", "--config", str(tmp_path / "horae.toml")])
    assert (result.exit_code, "allow_commands" in result.output) == (2, True)


def test_renewal_replaces_only_the_certificate_and_key() -> None:
    cluster("renew-certs", exit_code=1)
    cluster(*INIT)
    before = contents()
    cluster("renew-certs", "n9", exit_code=2)
    cluster("renew-certs", "n2")
    changed = {path for path, data in contents().items() if data != before[path]}
    assert changed == {DIRECTORY / "n2" / "node.pem", DIRECTORY / "n2" / "node.key"}
    handshake("n1", "n2", HOSTS["n2"])
    (DIRECTORY / "ca.key").write_bytes((DIRECTORY / "n1" / "node.key").read_bytes())
    assert "does not match" in cluster("renew-certs", exit_code=1)


def append(name: str, text: str) -> None:
    with (DIRECTORY / name / "horae.toml").open("a") as file:
        file.write(text)


@pytest.mark.parametrize("line", ["", "bootstrap = true\n"], ids=["current", "written by 0.5.0"])
def test_file_of_a_lone_node_cannot_bootstrap(line: str) -> None:
    assert "horae.toml --bootstrap" in cluster("init", "n1=10.0.0.1")
    append("n1", line)
    assert not settings(DIRECTORY / "n1")["bootstrap"]
    assert settings(DIRECTORY / "n1", "--bootstrap")["bootstrap"]
    steps = cluster("init-node", "n2=10.0.0.2")
    assert steps.index("new peers") < steps.index("horae cluster add")
    assert list(settings(DIRECTORY / "n1")["peers"]) == ["n1", "n2"]


def test_moved_node_gets_a_certificate_and_keeps_its_ports_and_settings() -> None:
    cluster(*INIT)
    append("n2", "# for reports\nallow_commands = true\n")
    by_hand = DIRECTORY / "n3" / "horae.toml"
    by_hand.write_text(by_hand.read_text().replace("peers =", "# peers =") + '[peers]\nn3 = "[fd00::3]:7101"\n')
    before = contents()
    for invalid in ("n9=10.0.0.9", "n2", "n2=10.0.0.1:8101"):
        cluster("move-node", invalid, exit_code=2)
    assert contents() == before
    cluster("move-node", "n2=10.0.0.9")
    handshake("n1", "n2", "10.0.0.9")
    n2 = settings(DIRECTORY / "n2")
    assert (n2["http"], n2["advertise_raft"], n2["allow_commands"]) == ("10.0.0.9:443", "10.0.0.9:7000", True)
    assert "# for reports" in (DIRECTORY / "n2" / "horae.toml").read_text()
    assert {settings(DIRECTORY / name)["peers"]["n2"] for name in HOSTS} == {"10.0.0.9:7000"}
    servers = read_contexts(contexts_path()).known["horae"].servers
    assert len(servers) == len(HOSTS) and "https://10.0.0.9:443" in servers


def test_nodes_for_a_restore_keep_the_keys_and_settings_and_cannot_bootstrap() -> None:
    cluster(*INIT, "--san", "horae.example.com")
    for name in HOSTS:
        append(name, f'backup_store = "s3://backups"\nlog-store = "s3://logs"\ntags = {{ rack = "{name}" }}\n')
    saved = DIRECTORY.rename("saved")
    assert "tags" in cluster("init", "n1=10.0.1.1", "m2=10.0.1.2", "--from", "saved", "--name", "restored")
    for file in ("admin.token", "ca.pem", "secret", "m2/secret"):
        assert (DIRECTORY / file).read_bytes() == (saved / Path(file).name).read_bytes()
    for name, tags in {"n1": {"rack": "n1"}, "m2": {}}.items():
        found = settings(DIRECTORY / name)
        assert (found["backup_store"], found["log_store"], found["tags"]) == ("s3://backups", "s3://logs", tags)
        assert not found["bootstrap"] and "first_token_digest" not in found
    handshake("n1", "m2", "horae.example.com")


@pytest.mark.parametrize(
    ("command", "lacking"),
    [
        ("init-node n4=d", "n4"),
        ("init-node n4=d --replaces n3", None),
        ("init n1=d n2=e n3=f --from horae-cluster --dir new --name new", "n3"),
        ("init n1=d n2=e m3=f --from horae-cluster --dir new --name new", "m3"),
    ],
)
def test_file_of_a_removed_member_does_not_silently_cost_a_setting(command: str, lacking: str | None) -> None:
    cluster("init", "n1=a", "n2=b", "n3=c")
    for name in ("n1", "n2"):
        append(name, 'backup_store = "s3://backups"\n')
    warnings = [line for line in cluster(*command.split()).splitlines() if line.startswith("Warning")]
    assert len(warnings) == bool(lacking)
    assert all(f"{lacking}/horae.toml" in line and "backup_store" in line for line in warnings)


def test_restore_needs_only_the_secret_and_warns_of_the_rest(tmp_path: Path) -> None:
    cluster(*INIT, "--from", ".", exit_code=1)
    (tmp_path / "secret").write_text("0123456789abcdef")
    output = cluster(*INIT, "--from", ".")
    assert all(lost in output for lost in ("backup_store", "ca.key", "admin.token"))
    assert read_keyring(DIRECTORY / "n1" / "secret") == read_keyring(tmp_path / "secret")
