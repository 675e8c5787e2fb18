"""Load a kubeconfig file as kubectl does.

kubernetes_asyncio ignores impersonation, looks for a credential plugin in the working directory, and tells it nothing
about the cluster. This module does those three things, and leaves the rest to it.
"""

import asyncio
import base64
import json
import os
from pathlib import Path
from typing import Any
from urllib.parse import quote

import yaml
from kubernetes_asyncio.client import Configuration
from kubernetes_asyncio.config.kube_config import KubeConfigLoader

Json = dict[str, Any]
Headers = list[tuple[str, str]]

_CLUSTER_FIELDS = ("server", "tls-server-name", "insecure-skip-tls-verify", "certificate-authority-data", "proxy-url")
_EXEC_EXTENSION = "client.authentication.k8s.io/exec"


async def load_kubeconfig(path: Path, config: Configuration) -> Headers:
    """Fill in `config` from the file's current context, and return the headers that each request must have."""
    folder, document = await asyncio.to_thread(_read, path)
    if not isinstance(document, dict) or not (context := _named(document, "context", document.get("current-context"))):
        raise ValueError("it has no current context")
    user = _named(document, "user", context.get("user"))
    if plugin := user.pop("exec", None):
        user |= await _run_plugin(plugin, _named(document, "cluster", context.get("cluster")), folder)
    await KubeConfigLoader(document, config_base_path=str(folder)).load_and_set(config)
    return _impersonation(user)


def _read(path: Path) -> tuple[Path, Any]:
    return path.absolute().parent, yaml.safe_load(path.read_bytes())


def _named(document: Json, kind: str, name: str | None) -> Json:
    entries = (entry.get(kind) or {} for entry in document.get(f"{kind}s") or () if entry.get("name") == name)
    return next(entries, {})


def _impersonation(user: Json) -> Headers:
    extra = user.get("as-user-extra") or {}
    headers = [("Impersonate-User", user.get("as")), ("Impersonate-Uid", user.get("as-uid"))]
    headers += [("Impersonate-Group", group) for group in user.get("as-groups") or ()]
    headers += [(f"Impersonate-Extra-{quote(key, safe='')}", value) for key in extra for value in extra[key]]
    return [(name, str(value)) for name, value in headers if value]


async def _run_plugin(plugin: Json, cluster: Json, folder: Path) -> Json:
    """Return the fields of a user with the credentials that the plugin prints."""
    spec: Json = {"interactive": False}
    if plugin.get("provideClusterInfo"):
        spec["cluster"] = await asyncio.to_thread(_cluster_info, cluster, folder)
    request = {"apiVersion": plugin.get("apiVersion"), "kind": "ExecCredential", "spec": spec}
    variables = {item["name"]: item["value"] for item in plugin.get("env") or ()}
    command = folder / plugin["command"] if os.sep in plugin["command"] else plugin["command"]
    process = await asyncio.create_subprocess_exec(
        command,
        *plugin.get("args") or (),
        env=os.environ | variables | {"KUBERNETES_EXEC_INFO": json.dumps(request)},
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    try:
        output, errors = await process.communicate()
    finally:
        if process.returncode is None:
            process.kill()
    if process.returncode:
        raise ValueError(f"{command} exited with {process.returncode}: {errors.decode(errors='replace').strip()}")
    return _credentials(json.loads(output).get("status") or {})


def _cluster_info(cluster: Json, folder: Path) -> Json:
    info = {name: cluster[name] for name in _CLUSTER_FIELDS if name in cluster}
    if "certificate-authority-data" not in info and (file := cluster.get("certificate-authority")):
        info["certificate-authority-data"] = base64.b64encode((folder / file).read_bytes()).decode()
    return info | ({"config": config} if (config := _named(cluster, "extension", _EXEC_EXTENSION)) else {})


def _credentials(status: Json) -> Json:
    fields = {"token": status["token"]} if status.get("token") else {}
    if status.get("clientCertificateData") and status.get("clientKeyData"):
        fields["client-certificate-data"] = base64.b64encode(status["clientCertificateData"].encode()).decode()
        fields["client-key-data"] = base64.b64encode(status["clientKeyData"].encode()).decode()
    if not fields:
        raise ValueError("its credential plugin printed neither a token nor a certificate with its key")
    return fields
