"""The encryption keys that a restored node must have at its first start.

That start ties the data directory to its cluster secret file for good, so the wrong file must be refused before it.
"""

from collections.abc import Iterable
from pathlib import Path

from node.base.config import ConfigError
from node.base.keyring import Keyring
from raftlog.base.files import write_private

FILE_NAME = "needed-keys"
"""The file in a data directory that lists the keys' fingerprints, until the node is a member."""


def require_keys(data_dir: Path, fingerprints: Iterable[str]) -> None:
    """Make the node of a restored data directory refuse a file without these keys. Raises OSError."""
    write_private(data_dir / FILE_NAME, "\n".join(fingerprints).encode())


def check_required_keys(data_dir: Path, keyring: Keyring, path: Path) -> None:
    """Raise ConfigError unless the `keyring` in the file `path` has the required keys."""
    try:
        needed = (data_dir / FILE_NAME).read_text(errors="replace").split()
    except FileNotFoundError, NotADirectoryError:
        return
    except OSError as error:
        raise ConfigError(f"data-dir: cannot read {error.filename}: {error.strerror}") from None
    if missing := [key for key in needed if key not in keyring.encryption_key.fingerprints]:
        raise ConfigError(
            f"cluster secret file {path}: lacks encryption key {', '.join(missing)}, which the restored secrets need. "
            "Nothing was changed. Use the file from the time of the backup. If that is lost, see "
            "docs/runbooks/backup.md#if-the-secret-file-is-lost"
        )


def stop_requiring_keys(data_dir: Path) -> None:
    """Allow any later version of the cluster secret file, because a rotation replaces the keys."""
    (data_dir / FILE_NAME).unlink(missing_ok=True)
