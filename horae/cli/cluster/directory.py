"""The directory that `horae cluster init` writes.

ca.pem, ca.key    The certificate authority. The key stays with the administrator.
secret            The cluster secret file.
admin.token       The first admin token.
cluster.json      The nodes' addresses, for adding nodes and renewing certificates.
NODE/             Everything that one node needs. Its paths are relative, so it can be moved.
"""

import ipaddress
import json
import os
import re
import secrets
import shutil
import stat
import tempfile
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path

import click
import msgspec

from horae.cli.cluster.authority import CertificateAuthority
from horae.cli.support.api import CommandFailed
from node.base.access_keys import SECRET_BYTES, new_token, token_digest
from node.base.clock import SystemClock
from node.base.config import NODE_ID, is_loopback
from node.base.keyring import Keyring, KeyringError, read_keyring
from node.base.ulid import UlidSource
from raftlog.storage.disk import sync_path

HTTP_PORT, RAFT_PORT = 8101, 7101
CA, CA_KEY, SECRET, TOKEN, INVENTORY = "ca.pem", "ca.key", "secret", "admin.token", "cluster.json"
CONFIG = "horae.toml"
FOUNDING_SETTINGS = ("bootstrap", "first_token_digest")
ADDRESS_SETTINGS = ("http", "advertise_http", "raft", "advertise_raft", "peers")
NODE_SPEC = re.compile(r"([^=]+)=(\[[^\]]+\]|[^:]+)(?::([0-9]{1,5})(?::([0-9]{1,5}))?)?")
HOST_NAME = re.compile(
    r"(?!.{254})([a-z0-9]([a-z0-9_-]{0,61}[a-z0-9])?\.)*(?![0-9]+\Z)[a-z0-9]([a-z0-9_-]{0,61}[a-z0-9])?"
)

Settings = dict[str, object]


