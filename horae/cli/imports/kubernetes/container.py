"""Conversion of a CronJob's pod to a `container` target, for `--target container`."""

import re
from collections.abc import Mapping
from decimal import Decimal, InvalidOperation, Overflow
from math import ceil
from typing import Any

from horae.cli.imports.entry import Imported
from horae.cli.imports.kubernetes.reader import Reader
from statemachine.model.job_spec import TIMEOUT_S_MAX

_JOB = "spec.jobTemplate.spec"
_POD = f"{_JOB}.template.spec"
_CONTAINER = f"{_POD}.containers[0]"

UNSUPPORTED = {
    f"{_JOB}.parallelism": "a Horae run has only one container",
    f"{_JOB}.completions": "a Horae run ends as soon as its container succeeds once",
    f"{_JOB}.completionMode": "indexed jobs are not supported",
    f"{_JOB}.backoffLimitPerIndex": "indexed jobs are not supported",
    f"{_JOB}.maxFailedIndexes": "indexed jobs are not supported",
    f"{_JOB}.podFailurePolicy": "every nonzero exit code is a failure",
    f"{_JOB}.successPolicy": "only exit code 0 is a success",
    f"{_JOB}.suspend": "suspend the CronJob instead",
    f"{_POD}.initContainers": "a Horae run has only one container; move the setup into its command",
    f"{_POD}.volumes": "add `target.mounts` to the job",
    f"{_POD}.securityContext": "the container runs with the image's user and Docker's default security settings",
    f"{_POD}.serviceAccountName": "service accounts are not supported; pass credentials in env",
    f"{_POD}.serviceAccount": "service accounts are not supported; pass credentials in env",
    f"{_POD}.hostPID": "the container has its own PID namespace",
    f"{_POD}.hostIPC": "the container has its own IPC namespace",
    f"{_POD}.hostAliases": "Docker's DNS settings apply",
    f"{_POD}.dnsPolicy": "Docker's DNS settings apply",
    f"{_POD}.dnsConfig": "Docker's DNS settings apply",
    f"{_POD}.runtimeClassName": "Docker's default runtime is used",
    f"{_POD}.nodeName": "tag the node with `horae serve --tag` and select it with the job's run_on",
    f"{_POD}.affinity": "tag nodes with `horae serve --tag` and select them with the job's run_on",
    f"{_POD}.imagePullSecrets": "add `target.registry_auth` to the job",
    f"{_CONTAINER}.envFrom": "list the variables in env",
    f"{_CONTAINER}.volumeMounts": "add `target.mounts` to the job",
    f"{_CONTAINER}.volumeDevices": "volumes are not supported",
    f"{_CONTAINER}.securityContext": "the container runs with the image's user and Docker's default security settings",
    f"{_CONTAINER}.lifecycle": "lifecycle hooks are not supported",
}
"""Unsupported fields that affect what a run does, with the reason. They fail the import unless --lossy is set."""
_INTERNAL = "specific to Kubernetes"
IGNORED = {
    "spec.jobTemplate.metadata": "runs have no labels",
    f"{_JOB}.ttlSecondsAfterFinished": "keep_days and keep_runs control run retention",
    f"{_JOB}.podReplacementPolicy": "a retry starts after the previous attempt has ended",
    f"{_JOB}.selector": _INTERNAL,
    f"{_JOB}.manualSelector": _INTERNAL,
    f"{_JOB}.managedBy": _INTERNAL,
    f"{_JOB}.template.metadata": "runs have no labels",
    f"{_POD}.restartPolicy": "failed attempts are retried, on another node if possible",
    f"{_POD}.automountServiceAccountToken": "service accounts are not supported",
    f"{_POD}.tolerations": "nodes have tags but no taints",
    f"{_POD}.topologySpreadConstraints": "a run goes to the node that scheduled it, or to one with free capacity",
    f"{_POD}.priorityClassName": "set the job's priority (0 to 9) instead",
    f"{_POD}.priority": "set the job's priority (0 to 9) instead",
    f"{_POD}.preemptionPolicy": "Horae never stops one team's run to start another team's",
    f"{_POD}.schedulerName": _INTERNAL,
    f"{_POD}.enableServiceLinks": _INTERNAL,
    f"{_POD}.shareProcessNamespace": "a Horae run has only one container",
    f"{_POD}.os": "the image determines the OS",
    f"{_CONTAINER}.name": "the container is named after its run",
    f"{_CONTAINER}.ports": "ports are not published",
    f"{_CONTAINER}.livenessProbe": "timeout_s stops hung attempts",
    f"{_CONTAINER}.readinessProbe": "no traffic is routed to the container",
    f"{_CONTAINER}.startupProbe": "timeout_s stops hung attempts",
    f"{_CONTAINER}.terminationMessagePath": "output goes to the run log",
    f"{_CONTAINER}.terminationMessagePolicy": "output goes to the run log",
    f"{_CONTAINER}.resources.requests": "resources are not reserved; only limits apply",
    f"{_CONTAINER}.stdin": "standard input is empty",
    f"{_CONTAINER}.stdinOnce": "standard input is empty",
    f"{_CONTAINER}.tty": "no terminal is allocated",
}
"""Fields that only affect how Kubernetes manages the job. They are dropped with a note."""
HARMLESS = {
    f"{_JOB}.parallelism": 1,
    f"{_JOB}.completions": 1,
    f"{_JOB}.completionMode": "NonIndexed",
    f"{_JOB}.suspend": False,
    f"{_JOB}.manualSelector": False,
    f"{_POD}.restartPolicy": ("Never", "OnFailure"),
    f"{_POD}.dnsPolicy": ("ClusterFirst", "Default"),
    f"{_POD}.schedulerName": "default-scheduler",
    f"{_POD}.serviceAccountName": "default",
    f"{_POD}.serviceAccount": "default",
    f"{_CONTAINER}.name": str,
    f"{_CONTAINER}.terminationMessagePath": "/dev/termination-log",
    f"{_CONTAINER}.terminationMessagePolicy": "File",
}
"""Values that are dropped silently: Kubernetes defaults, and values that match Horae's behaviour."""


