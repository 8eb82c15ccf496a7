"""The TCP server for image and file transfers. It listens only while tickets (access tokens) are valid."""

from __future__ import annotations

import hashlib
import os
import socket
import ssl
import threading
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass

from gary.system.syscalls import memfd_create
from gary.transfer.base import Content, Ticket
from gary.transfer.containers.session import ContainerSession
from gary.transfer.errors import PeerFailed, TransferFailed
from gary.transfer.images.blob_store import key_of
from gary.transfer.images.downloads import FAILURES, Downloads, describe_error
from gary.transfer.images.serving import Session
from gary.transfer.ipc import Admit, ContainerOffer, DataOffer, SnapshotOffer
from gary.transfer.pacer import Pacer
from gary.transfer.protocol import CHUNK_BYTES, GREETING, READ_TIMEOUT_S, WAIT_TIMEOUT_S, Connection, Message
from gary.transfer.replication import snapshot_streams
from gary.transfer.replication.snapshot_programs import Streams
from gary.transfer.volumes.data_copies import DataCopies

TICKET_S = 60.0
UPLOAD_TICKET_S = 300.0
"""A ticket (access token) expires after this many seconds without use: ``TICKET_S`` for downloads, this for uploads."""
TICKETS_MAX = 1024
SESSIONS_MAX = 64
STREAMS_MAX = 512
"""The limit on streams to containers, which is separate so that they cannot hold up transfers."""
UNAUTHENTICATED_MAX = 64
"""The limit on connections that have not presented a ticket yet. At the limit, a new one replaces the oldest."""
CLOSE_TIMEOUT_S = 2.0


@dataclass(eq=False, slots=True)
class _Grant:
    """The access that one ticket grants: download or upload of one deployment's listed contents, its data, or a
    stream to one of its containers.
    """

    request: Admit
    contents: Mapping[str, Content]
    used_at: float
    container: ContainerSession | None


