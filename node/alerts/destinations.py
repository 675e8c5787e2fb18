"""The destinations of `notify.to`: the allowed services and URL parameters, validation and masking.

Apprise trusts its URLs. Some schemes use the local machine, and some parameters read files, fetch URLs, add headers or
lift time limits. Only what is listed here is accepted. This module does not import Apprise.

To allow another service, first read its Apprise plugin for parameters that name files or URLs.
"""

import hashlib
import re
from collections.abc import Iterable, Iterator
from typing import Literal, NamedTuple
from urllib.parse import unquote

Style = Literal["text", "markdown", "slack", "card", "html", "incident"]
"""The markup of a service's messages (message.py)."""


class Service(NamedTuple):
    """A service. `plugin` is a class in `apprise.plugins`, and `parameters` are separated by spaces."""

    schemes: tuple[str, ...]
    plugin: str
    style: Style
    parameters: str
    webhook_hosts: str | None = None
    """A regular expression for the hosts of the service's own https:// webhook URLs, which may be used as they are."""


EMAIL = Service(("mailto", "mailtos"), "email.NotifyEmail", "text", "from name to reply smtp mode")
NTFY = Service(("ntfy", "ntfys"), "ntfy.NotifyNtfy", "text", "to mode auth token priority")
SERVICES = (
    EMAIL,
    Service(("slack",), "slack.NotifySlack", "slack", "to mode token footer timestamp", r"hooks\.slack(-gov)?\.com"),
    Service(
        ("workflows", "workflow"),
        "workflows.NotifyWorkflows",
        "card",
        "api-version ver sp sv sig pa powerautomate route routeid tenantid",
        r".+\.(logic\.azure\.\w+|powerplatform\.\w+)",
    ),
    Service(("pagerduty",), "pagerduty.NotifyPagerDuty", "incident", "region severity source component group class"),
    Service(("discord",), "discord.NotifyDiscord", "markdown", "thread", r"discord(app)?\.com"),
    Service(("gchat",), "google_chat.NotifyGoogleChat", "markdown", "key token thread", r"chat\.googleapis\.com"),
    Service(("mmost", "mmosts"), "mattermost.NotifyMattermost", "markdown", "channel channels to botname"),
    Service(("tgram",), "telegram.NotifyTelegram", "html", "to topic thread silent"),
    NTFY,
    Service(("gotify", "gotifys"), "gotify.NotifyGotify", "text", "priority"),
    Service(("pover",), "pushover.NotifyPushover", "text", "to priority sound interval expire"),
)
COMMON_PARAMETERS = ("user", "pass", "password", "verify")
SCHEMES = tuple(scheme for service in SERVICES for scheme in service.schemes)

_ADDRESS = re.compile(r"\w[\w.+=-]{0,63}@[a-z0-9]([a-z0-9.-]{0,200}[a-z0-9])?", re.ASCII | re.IGNORECASE)
_URL = re.compile(r"(?P<scheme>[a-z]++)://(?=.)(?P<host>[^/?#:@]*+)[^?]*+(\?(?P<query>.*+))?")
_MASK = re.compile(r"[a-z]+://\*{8}[0-9a-f]{8}")
_PASSWORD_PARAMETER = re.compile(r"[?&;]pass(word)?=[^&;]*", re.IGNORECASE)
_PASSWORD = re.compile(r"(?<![^/?])([^/?:]*+):[^/?]*@")
_PATH = r"[^/?]+/+[^/?]"
_USER = r"[^/?]+@[^/?]|.*[?&;]user="
_REQUIRED_PARTS = {
    "slack": (r"([^/?]*@)?(xo|\w+/+\w+/+\w)|.*[?&;]token=", "a bot token or three webhook tokens", "slack://A/B/C"),
    "workflows": (_PATH, "a host, a workflow and a signature", "workflows://HOST/ID/SIGNATURE"),
    "pagerduty": (_USER, "an integration key", "pagerduty://INTEGRATION_KEY@horae"),
    "discord": (_PATH, "a webhook and its token", "discord://ID/TOKEN"),
    "gchat": (rf"{_PATH}|.*[?&;]token=", "a space, a key and a token", "gchat://SPACE/KEY/TOKEN"),
    "mmost": (_PATH, "a server and a token", "mmosts://HOST/TOKEN"),
    "tgram": (r".*\d(:|%3[aA])[\w-]", "a bot token", "tgram://123456:TOKEN/CHAT_ID"),
    "ntfy": (r"[^/?]+/[^/?]|[^/?].*[?&;](to=|mode=cloud)", "a server and a topic", "ntfys://ntfy.sh/TOPIC"),
    "gotify": (_PATH, "a server and a token", "gotifys://HOST/TOKEN"),
    "pover": (_USER, "a user key and a token", "pover://USER_KEY@TOKEN"),
}
"""By a service's first scheme: a pattern for the text after `://`, the parts that it requires, and an example.

The patterns find missing parts. They are lenient, because Apprise checks the details when it sends.
"""
_PARAMETER_NAME = re.compile(r"[a-z_]{1,12}")


