"""The worker's side of one ticket for a container: serves its stream, and ends it when the ticket is revoked."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import closing

from gary.docker_client.client import EngineError
from gary.docker_client.containers import ContainerApi
from gary.transfer.base import StreamKind
from gary.transfer.containers import commands, processes, sockets
from gary.transfer.containers.channel import Channel
from gary.transfer.errors import PeerFailed, TransferFailed
from gary.transfer.ipc import ContainerOffer
from gary.transfer.protocol import Connection, number


class ContainerSession:
    """Serves the one stream that ``offer`` allows. While it forwards ports, the ticket also admits connections."""

    def __init__(self, offer: ContainerOffer, engine_url: str, count: Callable[[str], None]) -> None:
        self._offer = offer
        self._engine = ContainerApi(engine_url, offer.container)
        self._count = count
        self._changed = threading.Condition()
        self._channels: set[Channel] = set()
        self._network: processes.ContainerNetwork | None = None
        self._is_used = False
        self._end_reason = ""

    @property
    def has_ended(self) -> bool:
        return bool(self._end_reason) and not self._channels

    def end(self, reason: str) -> None:
        """End all streams of the ticket with the error ``reason``, and admit no more. It does not wait."""
        with self._changed:
            self._end_reason = self._end_reason or reason
            for channel in self._channels:
                channel.abort(TransferFailed(self._end_reason))

    def wait_until_ended(self, timeout_s: float) -> None:
        with self._changed:
            self._changed.wait_for(lambda: not self._channels, timeout_s)

    def serve(self, connection: Connection) -> None:
        """Serve a client that has presented the ticket. Errors are reported to that client."""
        channel = Channel(connection)
        with self._changed:
            is_first, self._is_used = not self._is_used, True
            self._channels.add(channel)
            if self._end_reason:
                channel.abort(TransferFailed(self._end_reason))
        try:
            (self._serve_first if is_first else self._serve_connection)(channel)
            channel.wait_until_ended()
        except (TransferFailed, EngineError, OSError) as error:
            self._count("streams_failed")
            channel.report(str(error))
        finally:
            channel.close()
            with self._changed:
                self._channels.remove(channel)
                self._changed.notify_all()
            if is_first:
                self.end("the ticket's stream has ended")
                self._engine.interrupt()

    def _serve_first(self, channel: Channel) -> None:
        self._count("streams")
        match self._offer.kind:
            case StreamKind.EXEC:
                commands.run_command(channel, self._engine, is_privileged=self._offer.is_privileged)
            case StreamKind.ATTACH:
                commands.attach(channel, self._engine)
            case StreamKind.COPY if self._offer.saved is not None:
                from gary.transfer.containers.saved_files import SavedFiles

                SavedFiles(self._offer.saved).serve(channel)
            case StreamKind.COPY:
                with channel.on_failure(self._engine.interrupt):
                    self._copy(channel)
            case StreamKind.FORWARD:
                with (
                    channel.on_failure(self._engine.interrupt),
                    closing(processes.network_of(self._engine)) as self._network,
                ):
                    channel.send(ready=True)
                    self._engine.wait_until_stopped()
                    raise TransferFailed("the container has stopped")

    def _copy(self, channel: Channel) -> None:
        """Answer ``stat`` requests, and then one ``get`` or ``put``."""
        while "stat" in (request := channel.receive()[0]):
            channel.send(stat=self._engine.stat(str(request["stat"])))
        if "get" in request:
            for data in self._engine.read_archive(str(request["get"])):
                channel.send_data(data)
        else:
            archive = _input(channel)
            self._engine.extract_archive(str(request.get("put")), archive)
            for _ in archive:
                pass  # An engine need not read what follows the end of the archive.
        channel.send(exit=0)

    def _serve_connection(self, channel: Channel) -> None:
        request, _ = channel.receive()
        if self._network is None:
            self._count("connections_refused")
            raise PeerFailed("the ticket has already been used")
        with self._network.connect(number(request, "connect", 65535)) as sock:
            sockets.relay(channel, sock)
        channel.send(exit=0)


def _input(channel: Channel) -> Iterator[bytes]:
    while data := channel.receive()[1]:
        yield bytes(data)
