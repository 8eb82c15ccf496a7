"""Make TLS handshakes with a reverse proxy to see its certificates. No name is resolved, and no request is sent."""

from __future__ import annotations

import asyncio
import ssl

from gary.core.io.https_requests import Handshakes, ReadServedCertificates, ServedCertificate
from gary.core.io.io_requests import IoFailure
from gary.daemon.access.x509_fields import parse_certificate

TIMEOUT_S = 5.0
HANDSHAKES_MAX = 4


class ServedCertificates:
    def __init__(self, timeout_s: float = TIMEOUT_S) -> None:
        self._timeout_s = timeout_s
        self._turns = asyncio.Semaphore(HANDSHAKES_MAX)
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._context.check_hostname = False
        self._context.verify_mode = ssl.CERT_NONE  # The core judges the certificate, also an invalid one.

    async def read(self, request: ReadServedCertificates) -> dict[str, Handshakes]:
        return {
            domain: [await self._read_one(address, request.port, domain) for address in request.addresses]
            for domain in request.domains
        }

    async def _read_one(self, address: str, port: int, domain: str) -> ServedCertificate | IoFailure | None:
        try:
            async with self._turns, asyncio.timeout(self._timeout_s):
                transport, _ = await asyncio.get_running_loop().create_connection(
                    asyncio.Protocol, address, port, ssl=self._context, server_hostname=domain
                )
            session = transport.get_extra_info("ssl_object")
            transport.abort()
            return parse_certificate(session.getpeercert(binary_form=True) or b"")
        except TimeoutError:
            return IoFailure(f"the proxy at {address}:{port} did not answer within {self._timeout_s:g} s")
        except (OSError, ValueError) as error:
            if isinstance(error, ssl.SSLError) and error.reason == "TLSV1_UNRECOGNIZED_NAME":
                return None
            return IoFailure(f"no TLS handshake with the proxy at {address}:{port}: {str(error) or 'it has hung up'}")
