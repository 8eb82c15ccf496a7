"""Open a blocking socket to the Docker Engine API over a Unix socket, TCP, TLS or SSH."""

from __future__ import annotations

import contextlib
import os
import socket
import ssl
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final
from urllib.parse import SplitResult, urlsplit

CONNECT_S_MAX: Final = 10


@contextlib.contextmanager
def dial(url: str) -> Iterator[socket.socket]:
    """Connect to the engine at ``url``, a ``DOCKER_HOST`` value. Raises ``OSError``, or ``ValueError`` if invalid."""
    address = urlsplit(url)
    if address.scheme == "unix":
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(CONNECT_S_MAX)
            connection.connect(url.removeprefix("unix://"))
            yield connection
    elif address.scheme == "ssh" and address.hostname:
        with through_docker(_ssh_command(address)) as connection:
            yield connection
    elif address.scheme in ("tcp", "http", "https") and address.hostname:
        with _over_tcp(address) as connection:
            yield connection
    else:
        raise ValueError("the address must begin with unix://, tcp:// or ssh://")


def tls_context(url: str) -> ssl.SSLContext | None:
    """Return the TLS context for the engine at ``url``, or None if the connection does not use TLS.

    Reads ``DOCKER_TLS_VERIFY`` and ``DOCKER_CERT_PATH``. Raises ``OSError`` if a certificate cannot be loaded.
    """
    scheme = urlsplit(url).scheme
    is_verified = os.environ.get("DOCKER_TLS_VERIFY") == "1"
    if scheme != "https" and not (is_verified and scheme in ("tcp", "http")):
        return None
    context = ssl.create_default_context()
    # Python 3.13 turns this on. It rejects a CA without the keyUsage extension, which Docker's own client accepts.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    if is_verified:
        directory = Path(os.environ.get("DOCKER_CERT_PATH") or Path.home() / ".docker")
        context.load_verify_locations(directory / "ca.pem")
        context.load_cert_chain(directory / "cert.pem", directory / "key.pem")
    return context


def _over_tcp(address: SplitResult) -> socket.socket:
    context = tls_context(address.geturl())
    if context is None:
        return socket.create_connection((address.hostname, address.port or 2375), CONNECT_S_MAX)
    with socket.create_connection((address.hostname, address.port or 2376), CONNECT_S_MAX) as plain:
        return context.wrap_socket(plain, server_hostname=address.hostname)


def _ssh_command(address: SplitResult) -> list[str]:
    command = ["ssh", "-T", "-o", "BatchMode=yes", "-o", f"ConnectTimeout={CONNECT_S_MAX}"]
    command += ["-o", "ServerAliveInterval=10"]  # In batch mode, Debian's default notices a dead host after 15 minutes.
    command += ["-l", address.username] if address.username else []
    command += ["-p", str(address.port)] if address.port else []
    return [*command, "--", str(address.hostname)]


@contextlib.contextmanager
def through_docker(prefix: Sequence[str] = (), stderr: int | None = None) -> Iterator[socket.socket]:
    """Connect to the engine of the ``docker`` command, which knows the contexts. ``prefix`` runs it elsewhere."""
    command, (ours, theirs) = [*prefix, "docker", "system", "dial-stdio"], socket.socketpair()
    with (
        ours,
        theirs,
        subprocess.Popen(command, stdin=theirs.fileno(), stdout=theirs.fileno(), stderr=stderr) as docker,
    ):
        theirs.close()
        try:
            yield ours
        finally:
            docker.kill()
