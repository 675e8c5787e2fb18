"""Conversion of Dkron's shell, http and grpc executors to targets."""

import base64
import re
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from executor.base.secret_refs import escape_references
from horae.cli.imports.go_cron import duration_s
from horae.cli.imports.shell_variables import inherited_variable_notes
from node.base.shell import split_command
from statemachine.model.job_spec import TIMEOUT_S_MAX

CALL_TIMEOUT_S = 30
"""Dkron's default for HTTP and gRPC calls."""
_TRUE = ("1", "t", "T", "true", "TRUE", "True")
_TLS_FILES = "Horae does not read certificates from the nodes; remove it, and set target.tls after the import"
_LITERAL_PATTERN = re.compile(r"(?:\.\*)?((?:\\[^A-Za-z0-9]|(?!\{\d+,?\d*\})[^\\.+*?()|\[^$])*+)(?:\.\*)?", re.ASCII)
"""A Go regular expression that matches any text with a fixed part. A brace that starts no repetition is literal."""
_UNSUPPORTED = {
    "tlsCertificateFile": _TLS_FILES,
    "tlsCertificateKeyFile": _TLS_FILES,
    "tlsRootCAsFile": _TLS_FILES,
}


def convert_executor(executor: str, config: Mapping[str, str], job_name: str, notes: list[str]) -> dict[str, Any]:
    """Return a job's `target` and `timeout_s`, and add to `notes`. Raises ValueError."""
    if executor not in _CONVERTERS:
        raise ValueError(f"executor: {executor!r} is not one of {', '.join(_CONVERTERS)}; use a command that calls it")
    left = {name: value for name, value in config.items() if value}
    target, timeout_s = _CONVERTERS[executor](left, notes)
    if executor == "shell":
        target["env"]["ENV_JOB_NAME"] = job_name
    for name in left:
        if name in _UNSUPPORTED:
            raise _invalid(name, _UNSUPPORTED[name])
        notes.append(f"executor_config.{name}: ignored")
    return {"timeout_s": timeout_s or TIMEOUT_S_MAX, "target": target}


def _invalid(name: str, reason: object) -> ValueError:
    return ValueError(f"executor_config.{name}: {reason}")


def _take(config: dict[str, str], name: str, parse: Callable[[str], Any], expected: str, default: str = "") -> Any:
    """Remove and parse a setting. The error omits its value, which may be confidential."""
    try:
        return parse(config.pop(name, default))
    except ValueError:
        raise _invalid(name, f"must be {expected}") from None


def _shell(config: dict[str, str], notes: list[str]) -> tuple[dict[str, Any], float]:
    if config.pop("shell", "") in _TRUE:
        argv = ["/bin/sh", "-c", config.pop("command", "")]
    else:
        argv = _take(config, "command", _words, 'a program and quoted arguments; for shell syntax, set "shell": "true"')
    pairs = [pair.partition("=") for pair in config.pop("env", "").split(",")]
    env = {name: escape_references(value) for name, has_value, value in pairs if has_value}
    target: dict[str, Any] = {"type": "command", "argv": argv, "env": env, "allow_daemons": True}
    notes.append("commands do not inherit the environment or the working directory of Dkron's agent")
    if argv[1:-1] == ["-c"]:
        notes += inherited_variable_notes(argv[-1], {*env, "ENV_JOB_NAME"})
    if any(text.strip() and not has_value for text, has_value, _ in pairs):
        notes.append("executor_config.env: a part without = is dropped, because each comma starts another variable")
    if "cwd" in config:
        target["cwd"] = config.pop("cwd")
    if "payload" in config:
        text = _take(config, "payload", lambda data: base64.b64decode(data, validate=True).decode(), "text in base64")
        target["stdin"] = escape_references(text)
    if "su" in config:
        target["user"], _, group = config.pop("su").partition(":")
        if group:
            notes.append(f"executor_config.su: runs with the groups of {target['user']}, not only with {group}")
    if config.pop("mem_limit", None):
        notes.append("executor_config.mem_limit: ignored; target.memory_mb limits address space, not resident memory")
    return target, _take(config, "timeout", duration_s, "a duration such as 90s", "0")


def _words(command: str) -> list[str]:
    """Split a command as Dkron does without a shell. Raises ValueError for operators, at which Dkron stops reading."""
    return split_command(command, operators=";&|<>")


def _http(config: dict[str, str], notes: list[str]) -> tuple[dict[str, Any], float]:
    target: dict[str, Any] = {
        "type": "http",
        "url": escape_references(config.pop("url", "")),
        "method": config.pop("method", ""),
        "headers": _headers(config),
        "body": escape_references(config.pop("body", "")),
        "success_codes": config.pop("expectCode", "200-599").replace(" ", ""),
        "follow_redirects": True,
    }
    expected = "plain text, not a pattern; put a backslash before each of . + * ? ( ) | [ ^ $"
    if text := _take(config, "expectBody", _literal_text, expected):
        target["success_text"] = text
    if target["success_codes"] == "200-599":
        notes.append("as in Dkron without expectCode, an error status counts as success; set target.success_codes")
    if config.pop("tlsNoVerifyPeer", "") in _TRUE:
        target["verify_tls"] = False
    return target, _take(config, "timeout", int, "a number of seconds", str(CALL_TIMEOUT_S))


def _literal_text(pattern: str) -> str:
    """Return the text that a regular expression searches for. Raises ValueError if it is not fixed."""
    if (literal := _LITERAL_PATTERN.fullmatch(pattern)) is None:
        raise ValueError
    return re.sub(r"(?s)\\(.)", r"\1", literal[1])


def _grpc(config: dict[str, str], notes: list[str]) -> tuple[dict[str, Any], float]:
    address, _, method = config.pop("url", "").partition("/")
    if config.pop("expectCode", "0") != "0":
        raise _invalid("expectCode", "only the status OK counts as success; remove it")
    target = {
        "type": "grpc",
        "address": address,
        "rpc": method,
        "request": escape_references(config.pop("body", "{}")),
        "metadata": {name.lower(): value for name, value in _headers(config).items()},
        "plaintext": True,
    }
    return target, _take(config, "timeout", int, "a number of seconds", str(CALL_TIMEOUT_S))


def _headers(config: dict[str, str]) -> dict[str, str]:
    lines = _take(
        config, "headers", msgspec.json.Decoder(list[str]).decode, 'a JSON list such as ["Name: value"]', "[]"
    )
    pairs = (line.partition(":") for line in lines if line)
    return {name.strip(): escape_references(value.strip()) for name, _, value in pairs}


_CONVERTERS = {"shell": _shell, "http": _http, "grpc": _grpc}
