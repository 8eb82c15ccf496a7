"""What a node asks of the notary, who makes its X.509 certificates for TLS, and what comes back.

A message is one msgpack array behind its length (4 bytes): of a request its name and its fields, of an answer ``true``
and its fields, or ``false`` and the reason. All keys are on P-256, all texts PEM. ``gary.daemon.certificates`` is the
notary.
"""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from typing import TYPE_CHECKING, Any

import msgpack

from gary.core.io_requests import IoRequest, T

if TYPE_CHECKING:
    pass

YEARS = 10
"""So long is a certificate good: a cluster must not die because nobody renewed. Who is out is said by the ledger."""
BACKDATED_DAYS = 2
"""Certificates begin before they are made, for hosts whose clocks are behind."""
NUMBER_SIZE_BYTES = 32
MESSAGE_SIZE_BYTES_MAX = 1 << 20
LENGTH_SIZE_BYTES = 4


@dataclass(frozen=True, slots=True)
class CreateCa(IoRequest["CaCreated"]):
    """Make a root called ``root`` and a certificate of it for ``node``. Answered by ``CaCreated``."""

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
    """Make a key for this node's next certificate, and one of ``number`` for a guest. Answered by ``Keys``."""

    number: bytes = field(repr=False)


@dataclass(frozen=True, slots=True)
class Keys:
    """``tls_public``: the public half of ``tls_key``, DER."""

    tls_key: str = field(repr=False)
    tls_public: bytes
    guest_key: str = field(repr=False)


@dataclass(frozen=True, slots=True)
class Certify(IoRequest["Certified"]):
    """Certify that ``public`` (DER) is the key of ``name``, in the name of a root. Answered by ``Certified``."""

    root_certificate: str
    root_key: str = field(repr=False)
    public: bytes
    name: str


@dataclass(frozen=True, slots=True)
class CertifyGuest(IoRequest["GuestCertified"]):
    """Make a secret number and certify that its key is the key of ``name``. Answered by ``GuestCertified``."""

    root_certificate: str
    root_key: str = field(repr=False)
    name: str


@dataclass(frozen=True, slots=True)
class Examine(IoRequest["Certified"]):
    """Is ``certificate`` one of ``public`` (DER) for ``name``, signed by that root? Answered by ``Certified``."""

    root_certificate: str
    certificate: str
    public: bytes
    name: str


@dataclass(frozen=True, slots=True)
class Certified:
    certificate: str


@dataclass(frozen=True, slots=True)
class GuestCertified:
    """``number``: 32 bytes that make the guest's key."""

    certificate: str
    number: bytes = field(repr=False)


@dataclass(frozen=True, slots=True)
class RotateCa(IoRequest["CaRotated"]):
    """Make a root called ``root``, certified by the one before it as well. Answered by ``CaRotated``."""

    root_certificate: str
    root_key: str = field(repr=False)
    root: str


@dataclass(frozen=True, slots=True)
class CaRotated:
    """``cross_certificate``: the new root in the name of the old one, for who trusts only that."""

    root_certificate: str
    root_key: str = field(repr=False)
    cross_certificate: str


NotaryRequest = CreateCa | MakeKeys | Certify | CertifyGuest | Examine | RotateCa
NotaryAnswer = CaCreated | Keys | Certified | GuestCertified | CaRotated
_REQUESTS: dict[str, type[NotaryRequest]] = {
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
    """``request`` as it goes to the child."""
    return _packed([type(request).__name__, *_values(request)])


def decode_answer(request: IoRequest[T], answer: bytes) -> T:
    """What the child said to ``request``; raises ``ValueError`` with its reason if it could not do it."""
    done, *values = msgpack.unpackb(answer)
    if not done:
        raise ValueError(str(values[0]))
    said: T = _ANSWERS[type(request)](*values)
    return said


def decode_request(body: bytes) -> NotaryRequest:
    """What ``encode`` was given, without the length."""
    name, *values = msgpack.unpackb(body)
    return _REQUESTS[name](*values)


def encode_answer(answer: NotaryAnswer) -> bytes:
    """``answer`` as it goes back to who asked."""
    return _packed([True, *_values(answer)])


def encode_refusal(reason: str) -> bytes:
    """That it could not be done."""
    return _packed([False, reason])


def _values(message: Any) -> list[Any]:
    return [getattr(message, one.name) for one in fields(message)]


def _packed(values: list[Any]) -> bytes:
    body: bytes = msgpack.packb(values)
    return len(body).to_bytes(LENGTH_SIZE_BYTES, "big") + body
