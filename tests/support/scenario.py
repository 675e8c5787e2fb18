"""An on-call scenario: 500 realistic jobs, of which five are broken for different reasons.

`python -m tests.support.scenario` starts a node with these jobs for manual testing and for the README's screenshot.
"""

import itertools
import json
import random
import signal
import tempfile
import threading
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from tests.support.browser.dev_node import DevNode
from tests.support.ports import free_port

JOBS = 500
SUBJECTS = {
    "billing": ("invoices", "payouts", "refunds", "tax-rates", "ledger"),
    "data": ("warehouse", "clickstream", "orders", "attribution", "forecasts"),
    "growth": ("newsletter", "trials", "referrals", "segments", "surveys"),
    "platform": ("certificates", "dns-zones", "images", "postgres", "sessions"),
    "search": ("catalog", "synonyms", "sitemaps", "rankings", "suggestions"),
}
ACTIONS = ("sync", "export", "check", "cleanup", "report")
REGIONS = ("eu", "us", "apac", "staging")
SCHEDULES = ("* * * * *", "*/2 * * * *", "*/5 * * * *", "*/15 * * * *", "0 * * * *", "17 * * * *", "0 2 * * *")
ZONES = {"eu": "Europe/Berlin", "us": "America/New_York", "apac": "Asia/Singapore", "staging": "UTC"}
FAILING_SCRIPT = r"""
printf '\033[32mINFO\033[0m  Dumping database orders\n'
printf '\033[1;31mERROR\033[0m pg_dump: could not write to /backups/orders.dump: No space left on device\n' >&2
exit 1
"""
CAUSES = {
    "charge-subscriptions": "500",
    "push-crm-contacts": "refused",
    "backup-orders-db": "No space left on device",
    "rebuild-search-index": "no response within 2 s",
    "train-churn-model": "gpu=a100",
}
"""The broken jobs, and text that names the cause of each."""


class _Target(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        time.sleep(10 if self.path == "/reindex" else random.lognormvariate(-1.5, 1))
        status, body = (500, b"payment provider is unavailable\n") if self.path == "/charge" else (200, b"ok\n")
        with suppress(ConnectionError):
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    def log_message(self, *_: Any) -> None:
        pass


class _Server(ThreadingHTTPServer):
    request_queue_size = JOBS


@contextmanager
def serve_target() -> Iterator[str]:
    """Run the HTTP server that the jobs call, and yield its URL."""
    with _Server(("127.0.0.1", 0), _Target) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def _http(url: str) -> dict[str, Any]:
    return {"target": {"type": "http", "url": url}}


def _healthy_jobs(target_url: str) -> Iterator[dict[str, Any]]:
    source = random.Random(1)
    for team, subjects in SUBJECTS.items():
        for subject, action, region in itertools.product(subjects, ACTIONS, REGIONS):
            yield _http(f"{target_url}/{subject}/{action}") | {
                "name": f"{subject}-{action}-{region}",
                "team": team,
                "schedule": source.choice(SCHEDULES),
                "tz": ZONES[region],
                "jitter_s": source.choice((0, 30, 55)),
                "labels": {"env": "staging" if region == "staging" else "prod", "service": subject},
            }


def _broken_jobs(target_url: str) -> list[dict[str, Any]]:
    failing_command = {"target": {"type": "command", "argv": ["/bin/sh", "-c", FAILING_SCRIPT]}}
    fields = (
        {"team": "billing", "max_retries": 2, "backoff_base_s": 1} | _http(f"{target_url}/charge"),
        {"team": "growth"} | _http(f"http://127.0.0.1:{free_port()}/contacts"),
        {"team": "platform"} | failing_command,
        {"team": "search", "timeout_s": 2} | _http(f"{target_url}/reindex"),
        {"team": "data", "run_on": {"gpu": "a100"}} | _http(f"{target_url}/train"),
    )
    common = {"schedule": "* * * * *", "tz": "UTC", "max_retries": 0, "labels": {"env": "prod"}}
    return [common | {"name": name} | own for name, own in zip(CAUSES, fields, strict=True)]


def create_jobs(node_url: str, target_url: str) -> list[str]:
    """Create the jobs in a random order, and return the ids of the broken ones in the order of CAUSES."""
    broken = _broken_jobs(target_url)
    jobs = [*itertools.islice(_healthy_jobs(target_url), JOBS - len(broken)), *broken]
    random.Random(2).shuffle(jobs)
    body = "\n".join(map(json.dumps, jobs)).encode()
    request = urllib.request.Request(f"{node_url}/v1/jobs:batch", body, {"Content-Type": "application/x-ndjson"})
    with urllib.request.urlopen(request, timeout=30) as response:
        results = {job["name"]: json.loads(line) for job, line in zip(jobs, response, strict=True)}
    assert not (rejected := [result for result in results.values() if "job_id" not in result]), rejected[0]
    return [results[name]["job_id"] for name in CAUSES]


@contextmanager
def running(root: Path) -> Iterator[DevNode]:
    """Start a node with the jobs, and trigger the broken ones so that nobody has to wait for their first tick."""
    node = DevNode(root)
    with serve_target() as target_url:
        try:
            node.start()
            for job_id in create_jobs(node.url, target_url):
                node.run(job_id)
            yield node
        finally:
            node.stop()


def main() -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt), tempfile.TemporaryDirectory() as root, running(Path(root)) as node:
        print(f"export HORAE_URL={node.url}", flush=True)
        threading.Event().wait()


if __name__ == "__main__":
    main()