def is_harmless(path: str, value: object) -> bool:
    """Return True if dropping this field value changes nothing."""
    if value in ({}, [], ""):
        return True
    if path not in HARMLESS:
        return False
    known = HARMLESS[path]
    if known is str:
        return True
    return value in known if isinstance(known, tuple) else value == known


MIB = 1024 * 1024
QUANTITY_MAX = Decimal(2**63)
"""The same limit as in Kubernetes."""
_QUANTITY = re.compile(r"(?P<number>[+-]?(?:\d+(?:\.\d*)?|\.\d+)(?:[eE][+-]?\d+)?)(?P<suffix>[numkKMGTPE]i?|)\Z")
_SCALES = {
    "": Decimal(1),
    "n": Decimal("1e-9"),
    "u": Decimal("1e-6"),
    "m": Decimal("1e-3"),
    "k": Decimal(10**3),
    "M": Decimal(10**6),
    "G": Decimal(10**9),
    "T": Decimal(10**12),
    "P": Decimal(10**15),
    "E": Decimal(10**18),
    **{f"{letter}i": Decimal(1024**power) for power, letter in enumerate("KMGTPE", 1)},
}
_REFERENCE = re.compile(r"\$(\$|\((?P<name>[A-Za-z_.-][A-Za-z0-9_.-]*)\))")


def quantity(value: Any) -> Decimal:
    """Parse a Kubernetes quantity: '500m' is 0.5, '1Gi' is 1073741824. Raises ValueError."""
    found = None if isinstance(value, bool) else _QUANTITY.fullmatch(str(value))
    if found is None or found["suffix"] not in _SCALES:
        raise ValueError(f"{value!r} is not a valid quantity, such as 500m or 128Mi")
    try:
        amount = Decimal(found["number"]) * _SCALES[found["suffix"]]
    except InvalidOperation, Overflow:
        amount = QUANTITY_MAX + 1
    if abs(amount) > QUANTITY_MAX:
        raise ValueError(f"{value!r} is too large")
    return amount


def mebibytes(value: Any) -> int:
    """Convert a quantity to MiB, rounding up. Raises ValueError."""
    return ceil(quantity(value) / MIB)


def expand_variables(text: str, variables: Mapping[str, str]) -> str:
    """Expand `$(NAME)` and `$$` as Kubernetes does, leaving unknown variables unchanged."""

    def replacement(found: re.Match[str]) -> str:
        if found[1] == "$":
            return "$"
        return variables.get(found["name"], found[0])

    return _REFERENCE.sub(replacement, text)


