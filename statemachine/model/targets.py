"""Target types. To add one, declare its struct here, add it to `Target`, and register it in executor/registry.py.

The API, the CLI flags, the dashboard's form and docs/reference/jobs.md are derived from these structs. The executors
validate the content of the fields.
"""

import re
from functools import cache, lru_cache
from typing import TYPE_CHECKING, Annotated, Any, ClassVar, Literal, NamedTuple, get_args

import msgspec

from statemachine.model.cluster_version import OMIT_DEFAULT, VERSION_FIRST, since, version_of
from statemachine.model.fields import doc
from statemachine.model.limits import DAY_S

_SECRETS = "may contain `${secret:NAME}`"
_VALUES = f"{_SECRETS} and run values such as `${{run:due_at}}`"
_ARGUMENT_VALUES = "Arguments may contain run values such as `${run:due_at}`."
_CREDENTIAL = "Must be `${secret:NAME}`."
_HOSTS_CACHED_MAX = 1024
_PEM_LENGTH_MAX = 32 * 1024
_ARGUMENTS = {"max_items": 128, "item_length": 8192}
_MEMORY_MB_MAX = 16 * 1024 * 1024

Environment = Annotated[
    dict[str, str],
    doc(f"Environment variables. Values {_VALUES}.", "Environment", max_entries=128, item_length=8192),
]
SigningSecret = Annotated[
    str | None,
    doc(
        "Key for signing requests (Standard Webhooks). Use 16 to 256 characters of text, a `whsec_` key (24 to 64 "
        "bytes in base64), or `${secret:NAME}`. A literal key is never shown again.",
        "Signing secret",
        max_length=512,
    ),
]


class Tls(msgspec.Struct, frozen=True, kw_only=True):
    """A custom certificate authority and a client certificate."""

    ca_cert: Annotated[
        str | None,
        doc(
            "CA certificates to trust instead of the system's, as PEM text or `${secret:NAME}`.",
            "CA certificate",
            max_length=_PEM_LENGTH_MAX,
        ),
    ] = None
    client_cert: Annotated[
        str | None,
        doc(
            "Client certificate and its intermediates, as PEM text or `${secret:NAME}`.",
            "Client certificate",
            max_length=_PEM_LENGTH_MAX,
        ),
    ] = None
    client_key: Annotated[
        str | None,
        doc(f"Unencrypted PEM private key of the client certificate. {_CREDENTIAL}", "Client key", max_length=128),
    ] = None


class OAuth2(msgspec.Struct, frozen=True, kw_only=True):
    """An OAuth 2.0 client that uses the client credentials grant."""

    token_url: Annotated[str, doc("URL of the OAuth2 token endpoint.", "OAuth2 token URL", max_length=2048)]
    client_id: Annotated[
        str, doc(f"OAuth2 client ID, which {_SECRETS}.", "OAuth2 client ID", min_length=1, max_length=512)
    ]
    client_secret: Annotated[str, doc(f"OAuth2 client secret. {_CREDENTIAL}", "OAuth2 client secret", max_length=128)]
    client_auth: Annotated[
        Literal["basic", "body"],
        doc(
            "Send the client ID and secret by `basic` authentication or in the `body`.", "OAuth2 client authentication"
        ),
    ] = "basic"
    scopes: Annotated[tuple[str, ...], doc("Scopes to request.", "OAuth2 scopes", max_items=32, item_length=256)] = ()
    audience: Annotated[str | None, doc("Audience to request.", "OAuth2 audience", max_length=2048)] = None
    params: Annotated[
        dict[str, str],
        doc(
            "Extra parameters of the token request, such as `resource`.",
            "OAuth2 parameters",
            max_entries=8,
            item_length=1024,
        ),
    ] = {}