class NodeEntry(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    host: str
    http_port: int
    raft_port: int

    def address(self, port: int) -> str:
        return f"[{self.host}]:{port}" if ":" in self.host else f"{self.host}:{port}"

    def listen_address(self, port: int) -> str:
        """Return the address to bind. A host name often resolves to loopback on its own machine, so it is not used."""
        return f"0.0.0.0:{port}" if _ip(self.host) is None and not is_loopback(self.host) else self.address(port)


class Inventory(msgspec.Struct, kw_only=True):
    """The contents of cluster.json. `extra_hosts` are added to every certificate."""

    data_dir: str
    extra_hosts: list[str]
    nodes: dict[str, NodeEntry]

    def add(self, spec: str, http_port: int = HTTP_PORT, raft_port: int = RAFT_PORT) -> str:
        """Add a node given as NODE=HOST[:HTTP_PORT[:RAFT_PORT]] and return its ID. Raises UsageError."""
        match = NODE_SPEC.fullmatch(spec)
        if match is None:
            raise click.UsageError(
                f"{spec!r}: expected NODE=HOST[:HTTP_PORT[:RAFT_PORT]], such as n1=10.0.0.1 or n1=[fd00::1]:8101:7101"
            )
        name, host = match[1], parse_host(match[2])
        if NODE_ID.match(name) is None or name in (CA, CA_KEY, SECRET, TOKEN, INVENTORY):
            raise click.UsageError(f"{name!r} is not a valid node ID; use lowercase letters, digits and '-', as in n1")
        if name in self.nodes:
            raise click.UsageError(f"There is already a node {name}; choose another ID.")
        local = [node for node in self.nodes.values() if _machine(node.host) == _machine(host)]
        taken = {port for node in local for port in (node.http_port, node.raft_port)}
        ports = []
        for given, default in ((match[3], http_port), (match[4], raft_port)):
            port = int(given) if given else next(port for port in range(default, 65536) if port not in taken)
            if port in taken or not 0 < port < 65536:
                raise click.UsageError(f"{spec!r}: port {port} is out of range or already used on that host")
            taken.add(port)
            ports.append(port)
        if local and Path(self.data_dir).is_absolute():
            raise click.UsageError(f"{spec!r}: nodes on one host cannot share the data directory {self.data_dir}")
        self.nodes[name] = NodeEntry(host=host, http_port=ports[0], raft_port=ports[1])
        return name

    @property
    def urls(self) -> tuple[str, ...]:
        """The members' API URLs."""
        return tuple(f"https://{node.address(node.http_port)}" for node in self.nodes.values())


def parse_host(text: str) -> str:
    """Return a host name or IP address in canonical form. Raises UsageError."""
    host = text.removeprefix("[").removesuffix("]").lower()
    address = _ip(host)
    if HOST_NAME.fullmatch(host) is None if address is None else address.is_unspecified or "%" in host:
        raise click.UsageError(f"{text!r} is not a host name or IP address at which other machines can reach a node")
    return host if address is None else str(address)


def create_cluster(directory: Path, inventory: Inventory, lifetime: timedelta) -> None:
    """Write the directory of a new cluster, completely or not at all. Raises CommandFailed."""
    token_id = UlidSource(wall_ms=SystemClock().wall_ms, random_bytes=secrets.token_bytes)()
    token = new_token(token_id, secrets.token_bytes(SECRET_BYTES))
    founding: Settings = {"bootstrap": True} if len(inventory.nodes) > 1 else {}
    founding["first_token_digest"] = f"{token_id}:{token_digest(token).hex()}"
    files = {SECRET: Keyring.generate(secrets.token_bytes).encode(), TOKEN: f"{token}\n".encode()}
    _write_cluster(directory, inventory, lifetime, _new_authority(), files, dict.fromkeys(inventory.nodes, founding))


def create_successor(directory: Path, inventory: Inventory, lifetime: timedelta, saved: Path) -> list[str]:
    """Write the directory of a cluster that will be restored from a backup, and return warnings.

    `saved` is what remains of the old cluster's directory; only its secret is required. The nodes may not bootstrap, so
    they cannot form an empty cluster if they start before the restore. Raises CommandFailed.
    """
    files = {SECRET: _secret(saved), TOKEN: _read(saved / TOKEN) if (saved / TOKEN).exists() else b""}
    added: dict[str, Settings] = {}
    if (saved / INVENTORY).exists():
        former = read_inventory(saved)
        inventory.extra_hosts = list(dict.fromkeys([*former.extra_hosts, *inventory.extra_hosts]))
        added = _added_settings(saved, former)
    settings = {name: added.get(name, _common(added)) for name in inventory.nodes}
    has_authority = (saved / CA_KEY).exists()
    authority = _authority(saved) if has_authority else _new_authority()
    _write_cluster(directory, inventory, lifetime, authority, files, settings)
    warnings = _missing_settings(directory, settings, added) + [
        f"no new node is named {name}, so these settings of it were not copied: {', '.join(sorted(own))}"
        for name in added
        if name not in settings and (own := added[name].keys() - _common(added).keys())
    ]
    if not any("backup_store" in one for one in settings.values()):
        warnings.append("no backup_store was copied; add the settings that `horae cluster verify-backup` lists")
    if not has_authority:
        warnings.append(f"{saved} has no {CA_KEY}, so clients and workers need the new {directory / CA}")
    if not files[TOKEN]:
        warnings.append(f"{saved} has no {TOKEN}; get a temporary token with `horae token bootstrap`")
    return warnings


def _write_cluster(
    directory: Path,
    inventory: Inventory,
    lifetime: timedelta,
    authority: CertificateAuthority,
    files: Mapping[str, bytes],
    settings: Mapping[str, Settings],
) -> None:
    shared = {CA: authority.certificate_pem, SECRET: files[SECRET]}
    with _new_directory(directory) as staging:
        _write_all(staging, {**files, **shared, CA_KEY: authority.key_pem})
        _save(staging, inventory)
        for name in inventory.nodes:
            (staging / name).mkdir(mode=0o700)
            config = {CONFIG: _config(_generated(inventory, name) | settings[name])}
            _write_all(staging / name, {**shared, **_certificate(authority, inventory, name, lifetime), **config})


def create_node(directory: Path, inventory: Inventory, name: str, lifetime: timedelta) -> list[str]:
    """Write the directory of a joining node, add it to the others, and return warnings. Raises CommandFailed."""
    added = _added_settings(directory, inventory)
    files = _certificate(_authority(directory), inventory, name, lifetime)
    files[CONFIG] = _config(_generated(inventory, name) | _common(added))
    files |= {SECRET: _secret(directory), CA: _read(directory / CA)}
    with _new_directory(directory / name) as staging:
        _write_all(staging, files)
    _update_addresses(directory, inventory, name)
    return _missing_settings(directory, {name: _common(added)}, added)


def move(directory: Path, inventory: Inventory, name: str, lifetime: timedelta) -> None:
    """Give a node the certificate and the settings for its new address in `inventory`. Raises CommandFailed."""
    if name not in _added_settings(directory, inventory):
        raise CommandFailed(f"{directory / name / CONFIG} is missing. Copy it there from the node's machine.")
    renew(directory, inventory, [name], lifetime)
    _update_addresses(directory, inventory, name)


def update_member(directory: Path, name: str, raft: str | None, members: Mapping[str, str]) -> bool:
    """Drop a removed member, or restore one that was added again at `raft`. Return whether any file changed.

    `members` has the current members' API addresses, so that another cluster's directory is left alone.
    """
    if not (directory / INVENTORY).exists():
        return False
    inventory = read_inventory(directory)
    if not any(members.get(node) == entry.address(entry.http_port) for node, entry in inventory.nodes.items()):
        return False
    if raft is None and name in inventory.nodes:
        del inventory.nodes[name]
    elif raft and name in members and name not in inventory.nodes and (directory / name).is_dir():
        inventory.add(f"{name}={members[name]}:{raft.rpartition(':')[2]}")
    else:
        return False
    _update_addresses(directory, inventory, changed=None)
    return True


def _update_addresses(directory: Path, inventory: Inventory, changed: str | None) -> None:
    """Write the addresses of node `changed` to its own file, every node's peers and cluster.json."""
    for name in inventory.nodes:
        if (path := directory / name / CONFIG).exists():
            generated = _generated(inventory, name)
            _edit(path, {key: generated[key] for key in (ADDRESS_SETTINGS if name == changed else ["peers"])})
    _save(directory, inventory)


def _edit(path: Path, changes: Settings) -> None:
    """Change settings in a node's file. Its comments are kept unless those settings were reformatted by hand."""
    wanted, lines = _read_settings(path) | changes, _read(path).decode().splitlines(keepends=True)
    replacements = {key: f"{key} = {_toml(value)}\n" for key, value in changes.items()}
    text = "".join(replacements.get(line.partition("=")[0].strip(), line) for line in lines)
    write_private(path, text.encode() if _parse_settings(text) == wanted else _config(wanted))


def renew(directory: Path, inventory: Inventory, names: Sequence[str], lifetime: timedelta) -> None:
    """Replace the nodes' certificates and keys. Raises CommandFailed."""
    authority = _authority(directory)
    for name in names:
        try:
            (directory / name).mkdir(mode=0o700, exist_ok=True)
        except OSError as error:
            raise CommandFailed(f"Cannot create {directory / name}: {error.strerror}") from None
        _write_all(directory / name, _certificate(authority, inventory, name, lifetime))


def update_secret_copies(file: Path, keyring: Keyring) -> None:
    """If `file` is the secret in a cluster's directory, update the nodes' copies beside it. Raises CommandFailed."""
    directory = file.parent
    if file.name == SECRET and (directory / INVENTORY).exists():
        for name in read_inventory(directory).nodes:
            if (directory / name / SECRET).exists():
                write_private(directory / name / SECRET, keyring.encode())


def read_inventory(directory: Path) -> Inventory:
    """Read cluster.json. Raises CommandFailed."""
    try:
        return msgspec.json.decode(_read(directory / INVENTORY), type=Inventory)
    except msgspec.DecodeError as error:
        raise CommandFailed(f"{directory / INVENTORY} is invalid: {error}") from None


def _generated(inventory: Inventory, name: str) -> Settings:
    node = inventory.nodes[name]
    settings: Settings = {"node_id": name, "data_dir": inventory.data_dir}
    for setting, port in {"http": node.http_port, "raft": node.raft_port}.items():
        settings |= {setting: node.listen_address(port), f"advertise_{setting}": node.address(port)}
    settings |= {"auth": "tokens", "cluster_secret_file": SECRET}
    for prefix in ("tls", "raft_tls"):
        settings |= {f"{prefix}_cert": "node.pem", f"{prefix}_key": "node.key", f"{prefix}_ca": CA}
    settings["peers"] = {peer: entry.address(entry.raft_port) for peer, entry in inventory.nodes.items()}
    return settings


def _config(settings: Settings) -> bytes:
    lines = [
        "# Start this node with: horae serve --config horae.toml",
        "# Add --print-config to list all settings. Relative paths start at the directory of this file.",
        *(f"{key} = {_toml(value)}" for key, value in settings.items()),
    ]
    return "".join(f"{line}\n" for line in lines).encode()


def _toml(value: object) -> str:
    """Format a TOML value. Tables are inline, so that a setting appended to the file does not end up in one."""
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{_toml(key)} = {_toml(item)}" for key, item in value.items()) + " }"
    return json.dumps(value, ensure_ascii=False)


