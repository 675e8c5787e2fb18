"""A real server that requires client certificates (nginx)."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support.certificates import Authority
from tests.support.ports import free_port
from tests.support.programs import program, running, wait_until_listening


@dataclass(frozen=True)
class MutualTlsServer:
    """A server that responds with the client's subject and the connection's number, or redirects /redirect?to=URL."""

    url: str
    other_url: str
    """The same server on another port, which is another origin."""
    authority: Authority

    def tls(self, client: str) -> dict[str, str]:
        """Return a target's `tls` field with a new client certificate."""
        files = self.authority.file, *self.authority.issue(client)
        return {
            name: file.read_text() for name, file in zip(("ca_cert", "client_cert", "client_key"), files, strict=True)
        }


@contextmanager
def mutual_tls_server(folder: Path) -> Iterator[MutualTlsServer]:
    authority, ports = Authority(folder), (free_port(), free_port())
    certificate, key = authority.issue("server")
    paths = "".join(f"{kind}_temp_path {folder};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (folder / "nginx.conf").write_text(f"""
        daemon off; master_process off; pid {folder}/nginx.pid; error_log stderr; events {{}}
        http {{ access_log off; {paths}
            server {{
                listen 127.0.0.1:{ports[0]} ssl; listen 127.0.0.1:{ports[1]} ssl;
                ssl_certificate {certificate}; ssl_certificate_key {key};
                ssl_client_certificate {authority.file}; ssl_verify_client on;
                location / {{ return 200 "$ssl_client_s_dn $connection"; }}
                location /redirect {{ return 307 $arg_to; }}
            }}
        }}
    """)
    with running(program("nginx"), "-e", "stderr", "-c", str(folder / "nginx.conf")) as process:
        wait_until_listening(process, ports[1])
        yield MutualTlsServer(f"https://127.0.0.1:{ports[0]}", f"https://127.0.0.1:{ports[1]}", authority)
