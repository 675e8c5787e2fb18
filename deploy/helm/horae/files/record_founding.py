"""Wait until the cluster exists, and then create the ConfigMap that stops its members from founding another.

Usage: record_founding.py CONFIG_MAP URL
"""

import json
import ssl
import sys
import time
import urllib.request
from pathlib import Path

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")


def wait_for_cluster(url: str) -> None:
    """Wait until a member is ready. The request carries no secret, so the server need not be verified."""
    unverified = ssl.create_default_context()
    unverified.check_hostname = False
    unverified.verify_mode = ssl.CERT_NONE
    while True:
        try:
            urllib.request.urlopen(f"{url}/readyz", context=unverified, timeout=5).close()
        except OSError:
            time.sleep(0.5)
        else:
            return


def apply_config_map(name: str) -> None:
    """Use server-side apply, because a Role can limit that kind of creation to one name."""
    namespace = (ACCOUNT / "namespace").read_text()
    body = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"HORAE_BOOTSTRAP": "false"}}
    request = urllib.request.Request(
        f"https://kubernetes.default.svc/api/v1/namespaces/{namespace}/configmaps/{name}?fieldManager=horae&force=true",
        method="PATCH",
        data=json.dumps(body).encode(),
        headers={
            "Authorization": f"Bearer {(ACCOUNT / 'token').read_text()}",
            "Content-Type": "application/apply-patch+yaml",
        },
    )
    context = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")
    urllib.request.urlopen(request, context=context, timeout=30).close()


config_map, url = sys.argv[1:]
wait_for_cluster(url)
apply_config_map(config_map)
