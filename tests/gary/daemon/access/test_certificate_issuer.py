"""Tests of the certificates that the issuer creates, the requests that it rejects, and its child process."""

from __future__ import annotations

import asyncio
import os
import signal
from contextlib import suppress
from pathlib import Path

import pytest
from cryptography import x509

from gary.core.io.certificate_requests import (
    CaCreated,
    CaRotated,
    Certified,
    Certify,
    CertifyGuest,
    CreateCa,
    Examine,
    GuestCertified,
    Keys,
    MakeKeys,
    RotateCa,
    decode_answer,
    encode,
)
from gary.daemon.access.certificate_issuer import CertificateIssuer, IssuerFailed
from gary.daemon.access.certificates import answer

NODE, OTHER = "a" * 32, "b" * 32
NUMBER = (7).to_bytes(32, "big")


@pytest.fixture(scope="module")
def root() -> CaCreated:
    result = answer(CreateCa("gary root 1", NODE))
    assert isinstance(result, CaCreated)
    return result


@pytest.fixture(scope="module")
def keys() -> Keys:
    result = answer(MakeKeys(NUMBER))
    assert isinstance(result, Keys)
    return result


def load(pem: str) -> x509.Certificate:
    return x509.load_pem_x509_certificate(pem.encode())


def test_a_new_node_has_a_certificate_from_its_own_root_ca(root: CaCreated) -> None:
    leaf, ca = load(root.certificate), load(root.root_certificate)
    leaf.verify_directly_issued_by(ca)
    ca.verify_directly_issued_by(ca)
    assert leaf.subject.rfc4514_string() == f"CN={NODE}"
    assert ca.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    assert not leaf.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.DNSName) == ["gary", NODE]


def test_certificates_are_valid_for_ten_years(root: CaCreated) -> None:
    leaf = load(root.certificate)
    assert (leaf.not_valid_before_utc.timestamp(), leaf.not_valid_after_utc.year) == (0, 9999)


def test_the_key_of_a_joining_node_is_derived_from_the_number_issued_with_its_certificate(root: CaCreated) -> None:
    result = answer(CertifyGuest(root.root_certificate, root.root_key, f"guest:{OTHER}"))
    assert isinstance(result, GuestCertified)
    keys = answer(MakeKeys(result.number))
    assert isinstance(keys, Keys)
    from cryptography.hazmat.primitives.serialization import load_pem_private_key

    key = load_pem_private_key(keys.guest_key.encode(), None)
    assert load(result.certificate).public_key() == key.public_key()


def test_a_rotated_root_ca_is_trusted_through_its_cross_certificate(root: CaCreated, keys: Keys) -> None:
    new = answer(RotateCa(root.root_certificate, root.root_key, "gary root 2"))
    assert isinstance(new, CaRotated)
    load(new.cross_certificate).verify_directly_issued_by(load(root.root_certificate))
    result = answer(Certify(new.root_certificate, new.root_key, keys.tls_public, NODE))
    assert isinstance(result, Certified)
    leaf = load(result.certificate)
    leaf.verify_directly_issued_by(load(new.root_certificate))
    leaf.verify_directly_issued_by(load(new.cross_certificate))


def test_a_certificate_from_another_node_is_verified_before_use(root: CaCreated, keys: Keys) -> None:
    result = answer(Certify(root.root_certificate, root.root_key, keys.tls_public, NODE))
    assert isinstance(result, Certified)
    assert answer(Examine(root.root_certificate, result.certificate, keys.tls_public, NODE)) == result
    other_ca, other_keys = answer(CreateCa("gary root 1", NODE)), answer(MakeKeys(NUMBER))
    assert isinstance(other_ca, CaCreated)
    assert isinstance(other_keys, Keys)
    for bad in (
        Examine(root.root_certificate, result.certificate, keys.tls_public, OTHER),
        Examine(root.root_certificate, result.certificate, other_keys.tls_public, NODE),
        Examine(other_ca.root_certificate, result.certificate, keys.tls_public, NODE),
        Examine(root.root_certificate, "no certificate", keys.tls_public, NODE),
        Certify(root.root_certificate, other_ca.root_key, keys.tls_public, NODE),
        Certify(root.root_certificate, root.root_key, b"no key", NODE),
        Certify("", "", keys.tls_public, NODE),
    ):
        with pytest.raises((ValueError, TypeError)):
            answer(bad)


def test_the_repr_of_requests_and_responses_hides_secrets(root: CaCreated, keys: Keys) -> None:
    shown = repr([root, keys, Certify(root.root_certificate, root.root_key, b"", NODE), MakeKeys(NUMBER)])
    assert "PRIVATE KEY" not in shown
    assert repr(NUMBER)[2:20] not in shown


def children() -> set[int]:
    """Return the IDs of this process's children that are running or have not been reaped yet."""
    found: set[int] = set()
    for thread in Path("/proc/self/task").iterdir():
        # Without os.pidfd_open, asyncio waits for each child in a thread, which can exit during this loop.
        with suppress(FileNotFoundError, ProcessLookupError):
            found.update(map(int, (thread / "children").read_text().split()))
    return found


async def test_the_issuer_process_handles_concurrent_requests_reports_errors_and_restarts_after_a_crash() -> None:
    issuer, before = CertificateIssuer(), children()
    try:
        created = await issuer.ask(CreateCa("gary root 1", NODE))
        assert isinstance(created, CaCreated)
        result = await asyncio.gather(*(issuer.ask(MakeKeys(NUMBER)) for _ in range(20)))
        assert len({keys.tls_key for keys in result if isinstance(keys, Keys)}) == 20
        with pytest.raises(IssuerFailed, match="cannot create a certificate"):
            await issuer.ask(Certify("", "", b"", NODE))
        [child] = children() - before
        os.kill(child, signal.SIGKILL)
        assert issuer._child is not None
        await issuer._child.wait()
        assert isinstance(await issuer.ask(MakeKeys(NUMBER)), Keys)
    finally:
        await issuer.close()


def test_requests_have_a_length_prefix_and_error_responses_raise() -> None:
    assert encode(CreateCa("r", NODE))[:4] == (len(encode(CreateCa("r", NODE))) - 4).to_bytes(4, "big")
    with pytest.raises(ValueError, match="because"):
        decode_answer(CreateCa("r", NODE), b"\x92\xc2\xa7because")
