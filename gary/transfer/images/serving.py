"""The server side of one transfer: send an image or file to an authenticated client, or receive its upload."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NoReturn

from gary.transfer.base import Blob, Content, Image
from gary.transfer.errors import Damaged, DiskFull, PeerFailed
from gary.transfer.images.blob_store import key_of
from gary.transfer.images.direct_export import DirectExport
from gary.transfer.images.downloads import Downloads, size_bytes_max
from gary.transfer.images.pieces import Offer, receive_offer, without_offered
from gary.transfer.protocol import Connection, Message, number


class Session:
    """Serves one client's download or upload of one image or file.

    Methods raise one of ``FAILURES`` on an error. A download also finishes this way when the client disconnects.
    """

    def __init__(self, downloads: Downloads, connection: Connection, deployment: str, content: Content) -> None:
        self._downloads = downloads
        self._partials = downloads.partials
        self._store = downloads.partials.store
        self._connection = connection
        self._deployment = deployment
        self._content = content
        self._direct_export: DirectExport | None = None
        self._may_offer = isinstance(content, Blob)

    def serve_download(self) -> NoReturn:
        """Serve a download: send each requested blob, and verify stored blobs that the client reports as corrupt."""
        while True:
            message = self._connection.receive_message()
            if "check" in message:
                is_gone = self._store.discard_if_damaged(self._deployment, self._authorize(message["check"]))
                self._partials.count("blobs_damaged", is_gone)
                self._connection.send_message()
            else:
                self._serve_blob(str(message.get("get")), number(message, "offset"), message)

    def receive_upload(self) -> None:
        """Receive an upload: send the list of missing blobs and accept one of them, until none is missing."""
        with self._downloads.lock(self._deployment, self._content):
            self._store.discard_if_damaged(self._deployment, key_of(self._content))
            while missing := self._missing():
                self._connection.send_message(missing=missing)
                message = self._connection.receive_message()
                if (digest := str(message.get("put"))) not in missing:
                    raise PeerFailed("the transfer ticket does not allow uploading this blob")
                size_bytes = number(message, "size", size_bytes_max(self._content, digest))
                self._receive(digest, size_bytes, offers=self._may_offer and bool(message.get("takes_pieces")))
        if not self._store.is_complete(self._deployment, self._content):
            raise PeerFailed("the uploaded data is not a valid image")
        self._store.flush(self._deployment, self._content)
        self._connection.send_message(missing=[])

    def _missing(self) -> list[str]:
        self._store.adopt(self._deployment, key_of(self._content))
        digests = self._store.digests(self._deployment, self._content)
        return [digest for digest in digests if not self._store.adopt(self._deployment, digest)]

    def _authorize(self, digest: object) -> str:
        """Return ``digest`` if it is a blob of this session's image or file. Otherwise raise ``PeerFailed``."""
        key = key_of(self._content)
        if digest != key and isinstance(self._content, Image) and not self._store.configuration(self._deployment, key):
            # The client got the image config from another node. Wait for the config here too, because it lists the
            # layers that the ticket covers.
            self._store.discard_if_damaged(self._deployment, key)
            blob = self._downloads.find(self._deployment, self._content, key, self._send_wait)
            with blob.file:
                for _ in self._partials.follow(blob, max(0, blob.size_bytes - 1)):
                    self._send_wait(self._partials.chain(key))
        if digest not in self._store.digests(self._deployment, self._content):
            raise PeerFailed("the transfer ticket does not grant access to the requested data")
        return str(digest)

    def _send_wait(self, chain: Sequence[str]) -> None:
        self._connection.send_message(wait=chain)

    def _serve_blob(self, digest: str, offset: int, request: Message) -> None:
        if self._direct_export is None:
            try:
                self._send(self._authorize(digest), offset, request)
                return
            except DiskFull:  # Here, only exporting an image from the engine raises this.
                assert self._downloads.engine is not None
                assert isinstance(self._content, Image)
                self._direct_export = DirectExport(
                    self._partials, self._downloads.engine, self._content, self._connection
                )
        self._direct_export.send(digest, offset)

    def _send(self, digest: str, offset: int, request: Message) -> None:
        blob = self._downloads.find(self._deployment, self._content, digest, self._send_wait)
        with blob.file:
            self._connection.send_message(size=blob.size_bytes, takes_pieces=True)
            offered = receive_offer(self._connection, request)
            for chunk in without_offered(self._partials.follow(blob, offset), offered):
                if isinstance(chunk, list):
                    self._connection.send_message(reuse=chunk)
                elif chunk:
                    self._partials.count("sent_bytes", len(chunk))
                    self._connection.send(chunk)
                else:
                    self._send_wait(self._partials.chain(digest))

    def _receive(self, digest: str, size_bytes: int, *, offers: bool) -> None:
        with self._partials.claim(self._deployment, digest) as partial:
            if partial is None:
                self._connection.send_message(offset=size_bytes)
                return
            offset = min(size_bytes, self._store.size_bytes(self._deployment, digest))
            with Offer(self._store, self._deployment, size_bytes if offers and offset < size_bytes else 0) as offer:
                try:
                    self._partials.receive(partial, size_bytes, self._chunks(offset, size_bytes, offer))
                except Damaged:
                    if not offer.reused_bytes:
                        raise
                    self._may_offer = False  # The corrupt bytes may be this host's own, so ask for all of them.

    def _chunks(self, offset: int, size_bytes: int, offer: Offer) -> Iterator[bytes | bytearray]:
        self._connection.send_message(offset=offset, pieces=offer.count)
        self._connection.send(offer.digests)
        while offset < size_bytes:
            chunk = self._partials.incoming(self._connection, self._connection.receive_message(), offer)
            offset += len(chunk)
            yield chunk