class Aws(msgspec.Struct, frozen=True, kw_only=True):
    """The scope and the keys of an AWS Signature Version 4."""

    region: Annotated[str, doc("AWS region to sign for, such as eu-west-1.", "AWS region", max_length=64)]
    service: Annotated[
        str, doc("AWS service to sign for, such as `execute-api` or `sqs`.", "AWS service", max_length=64)
    ] = "lambda"
    access_key_id: Annotated[
        str | None,
        doc(
            f"AWS access key ID, which {_SECRETS}. Without it, the node's own identity is used if the node allows it.",
            "AWS access key ID",
            min_length=1,
            max_length=128,
        ),
    ] = None
    secret_access_key: Annotated[
        str | None, doc(f"AWS secret access key. {_CREDENTIAL}", "AWS secret access key", max_length=128)
    ] = None
    session_token: Annotated[
        str | None, doc(f"Session token of temporary keys. {_CREDENTIAL}", "AWS session token", max_length=128)
    ] = None


TlsField = Annotated[Tls | None, doc("Custom CA and client certificate.", "TLS"), OMIT_DEFAULT]
NoRetryExitCodes = Annotated[
    str | None,
    doc("Exit codes that end the run without a retry, such as 2,64-78.", "Exit codes not to retry", max_length=64),
    OMIT_DEFAULT,
]
HTTP_NO_RETRY_DEFAULT = "410"
"""The `no_retry_codes` of a new HTTP job. Other client errors, such as 400, 401 and 404, also occur during deploys."""


class BaseTarget(msgspec.Struct, frozen=True, kw_only=True, tag_field="type"):
    """Base of the target types. The tag is the type's name."""

    code: ClassVar[int]
    """The type's number in stored keys: the next unused one, below 16. Never change or reuse a code."""
    survives_restart: ClassVar[bool] = False
    """True if attempts outlive the node process. Their start is committed first, so that they always have a lease."""
    is_remote: ClassVar[bool] = False
    """True if attempts run in another system, so that any node can take them over."""
    has_exit_code: ClassVar[bool] = False
    """True if the status of an attempt is the exit code of a process."""

    def destination(self) -> str | None:
        """Return the name under which this target's timeouts are counted, such as its host, or None to count none."""
        return None

    def canonical_destination(self) -> str | None:
        """Return the destination in one spelling, for flow control and for the runs that wait for it."""
        return self.destination()

    def connection_settings(self) -> object:
        """Return the settings, other than the destination, that decide whether an attempt can be sent or started."""
        return None


class HttpTarget(BaseTarget, frozen=True, kw_only=True, tag="http"):
    """An HTTP request."""

    code = 1

    url: Annotated[str, doc(f"URL to call. Its path and query {_VALUES}.", "URL", max_length=2048)]
    method: Annotated[str, doc("HTTP method.", "Method", max_length=64)] = "POST"
    headers: Annotated[
        dict[str, str], doc(f"Extra request headers. Values {_VALUES}.", "Headers", max_entries=64, item_length=4096)
    ] = {}
    body: Annotated[
        str | None, doc(f"Request body, which {_VALUES}. Defaults to `args` as JSON.", "Body", max_length=64 * 1024)
    ] = None
    success_codes: Annotated[
        str, doc("Status codes that count as success, such as 2xx or 200-204,304.", "Success codes", max_length=64)
    ] = "2xx"
    success_text: Annotated[
        str | None,
        doc(
            "Text that the body of a successful response must contain. By default only the status counts.",
            "Success text",
            min_length=1,
            max_length=1024,
        ),
        OMIT_DEFAULT,
    ] = None
    no_retry_codes: Annotated[
        str | None,
        doc(
            "Status codes that end the run without a retry, such as 410,422 or `none`. Defaults to "
            f"{HTTP_NO_RETRY_DEFAULT}, except in jobs created before release 0.5.",
            "Status codes not to retry",
            max_length=64,
        ),
        OMIT_DEFAULT,
    ] = None
    verify_tls: Annotated[bool, doc("Verify the server's TLS certificate.", "Verify TLS certificates")] = True
    tls: TlsField = None
    oauth2: Annotated[OAuth2 | None, doc("Send an OAuth2 access token.", "OAuth2"), OMIT_DEFAULT] = None
    aws: Annotated[Aws | None, doc("Sign requests with AWS Signature Version 4.", "AWS"), OMIT_DEFAULT] = None
    follow_redirects: Annotated[
        bool, doc("Follow up to five redirects, but none that would drop credentials.", "Follow redirects")
    ] = False
    signing_secret: SigningSecret = None
    heartbeat_s: Annotated[
        float | None,
        doc(
            "After an HTTP 202, time out if the target sends no heartbeat for this many seconds. Off by default.",
            "Heartbeat timeout (s)",
            ge=5,  # With less, attempts could time out during a leader election.
            le=DAY_S,
        ),
    ] = None

    def destination(self) -> str:
        return f"host {host_of(self.url)}"

    def canonical_destination(self) -> str:
        return _canonical_host(host_of(self.url), "443" if self.url[4:5] in ("s", "S") else "80")

    def connection_settings(self) -> object:
        scheme = self.url.partition("://")[0].lower()
        return scheme, self.verify_tls, self.tls, self.oauth2 and self.oauth2.token_url

    def __repr__(self) -> str:
        """Omit the headers, body, secret, credentials and query, which may all be confidential."""
        return f"HttpTarget({self.method} {self.url.partition('?')[0].rpartition('@')[2]})"


