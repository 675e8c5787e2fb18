"""The reverse proxy runbook: a real node behind real nginx, with TLS and a sub-path, used by the CLI and Chromium."""

import re
import ssl
import tomllib
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

import aiohttp
import pytest
from selenium.webdriver import Chrome

from horae_sdk import AsyncClient, Unreachable
from node.launcher.cluster import LocalCluster
from node.launcher.ports import PortBlock
from tests.support import manual
from tests.support.browser.screen import Screen
from tests.support.certificates import Authority
from tests.support.cluster import docs_shell
from tests.support.cluster.conditions import until
from tests.support.paths import ROOT
from tests.support.programs import program, running

BLOCKS = dict(reversed(manual.BLOCKS.findall((ROOT / "docs/runbooks/reverse-proxy.md").read_text())))
"""The first block of each language."""


@dataclass
class Site:
    cluster: LocalCluster
    url: str
    ca: Path


def nginx_config(folder: Path, authority: Authority, listen: str, upstream: str) -> Path:
    """Wrap the runbook's configuration so that it runs as one unprivileged process."""
    certificate, _ = authority.issue("example")
    site = re.sub(r"(    server 10\.\S+;\n)+", f"    server {upstream};\n", BLOCKS["nginx"])
    site = site.replace("443", listen).replace("/etc/nginx/example.com", str(certificate.with_suffix("")))
    paths = "".join(f"{kind}_temp_path {folder};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    head = f"daemon off; master_process off; pid {folder}/nginx.pid; error_log stderr; events {{}}"
    (folder / "nginx.conf").write_text(f"{head}\nhttp {{ access_log off; {paths}\n{site}}}\n")
    return folder / "nginx.conf"


@pytest.fixture
async def site(tmp_path: Path, driver: Chrome) -> AsyncIterator[Site]:
    nginx, authority, ports = program("nginx"), Authority(tmp_path), PortBlock(1)
    listen = f"127.0.0.1:{ports.ports[0]}"
    url = tomllib.loads(BLOCKS["toml"])["public_url"].replace("example.com", listen)
    flags = [f"--public-url={url}", "--auth=tokens", "--allow-commands"]
    async with AsyncExitStack() as stack:
        stack.callback(ports.release)
        cluster = await stack.enter_async_context(LocalCluster(tmp_path, size=1, flags=flags))
        config = nginx_config(tmp_path, authority, listen, cluster.places["n1"].http)
        stack.enter_context(running(nginx, "-e", "stderr", "-c", str(config)))
        driver.execute_cdp_cmd("Security.setIgnoreCertificateErrors", {"ignore": True})
        stack.callback(driver.execute_cdp_cmd, "Security.setIgnoreCertificateErrors", {"ignore": False})
        stack.callback(driver.get, "about:blank")

        async def is_up() -> bool:
            with suppress(aiohttp.ClientError):
                async with aiohttp.ClientSession() as session, session.get(f"{url}/readyz", ssl=False) as response:
                    return response.status == 200
            return False

        await until("nginx is up", is_up, 30)
        yield Site(cluster, url, authority.file)


async def test_reverse_proxy_runbook(site: Site, driver: Chrome, tmp_path: Path) -> None:
    script = BLOCKS["sh"].replace("https://example.com/horae", site.url).replace("/etc/horae/", "")
    trust = {"HORAE_CACERT": str(site.ca), "CURL_CA_BUNDLE": str(site.ca)}
    token = (await docs_shell.run(f"set -e\n{script}echo $HORAE_TOKEN", tmp_path, "", **trust)).split()[-1]
    async with AsyncClient(site.url, token=token, tls=ssl.create_default_context(cafile=site.ca), retry_s=0) as client:
        await client.put_team("default", {"target_types": ["command", "http", "noop"]})
        # The command cannot end before the test has seen its first line, so a buffering proxy would hang the test.
        command = f"echo waiting; until [ -e {tmp_path}/seen ]; do sleep 0.1; done; echo finished"
        target = {"type": "command", "argv": ["/bin/sh", "-c", command]}
        await client.create_job({"name": "talks", "schedule": "@yearly", "tz": "UTC", "target": target})

        screen = Screen(driver, site.url)
        screen.console_errors(), screen.requested_urls()
        driver.get(site.url)
        screen.fill("API token", token)
        screen.press("Sign in")
        screen.press("Jobs", "nav")
        screen.press("talks")
        screen.see("Live", "#live")
        screen.press("Run now")
        screen.see("waiting", ".log")
        driver.refresh()
        screen.see("waiting", ".log")
        (tmp_path / "seen").touch()
        screen.see("finished", ".log")
        screen.press("Cluster")
        screen.see("required", "main")
        assert driver.current_url == f"{site.url}/ui/cluster"
        screen.press("Jobs")
        screen.press("New job")
        screen.field("Name")
        driver.get(f"{site.url}/docs")
        screen.click("#operations-jobs-jobs_list_jobs .opblock-summary-control")
        screen.press("Try it out")
        screen.press("Execute")
        screen.see('"talks"', ".live-responses-table")
        screen.press("openapi.json", "header")
        screen.see('"servers"')
        assert screen.console_errors() == []
        outside = [url for url in screen.requested_urls() if not url.startswith(site.url)]
        assert [url for url in outside if url.startswith("http") and not url.endswith("/favicon.ico")] == []

        assert b"".join([chunk async for chunk in client.backup()])
        await site.cluster.kill("n1")
        with pytest.raises(Unreachable, match="the proxy cannot reach a node"):
            await client.cluster()
