"""Requests to the certificate issuer, the child process that creates X.509 certificates for TLS, and its responses.

A message is a 4-byte length followed by one msgpack array. A request has its name and its fields. A response has
``true`` and its fields, or ``false`` and the error. All keys are P-256, and all strings are PEM. The issuer is
implemented in ``gary.daemon.access.certificates``.
"""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from typing import Any

import msgpack

from gary.core.io.base import IoRequest, T

NUMBER_SIZE_BYTES = 32
MESSAGE_SIZE_BYTES_MAX = 1 << 20
LENGTH_SIZE_BYTES = 4


@dataclass(frozen=True, slots=True)
class CreateCa(IoRequest["CaCreated"]):
    """Request to create a root CA named ``root`` and a certificate for ``node`` signed by it."""

    root: str
    node: str


@dataclass(frozen=True, slots=True)
class CaCreated:
    root_certificate: str
    root_key: str = field(repr=False)
    tls_key: str = field(repr=False)
    certificate: str


@dataclass(frozen=True, slots=True)
class MakeKeys(IoRequest["Keys"]):
    """Request to generate a key for this node's next certificate, and derive a temporary join key from ``number``."""

    number: bytes = field(repr=False)


@dataclass(frozen=True, slots=True)
class Keys:
    """Newly generated TLS keys. ``tls_public`` is the public key of ``tls_key``, in DER."""

    tls_key: str = field(repr=False)
    tls_public: bytes
    guest_key: str = field(repr=False)


@dataclass(frozen=True, slots=True)
class Certify(IoRequest["Certified"]):
    """Request to issue a certificate for ``name`` and the public key ``public`` (DER), signed by the given root CA."""

    root_certificate: str
    root_key: str = field(repr=False)
    public: bytes
    name: str


@dataclass(frozen=True, slots=True)
class CertifyGuest(IoRequest["GuestCertified"]):
    """Request to issue the temporary certificate for a join token, named ``name``, with a key from a random seed."""

    root_certificate: str
    root_key: str = field(repr=False)
    name: str


@dataclass(frozen=True, slots=True)
class Examine(IoRequest["Certified"]):
    """Request to verify that ``certificate`` is for ``name`` and ``public`` (DER), and signed by the given CA."""

    root_certificate: str
    certificate: str
    public: bytes
    name: str


@dataclass(frozen=True, slots=True)
class Certified:
    certificate: str


@dataclass(frozen=True, slots=True)
class GuestCertified:
    """The temporary certificate for a join token. ``number`` is the 32-byte seed of its private key."""

    certificate: str
    number: bytes = field(repr=False)


@dataclass(frozen=True, slots=True)
class RotateCa(IoRequest["CaRotated"]):
    """Request to create a new root CA named ``root``, cross-signed by the current one."""

    root_certificate: str
    root_key: str = field(repr=False)
    root: str


@dataclass(frozen=True, slots=True)
class CaRotated:
    """A new root CA. ``cross_certificate`` is the new CA signed by the old one, for peers that trust only that."""

    root_certificate: str
    root_key: str = field(repr=False)
    cross_certificate: str


IssuerRequest = CreateCa | MakeKeys | Certify | CertifyGuest | Examine | RotateCa
IssuerResponse = CaCreated | Keys | Certified | GuestCertified | CaRotated
_REQUESTS: dict[str, type[IssuerRequest]] = {
    kind.__name__: kind for kind in (CreateCa, MakeKeys, Certify, CertifyGuest, Examine, RotateCa)
}
_ANSWERS: dict[type[IoRequest[Any]], type[Any]] = {
    CreateCa: CaCreated,
    MakeKeys: Keys,
    Certify: Certified,
    CertifyGuest: GuestCertified,
    Examine: Certified,
    RotateCa: CaRotated,
}


def encode(request: IoRequest[Any]) -> bytes:
    """Serialize ``request`` for the child process that issues certificates."""
    return _packed([type(request).__name__, *_values(request)])


def decode_answer(request: IoRequest[T], answer: bytes) -> T:
    """Decode the certificate issuer's response to ``request``. Raises ``ValueError`` if it reports an error."""
    done, *values = msgpack.unpackb(answer)
    if not done:
        raise ValueError(str(values[0]))
    response: T = _ANSWERS[type(request)](*values)
    return response


def decode_request(body: bytes) -> IssuerRequest:
    """Decode a request made by ``encode``. ``body`` excludes the length prefix."""
    name, *values = msgpack.unpackb(body)
    return _REQUESTS[name](*values)


def encode_answer(answer: IssuerResponse) -> bytes:
    """Serialize a successful response of the certificate issuer."""
    return _packed([True, *_values(answer)])


def encode_refusal(reason: str) -> bytes:
    """Serialize an error response of the certificate issuer."""
    return _packed([False, reason])


def _values(message: Any) -> list[Any]:
    return [getattr(message, attribute.name) for attribute in fields(message)]


def _packed(values: list[Any]) -> bytes:
    body: bytes = msgpack.packb(values)
    return len(body).to_bytes(LENGTH_SIZE_BYTES, "big") + body
