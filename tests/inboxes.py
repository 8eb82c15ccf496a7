"""A webhook and a mail server that keep what they receive."""

from __future__ import annotations

import contextlib
import email
import email.policy
import json
import socketserver
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler


@dataclass(frozen=True)
class Letter:
    """``at`` is monotonic time. ``to`` is the path of a request, or the recipient of a mail."""

    at: float
    to: str
    title: str
    body: str
    fields: dict[str, object] = field(default_factory=dict, repr=False)


@dataclass
class Inbox:
    """``status``: the code with which the server answers a message."""

    port: int
    status: int
    letters: list[Letter] = field(default_factory=list)

    def find(self, title: str) -> Letter | None:
        return next((letter for letter in self.letters if letter.title.startswith(title)), None)


class _Server(socketserver.ThreadingTCPServer):
    daemon_threads = True
    inbox: Inbox


class _Webhook(BaseHTTPRequestHandler):
    server: _Server

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "{}")
        text = body.get("message") or body.get("content") or body.get("text", "")  # As Discord and Mattermost have it.
        self.server.inbox.letters.append(Letter(time.monotonic(), self.path, body.get("title", ""), text, body))
        self.send_response(self.server.inbox.status, self.path)
        self.send_header("Content-Length", str(len(self.path)))
        self.end_headers()
        self.wfile.write(self.path.encode())  # Some services echo the secret.

    def do_GET(self) -> None:
        self.do_POST()

    def log_message(self, format: str, *args: object) -> None:
        pass


class _Smtp(socketserver.StreamRequestHandler):
    server: _Server

    def handle(self) -> None:
        self.wfile.write(b"220 test\r\n")
        for line in self.rfile:
            status = 221 if line.upper().startswith(b"QUIT") else 250
            if line.upper().startswith(b"DATA"):
                self.wfile.write(b"354 go on\r\n")
                mail = email.message_from_bytes(
                    b"".join(iter(self.rfile.readline, b".\r\n")), policy=email.policy.default
                )
                body = mail.get_body(("plain",)).get_content()
                self.server.inbox.letters.append(Letter(time.monotonic(), mail["To"], mail["Subject"], body))
                status = self.server.inbox.status
            self.wfile.write(b"%d done\r\n" % status)


Opener = Callable[[Callable[[], _Server]], _Server]
"""Calls a function that creates a server, for example in another network namespace."""


@contextlib.contextmanager
def _serving(handler: type[socketserver.BaseRequestHandler], status: int, host: str, opener: Opener) -> Iterator[Inbox]:
    with opener(lambda: _Server((host, 0), handler)) as server:
        server.inbox = Inbox(server.server_address[1], status)
        threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        try:
            yield server.inbox
        finally:
            server.shutdown()


def webhook(host: str = "127.0.0.1", opener: Opener = lambda make: make()) -> contextlib.AbstractContextManager[Inbox]:
    return _serving(_Webhook, 200, host, opener)


def mail_server(
    host: str = "127.0.0.1", opener: Opener = lambda make: make()
) -> contextlib.AbstractContextManager[Inbox]:
    return _serving(_Smtp, 250, host, opener)
