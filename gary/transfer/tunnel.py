"""Reach a node's transfer worker from the CLI, through the agent's API socket."""

from __future__ import annotations

import json
import socket
from pathlib import Path
from urllib.parse import quote

from gary.model.errors import CommandError, ErrorCode, error_in
from gary.transfer.base import Ticket
from gary.transfer.errors import PeerFailed
from gary.transfer.protocol import MESSAGE_BYTES_MAX, Connection

TUNNEL_S = 30.0


def open_tunnel(socket_path: Path, node: str, ticket: Ticket) -> socket.socket:
    """Open a tunnel through the agent's API socket to the transfer worker of ``node``. Raises ``CommandError``."""
    request = f"POST /v1/nodes/{quote(node, safe='')}/courier/{ticket.port} HTTP/1.1\r\nHost: gary\r\n\r\n"
    with socket.socket(socket.AF_UNIX) as sock:
        try:
            sock.settimeout(TUNNEL_S)
            sock.connect(str(socket_path))
            sock.sendall(request.encode())
            head = b""
            while not head.endswith(b"\r\n\r\n") and len(head) < MESSAGE_BYTES_MAX:
                head += Connection(sock).read(1)  # Read byte by byte: the data after the headers is from the worker.
            if head.startswith(b"HTTP/1.1 101 "):
                return sock.dup()
            with sock.makefile("rb") as body:
                refusal = error_in(json.loads(body.read(MESSAGE_BYTES_MAX)))
        except (OSError, PeerFailed, ValueError) as error:
            message = f"cannot open a tunnel through the agent at {socket_path}: {error}"
            raise CommandError(
                ErrorCode.UNAVAILABLE, message, "check that the agent is running and read its log, then try again"
            ) from error
    raise refusal or CommandError(ErrorCode.INTERNAL, "cannot open a tunnel: the agent sent an invalid response")
