"""A real outbound proxy (tinyproxy)."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support.ports import free_port
from tests.support.programs import program, running, wait_until_listening

USER, PASSWORD = "horae", "proxy-password"


@dataclass(frozen=True)
class Tinyproxy:
    url: str
    """The value for `--proxy`, with the user and password."""
    log: Path

    def requests(self) -> list[str]:
        """Return the method and target of each request so far, such as `CONNECT 127.0.0.1:443`."""
        return re.findall(r"Request \(file descriptor \d+\): (\S+ \S+)", self.log.read_text())


@contextmanager
def tinyproxy(folder: Path, *settings: str) -> Iterator[Tinyproxy]:
    """Run a proxy that requires authentication. `settings` are additional lines of its configuration."""
    port, config, log = free_port(), folder / "tinyproxy.conf", folder / "tinyproxy.txt"
    own = (f"Port {port}", "Listen 127.0.0.1", f'LogFile "{log}"', "LogLevel Connect", f"BasicAuth {USER} {PASSWORD}")
    config.write_text("\n".join((*own, "Timeout 60", *settings, "")))
    with running(program("tinyproxy"), "-d", "-c", str(config)) as process:
        wait_until_listening(process, port)
        yield Tinyproxy(f"http://{USER}:{PASSWORD}@127.0.0.1:{port}", log)
