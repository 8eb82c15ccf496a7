"""An engine at a TCP address is verified as Docker's client verifies it, on every Python.

The CA here has no keyUsage and no key identifiers, like many that were made with ``openssl req``. The defaults of
Python 3.13 reject those.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from aiohttp import web

from gary.docker_client.dialing import dial
from gary.runtime.docker.connection import Connection
from gary.runtime.errors import EngineUnavailable
from gossip.certificates import Authority


@pytest.fixture
async def url(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[str]:
    """Yield the URL of a fake engine that requires a client certificate. The client's files are in ``tmp_path``."""
    authority = Authority()
    server, client = authority.credentials("localhost"), authority.credentials("client")
    files = {"ca": authority.root, "cert": client.certificate, "key": client.key}
    for name, content in (files | {"server": server.certificate + server.key}).items():
        (tmp_path / f"{name}.pem").write_text(content)
    monkeypatch.setenv("DOCKER_TLS_VERIFY", "1")
    monkeypatch.setenv("DOCKER_CERT_PATH", str(tmp_path))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "server.pem")
    context.load_verify_locations(tmp_path / "ca.pem")
    context.verify_mode = ssl.CERT_REQUIRED

    async def version(_: web.BaseRequest) -> web.Response:
        return web.json_response({"ApiVersion": "1.41", "Version": "20.10.24"})

    runner = web.ServerRunner(web.Server(version))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=context).start()
    yield f"tcp://localhost:{runner.addresses[0][1]}"
    await runner.cleanup()


async def query_as_runtime(url: str) -> str:
    versions: list[str] = []
    connection = Connection(url, lambda response: versions.append(response["Version"]))
    try:
        await connection.connect()
    finally:
        await connection.close()
    return versions[0]


def query_as_transfer_worker(url: str) -> bytes:
    with dial(url) as connection, connection.makefile("rb") as answer:
        connection.sendall(b"GET /version HTTP/1.0\r\n\r\n")
        return answer.read()


async def test_the_runtime_accepts_a_ca_without_key_usage(url: str) -> None:
    assert await query_as_runtime(url) == "20.10.24"


async def test_the_transfer_worker_accepts_a_ca_without_key_usage(url: str) -> None:
    assert b"20.10.24" in await asyncio.to_thread(query_as_transfer_worker, url)


@pytest.mark.long
@pytest.mark.parametrize("wrong", ["ca", "name"])
async def test_an_engine_with_another_ca_or_name_is_refused(url: str, tmp_path: Path, wrong: str) -> None:
    if wrong == "ca":
        (tmp_path / "ca.pem").write_text(Authority().root)
    else:
        url = url.replace("localhost", "127.0.0.1")
    with pytest.raises(EngineUnavailable, match="certificate verify failed"):
        await query_as_runtime(url)
    with pytest.raises(ssl.SSLCertVerificationError):
        await asyncio.to_thread(query_as_transfer_worker, url)