class ContainerTarget(BaseTarget, frozen=True, kw_only=True, tag="container"):
    """A Docker container on a node."""

    code = 2
    survives_restart = True
    has_exit_code = True

    image: Annotated[str, doc("Container image to run, with a tag or digest.", "Image", min_length=1, max_length=512)]
    command: Annotated[
        tuple[str, ...],
        doc(f"Command to run in the container. Defaults to the image's. {_ARGUMENT_VALUES}", "Command", **_ARGUMENTS),
    ] = ()
    env: Environment = {}
    cpu: Annotated[
        float | None, doc("CPU limit in cores, such as 0.5. Unlimited by default.", "CPU (cores)", ge=0.01, le=1024)
    ] = None
    memory_mb: Annotated[
        int | None, doc("Memory limit in MiB. Unlimited by default.", "Memory (MiB)", ge=6, le=_MEMORY_MB_MAX)
    ] = None
    pull: Annotated[
        Literal["missing", "always", "never"],
        doc("Image pull policy. `missing` pulls the image only if the node does not have it.", "Pull policy"),
    ] = "missing"
    network: Annotated[
        str | None, doc("Docker network: none, bridge, host or a network name.", "Network", max_length=128)
    ] = None
    entrypoint: Annotated[
        tuple[str, ...],
        doc(
            "Override the image's entrypoint. The limit on arguments applies to this and `command` together.",
            "Entrypoint",
            **_ARGUMENTS,
        ),
    ] = ()
    user: Annotated[
        str | None,
        doc("User in the container, as USER[:GROUP] by name or id. Defaults to the image's.", "User", max_length=128),
        OMIT_DEFAULT,
    ] = None
    workdir: Annotated[
        str | None,
        doc("Absolute path of the working directory. Defaults to the image's.", "Working directory", max_length=4095),
        OMIT_DEFAULT,
    ] = None
    mounts: Annotated[
        tuple[str, ...],
        doc(
            "Host paths or volumes to mount, each as SOURCE:PATH or SOURCE:PATH:ro. The node must allow the source.",
            "Mounts",
            max_items=32,
            item_length=8192,
        ),
        OMIT_DEFAULT,
    ] = ()
    registry_auth: Annotated[
        str | None,
        doc(
            "Credentials for the image's registry, as `USER:${secret:NAME}`, or a `${secret:NAME}` that holds "
            "USER:PASSWORD.",
            "Registry credentials",
            max_length=512,
        ),
        OMIT_DEFAULT,
    ] = None
    no_retry_codes: NoRetryExitCodes = None

    def destination(self) -> str:
        return f"image {self.image}"

    def connection_settings(self) -> object:
        return self.pull, self.registry_auth, self.network


