"""The nginx process behind the receiver: its configuration, its certificates, and its start.

nginx delays responses with `auth_delay` and turns the resulting 401 into a 200, which needs no extra module. The
directive takes no variable, so each delay has its own location.
"""

import asyncio
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from bench.harness.errors import BenchFailed
from executor.base import open_files
from node.base.clock import SystemClock
from node.launcher.process import death_signal

ACCESS_LOG, TRUSTED = "access.log", "trusted.pem"
FLUSH_EVERY_S = 0.2
START_TIMEOUT_S = 10.0
HOSTS = tuple(f"127.0.{1 + number // 100}.{1 + number % 100}" for number in range(200))
"""Further addresses of the HTTPS server, which is also `localhost`."""
DELAYS_MS = range(10, 10_001, 10)
"""The response times on offer, each under the path `/<delay>ms/`."""
CONFIG = """
daemon off; master_process off; pid nginx.pid; error_log error.log;
events {{ worker_connections 32768; }}
http {{
    client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
    log_format arrivals '$msec $request_time $http_horae_due_at $http_horae_job_id $http_horae_run_id';
    access_log {log} arrivals buffer=256k flush={flush_ms}ms;
    ssl_protocols TLSv1.3; ssl_session_cache shared:sessions:10m; ssl_certificate_key key.pem;
    server {{ listen 127.0.0.1:{http} backlog=8192; keepalive_requests 1000000000; include locations.conf; }}
    server {{ listen 127.0.0.1:{https} ssl backlog=8192; ssl_certificate localhost.pem; include locations.conf; }}
    server {{ {listen_on_hosts} ssl_certificate hosts.pem; include locations.conf; }}
}}
"""
# Without an extra module, nginx can delay only a 401 response. It is then replaced with a 200.
LOCATIONS = """
location / { return 200 ok; }
location @ok { return 200 ok; }
auth_basic delay; auth_basic_user_file /dev/null; error_page 401 = @ok;
"""
SYSTEM_DIRECTORY = "/usr/sbin"
"""Debian installs nginx here, and puts this directory only on root's PATH."""


def find_nginx() -> str:
    """Return the path of nginx. Raises BenchFailed if it is not installed."""
    beside = str(Path(sys.executable).parent)
    found = shutil.which("nginx") or shutil.which("nginx", path=f"{beside}:{SYSTEM_DIRECTORY}")
    if found is None:
        raise BenchFailed(f"nginx is not on PATH or in {beside}; install it, and add its directory to PATH")
    return found


@asynccontextmanager
async def run_nginx(directory: Path, http_port: int, https_port: int) -> AsyncIterator[None]:
    """Run nginx on loopback, with its files in the new `directory`. Raises BenchFailed if it does not start."""
    command = (find_nginx(), "-p", str(directory), "-c", "nginx.conf")
    _write_files(directory, http_port, https_port)
    open_files.raise_limit()  # nginx inherits it
    with (directory / "error.log").open("a") as errors:
        process = await asyncio.create_subprocess_exec(
            *command, stdin=subprocess.DEVNULL, stderr=errors, preexec_fn=death_signal()
        )
    try:
        await _wait_started(process, directory)
        yield
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


def _write_files(directory: Path, http: int, https: int) -> None:
    listen = " ".join(f"listen {host}:{https} ssl;" for host in HOSTS)
    flush_ms = round(FLUSH_EVERY_S * 1000)
    delays = "".join(f"location /{delay}ms/ {{ auth_delay {delay}ms; }}\n" for delay in DELAYS_MS)
    config = CONFIG.format(http=http, https=https, listen_on_hosts=listen, log=ACCESS_LOG, flush_ms=flush_ms)
    directory.mkdir(parents=True)
    (directory / "nginx.conf").write_text(config)
    (directory / "locations.conf").write_text(LOCATIONS + delays)
    write_certificates(directory, HOSTS)


def write_certificates(directory: Path, addresses: Sequence[str]) -> None:
    """Write key.pem, its certificates localhost.pem and hosts.pem (for `addresses`), and TRUSTED, which has both."""
    key = ec.generate_private_key(ec.SECP256R1())
    localhost = _certificate(key, "localhost", [x509.DNSName("localhost")])
    hosts = _certificate(key, "hosts", [x509.IPAddress(ip_address(host)) for host in addresses])
    unencrypted = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    files = {
        "key.pem": key.private_bytes(*unencrypted).decode(),
        "localhost.pem": localhost,
        "hosts.pem": hosts,
        TRUSTED: localhost + hosts,
    }
    for name, text in files.items():
        (directory / name).write_text(text)


def _certificate(key: ec.EllipticCurvePrivateKey, name: str, hosts: list[x509.GeneralName]) -> str:
    """Return a self-signed certificate as PEM."""
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    now = datetime.fromtimestamp(SystemClock().wall_ms() // 1000, UTC)
    builder = x509.CertificateBuilder(
        subject,
        subject,
        key.public_key(),
        x509.random_serial_number(),
        now - timedelta(days=1),
        now + timedelta(days=7),
    ).add_extension(x509.SubjectAlternativeName(hosts), critical=False)
    return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM).decode()


async def _wait_started(process: asyncio.subprocess.Process, directory: Path) -> None:
    async with asyncio.timeout(START_TIMEOUT_S):
        while not (directory / "nginx.pid").exists():  # nginx writes it once it listens
            if process.returncode is not None:
                log = (directory / "error.log").read_text().strip()
                raise BenchFailed(f"nginx did not start; it must be version 1.18 or later, with the SSL module: {log}")
            await asyncio.sleep(0.02)