PULLS = {"Always": "always", "IfNotPresent": "missing", "Never": "never"}
EXPANDED_LENGTH_MAX = MIB
"""A few variables that each repeat the one before could otherwise mean gigabytes."""
GRACE_S_DEFAULT = 30
BACKOFF_LIMIT_DEFAULT = 6
BACKOFF_S_MAX = 360.0
"""Kubernetes doubles its backoff from 10 seconds up to six minutes."""


class _Reader(Reader):
    """A reader that knows the fields which a container cannot have."""

    def __init__(self, imported: Imported, *, is_lossy: bool) -> None:
        super().__init__(imported)
        self._is_lossy = is_lossy
        self._expanded_length = 0

    def unsupported(self, path: str, message: str) -> None:
        """Report an unsupported field: as a note with --lossy, otherwise as an error."""
        if self._is_lossy:
            self.note(path, f"dropped: {message}")
        else:
            self.reject(path, f"unsupported ({message}); use --target kubernetes, or --lossy to drop it")

    def expand(self, text: str, variables: Mapping[str, str], path: str) -> str:
        """Expand a text, and name the variables that only Kubernetes could set. `$(date)` is meant for a shell."""
        if self._expanded_length > EXPANDED_LENGTH_MAX:
            return text
        names = [found["name"] for found in _REFERENCE.finditer(text) if found["name"]]
        for name in dict.fromkeys(name for name in names if name.isupper() and name not in variables):
            self.note(path, f"$({name}) stays as it is, because env does not give it a value")
        self._expanded_length += sum(len(variables.get(name, "")) for name in names)
        if self._expanded_length > EXPANDED_LENGTH_MAX:
            self.reject(path, f"references such as $(NAME) repeat more than {EXPANDED_LENGTH_MAX:,} characters")
            return text
        return expand_variables(text, variables)

    def leftover(self, path: str, value: Any) -> None:
        if is_harmless(path, value):
            return
        if path in UNSUPPORTED:
            self.unsupported(path, UNSUPPORTED[path])
        elif path in IGNORED:
            self.note(path, f"ignored: {IGNORED[path]}")
        else:
            super().leftover(path, value)


def convert_to_container(imported: Imported, template: dict[str, Any], *, is_lossy: bool) -> dict[str, Any]:
    """Return the job fields for a `jobTemplate`. Every field is converted, or reported in `imported`."""
    reader, members = _Reader(imported, is_lossy=is_lossy), dict(template)
    reader.note("spec.jobTemplate", "runs in Docker, without cluster DNS or a service account token")
    job = _job(reader, reader.mapping(members.pop("spec", None), _JOB))
    reader.finish(members, "spec.jobTemplate")
    return job


def _job(reader: _Reader, members: dict[str, Any]) -> dict[str, Any]:
    retries = reader.take(members, "backoffLimit", _JOB, int)
    limit_s = reader.take(members, "activeDeadlineSeconds", _JOB, int)
    template = reader.mapping(members.pop("template", None), f"{_JOB}.template")
    pod = reader.mapping(template.pop("spec", None), _POD)
    attempt_s = reader.take(pod, "activeDeadlineSeconds", _POD, int)
    job: dict[str, Any] = {
        "max_retries": BACKOFF_LIMIT_DEFAULT if retries is None else retries,
        "backoff_max_s": BACKOFF_S_MAX,
        "timeout_s": float(min(limit or TIMEOUT_S_MAX for limit in (limit_s, attempt_s, TIMEOUT_S_MAX))),
    }
    if limit_s is None and attempt_s is None:
        reader.note(f"{_JOB}.activeDeadlineSeconds", "not set; using the maximum timeout_s of 366 days")
    if limit_s is not None:
        job["run_timeout_s"] = float(limit_s)
    job |= _pod(reader, pod)
    reader.finish(template, f"{_JOB}.template")
    reader.finish(members, _JOB)
    return job


