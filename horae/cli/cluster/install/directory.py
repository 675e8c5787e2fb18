"""A node's configuration directory.

horae.toml        The settings. Those that the operator wrote, before or after the installation, are kept.
secret            The cluster secret file.
ca.pem, ca.key    The cluster's certificate authority, with which the node issues its own certificate.
admin.token       The first admin token, only on the machine that founded the cluster.
"""

import os
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import tomlkit

from horae.cli.cluster.install.address import NodeAddress
from horae.cli.commands.serve import serve
from horae.cli.support.api import CommandFailed
from horae.cli.support.config_file import read_config
from horae.cli.support.member import SYSTEM_CONFIG
from horae.server.joining import REQUEST_NAME
from horae.server.settings import OWN_CERTIFICATE_NAME
from node.base.text import SETTINGS_BYTES_MAX, read_text
from raftlog.base.files import write_private

CONFIG, SECRET, CA, CA_KEY, TOKEN = "horae.toml", "secret", "ca.pem", "ca.key", "admin.token"
SYSTEM_DIRECTORY = SYSTEM_CONFIG.parent
SYSTEM_DATA_DIR = Path("/var/lib/horae/data")

_HEADER = "# To list all settings, run: horae serve --config horae.toml --print-config\n"
_REPLACED = (
    *("advertise_http", "advertise_raft", "bootstrap", "first_token_digest"),
    *("tls_cert", "tls_key", "raft_tls_cert", "raft_tls_key", "raft_tls_ca"),
)
"""Settings of an earlier installation that would contradict the new ones."""
_NOT_DATA = ("lost+found", REQUEST_NAME, OWN_CERTIFICATE_NAME)


class NodeDirectory:
    """The directory at `path`, and the data directory of its node. `template` is a horae.toml to start from.

    Raises CommandFailed or UsageError if that file is unusable.
    """

    def __init__(self, path: Path, data_dir: Path | None = None, template: Path | None = None) -> None:
        self.path = path.resolve()
        self.config = self.path / CONFIG
        self.written: list[Path] = []
        self._document = _read_document(template or self.config)
        default = SYSTEM_DATA_DIR if self.path == SYSTEM_DIRECTORY else "data"
        self._data_dir = str(data_dir.resolve() if data_dir else self.setting("data_dir") or default)

    @property
    def data_dir(self) -> Path:
        return self.path / self._data_dir

    def setting(self, name: str) -> str | None:
        """Return a text setting of the existing configuration."""
        value = self._document.get(name, self._document.get(name.replace("_", "-")))
        return str(value) if isinstance(value, str) else None

    def set(self, name: str, value: object) -> None:
        """Change a setting for the next `save`."""
        self._document.pop(name.replace("_", "-"), None)
        self._document[name] = value

    def read(self, name: str) -> bytes | None:
        """Return the content of a file, or None if it does not exist. Raises CommandFailed."""
        return read_file(self.path / name)

    def write(self, name: str, content: bytes) -> None:
        """Create or replace a file that only its owner can read. Raises CommandFailed."""
        with file_errors():
            write_private(self.path / name, content)
        self.written.append(self.path / name)

    def check_writable(self) -> None:
        """Create both directories, so that nothing fails after a join token is spent. Raises CommandFailed."""
        with file_errors():
            for directory, mode in ((self.path, 0o755), (self.data_dir, 0o700)):
                _create_directory(directory, mode)
                tempfile.TemporaryFile(dir=directory).close()

    def has_data(self) -> bool:
        """Return whether the data directory has any content. Raises CommandFailed."""
        with file_errors():
            return self.data_dir.exists() and any(map(_is_data, self.data_dir.iterdir()))

    def configure(
        self, node: str, address: NodeAddress, peers: Mapping[str, str], defaults: Mapping[str, object]
    ) -> None:
        """Set the node's identity for the next `save`. `defaults` apply unless the file has its own value."""
        peer_table = tomlkit.inline_table()  # A setting that is appended to the file would end up in a normal table.
        peer_table.update(peers)
        own = {"node_id": node, "data_dir": self._data_dir, **address.settings(), "peers": peer_table}
        own |= {"auth": "tokens", "cluster_secret_file": SECRET, "tls_ca": CA, "tls_ca_key": CA_KEY}
        for key in list(self._document):
            if key.replace("-", "_") in (*own, *_REPLACED):
                del self._document[key]
        present = {key.replace("-", "_") for key in self._document}
        self._document.update(own)
        self._document.update({name: value for name, value in defaults.items() if name not in present})

    def save(self, name: str = CONFIG) -> Path:
        """Write the settings to a file in this directory, and return its path. Raises CommandFailed."""
        self.write(name, tomlkit.dumps(self._document).encode())
        return self.path / name


def read_file(path: Path) -> bytes | None:
    """Return the content of a file, or None if it does not exist. Raises CommandFailed."""
    with file_errors():
        try:
            return path.read_bytes()
        except FileNotFoundError:
            return None


@contextmanager
def file_errors() -> Iterator[None]:
    """Turn an OSError into a failed command."""
    try:
        yield
    except OSError as error:
        is_unprivileged = isinstance(error, PermissionError) and os.geteuid() != 0
        remedy = " Run the command as root, or choose another --dir." if is_unprivileged else ""
        raise CommandFailed(f"{error.filename or 'Cannot write'}: {error.strerror or error}.{remedy}") from None


def _is_data(path: Path) -> bool:
    """Return False for what a file system or an interrupted command leaves in a directory."""
    return not any(path.name == name or path.name.startswith(f".{name}.") for name in _NOT_DATA)


def _create_directory(path: Path, mode: int) -> None:
    """Create a directory unless it exists. Ignore the umask, which could hide it from the service's user."""
    if not path.exists():
        _create_directory(path.parent, 0o755)
        path.mkdir()
        path.chmod(mode)


def _read_document(path: Path) -> tomlkit.TOMLDocument:
    with file_errors():
        try:
            path.open("rb").close()  # The error for a missing permission has a remedy of its own here.
        except FileNotFoundError:
            return tomlkit.parse(_HEADER)
    read_config(serve, path)  # A misspelled setting must not cost a join token.
    return tomlkit.parse(read_text(path, SETTINGS_BYTES_MAX))