class CommandTarget(BaseTarget, frozen=True, kw_only=True, tag="command"):
    """A program on a node that allows commands."""

    code = 3
    survives_restart = True
    has_exit_code = True

    argv: Annotated[
        tuple[str, ...],
        doc(
            f"Program to run on a node, and its arguments. No shell is used. {_ARGUMENT_VALUES}",
            "Program and arguments",
            min_items=1,
            **_ARGUMENTS,
        ),
    ]
    env: Environment = {}
    cwd: Annotated[
        str | None,
        doc("Absolute path of the working directory. Defaults to `HOME`.", "Working directory", max_length=4095),
    ] = None
    memory_mb: Annotated[
        int | None,
        doc("Address space limit per process in MiB. Unlimited by default.", "Memory (MiB)", ge=16, le=_MEMORY_MB_MAX),
    ] = None
    cpu_s: Annotated[
        int | None,
        doc("CPU time limit per process in seconds. Unlimited by default.", "CPU time (s)", ge=1, le=30 * DAY_S),
    ] = None
    open_files: Annotated[
        int | None, doc("Open file limit per process. Unlimited by default.", "Open files", ge=8, le=1_000_000)
    ] = None
    user: Annotated[
        str | None,
        doc("User to run as, which the node must allow. Defaults to the node's user.", "User", max_length=128),
        OMIT_DEFAULT,
    ] = None
    stdin: Annotated[
        str | None,
        doc(f"Text for standard input, which {_VALUES}. Empty by default.", "Standard input", max_length=64 * 1024),
        OMIT_DEFAULT,
    ] = None
    allow_daemons: Annotated[
        bool,
        doc(
            "Leave background processes running once they have closed their output. By default the run waits for them.",
            "Allow daemons",
        ),
        OMIT_DEFAULT,
    ] = False
    no_retry_codes: NoRetryExitCodes = None

    def destination(self) -> str:
        return f"program {''.join(self.argv[:1])}"


class KubernetesTarget(BaseTarget, frozen=True, kw_only=True, tag="kubernetes"):
    """A Kubernetes Job."""

    code = 4
    survives_restart = True
    is_remote = True
    has_exit_code = True

    namespace: Annotated[
        str, doc("Kubernetes namespace in which to run a Job.", "Namespace", min_length=1, max_length=63)
    ]
    job_template: Annotated[
        dict[str, Any],
        doc("The Job's `metadata` and `spec`, as in the `jobTemplate` of a CronJob.", "Job template", max_entries=8),
    ]
    no_retry_codes: NoRetryExitCodes = None

    def canonical_destination(self) -> str:
        return f"namespace {self.namespace}"

    def __repr__(self) -> str:
        """Omit the template, whose variables may be confidential."""
        return f"KubernetesTarget({self.namespace})"


class GrpcTarget(BaseTarget, frozen=True, kw_only=True, tag="grpc"):
    """A unary gRPC call."""

    code = 5

    address: Annotated[str, doc("gRPC server to call, as HOST:PORT.", "Address", max_length=260)]
    rpc: Annotated[str, doc("Unary method to call, as PACKAGE.SERVICE/METHOD.", "RPC", max_length=512)]
    request: Annotated[
        str | None,
        doc(
            f"Request message as JSON text, whose strings {_VALUES}. Defaults to `args`.",
            "Request",
            max_length=64 * 1024,
        ),
    ] = None
    metadata: Annotated[
        dict[str, str], doc(f"Extra request metadata. Values {_VALUES}.", "Metadata", max_entries=64, item_length=4096)
    ] = {}
    descriptor_set: Annotated[
        str | None,
        doc(
            "The service's FileDescriptorSet with its imports, in base64. Defaults to server reflection.",
            "Descriptor set",
            max_length=128 * 1024,
        ),
    ] = None
    plaintext: Annotated[bool, doc("Connect without TLS.", "Plaintext")] = False
    tls: TlsField = None
    no_retry_codes: Annotated[
        str | None,
        doc(
            "Status codes that end the run without a retry, such as INVALID_ARGUMENT,NOT_FOUND.",
            "Status codes not to retry",
            max_length=200,
        ),
        OMIT_DEFAULT,
    ] = None

    def destination(self) -> str:
        return f"host {self.address.lower()}"

    def canonical_destination(self) -> str:
        return _canonical_host(self.address.lower(), "")

    def connection_settings(self) -> object:
        return self.plaintext, self.tls

    def __repr__(self) -> str:
        """Omit the request and metadata, which may be confidential."""
        return f"GrpcTarget({self.address}/{self.rpc})"