def _pod(reader: _Reader, members: dict[str, Any]) -> dict[str, Any]:
    job: dict[str, Any] = {}
    selector = reader.take(members, "nodeSelector", _POD, dict) or {}
    tags = {name: value for name, value in selector.items() if name != "kubernetes.io/os"}
    if selector.get("kubernetes.io/os", "linux") != "linux":
        reader.unsupported(f"{_POD}.nodeSelector.kubernetes.io/os", "Horae's nodes run Linux")
    if tags:
        job["run_on"] = tags
        shown = " ".join(f"--tag {name}={value}" for name, value in tags.items())
        reader.note(f"{_POD}.nodeSelector", f"converted to run_on; start the matching nodes with {shown}")
    containers = reader.take(members, "containers", _POD, list) or []
    if len(containers) != 1:
        reader.reject(f"{_POD}.containers", f"has {len(containers)} containers; exactly one is supported")
        containers = containers[:1]
    target: dict[str, Any] = {"type": "container"}
    for container in containers:
        target |= _container(reader, reader.mapping(container, f"{_POD}.containers[0]"))
    grace_s = reader.take(members, "terminationGracePeriodSeconds", _POD, int)
    job["kill_grace_s"] = float(GRACE_S_DEFAULT if grace_s is None else grace_s)
    if reader.take(members, "hostNetwork", _POD, bool):
        target["network"] = "host"
        reader.note(f"{_POD}.hostNetwork", "converted to network: host; nodes need --allow-host-network")
    reader.finish(members, _POD)
    return job | {"target": target}


def _container(reader: _Reader, members: dict[str, Any]) -> dict[str, Any]:
    image = reader.take(members, "image", _CONTAINER, str)
    if image is None:
        reader.reject(f"{_CONTAINER}.image", "is required")
    target: dict[str, Any] = {"image": image or "?", "pull": _pull(reader, members, image or "")}
    variables = _variables(reader, reader.take(members, "env", _CONTAINER, list) or [], f"{_CONTAINER}.env")
    for name, ours in (("command", "entrypoint"), ("args", "command")):
        words = reader.take(members, name, _CONTAINER, list)
        if words:
            target[ours] = [reader.expand(str(word), variables, f"{_CONTAINER}.{name}") for word in words]
    if variables:
        target["env"] = variables
    if workdir := reader.take(members, "workingDir", _CONTAINER, str):
        target["workdir"] = workdir
    resources = reader.mapping(members.pop("resources", None), f"{_CONTAINER}.resources")
    target |= _limits(reader, reader.mapping(resources.pop("limits", None), f"{_CONTAINER}.resources.limits"))
    reader.finish(resources, f"{_CONTAINER}.resources")
    reader.finish(members, _CONTAINER)
    return target


def _pull(reader: _Reader, members: dict[str, Any], image: str) -> str:
    policy = reader.take(members, "imagePullPolicy", _CONTAINER, str)
    if policy is None:
        tag = image.rpartition("/")[2].partition(":")[2]
        policy = "Always" if tag in ("", "latest") and "@" not in image else "IfNotPresent"
    if policy not in PULLS:
        reader.reject(f"{_CONTAINER}.imagePullPolicy", f"must be one of {', '.join(PULLS)}")
    return PULLS.get(policy, "missing")


def _variables(reader: _Reader, entries: list[Any], path: str) -> dict[str, str]:
    variables: dict[str, str] = {}
    for number, entry in enumerate(entries):
        members = reader.mapping(entry, f"{path}[{number}]")
        name = reader.take(members, "name", f"{path}[{number}]", str)
        value = reader.take(members, "value", f"{path}[{number}]", str)
        source = reader.mapping(members.pop("valueFrom", None), f"{path}[{number}].valueFrom")
        if name is None:
            reader.reject(f"{path}[{number}].name", "is required")
        elif source:
            kinds = ", ".join(map(str, source))
            reader.unsupported(
                f"{path}.{name}",
                f"the value comes from a {kinds}; use a literal or ${{secret:NAME}}, see `horae secret set`",
            )
        else:
            variables[name] = reader.expand(value or "", variables, f"{path}[{number}]")
        reader.finish(members, f"{path}[{number}]")
    return variables


def _limits(reader: _Reader, limits: dict[str, Any]) -> dict[str, Any]:
    target: dict[str, Any] = {}
    try:
        if (cpu := limits.pop("cpu", None)) is not None:
            target["cpu"] = float(quantity(cpu))
        if (memory := limits.pop("memory", None)) is not None:
            target["memory_mb"] = mebibytes(memory)
    except ValueError as error:
        reader.reject(f"{_CONTAINER}.resources.limits", str(error))
    for name in limits:
        reader.unsupported(
            f"{_CONTAINER}.resources.limits.{name}",
            "only cpu and memory can be limited; use run_on to select nodes that have this resource",
        )
    return target
