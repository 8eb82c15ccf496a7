"""Serve the dashboard on loopback. Every path begins with a random token, which only the user's terminal shows.

Requests with a foreign ``Host`` or ``Origin`` header are refused.
"""

from __future__ import annotations

import contextvars
import hmac
import json
import re
import secrets
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from importlib.resources import files
from typing import Any, Final, cast
from urllib.parse import unquote

from gary.cli.dashboard.feeds import Agents, Feeds
from gary.cli.dashboard.pages import render
from gary.cli.terminal import with_global_options
from gary.model.errors import CommandError, ErrorCode

_FILES: Final = {
    "": ("index.html", "text/html"),
    "page.css": ("page.css", "text/css"),
    "page.js": ("page.js", "text/javascript"),
}
_HEADERS: Final = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; base-uri 'none'; "
        "form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"
    ),
    "Cache-Control": "no-store",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}
_LOOPBACK: Final = re.compile(r"(127\.0\.0\.1|localhost)(:\d{1,5})?")
"""Any port matches, so that the page also works through ``ssh -L``."""


@contextmanager
def serving(agents: Agents, port: int = 0, with_options: Callable[[str], str] = with_global_options) -> Iterator[str]:
    """Serve the dashboard during the block, and yield its URL. Raises ``CommandError`` if the port is not free.

    ``with_options`` makes the commands in a text reach the same cluster.
    """
    feeds, context = Feeds(), contextvars.copy_context()

    def suggested(command: str) -> str:
        return context.copy().run(with_options, command)

    try:
        server = _Server(port, lambda path: render(path, agents, feeds, suggested))
    except OSError as error:
        message = f"cannot listen on local port {port}: {error.strerror}"
        raise CommandError(ErrorCode.UNAVAILABLE, message, "choose another one with --port") from error
    with server:
        threading.Thread(target=server.serve_forever, args=(0.1,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_address[1]}/{server.token}/"
        finally:
            feeds.close()
            server.shutdown()


class _Server(ThreadingHTTPServer):
    block_on_close = False

    def __init__(self, port: int, render: Callable[[list[str]], object]) -> None:
        self.token = secrets.token_urlsafe(24)
        self.render = render
        super().__init__(("127.0.0.1", port), _Handler)


class _Handler(BaseHTTPRequestHandler):
    timeout = 10

    def handle(self) -> None:
        with suppress(ConnectionError):  # The browser has left the page.
            super().handle()

    def do_GET(self) -> None:
        server, host = cast(_Server, self.server), self.headers.get("Host", "")
        token, slash, name = self.path.partition("?")[0].removeprefix("/").partition("/")
        # Another site can make its own name resolve to loopback, or send requests from its page.
        if not _LOOPBACK.fullmatch(host) or self.headers.get("Origin", f"http://{host}") != f"http://{host}":
            self._send(403, "text/plain", b"The dashboard answers only its own page, at 127.0.0.1 or localhost.")
        elif not slash or not hmac.compare_digest(token.encode(errors="replace"), server.token.encode()):
            self._send(403, "text/plain", b"Open the full address that 'gary dashboard' has printed.")
        elif name in _FILES:
            self._send(200, _FILES[name][1], (files(__package__) / "static" / _FILES[name][0]).read_bytes())
        elif name.startswith("view/"):
            path = [unquote(part) for part in name.split("/")[1:] if part]
            self._send(200, "application/json", json.dumps(server.render(path)).encode())
        else:
            self._send(404, "text/plain", b"Not found.")

    def _send(self, status: int, content_type: str, body: bytes) -> None:
        self.send_response_only(status)
        headers = {**_HEADERS, "Content-Type": f"{content_type}; charset=utf-8", "Content-Length": str(len(body))}
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: Any) -> None:
        """Log nothing, because each path has the token."""
