"""Reading a certificate's fields, and handshakes with Traefik and with broken servers on loopback."""

from __future__ import annotations

import asyncio
import contextlib
import json
import socket
from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from hypothesis import given
from hypothesis import strategies as st

from gary.core.io.https_requests import ReadServedCertificates, ServedCertificate
from gary.core.io.io_requests import IoFailure
from gary.daemon.access.x509_fields import parse_certificate
from gary.daemon.networks.served_certificates import ServedCertificates
from gary.text.utc_times import utc_minute
from tests.engines.requirement import proxy_tools

KEY = ec.derive_private_key(1, ec.SECP256R1())
EXPIRED = ServedCertificate(("shop.test",), 1_000_000_000, 1_100_000_000)
TIMES = st.integers(-631_152_000, 2**32) | st.just(253_402_300_799)


def encoded(fields, encoding=Encoding.DER, *, is_critical=False):
    name = x509.Name.from_rfc4514_string("CN=other.test")
    builder = x509.CertificateBuilder(name, name, KEY.public_key(), 1)
    builder = builder.not_valid_before(datetime.fromtimestamp(fields.not_before_s, UTC))
    builder = builder.not_valid_after(datetime.fromtimestamp(fields.not_after_s, UTC))
    if fields.names:
        names = [x509.RFC822Name("me@other.test"), *map(x509.DNSName, fields.names)]
        builder = builder.add_extension(x509.IssuerAlternativeName([x509.DNSName("ca.test")]), critical=False)
        builder = builder.add_extension(x509.SubjectAlternativeName(names), is_critical)
    return builder.sign(KEY, SHA256()).public_bytes(encoding)


async def handshake(port, name, timeout_s=5.0):
    return (await ServedCertificates(timeout_s).read(ReadServedCertificates(("127.0.0.1",), (name,), port)))[name][0]


@given(st.lists(st.text("az.*-", min_size=1, max_size=253)), st.tuples(TIMES, TIMES), st.booleans())
def test_the_fields_are_those_that_were_certified(names, times, is_critical):
    fields = ServedCertificate(tuple(names), *sorted(times))
    assert parse_certificate(encoded(fields, is_critical=is_critical)) == fields


@given(st.integers(0, 400), st.binary(max_size=4), st.booleans())
def test_a_damaged_certificate_gives_fields_or_a_value_error(at, damage, has_rest):
    der = encoded(EXPIRED)
    with contextlib.suppress(ValueError):
        utc_minute(parse_certificate(der[:at] + damage + der[at + len(damage) :] * has_rest).not_after_s)


async def test_a_closed_port_and_a_silent_server_say_nothing_about_the_certificate():
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        assert "no TLS handshake" in (await handshake(server.getsockname()[1], "shop.test")).reason
        server.listen()
        assert "did not answer" in (await handshake(server.getsockname()[1], "shop.test", 0.05)).reason


@pytest.mark.engine
async def test_traefik_shows_an_expired_certificate_its_default_one_or_none(tmp_path):
    key = KEY.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
    pem = encoded(EXPIRED, Encoding.PEM).decode()
    options = {"strict": {"sniStrict": True}, "mutual": {"clientAuth": {"clientAuthType": "RequireAnyClientCert"}}}
    routers = {
        name: {"rule": f"Host(`{name}.test`)", "service": "noop@internal", "tls": {"options": name}} for name in options
    }
    tls = {"certificates": [{"certFile": pem, "keyFile": key}], "options": options}
    (tmp_path / "tls.yaml").write_text(json.dumps({"tls": tls, "http": {"routers": routers}}, indent=1))
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = unused.getsockname()[1]
    flags = f"--entrypoints.websecure.address=127.0.0.1:{port}", f"--providers.file.directory={tmp_path}"
    traefik = await asyncio.create_subprocess_exec(proxy_tools() / "traefik", "--global.checknewversion=false", *flags)
    try:
        async with asyncio.timeout(60.0):
            while [await handshake(port, name) for name in ("shop.test", "strict.test")] != [EXPIRED, None]:
                assert traefik.returncode is None
                await asyncio.sleep(0.1)
        for name in ("blog.test", "mutual.test"):
            assert not isinstance(default := await handshake(port, name), IoFailure)
            assert default.names[0].endswith(".traefik.default")
    finally:
        traefik.kill()
        await traefik.wait()
