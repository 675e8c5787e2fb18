"""Export the expiry times of the node's TLS certificates and warn before they expire.

Certificates issued together expire together, so without a warning all nodes would fail at once.
"""

import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509
from prometheus_client import generate_latest
from prometheus_client.core import GaugeMetricFamily, Metric

from node.interface import explanations
from statemachine.model.limits import DAY_S

WARN_BEFORE_S = 14 * DAY_S
"""Time before expiry at which warnings start."""
WARN_EVERY_S = DAY_S

logger = logging.getLogger(__name__)


@dataclass(frozen=True, kw_only=True, slots=True)
class CertificateFile:
    """The expiry time of a certificate file, as of when it was read."""

    setting: str
    path: Path
    expires_s: float | None
    """Unix time at which the first certificate in the file expires, or None if unknown."""

    @classmethod
    def read(cls, setting: str, path: Path) -> CertificateFile:
        """Read a PEM file. Never raises; the TLS setup reports unusable files."""
        try:
            found = x509.load_pem_x509_certificates(path.read_bytes())
        except OSError, ValueError:
            return cls(setting=setting, path=path, expires_s=None)
        first = min(certificate.not_valid_after_utc for certificate in found)
        return cls(setting=setting, path=path, expires_s=first.timestamp())

    def warning(self, now_s: float, before_s: float, remedy: str) -> str | None:
        """Return a warning if the certificate expires within `before_s` or has an unknown expiry time."""
        if self.expires_s is None:
            return "cannot determine the certificate's expiry time"
        left_s = self.expires_s - now_s
        if left_s > before_s:
            return None
        moment = datetime.fromtimestamp(self.expires_s, UTC).strftime("%Y-%m-%d %H:%M UTC")
        verb = "expires" if left_s > 0 else "expired"
        return f"certificate {verb} on {moment}; {remedy}"


class CertificateExpiry:
    """Expiry metrics and warnings for the certificates in use. `wall_ms` returns Unix milliseconds.

    The node renews the file `renewed` by itself, unless less than `overdue_s` of its lifetime remains.
    """

    def __init__(self, wall_ms: Callable[[], int], *, renewed: Path | None = None, overdue_s: float = 0) -> None:
        self._wall_ms = wall_ms
        self._renewed = renewed
        self._overdue_s = overdue_s
        self._used: dict[str, CertificateFile] = {}
        self._warned_s: dict[str, float] = {}

    def use(self, file: CertificateFile) -> None:
        """Track `file`, replacing the previous file of the same setting."""
        self._used[file.setting] = file
        self._warned_s.pop(file.setting, None)

    def maybe_warn(self) -> None:
        """Log each certificate's warning at most once a day."""
        now_s = self._wall_ms() / 1000
        for setting, file in self._used.items():
            warning = self._warning(file, now_s)
            if warning is not None and now_s - self._warned_s.get(setting, -WARN_EVERY_S) >= WARN_EVERY_S:
                self._warned_s[setting] = now_s
                logger.warning("%s %s: %s", setting, file.path, warning)

    def findings(self, node: str) -> Iterable[explanations.Finding]:
        """Yield a finding for each certificate that has expired or expires soon."""
        now_s, remedy = self._wall_ms() / 1000, "See docs/runbooks/install.md#certificates."
        for setting, file in self._used.items():
            if file.expires_s is not None and (warning := self._warning(file, now_s)):
                message = f"The {setting} of {node}: {warning}."
                if file.expires_s <= now_s:
                    yield explanations.error("certificate_expired", message, remedy, node)
                else:
                    yield explanations.warning("certificate_expiring", message, remedy, node)

    def _warning(self, file: CertificateFile, now_s: float) -> str | None:
        if file.path == self._renewed:
            before_s = min(self._overdue_s, WARN_BEFORE_S)
            return file.warning(now_s, before_s, "the CA expires then, or the node's log says why it cannot renew it")
        return file.warning(now_s, WARN_BEFORE_S, "replace the file (no restart is needed)")

    def expiry_times_s(self) -> dict[str, float]:
        """Return the known expiry times by setting, in Unix seconds."""
        return {setting: file.expires_s for setting, file in self._used.items() if file.expires_s is not None}

    def metrics_text(self) -> bytes:
        """Return the metrics in Prometheus text format."""
        return generate_latest(self)

    def collect(self) -> Iterable[Metric]:
        """Yield the metrics. `generate_latest` calls this at each scrape."""
        text = "Unix time at which the first certificate in this setting's file expires."
        metric = GaugeMetricFamily("horae_certificate_expiry_timestamp_seconds", text, labels=["setting"])
        for setting, expires_s in self.expiry_times_s().items():
            metric.add_metric([setting], expires_s)
        yield metric
