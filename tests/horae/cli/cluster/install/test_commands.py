"""`horae cluster init` and `join`, as far as they get without a cluster."""

import socket
import ssl
import threading
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from click.testing import CliRunner
from cryptography import x509

from horae.cli.cluster.install.address import NodeAddress
from horae.cli.cluster.install.directory import NodeDirectory
from horae.cli.commands.serve import read_settings
from horae.cli.main import main
from horae.server.authority import fingerprint
from horae.server.needed_keys import check_required_keys
from node.base.keyring import Keyring, read_keyring
from node.launcher.ports import PortBlock
from node.service.backups.format import needed_keys
from statemachine.model.records import Secret
from statemachine.protocol.commands import PutSecret
from tests.support.certificates import Authority
from tests.support.httpapi.backend import CLUSTER_SECRET
from tests.support.httpapi.threaded import serve_in_thread

API_TOKEN = "hor_01JD_secret"


@pytest.fixture(autouse=True)
def _isolated(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))


@pytest.fixture
def free() -> Iterator[str]:
    block = PortBlock(2)
    yield "127.0.0.1:{}:{}".format(*block.ports)
    block.release()


def cluster(*arguments: str, exit_code: int) -> str:
    result = CliRunner().invoke(main, ["cluster", *arguments, "--dir", "node"], catch_exceptions=False)
    assert result.exit_code == exit_code, result.output
    return result.output


def contents() -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in Path().rglob("*") if path.is_file()}


def write(name: str, text: str) -> None:
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_text(text)


def token_of(authority: Authority) -> str:
    return f"{API_TOKEN}:{fingerprint(x509.load_pem_x509_certificate(authority.file.read_bytes()))}"


