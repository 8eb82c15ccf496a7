"""The certificate issuer: a child process that creates X.509 certificates.

Certificates are needed only when a cluster is created, a node joins, or the root CA is rotated. The ``cryptography``
library uses more memory than all other trust code together, so it is loaded in a child process that exits when idle.
Keys are passed only through pipes, never in arguments or the environment. A certificate identifies its node in the
common name and the subject alternative names.
"""

from __future__ import annotations

import datetime
import os
import sys
from typing import BinaryIO

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat
from cryptography.x509.oid import NameOID

from gary.core.io.certificate_requests import (
    LENGTH_SIZE_BYTES,
    NUMBER_SIZE_BYTES,
    CaCreated,
    CaRotated,
    Certified,
    Certify,
    CertifyGuest,
    CreateCa,
    Examine,
    GuestCertified,
    IssuerRequest,
    IssuerResponse,
    Keys,
    MakeKeys,
    RotateCa,
    decode_request,
    encode_answer,
    encode_refusal,
)
from gossip.transport import server_names

VALID_FROM = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
VALID_UNTIL = datetime.datetime(9999, 12, 31, 23, 59, 59, tzinfo=datetime.UTC)
"""Only the ledger ends trust."""


def main() -> int:
    """Read certificate requests from standard input and write responses to standard output, until input closes."""
    while (request := _read(sys.stdin.buffer)) is not None:
        sys.stdout.buffer.write(_answer(request))
        sys.stdout.buffer.flush()
    return 0


def _read(stream: BinaryIO) -> bytes | None:
    head = stream.read(LENGTH_SIZE_BYTES)
    return stream.read(int.from_bytes(head, "big")) if len(head) == LENGTH_SIZE_BYTES else None


def _answer(request: bytes) -> bytes:
    try:
        return encode_answer(answer(decode_request(request)))
    except (ValueError, TypeError) as error:
        return encode_refusal(f"{type(error).__name__}: {error}")


def answer(request: IssuerRequest) -> IssuerResponse:
    """Create or verify the requested keys and certificates. Raises ``ValueError`` or ``TypeError`` on invalid input."""
    match request:
        case CreateCa(root, node):
            root_key, key = _new_key(), _new_key()
            certificate = _certificate(root, root_key.public_key(), root, root_key, is_root=True)
            leaf = _certificate(node, key.public_key(), root, root_key, is_root=False)
            return CaCreated(_pem(certificate), _key_pem(root_key), _key_pem(key), _pem(leaf))
        case MakeKeys(number):
            key, guest = _new_key(), ec.derive_private_key(int.from_bytes(number, "big"), ec.SECP256R1())
            return Keys(_key_pem(key), _public_der(key.public_key()), _key_pem(guest))
        case Certify(root_certificate, root_key_pem, public, name):
            issuer, issuer_key = _issuer(root_certificate, root_key_pem)
            return Certified(_pem(_certificate(name, _public(public), issuer, issuer_key, is_root=False)))
        case CertifyGuest(root_certificate, root_key_pem, name):
            issuer, issuer_key = _issuer(root_certificate, root_key_pem)
            key = _new_key()
            leaf = _certificate(name, key.public_key(), issuer, issuer_key, is_root=False)
            number = key.private_numbers().private_value.to_bytes(NUMBER_SIZE_BYTES, "big")
            return GuestCertified(_pem(leaf), number)
        case Examine(root_certificate, certificate_pem, public, name):
            _verify(root_certificate, certificate_pem, public, name)
            return Certified(certificate_pem)
        case RotateCa(root_certificate, root_key_pem, root):
            issuer, issuer_key = _issuer(root_certificate, root_key_pem)
            key = _new_key()
            self_signed = _certificate(root, key.public_key(), root, key, is_root=True)
            cross = _certificate(root, key.public_key(), issuer, issuer_key, is_root=True)
            return CaRotated(_pem(self_signed), _key_pem(key), _pem(cross))


def _certificate(
    subject: str, public: ec.EllipticCurvePublicKey, issuer: str, key: ec.EllipticCurvePrivateKey, *, is_root: bool
) -> x509.Certificate:
    builder = (
        x509.CertificateBuilder()
        .subject_name(_name(subject))
        .issuer_name(_name(issuer))
        .public_key(public)
        .serial_number(x509.random_serial_number())
        .not_valid_before(VALID_FROM)
        .not_valid_after(VALID_UNTIL)
        .add_extension(x509.BasicConstraints(is_root, None), critical=True)
    )
    if not is_root:
        names = x509.SubjectAlternativeName([x509.DNSName(name) for name in server_names(subject)])
        builder = builder.add_extension(names, critical=False)
    return builder.sign(key, hashes.SHA256())


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _issuer(certificate: str, key: str) -> tuple[str, ec.EllipticCurvePrivateKey]:
    """Return the CA certificate's common name and the CA's private key. Raises ``ValueError`` if they do not match."""
    loaded = serialization.load_pem_private_key(key.encode(), None)
    if not isinstance(loaded, ec.EllipticCurvePrivateKey):
        raise TypeError("the root CA key is not an elliptic curve key")
    root = x509.load_pem_x509_certificate(certificate.encode())
    if root.public_key() != loaded.public_key():
        raise ValueError("the private key does not match the root CA certificate")
    return _common_name(root), loaded


def _verify(root_certificate: str, certificate: str, public: bytes, name: str) -> None:
    root = x509.load_pem_x509_certificate(root_certificate.encode())
    leaf = x509.load_pem_x509_certificates(certificate.encode())[0]
    try:
        leaf.verify_directly_issued_by(root)
    except InvalidSignature as error:
        raise ValueError("the certificate is not signed by the root CA") from error
    if leaf.public_key() != _public(public) or _common_name(leaf) != name:
        raise ValueError("the certificate was issued for a different node or key")


def _common_name(certificate: x509.Certificate) -> str:
    return str(certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)[0].value)


def _new_key() -> ec.EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


def _public(der: bytes) -> ec.EllipticCurvePublicKey:
    public = serialization.load_der_public_key(der)
    if not isinstance(public, ec.EllipticCurvePublicKey) or public.curve.name != "secp256r1":
        raise TypeError("invalid public key: expected an elliptic curve key on P-256")
    return public


def _public_der(public: ec.EllipticCurvePublicKey) -> bytes:
    return public.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)


def _key_pem(key: ec.EllipticCurvePrivateKey) -> str:
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()


def _pem(certificate: x509.Certificate) -> str:
    return certificate.public_bytes(Encoding.PEM).decode()


if __name__ == "__main__":
    os._exit(main())  # All output is flushed, and the interpreter's own cleanup would take longer than a certificate.
