"""Create the Horae tokens that workers and KEDA need, and store them in a Kubernetes Secret.

Usage: create_tokens.py SECRET ROLE...

Each role is also a key of the Secret. A key that exists is left alone, so a revoked token stays revoked.
"""

import json
import os
import secrets
import ssl
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")


def request_secret(name: str, method: str, body: dict | None = None) -> dict:
    namespace = (ACCOUNT / "namespace").read_text()
    request = urllib.request.Request(
        f"https://kubernetes.default.svc/api/v1/namespaces/{namespace}/secrets/{name}",
        method=method,
        data=body and json.dumps(body).encode(),
        headers={
            "Authorization": f"Bearer {(ACCOUNT / 'token').read_text()}",
            "Content-Type": "application/merge-patch+json",
        },
    )
    context = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")
    with urllib.request.urlopen(request, context=context, timeout=30) as response:
        return json.load(response)


def create_token(name: str, role: str) -> str:
    """Return a new token. Waits for the cluster to form."""
    while True:
        os.environ["HORAE_TOKEN"] = subprocess.check_output(["horae", "token", "bootstrap"], text=True)
        command = ["horae", "token", "create", f"{name}-{secrets.token_hex(4)}", "--role", role, "-o", "json"]
        try:
            return json.loads(subprocess.check_output(command))["token"]
        except subprocess.CalledProcessError:
            time.sleep(2)


secret, *roles = sys.argv[1:]
for role in roles:
    if role not in request_secret(secret, "GET").get("data", {}):
        request_secret(secret, "PATCH", {"stringData": {role: create_token(secret, role)}})