@contextmanager
def tls_server(certificate: Path, key: Path) -> Iterator[tuple[str, list[bytes]]]:
    """Yield a server's address, and all that it receives."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    received = []

    def serve() -> None:
        with suppress(OSError):
            while True:
                plain, _ = listener.accept()
                with plain, suppress(OSError), context.wrap_socket(plain, server_side=True) as connection:
                    received.append(connection.recv(65536))

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield f"127.0.0.1:{listener.getsockname()[1]}", received
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()


@pytest.mark.parametrize(
    "arguments",
    [
        "n1=a n2=b n3=c",
        "../n1=a",
        "n1=0.0.0.0",
        "fd00::1",
        "10.0.0.256",
        "bücher.example",
        "a:70000",
        "a:1:1",
        "a --san *",
        "a --name /",
        "a --members 10",
    ],
)
def test_invalid_arguments_write_nothing(arguments: str, tmp_path: Path) -> None:
    cluster("init", *arguments.split(), exit_code=2)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("name", "text", "exit_code"),
    [
        ("node/horae.toml", 'node_id = "n1"', 1),
        ("node/data/db", "", 1),
        ("node/horae.toml", "keep_dayz = 1", 2),
        ("node/horae.toml", '# mine\ndeny_egress = "nonsense"', 2),
        ("node/ca.pem", "without its key", 1),
        ("node/secret", "short", 2),
        ("config/horae/contexts.toml", '[contexts.horae]\nservers = ["a:1"]', 2),
    ],
)
def test_init_that_cannot_succeed_changes_nothing(name: str, text: str, exit_code: int, free: str) -> None:
    write(name, text)
    before = contents()
    cluster("init", free, exit_code=exit_code)
    assert contents() == before


def test_init_names_a_port_in_use() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        assert "in use" in cluster("init", f"127.0.0.1:{taken.getsockname()[1]}", exit_code=1)


def test_init_from_saved_keys_needs_a_restored_backup_that_they_fit(free: str) -> None:
    write("saved/secret", "another cluster's secret")
    assert "horae cluster restore" in cluster("init", free, "--from", "saved", exit_code=1)
    write("node/data/notes", "")
    assert "not a restored backup" in cluster("init", free, "--from", "saved", exit_code=1)
    Path("node/data/notes").unlink()
    with serve_in_thread() as server:
        [key] = Keyring.of_secret(CLUSTER_SECRET).encryption_key.fingerprints
        secret = Secret(team="t", name="k", sealed=b"s", key=key)
        server.backend.apply(PutSecret(now_ms=1, secret=secret, expected_version=0))
        for arguments in (("backup", "b", "--server", server.address), ("restore", "b", "--data-dir", "node/data")):
            assert CliRunner().invoke(main, ["cluster", *arguments]).exit_code == 0
    assert key in cluster("init", free, "--from", "saved", exit_code=1)

    write("saved/secret", CLUSTER_SECRET.decode())
    output = cluster("init", free, "--from", "saved", exit_code=0)
    assert all(lost in output for lost in ("no horae.toml", "ca.key", "admin.token"))
    assert not read_settings(Path("node/horae.toml")).bootstrap

    Path("node/secret").unlink()
    write("saved/horae.toml", "keep_days = 7")
    output = cluster("init", free, "--from", "saved", exit_code=0)
    assert "no horae.toml" not in output and "backup_store" not in output


@pytest.mark.parametrize("saved", [None, "", "another cluster's secret", CLUSTER_SECRET.decode()])
def test_init_without_secrets_gives_up_only_what_the_saved_file_cannot_decrypt(free: str, saved: str | None) -> None:
    with serve_in_thread() as server:
        for arguments in (("secret", "set", "api-key"), ("cluster", "backup", "b")):
            assert CliRunner().invoke(main, [*arguments, "--server", server.address], input="value").exit_code == 0
    assert CliRunner().invoke(main, ["cluster", "restore", "b", "--data-dir", "node/data"]).exit_code == 0
    flags, is_right = () if saved is None else ("--from", "saved"), saved == CLUSTER_SECRET.decode()
    write("saved/secret" if saved else "saved/horae.toml", saved or "")
    if not is_right:
        assert "--without-secrets" in cluster("init", free, *flags, exit_code=1)
    output = cluster("init", free, *flags, "--without-secrets", exit_code=0)
    assert ("horae secret set api-key --team default" in output) != is_right
    assert bool(needed_keys(Path("node/data"))) == is_right
    keyring = read_keyring(Path("node/secret"))
    check_required_keys(Path("node/data"), keyring, Path("node/secret"))
    cluster("init", free, *flags, "--without-secrets", exit_code=0)
    assert read_keyring(Path("node/secret")) == keyring


def test_configuration_keeps_the_operators_settings_and_comments() -> None:
    write("node/horae.toml", 'bootstrap = true\ntls-cert = "a"\n# a week\nkeep-days = 7\n[tags]\nrack = "a"\n')
    address = NodeAddress.parse("Node2.example.com:443:7000")
    defaults = {"keep_days": 30, "log_format": "json"}
    directory = NodeDirectory(Path("node"))
    directory.configure("n2", address, {"n1": "[fd00::1]:7101", "n2": address.raft}, defaults)
    settings = read_settings(directory.save())
    assert (settings.keep_days, settings.log_format, settings.tags) == (7, "json", {"rack": "a"})
    assert (settings.http, settings.advertised_http) == ("0.0.0.0:443", "node2.example.com:443")
    assert settings.peers == {"n1": "[fd00::1]:7101", "n2": "node2.example.com:7000"}
    text = Path("node/horae.toml").read_text()
    assert "# a week" in text and "bootstrap" not in tomllib.loads(text)


@pytest.mark.parametrize("peers", ["", ', n2 = "127.0.0.1:7102"'], ids=["alone", "with a peer"])
def test_only_the_flag_founds_a_cluster(peers: str) -> None:
    lines = ('node_id = "n1"', 'data_dir = "d"', 'cluster_secret_file = "s"', "bootstrap = true")
    write("horae.toml", "\n".join([*lines, f'peers = {{ n1 = "127.0.0.1:7101"{peers} }}']))
    for flags, founds in (([], False), (["--bootstrap"], True)):
        result = CliRunner().invoke(main, ["serve", "--config", "horae.toml", "--print-config", *flags])
        assert tomllib.loads(result.stdout)["bootstrap"] is founds


def test_setting_below_a_peers_table_is_named() -> None:
    write("horae.toml", '[peers]\nn1 = "10.0.0.1:7101"\nallow_commands = true\n')
    result = CliRunner().invoke(main, ["serve", "--config", "horae.toml"])
    assert (result.exit_code, "allow_commands" in result.output) == (2, True)


@pytest.mark.parametrize("shows_the_real_ca", [False, True])
def test_token_is_not_sent_to_an_impostor(shows_the_real_ca: bool, tmp_path: Path, free: str) -> None:
    real = Authority(tmp_path, "real")
    impostor = Authority(tmp_path, "impostor")
    certificate, key = impostor.issue("n1")
    shown = real if shows_the_real_ca else impostor
    certificate.write_bytes(certificate.read_bytes() + shown.file.read_bytes())
    with tls_server(certificate, key) as (address, received):
        output = cluster("join", address, "--token", token_of(real), "--node", free, exit_code=1)
    assert ("invalid certificate" if shows_the_real_ca else "valid only for its own cluster") in output
    assert not any(received) and not Path("node").exists()


def test_token_is_sent_to_the_first_server_that_has_the_cas_key(tmp_path: Path, free: str) -> None:
    real = Authority(tmp_path, "real")
    certificate, key = real.issue("n1")
    certificate.write_bytes(certificate.read_bytes() + real.file.read_bytes())
    down = free.rpartition(":")[0]
    with tls_server(certificate, key) as (address, received):
        cluster("join", f"{down},https://{address}/", "--token", token_of(real), "--node", free, exit_code=3)
    assert sum(API_TOKEN.encode() in request for request in received) == 1


@pytest.mark.parametrize("name", ["node/data/db", "node/secret", "node/ca.key"])
def test_join_overwrites_neither_data_nor_another_clusters_keys(name: str, tmp_path: Path) -> None:
    token = token_of(Authority(tmp_path))
    write(name, "precious")
    before = contents()
    assert "nothing was changed" in cluster("join", "127.0.0.1:1", "--token", token, exit_code=1)
    assert contents() == before


def test_incomplete_token_is_refused_without_being_quoted() -> None:
    assert API_TOKEN not in cluster("join", "127.0.0.1:1", "--token", f"{API_TOKEN}:12ab", exit_code=2)


def test_invite_on_another_machine_says_where_to_run_it() -> None:
    assert "on a member" in cluster("invite", exit_code=1)