class NameRule(NamedTuple):
    """A regular expression for a name, and its description."""

    pattern: str
    text: str

    def errors(self, path: str, name: str) -> list[tuple[str, str]]:
        """Return the field path and a message if the name is invalid."""
        return [] if re.fullmatch(self.pattern, name) else [(path, f"must be {self.text}")]


APPLICATION_NAME = NameRule(
    r"[a-z0-9][a-z0-9_@-]{0,63}", "1 to 64 lowercase letters, digits, '_', '@' or '-', starting with a letter or digit"
)
DEFAULT_QUEUE = "default"
QUEUE_NAME = NameRule(
    r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,63}", "1 to 64 letters, digits, '_', '.' or '-', not starting with '.' or '-'"
)
TASK_NAME = NameRule(
    r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,127}", "1 to 128 letters, digits, '_', '.' or '-', not starting with '.' or '-'"
)


class TaskTarget(BaseTarget, frozen=True, kw_only=True, tag="task"):
    """A function of an application, whose task workers poll for its runs."""

    code = 6

    application: Annotated[str, doc("Application whose task workers run the task.", "Application", max_length=64)]
    task: Annotated[str, doc("Name of the task, which receives `args`.", "Task", max_length=128)]
    queue: Annotated[
        str | None,
        doc("Queue, which selects the task workers. Defaults to `default`.", "Queue", max_length=64),
        OMIT_DEFAULT,
    ] = None


class NoopTarget(BaseTarget, frozen=True, kw_only=True, tag="noop"):
    """A target that does nothing and succeeds, for tests and benchmarks."""

    code = 0


Target = HttpTarget | ContainerTarget | CommandTarget | KubernetesTarget | GrpcTarget | TaskTarget | NoopTarget

TARGET_TYPES: tuple[str, ...] = tuple(
    kind.__struct_config__.tag for kind in sorted(get_args(Target), key=lambda kind: kind.code)
)
"""The names of the target types, indexed by code."""
REMOTE_TYPES = frozenset(kind.__struct_config__.tag for kind in get_args(Target) if kind.is_remote)

if TYPE_CHECKING:
    TargetType = str
else:
    _NEWER = [kind for kind in get_args(Target) if version_of(kind) > VERSION_FIRST]
    _MARKS = [since(version_of(kind), kind.__struct_config__.tag) for kind in _NEWER]
    TargetType = Annotated[Literal[TARGET_TYPES], *_MARKS] if _MARKS else Literal[TARGET_TYPES]


@cache
def target_types_at(version: int) -> tuple[str, ...]:
    """Return the part of TARGET_TYPES that exists at a cluster version."""
    return TARGET_TYPES[: sum(version_of(kind) <= version for kind in get_args(Target))]


def host_of(url: str) -> str:
    """Return the `host:port` of a URL. Never raises. Avoids urllib, whose results differ between Python versions."""
    authority = url.partition("://")[2].partition("/")[0].partition("?")[0].partition("#")[0]
    return authority.rpartition("@")[2].lower()


CALL_TYPES = ("http", "grpc")
"""The target types whose work Horae cannot stop. It can only close the connection."""


@lru_cache(maxsize=_HOSTS_CACHED_MAX)
def _canonical_host(address: str, default_port: str) -> str:
    """Name `host[:port]` without a trailing dot, the default port or a port's leading zeros. Never raises."""
    host, port = address.rsplit(":", 1) if ":" in address and not address.endswith("]") else (address, "")
    name, port = f"host {host.removesuffix('.')}", port.lstrip("0")
    return name if port in ("", default_port) else f"{name}:{port}"