def _parse_settings(text: str) -> Settings:
    return {key.replace("-", "_"): value for key, value in tomllib.loads(text).items()}


def _read_settings(path: Path) -> Settings:
    try:
        return _parse_settings(_read(path).decode())
    except ValueError as error:
        raise CommandFailed(f"{path} is invalid: {error}") from None


def _added_settings(directory: Path, inventory: Inventory) -> dict[str, Settings]:
    """Return the settings that the administrator added, for each node that has a file in `directory`."""
    added = {}
    for name in inventory.nodes:
        if (path := directory / name / CONFIG).exists():
            generated = {*_generated(inventory, name), *FOUNDING_SETTINGS}
            added[name] = {key: value for key, value in _read_settings(path).items() if key not in generated}
    return added


def _common(added: Mapping[str, Settings]) -> Settings:
    """Return the settings that have the same value on every node."""
    first = next(iter(added.values()), {})
    return {key: value for key, value in first.items() if all(other.get(key) == value for other in added.values())}


def _missing_settings(directory: Path, new: Mapping[str, Settings], former: Mapping[str, Settings]) -> list[str]:
    """Return a warning for each new node that lacks a setting of any former node. Values may be secret."""
    known = {key for settings in former.values() for key in settings}
    return [
        f"{directory / name / CONFIG} lacks these settings, which differ among {', '.join(former)}: "
        f"{', '.join(sorted(missing))}. Add those that it needs"
        for name, settings in new.items()
        if (missing := known - settings.keys())
    ]


