"""The IO request that finds out which certificates a reverse proxy presents."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from gary.core.io.base import IoRequest
from gary.core.io.io_requests import IoFailure


@dataclass(frozen=True, slots=True)
class ServedCertificate:
    """``names``: the DNS names among its subject alternative names. The times are Unix times."""

    names: tuple[str, ...]
    not_before_s: float
    not_after_s: float


Handshakes = Sequence[ServedCertificate | IoFailure | None]
"""The result for each address. None means that the server has refused the name."""


@dataclass(frozen=True, slots=True)
class ReadServedCertificates(IoRequest[Mapping[str, Handshakes]]):
    """Request for a TLS handshake with each IP address for each domain, which is only sent as SNI. Never fails."""

    addresses: tuple[str, ...]
    domains: tuple[str, ...]
    port: int = 443
