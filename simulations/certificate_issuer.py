"""A fake certificate issuer for simulated clusters, which returns placeholder strings instead of certificates.

A simulation verifies no signatures: the virtual network guarantees the identity of every sender.
"""

from __future__ import annotations

import random
from typing import Any

from gary.core.io.base import IoRequest
from gary.core.io.certificate_requests import (
    NUMBER_SIZE_BYTES,
    CaCreated,
    CaRotated,
    Certified,
    Certify,
    CertifyGuest,
    CreateCa,
    Examine,
    GuestCertified,
    IssuerResponse,
    Keys,
    MakeKeys,
    RotateCa,
)


def answer(request: IoRequest[Any], rng: random.Random) -> IssuerResponse:
    """Return placeholder keys or certificates for a certificate request. Issuing always succeeds."""
    match request:
        case CreateCa(root, node):
            return CaCreated(f"<{root}>", f"<key of {root}>", f"<key of {node}>", f"<{node} by <{root}>>")
        case MakeKeys(number):
            return Keys(f"<key {rng.getrandbits(32)}>", rng.randbytes(NUMBER_SIZE_BYTES), f"<key {number.hex()}>")
        case Certify(root_certificate, _, _, name):
            return Certified(f"<{name} by {root_certificate}>")
        case CertifyGuest(root_certificate, _, name):
            return GuestCertified(f"<{name} by {root_certificate}>", rng.randbytes(NUMBER_SIZE_BYTES))
        case Examine(_, certificate, _, _):
            return Certified(certificate)
        case RotateCa(root_certificate, _, root):
            return CaRotated(f"<{root}>", f"<key of {root}>", f"<{root} by {root_certificate}>")
    raise AssertionError(f"not a certificate request: {request}")