def is_address(destination: str) -> bool:
    """Return whether a destination is a plain e-mail address."""
    return _ADDRESS.fullmatch(destination) is not None


def is_masked(destination: str) -> bool:
    return _MASK.fullmatch(destination) is not None


def masked(destination: str) -> str:
    """Return a destination for display. A URL is a credential, so it becomes its scheme and its fingerprint."""
    scheme, separator, _ = destination.partition("://")
    if not separator or is_masked(destination):
        return destination
    return f"{scheme}://********{fingerprint(destination)}"


def fingerprint(url: str) -> str:
    """Return a short text that tells URLs apart. It leaves out passwords, which could be guessed from it."""
    return hashlib.sha256(_without_passwords(url).encode()).hexdigest()[:8]


def has_password(url: str) -> bool:
    return _without_passwords(url) != url.partition("://")[2]


def _without_passwords(url: str) -> str:
    return _PASSWORD.sub(r"\1", _PASSWORD_PARAMETER.sub("", url.partition("://")[2]))


def service_of(destination: str) -> Service:
    """Return the service of an address or URL. Raise ValueError, whose message does not contain the destination."""
    if is_address(destination):
        return EMAIL
    url = _URL.fullmatch(destination)
    if url is None:
        raise ValueError("must be an e-mail address such as ops@example.com, or a URL such as slack://…")
    if " " in destination or not unquote(destination).isprintable():
        raise ValueError("must not contain spaces or control characters; write a space as %20")
    for service in SERVICES:
        is_webhook = url["scheme"] == "https" and re.fullmatch(service.webhook_hosts or "(?!)", url["host"])
        if is_webhook or url["scheme"] in service.schemes:
            check_parameters(service, _parameter_names(url["query"] or ""))
            if not is_webhook:
                _check_parts(service, destination.partition("://")[2])
            return service
    raise ValueError(f"is not a supported service; use one of {', '.join(SCHEMES)}, or notify.url for a webhook")


def check_parameters(service: Service, names: Iterable[str]) -> None:
    """Raise ValueError if a URL parameter is not allowed for the service."""
    allowed = [*service.parameters.split(), *COMMON_PARAMETERS]
    for name in names:
        if name and name not in allowed:
            shown = f"the parameter {name}" if _PARAMETER_NAME.fullmatch(name) else "a parameter"
            raise ValueError(f"has {shown}, which is not allowed; {service.schemes[0]}:// accepts {', '.join(allowed)}")


def _check_parts(service: Service, rest: str) -> None:
    """Raise ValueError if the text after `://` lacks a part that the service needs."""
    if service.schemes[0] in _REQUIRED_PARTS:
        pattern, parts, example = _REQUIRED_PARTS[service.schemes[0]]
        if not re.match(pattern, rest):
            raise ValueError(f"must name {parts}, such as {example}")


def _parameter_names(query: str) -> Iterator[str]:
    return (unquote(pair.partition("=")[0]).lower() for pair in re.split("[&;]", query))