class Server:
    """Serves downloads and uploads to clients with a ticket, on the first free port of ``ports`` (0 means any)."""

    def __init__(
        self, downloads: Downloads, copies: DataCopies, host: str, ports: tuple[int, ...], engine_url: str = ""
    ) -> None:
        self._engine_url = engine_url
        self._downloads = downloads
        self._copies = copies
        self._pacer = Pacer()
        self._streams = Streams()
        self._host = host
        self._ports = ports
        self._lock = threading.Lock()
        self._listener: socket.socket | None = None
        self._certificate = ""
        self._grants: dict[bytes, _Grant] = {}
        self._unauthenticated: dict[socket.socket, float] = {}
        self._sessions: dict[socket.socket, _Grant] = {}

    @property
    def is_idle(self) -> bool:
        return self._listener is None

    def admit(self, worker_request: Admit) -> Ticket:
        """Issue a ticket (access token), and start listening if the port is closed.

        The server keeps the TLS certificate that it started with until the port closes.
        """
        secret = os.urandom(32).hex()
        contents = {key_of(content): content for content in worker_request.contents}
        container = None
        if isinstance(worker_request.data, ContainerOffer):
            container = ContainerSession(worker_request.data, self._engine_url, self._downloads.partials.count)
        with self._lock:
            if self._listener is None:
                context, self._certificate = _tls_context(worker_request.certificate, worker_request.key)
                self._listener = self._listen()
                threading.Thread(target=self._accept, args=(self._listener, context), daemon=True).start()
            if len(self._grants) >= TICKETS_MAX:
                del self._grants[min(self._grants, key=lambda hashed: self._grants[hashed].used_at)]
            self._grants[_hashed(secret)] = _Grant(worker_request, contents, time.monotonic(), container)
            return Ticket(self._listener.getsockname()[1], self._certificate, secret)

    def keep(self, deployments: Collection[str]) -> None:
        """Revoke the tickets and close the sessions of all deployments except ``deployments``.

        Tickets for data are left to ``end_copy``, because ``deployments`` lacks those that need no images or files.
        """
        self._revoke(lambda request: request.data is None and request.deployment not in deployments)

    def end_copy(self, copy: str) -> None:
        """Revoke the tickets and close the sessions of a copy of services' data."""
        self._revoke(lambda request: isinstance(request.data, DataOffer) and request.data.copy == copy)

    def revoke(self, deployment: str, owner: str) -> None:
        """Revoke the tickets and close the sessions that ``owner`` has for ``deployment``."""
        self._revoke(lambda request: (request.deployment, request.owner) == (deployment, owner))

    def end_streams(self, timeout_s: float) -> None:
        """End the streams to containers because the worker exits, and wait until their commands were told."""
        with self._lock:
            containers = [grant.container for grant in self._sessions.values() if grant.container is not None]
        for container in containers:
            container.end("the node's agent has stopped")
        deadline = time.monotonic() + timeout_s
        for container in containers:
            container.wait_until_ended(deadline - time.monotonic())

    def _revoke(self, is_revoked: Callable[[Admit], bool]) -> None:
        with self._lock:
            self._grants = {hashed: grant for hashed, grant in self._grants.items() if not is_revoked(grant.request)}
            for sock, grant in self._sessions.items():
                if is_revoked(grant.request) and grant.container is not None:
                    grant.container.end("access to the deployment was revoked, or the deployment has left the node")
                elif is_revoked(grant.request):
                    _shut_down(sock)
        self.expire(time.monotonic())

    def expire(self, now: float) -> None:
        """Expire unused tickets and drop clients that did not authenticate in time. Close the port if no ticket is
        left.
        """
        self._streams.expire(now)
        with self._lock:
            for grant in self._sessions.values():
                grant.used_at = now
            for hashed, grant in list(self._grants.items()):
                is_spent = grant.container is not None and grant.container.has_ended
                if is_spent or now > grant.used_at + (UPLOAD_TICKET_S if grant.request.to_upload else TICKET_S):
                    del self._grants[hashed]
            for sock, since in self._unauthenticated.items():
                if now > since + READ_TIMEOUT_S or not self._grants:
                    _shut_down(sock)
            if not self._grants and self._listener is not None:
                listener, self._listener = self._listener, None
                _shut_down(listener)
                listener.close()

    def _listen(self) -> socket.socket:
        family = socket.AF_INET6 if ":" in self._host else socket.AF_INET
        reason = ""
        for port in self._ports:
            try:
                return socket.create_server((self._host, port), family=family, dualstack_ipv6=self._host == "::")
            except OSError as error:
                reason = f"cannot listen on TCP port {port} for transfers ({error.strerror})"
        raise TransferFailed(f"{reason}; set content_port to another port")

    def _accept(self, listener: socket.socket, context: ssl.SSLContext) -> None:
        while self._listener is listener:
            try:
                sock, _ = listener.accept()
            except OSError:
                time.sleep(0.05)  # The listener was closed, or the process is out of file descriptors.
                continue
            self._await_ticket(sock)
            threading.Thread(target=self._serve, args=(sock, context), daemon=True).start()

    def _await_ticket(self, sock: socket.socket) -> None:
        with self._lock:
            self._sessions.pop(sock, None)
            if len(self._unauthenticated) >= UNAUTHENTICATED_MAX:
                oldest = next(iter(self._unauthenticated))
                del self._unauthenticated[oldest]
                _shut_down(oldest)
            self._unauthenticated[sock] = time.monotonic()

    def _serve(self, sock: socket.socket, context: ssl.SSLContext) -> None:
        try:
            sock.settimeout(WAIT_TIMEOUT_S)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            # With TCP keepalive, the kernel detects within 30 seconds that an idle client's host is down.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            for option in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT):
                sock.setsockopt(socket.IPPROTO_TCP, option, 5)
            sock.sendall(GREETING)
            # TLS uses a duplicate socket, so that other threads can shut down the connection without touching TLS
            # state.
            with sock.dup() as copy, context.wrap_socket(copy, server_side=True) as secured:
                while self._run_session(sock, Connection(secured)):
                    self._await_ticket(sock)
        except OSError:
            self._downloads.partials.count("connections_refused")
        finally:
            with self._lock:
                self._unauthenticated.pop(sock, None)
                self._sessions.pop(sock, None)
                sock.close()

    def _run_session(self, sock: socket.socket, connection: Connection) -> bool:
        """Serve one ticket, and return whether the client may present another one."""
        try:
            message = connection.receive_message()
            grant = self._authenticate(sock, str(message.get("ticket")), str(message.get("content")))
            connection.send_message()
            if grant.container is not None:
                grant.container.serve(connection)
            else:
                with self._pacer.pacing(sock):
                    return self._transfer(connection, grant, message)
        except FAILURES as error:
            with suppress(PeerFailed, OSError):  # The client may have disconnected already.
                connection.socket.settimeout(CLOSE_TIMEOUT_S)
                connection.send_message(error=describe_error(error))
                # Drain the socket: closing it with unread data would reset the connection and lose the error message.
                deadline = time.monotonic() + CLOSE_TIMEOUT_S
                while time.monotonic() < deadline and connection.socket.recv(CHUNK_BYTES):
                    pass
        return False

    def _transfer(self, connection: Connection, grant: _Grant, request: Message) -> bool:
        if isinstance(grant.request.data, SnapshotOffer):
            return snapshot_streams.send(
                connection, self._streams, grant.request.data, request, self._downloads.partials.count
            )
        if isinstance(grant.request.data, DataOffer):
            self._copies.serve(connection, grant.request.data)
        content = grant.contents[str(request.get("content"))]
        session = Session(self._downloads, connection, grant.request.deployment, content)
        if grant.request.to_upload:
            session.receive_upload()
        else:
            session.serve_download()
        return False

    def _authenticate(self, sock: socket.socket, secret: str, key: str) -> _Grant:
        with self._lock:
            grant = self._grants.get(_hashed(secret))
            streams = sum(other.container is not None for other in self._sessions.values())
            if grant is None:
                reason = "the transfer ticket is unknown or has expired; try again"
            elif key not in (grant.contents if grant.request.data is None else (grant.request.data.key,)):
                reason = "the transfer ticket does not grant access to the requested data"
            elif grant.container is not None and streams >= STREAMS_MAX:
                reason = f"the node is already serving the maximum of {STREAMS_MAX} streams to containers"
            elif grant.container is None and len(self._sessions) - streams >= SESSIONS_MAX:
                reason = f"the node is already serving the maximum of {SESSIONS_MAX} transfers; try again"
            else:
                self._unauthenticated.pop(sock, None)
                self._sessions[sock], grant.used_at = grant, time.monotonic()
                return grant
        self._downloads.partials.count("connections_refused")
        raise PeerFailed(reason)


def _hashed(secret: str) -> bytes:
    """Hash a ticket's secret for use as a lookup key, so that lookup timing reveals nothing about the secret."""
    return hashlib.sha256(secret.encode(errors="replace")).digest()


def _shut_down(sock: socket.socket) -> None:
    with suppress(OSError):  # The peer has already closed the connection.
        sock.shutdown(socket.SHUT_RDWR)


def _tls_context(chain: str, key: str) -> tuple[ssl.SSLContext, str]:
    """Return a TLS server context that presents the first certificate of ``chain``, and its SHA-256 fingerprint."""
    certificate = "".join(chain.strip().partition("-----END CERTIFICATE-----")[:2])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.num_tickets = 0
    with os.fdopen(memfd_create("key"), "w") as file:  # OpenSSL needs a file; a memfd keeps the key off the disk.
        file.write(f"{certificate}\n{key}")
        file.flush()
        context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")
    return context, hashlib.sha256(ssl.PEM_cert_to_DER_cert(certificate)).hexdigest()
