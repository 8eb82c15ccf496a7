"""Execute the core's requests about connections to other nodes: joins, certificates and tests of ports."""

from __future__ import annotations

from gary.core.io.certificate_requests import IssuerRequest
from gary.core.io.io_requests import (
    Dial,
    InstallCredentials,
    ProbePort,
    SendJoinRequest,
)
from gary.daemon.access.certificate_issuer import CertificateIssuer, IssuerFailed
from gary.daemon.access.join_transport import JoinConnectionFailed, send_join_request
from gary.daemon.host.host_diagnostics import dial, try_port
from gary.daemon.images.content import HostContent
from gary.daemon.io_failures import fails_with
from gossip import GossipError, Transport, TransportFactory

_handler = fails_with(IssuerFailed, JoinConnectionFailed, GossipError)


class HostConnections:
    """``make_transport`` creates the temporary transport over which this node sends a join request."""

    def __init__(
        self, issuer: CertificateIssuer, make_transport: TransportFactory, transport: Transport, content: HostContent
    ) -> None:
        self._issuer = issuer
        self._make_transport = make_transport
        self._transport = transport
        self._content = content

    @_handler
    async def join(self, request: SendJoinRequest) -> bytes:
        return await send_join_request(self._make_transport, request)

    @_handler
    async def ask_issuer(self, request: IssuerRequest) -> object:
        """The issuer's process executes these requests in ``gary.daemon.access.certificates``."""
        return await self._issuer.ask(request)

    @_handler
    async def install_credentials(self, request: InstallCredentials) -> None:
        self._content.credentials = request.credentials
        await self._transport.renew(request.credentials)

    @_handler
    async def dial(self, request: Dial) -> list[str]:
        return await dial(request.address, self._transport.ports)

    @_handler
    async def probe_port(self, request: ProbePort) -> str:
        return await try_port(request.address, request.port)
