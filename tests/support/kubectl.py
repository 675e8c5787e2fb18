"""Access to the real Kubernetes cluster that scripts/with-kubernetes starts."""

from __future__ import annotations

import subprocess

BUSYBOX_IMAGE = "horae.test/busybox:1"


def run(*command: str, stdin: str | None = None) -> str:
    """Run a program and return its standard output. Fail the test if it exits with an error."""
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def kubectl(*arguments: str, stdin: str | None = None) -> str:
    """Run kubectl as the cluster's administrator and return its standard output."""
    return run("kubectl", *arguments, stdin=stdin)
