# Horae appends the following to the `ssl` module of its standalone binary.
#
# The bundled OpenSSL has no CAs, and distributions keep theirs in different places. Setting SSL_CERT_FILE would also
# affect the editors and credential plugins that Horae starts.
import _ssl
import contextlib
import os
import ssl

_CA_BUNDLES = (
    "/etc/ssl/certs/ca-certificates.crt",  # Debian, Ubuntu, Arch
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",  # Fedora, RHEL, Amazon Linux
    "/etc/ssl/ca-bundle.pem",  # SUSE
)


def _system_verify_paths() -> tuple[str, str, str, str]:
    """Return the variable and the default for the CA file, and the same for the CA directory."""
    bundle = next(filter(os.path.isfile, _CA_BUNDLES), "/etc/ssl/cert.pem")
    return "SSL_CERT_FILE", bundle, "SSL_CERT_DIR", "/etc/ssl/certs"


def _load_system_cas(context: ssl.SSLContext) -> None:
    """Trust the CA file and the CA directory. Like OpenSSL, ignore one that cannot be read."""
    file_variable, file, directory_variable, directory = _system_verify_paths()
    with contextlib.suppress(OSError):
        context.load_verify_locations(cafile=os.environ.get(file_variable, file))
    with contextlib.suppress(OSError):
        context.load_verify_locations(capath=os.environ.get(directory_variable, directory))


_ssl.get_default_verify_paths = _system_verify_paths
ssl.SSLContext.set_default_verify_paths = _load_system_cas
