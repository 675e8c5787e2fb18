"""The start-up checks of --allow-users and --allow-mounts."""

import os
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Any

import pytest

from horae.server.execution import StartError, open_executors
from horae.server.worker_settings import WorkerSettings
from node.base.config import ConfigError

COMMANDS = {"allow_commands": True}
CONTAINERS = {"docker_socket": "/run/docker.sock"}


def worker(token_file: Path, **fields: Any) -> WorkerSettings:
    return WorkerSettings(join="http://127.0.0.1:8101", token_file=token_file, **fields)


async def start(settings: WorkerSettings, data_dir: Path) -> None:
    async with open_executors(settings, settings.egress_rules(), data_dir, "w1"):
        pass


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"allow_users": "daemon"}, "allow-users: requires --allow-commands"),
        ({"allow_users": "daemon:ro"} | COMMANDS, "allow-users: 'daemon'"),
        ({"allow_mounts": "/srv"}, "allow-mounts: requires --docker-socket"),
        ({"allow_mounts": "/srv/../etc"} | CONTAINERS, "allow-mounts: '/srv/../etc'"),
        ({"allow_mounts": "/srv@red:ro"} | CONTAINERS, "allow-mounts: '/srv@red:ro'"),
    ],
)
def test_invalid_list_is_rejected(fields: dict[str, Any], message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        worker(Path("token"), **fields).validate()


async def test_mounts_must_not_expose_the_node(tmp_path: Path) -> None:
    data = tmp_path / "data"
    for path in (tmp_path, data / "supervisor", "/run"):
        with pytest.raises(StartError, match="would give containers access"):
            await start(worker(tmp_path / "token", data_dir=data, allow_mounts=f"{path}:ro", **CONTAINERS), data)


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root to switch users")
async def test_users_must_exist_and_be_unable_to_read_secrets(tmp_path: Path) -> None:
    with NamedTemporaryFile() as file:
        token = Path(file.name)
        await start(worker(token, allow_users="daemon,root", **COMMANDS), tmp_path)
        with pytest.raises(StartError, match="no-such-user does not exist"):
            await start(worker(token, allow_users="no-such-user", **COMMANDS), tmp_path)
        os.fchmod(file.fileno(), 0o644)
        with pytest.raises(StartError, match=f"chmod go= {token}"):
            await start(worker(token, allow_users="daemon", **COMMANDS), tmp_path)
