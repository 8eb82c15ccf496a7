"""The server side of one transfer: send an image or file to an authenticated client, or receive its upload."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NoReturn

from gary.transfer.base import Content, Image
from gary.transfer.direct_export import DirectExport
from gary.transfer.downloads import Downloads, size_bytes_max
from gary.transfer.errors import DiskFull, PeerFailed
from gary.transfer.protocol import Connection, number
from gary.transfer.store import key_of


class Session:
    """Serves one client's download or upload of one image or file.

    Methods raise one of ``FAILURES`` on an error. A download also finishes this way when the client disconnects.
    """

    def __init__(self, fetches: Downloads, line: Connection, deployment: str, content: Content) -> None:
        self._fetches = fetches
        self._arrivals = fetches.arrivals
        self._store = fetches.arrivals.store
        self._line = line
        self._deployment = deployment
        self._content = content
        self._unstored: DirectExport | None = None

    def give(self) -> NoReturn:
        """Serve a download: send each requested blob, and verify stored blobs that the client reports as corrupt."""
        while True:
            message = self._line.hear()
            if "check" in message:
                is_gone = self._store.discard_if_damaged(self._deployment, self._named(message["check"]))
                self._arrivals.count("blobs_damaged", is_gone)
                self._line.say()
            else:
                self._give(str(message.get("get")), number(message, "offset"))

    def take(self) -> None:
        """Receive an upload: send the list of missing blobs and accept one of them, until none is missing."""
        with self._fetches.turn(self._deployment, self._content):
            self._store.discard_if_damaged(self._deployment, key_of(self._content))
            while missing := self._missing():
                self._line.say(missing=missing)
                message = self._line.hear()
                if (digest := str(message.get("put"))) not in missing:
                    raise PeerFailed("the transfer ticket does not allow uploading this blob")
                self._receive(digest, number(message, "size", size_bytes_max(self._content, digest)))
        if not self._store.is_whole(self._deployment, self._content):
            raise PeerFailed("the uploaded data is not a valid image")
        self._store.flush(self._deployment, self._content)
        self._line.say(missing=[])

    def _missing(self) -> list[str]:
        self._store.adopt(self._deployment, key_of(self._content))
        digests = self._store.digests(self._deployment, self._content)
        return [digest for digest in digests if not self._store.adopt(self._deployment, digest)]

    def _named(self, digest: object) -> str:
        """Return ``digest`` if it is a blob of this session's image or file. Otherwise raise ``PeerFailed``."""
        key = key_of(self._content)
        if digest != key and isinstance(self._content, Image) and not self._store.configuration(self._deployment, key):
            # The client got the image config from another node. Wait for the config here too, because it lists the
            # layers that the ticket covers.
            self._store.discard_if_damaged(self._deployment, key)
            reading = self._fetches.find(self._deployment, self._content, key, self._wait)
            with reading.file:
                for _ in self._arrivals.follow(reading, max(0, reading.size_bytes - 1)):
                    self._wait(self._arrivals.chain(key))
        if digest not in self._store.digests(self._deployment, self._content):
            raise PeerFailed("the transfer ticket does not grant access to the requested data")
        return str(digest)

    def _wait(self, chain: Sequence[str]) -> None:
        self._line.say(wait=chain)

    def _give(self, digest: str, offset: int) -> None:
        if self._unstored is None:
            try:
                self._send(self._named(digest), offset)
                return
            except DiskFull:  # Here, only exporting an image from the engine raises this.
                assert self._fetches.engine is not None
                assert isinstance(self._content, Image)
                self._unstored = DirectExport(self._arrivals, self._fetches.engine, self._content, self._line)
        self._unstored.send(digest, offset)

    def _send(self, digest: str, offset: int) -> None:
        reading = self._fetches.find(self._deployment, self._content, digest, self._wait)
        with reading.file:
            self._line.say(size=reading.size_bytes)
            for chunk in self._arrivals.follow(reading, offset):
                if chunk:
                    self._arrivals.count("sent_bytes", len(chunk))
                    self._line.send(chunk)
                else:
                    self._wait(self._arrivals.chain(digest))

    def _receive(self, digest: str, size_bytes: int) -> None:
        with self._arrivals.claim(self._deployment, digest) as arrival:
            if arrival is None:
                self._line.say(offset=size_bytes)
                return
            offset = min(size_bytes, self._store.size_bytes(self._deployment, digest))
            self._arrivals.receive(arrival, size_bytes, self._chunks(offset, size_bytes))

    def _chunks(self, offset: int, size_bytes: int) -> Iterator[bytearray]:
        self._line.say(offset=offset)
        while offset < size_bytes:
            chunk = self._line.data(self._line.hear())
            offset += len(chunk)
            self._arrivals.count("received_bytes", len(chunk))
            yield chunk
