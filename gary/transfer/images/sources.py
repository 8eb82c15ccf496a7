"""Download blobs from other nodes, with failover: when one node fails, resume from the next at the same offset."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import suppress

from gary.transfer.base import Source
from gary.transfer.errors import Damaged, PeerFailed, TransferFailed
from gary.transfer.images.blob_store import SHA256
from gary.transfer.images.partial_blobs import PartialBlob, PartialBlobs
from gary.transfer.images.pieces import Offer
from gary.transfer.protocol import WAIT_TIMEOUT_S, Connection, Message, dial, number, string_list

CHAIN_MAX = 256
RETRIES_MAX = 4


class Sources:
    """The nodes to try, in order, for one download of the image or file ``key``.

    A node that fails after it has sent some data is retried after the others, up to ``RETRIES_MAX`` times in total.
    """

    def __init__(self, partials: PartialBlobs, key: str, sources: Sequence[Source], timeout_s: float) -> None:
        self._partials = partials
        self._key = key
        self._remaining = deque(sources)
        self._timeout_s = timeout_s
        self._connection: Connection | None = None
        self._has_delivered = False
        self._retries = 0
        self._failures: dict[str, str] = {}

    def get(self, partial: PartialBlob, size_bytes_max: int, *, offers: bool) -> None:
        """Download one blob from the first node that delivers it. Raises ``TransferFailed`` with each node's error.

        With ``offers``, take what the deployment's other uploads have from those.
        """
        while self._remaining:
            source = self._remaining[0]
            try:
                self._connection = self._connection or dial(source.host, source.ticket, self._key, self._timeout_s)
                self._get(self._connection, partial, size_bytes_max, offers=offers)
                return
            except PeerFailed as error:
                partial.upstream = ()
                self._fail_over(str(error))
        reasons = "; ".join(f"from {name}: {reason}" for name, reason in self._failures.items())
        raise TransferFailed(reasons or "the image or file is not on this host, and no other node is known to have it")

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
        self._connection, self._has_delivered = None, False

    def _fail_over(self, reason: str) -> None:
        source = self._remaining.popleft()
        self._failures.setdefault(source.name, reason)
        self._partials.count("sources_failed")
        if self._has_delivered and self._retries < RETRIES_MAX:
            self._retries += 1
            self._remaining.append(source)
        self.close()

    def _get(self, connection: Connection, partial: PartialBlob, size_bytes_max: int, *, offers: bool) -> None:
        if not partial.digest.startswith(SHA256):
            self._partials.discard(partial)
        offset = self._partials.store.size_bytes(partial.deployment, partial.digest)
        offer = Offer(self._partials.store, partial.deployment, size_bytes_max if offers else 0)
        try:
            with offer:
                connection.send_message(get=partial.digest, offset=offset, pieces=offer.count)
                size_bytes = number(reply := self._next_message(connection, partial), "size", size_bytes_max)
                if reply.get("takes_pieces"):
                    connection.send(offer.digests)
                chunks = self._chunks(connection, partial, size_bytes - offset, offer)
                self._partials.receive(partial, size_bytes, chunks)
        except Damaged:
            if not (offset or offer.reused_bytes) or self._partials.store.has(partial.deployment, partial.digest):
                # Ask the source to verify its copy. Report the corruption even if that fails.
                with suppress(PeerFailed):
                    connection.send_message(check=partial.digest)
                    connection.receive_message()
                raise
            # The corrupt bytes may be this host's own, from an earlier attempt or from another upload.
            self._get(connection, partial, size_bytes_max, offers=False)

    def _chunks(
        self, connection: Connection, partial: PartialBlob, size_bytes: int, offer: Offer
    ) -> Iterator[bytes | bytearray]:
        while size_bytes > 0:
            chunk = self._partials.incoming(connection, self._next_message(connection, partial), offer)
            size_bytes -= len(chunk)
            self._has_delivered = True
            yield chunk

    def _next_message(self, connection: Connection, partial: PartialBlob) -> Message:
        """Return the next message, skipping "wait" keepalives. Raises ``PeerFailed`` on deadlock or timeout."""
        deadline = time.monotonic() + WAIT_TIMEOUT_S
        while "wait" in (message := connection.receive_message()):
            self._partials.check_wanted(partial.deployment)
            partial.upstream = tuple(string_list(message, "wait")[:CHAIN_MAX])
            if partial.token in partial.upstream:
                raise PeerFailed("download deadlock: the source node is itself waiting for this host")
            if time.monotonic() > deadline:
                raise PeerFailed(f"the source node has sent no data for {WAIT_TIMEOUT_S:g} s")
        partial.upstream = ()
        return message
