"""The certificates that the cluster's reverse proxies present."""

from __future__ import annotations

from gary.core.io.https_requests import Handshakes, ReadServedCertificates, ServedCertificate
from gary.core.io.io_requests import IoFailure

NEVER_S = 1e11


class ProxyCertificates:
    """A domain that is not in ``served`` has a certificate that outlasts the run. ``handshakes`` counts all."""

    def __init__(self) -> None:
        self.served: dict[str, ServedCertificate | IoFailure | None] = {}
        self.handshakes = 0

    def answer(self, request: ReadServedCertificates) -> dict[str, Handshakes]:
        self.handshakes += len(request.domains) * len(request.addresses)
        return {
            domain: [self.served.get(domain, ServedCertificate((domain,), 0.0, NEVER_S))] * len(request.addresses)
            for domain in request.domains
        }
