"""The engine client's HTTP over a Unix socket, TCP and TLS: streaming, early errors, timeouts and interrupts."""

from __future__ import annotations

import hashlib
import socket
import socketserver
import ssl
import tempfile
import threading
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import pytest

from gary.docker_client.client import EngineError
from gary.spec import Origin, Pin
from gary.transfer.base import Image
from gary.transfer.images import engine as engine_module
from gary.transfer.images.archives import archive
from gary.transfer.images.engine import Engine
from gary.transfer.images.image_identity import own_name
from gossip.certificates import Authority
from tests.engines.engines import configuration_of

LAYER = [bytes(1 << 20)] * 16
CONFIGURATION = configuration_of([b"layer"], "amd64")
ID = f"sha256:{hashlib.sha256(CONFIGURATION).hexdigest()}"
IMAGE = Image("web:1", Pin(Origin.PUBLIC, (), ID), "linux/amd64")


@dataclass
class FakeDocker:
    """``uploads`` has the complete request bodies. With ``is_full``, an upload is rejected without being read."""

    url: str = ""
    is_full: bool = False
    uploads: list[bytes] = field(default_factory=list)
    finished: threading.Event = field(default_factory=threading.Event)


def handler_for(docker: FakeDocker) -> type[BaseHTTPRequestHandler]:
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if self.path.endswith("/get"):  # An export that stalls after its first chunk.
                head = b"HTTP/1.1 200 OK\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n"
                self.wfile.write(head + b"5\r\nfirst\r\n")
                docker.finished.wait(60)
            else:
                self.respond(200, f'{{"ApiVersion": "1.41", "Id": "{ID}", "RepoTags": ["{own_name(IMAGE)}"]}}')

        def do_POST(self) -> None:
            if docker.is_full:
                self.respond(500, '{"message": "no space left on device"}')
                return
            chunks = []
            while (size := self.rfile.readline().strip()) not in (b"", b"0"):
                chunks.append(self.rfile.read(int(size, 16) + 2)[:-2])
            if size and self.rfile.readline():
                docker.uploads.append(b"".join(chunks))
                self.respond(200, "{}")

        def respond(self, status: int, body: str) -> None:
            self.wfile.write(f"HTTP/1.1 {status} -\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())

    return Handler


def secure(listener: socket.socket, directory: Path, monkeypatch: pytest.MonkeyPatch) -> ssl.SSLSocket:
    authority = Authority()
    server, client = authority.credentials("localhost"), authority.credentials("client")
    files = {"ca": authority.root, "cert": client.certificate, "key": client.key}
    for name, content in (files | {"server": server.certificate + server.key}).items():
        (directory / f"{name}.pem").write_text(content)
    monkeypatch.setenv("DOCKER_TLS_VERIFY", "1")
    monkeypatch.setenv("DOCKER_CERT_PATH", str(directory))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "server.pem")
    return context.wrap_socket(listener, server_side=True)


@pytest.fixture(params=["unix", "tcp", "tls"])
def docker(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeDocker]:
    docker = FakeDocker()
    server: socketserver.TCPServer
    with tempfile.TemporaryDirectory() as directory:  # The path of a socket must be short.
        if request.param == "unix":
            server = socketserver.ThreadingUnixStreamServer(f"{directory}/sock", handler_for(docker))
            docker.url = f"unix://{directory}/sock"
        else:
            server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), handler_for(docker))
            docker.url = f"tcp://localhost:{server.server_address[1]}"
        if request.param == "tls":
            server.socket = secure(server.socket, Path(directory), monkeypatch)
        with server:
            threading.Thread(target=server.serve_forever, args=(0.01,)).start()
            yield docker
            docker.finished.set()
            server.shutdown()


def open_layer(_diff_id: str) -> tuple[int, Iterable[bytes]]:
    return sum(map(len, LAYER)), [b"", *LAYER]


@pytest.mark.long
def test_an_upload_arrives_complete(docker: FakeDocker) -> None:
    Engine(docker.url).load(IMAGE, CONFIGURATION, open_layer)
    assert docker.uploads == [b"".join(archive(own_name(IMAGE), CONFIGURATION, open_layer))]


def test_an_error_response_during_an_upload_is_reported(docker: FakeDocker) -> None:
    docker.is_full = True
    with pytest.raises(EngineError, match="no space left") as raised:
        Engine(docker.url).load(IMAGE, CONFIGURATION, open_layer)
    assert raised.value.status == 500


def test_an_error_of_the_request_body_is_not_blamed_on_the_engine(docker: FakeDocker) -> None:
    def broken_layer(_diff_id: str) -> tuple[int, Iterable[bytes]]:
        raise ConnectionResetError("the source failed")

    with pytest.raises(ConnectionResetError, match="the source failed"):
        Engine(docker.url).load(IMAGE, CONFIGURATION, broken_layer)
    assert not docker.uploads


@pytest.mark.long
def test_a_stalled_export_times_out(docker: FakeDocker, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(engine_module, "ARCHIVE_TIMEOUT_S", 0.2)
    with pytest.raises(EngineError, match="timed out"), Engine(docker.url).export(IMAGE) as stream:
        stream.read(100)


@pytest.mark.long
def test_an_export_is_streamed_and_can_be_interrupted(docker: FakeDocker) -> None:
    engine = Engine(docker.url)
    with engine.export(IMAGE) as stream:
        assert stream.read(5) == b"first"
        engine.interrupt()
        with pytest.raises(EngineError, match=r"IncompleteRead|EOF"):
            stream.read(5)


def test_no_request_is_sent_after_an_interrupt(docker: FakeDocker) -> None:
    engine = Engine(docker.url)
    engine.interrupt()
    with pytest.raises(EngineError, match="interrupted"):
        engine.load(IMAGE, CONFIGURATION, open_layer)
    assert not docker.uploads
