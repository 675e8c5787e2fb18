"""Access to the real Kubernetes cluster that scripts/with-kubernetes starts."""

import asyncio
import json
import subprocess
from typing import Any

BUSYBOX_IMAGE = "horae.test/busybox:1"

Json = dict[str, Any]


def run(*command: str, stdin: str | None = None) -> str:
    """Run a program and return its standard output. Fail the test if it exits with an error."""
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def kubectl(*arguments: str, stdin: str | None = None) -> str:
    """Run kubectl as the cluster's administrator and return its standard output."""
    return run("kubectl", *arguments, stdin=stdin)


def job_template(script: str, *, container: Json | None = None, pod: Json | None = None, **job: Any) -> Json:
    """Return a Job template whose container `main` runs a shell script once. The arguments add fields to each spec."""
    main = {"name": "main", "image": BUSYBOX_IMAGE, "command": ["sh", "-c", script]} | (container or {})
    pod_spec = {"restartPolicy": "Never", "terminationGracePeriodSeconds": 1, "containers": [main]} | (pod or {})
    return {"spec": {"backoffLimit": 0, "template": {"spec": pod_spec}} | job}


async def objects(kind: str, selector: str, namespace: str = "default") -> list[Json]:
    """Return the objects that match a label selector."""
    found = await asyncio.to_thread(kubectl, "get", kind, "-n", namespace, "-l", selector, "-o", "json")
    return json.loads(found)["items"]


def restarting_template(first: str = "true", second: str = "true") -> Json:
    """Return a Job whose container prints "first", fails, restarts and prints "second". Each then runs its command."""
    script = f"if test -e /v/x; then echo second; {second}; else touch /v/x; echo first; {first}; exit 1; fi"
    pod = {"volumes": [{"name": "v", "emptyDir": {}}], "restartPolicy": "OnFailure"}
    return job_template(script, container={"volumeMounts": [{"name": "v", "mountPath": "/v"}]}, pod=pod, backoffLimit=3)