def _secret(directory: Path) -> bytes:
    try:
        return read_keyring(directory / SECRET).encode()
    except KeyringError as error:
        raise CommandFailed(f"Cannot read the {error}") from None


def _new_authority() -> CertificateAuthority:
    return CertificateAuthority.create(f"Horae CA {secrets.token_hex(4)}")


def _certificate(
    authority: CertificateAuthority, inventory: Inventory, name: str, lifetime: timedelta
) -> dict[str, bytes]:
    certificate, key = authority.issue(name, [inventory.nodes[name].host, *inventory.extra_hosts], lifetime)
    return {"node.key": key, "node.pem": certificate}


def _authority(directory: Path) -> CertificateAuthority:
    try:
        return CertificateAuthority.load(_read(directory / CA), _read(directory / CA_KEY))
    except ValueError as error:
        raise CommandFailed(f"Cannot use {directory / CA} and {CA_KEY}: {error}.") from None


@contextmanager
def _new_directory(path: Path) -> Iterator[Path]:
    """Yield a private directory that becomes `path` on success. `path` must be missing or empty."""
    try:
        if path.exists() and (not path.is_dir() or any(path.iterdir())):
            raise CommandFailed(f"{path} already exists, and nothing was changed. Move it away or use another --dir.")
        target = path.resolve()
        target.parent.mkdir(parents=True, exist_ok=True)
        staging = Path(tempfile.mkdtemp(dir=target.parent, prefix=f".{target.name}."))
        try:
            yield staging
            staging.rename(target)
        finally:
            shutil.rmtree(staging, ignore_errors=True)
    except OSError as error:
        raise CommandFailed(f"Cannot create {path}: {error.strerror or error}") from None


def _save(directory: Path, inventory: Inventory) -> None:
    write_private(directory / INVENTORY, msgspec.json.format(msgspec.json.encode(inventory)) + b"\n")


def _write_all(directory: Path, files: Mapping[str, bytes]) -> None:
    for name, data in files.items():
        write_private(directory / name, data)


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError as error:
        raise CommandFailed(
            f"Cannot read {path}: {error.strerror}. --dir must be the directory that `horae cluster init` wrote."
        ) from None


def _machine(host: str) -> str:
    return "127.0.0.1" if host == "localhost" else host


def _ip(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None


def write_private(path: Path, data: bytes, *, like: Path | None = None) -> None:
    """Create or replace a file atomically and durably, following symbolic links. Raises CommandFailed.

    The file gets the owner and mode of `like`, or of the file it replaces, so that a node can still read what root
    wrote. Otherwise its mode is 0600.
    """
    path = path.resolve()
    like = like or path
    try:
        with tempfile.NamedTemporaryFile(dir=path.parent, prefix=f".{path.name}.", delete=False) as file:
            try:
                if like.exists():
                    before = like.stat()
                    os.fchown(file.fileno(), before.st_uid, before.st_gid)
                    os.fchmod(file.fileno(), stat.S_IMODE(before.st_mode) & ~stat.S_IRWXO)
                file.write(data)
                file.flush()
                os.fsync(file.fileno())
                Path(file.name).replace(path)
            finally:
                Path(file.name).unlink(missing_ok=True)
        sync_path(path.parent)
    except OSError as error:
        raise CommandFailed(f"Cannot write {path}: {error.strerror or error}") from None
