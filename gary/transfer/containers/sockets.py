"""Join a TCP connection to a channel. Both ends of ``gary port-forward`` do this."""

from __future__ import annotations

import socket
import struct
import threading
from contextlib import suppress
from typing import Final

from gary.docker_client.duplex_socket import DuplexSocket
from gary.transfer.containers.channel import Channel
from gary.transfer.errors import PeerFailed, TransferFailed

BUFFER_BYTES: Final = 2**17


def relay(channel: Channel, sock: socket.socket) -> None:
    """Copy bytes both ways until both directions have ended. Each direction can end separately.

    Raises ``TransferFailed`` if the channel fails, and ``OSError`` if the connection does. Closing ``sock`` then resets
    it, so that its program does not take what it has received for complete.
    """
    duplex = DuplexSocket(sock)
    errors: list[OSError] = []

    def send() -> None:
        buffer = memoryview(bytearray(BUFFER_BYTES))
        try:
            while count := duplex.receive_into(buffer):
                channel.send_data(buffer[:count])
            channel.send(eof=True)
        except OSError as error:
            errors.append(error)
            with suppress(TransferFailed):
                channel.send(reset=True)  # It follows the data, which the other program may still need.
        except TransferFailed:
            return  # The other thread raises the channel's error.

    sending = threading.Thread(target=send, daemon=True)
    with channel.on_failure(duplex.stop_receiving):
        sending.start()
        try:
            _deliver(channel, duplex)
        except OSError as error:
            errors.append(error)  # What the program sent before it closed the connection is still passed on.
        except TransferFailed as error:
            channel.abort(error)
        sending.join()
    if errors or channel.has_failed():
        reset_on_close(sock)
    if errors:
        raise errors[0]
    channel.check()


def reset_on_close(sock: socket.socket) -> None:
    with suppress(OSError):  # macOS refuses this for a connection that is already reset.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def _deliver(channel: Channel, duplex: DuplexSocket) -> None:
    while True:
        message, data = channel.receive()
        if "reset" in message:
            raise PeerFailed("the connection was reset")
        if not data:
            duplex.shut_down(socket.SHUT_WR)
            return
        duplex.send(data, gives_up=channel.has_failed)
