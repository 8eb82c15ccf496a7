"""Download blobs from other nodes, with failover: when one node fails, resume from the next at the same offset."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import suppress

from gary.transfer.base import Source
from gary.transfer.errors import Damaged, PeerFailed, TransferFailed
from gary.transfer.partial_blobs import PartialBlob, PartialBlobs
from gary.transfer.protocol import PATIENCE_S, Connection, Message, dial, number, texts
from gary.transfer.store import SHA256

CHAIN_MAX = 256
RETRIES_MAX = 4


class Sources:
    """The nodes to try, in order, for one download of the image or file ``key``.

    A node that fails after it has sent some data is retried after the others, up to ``RETRIES_MAX`` times in total.
    """

    def __init__(self, arrivals: PartialBlobs, key: str, sources: Sequence[Source], silence_s: float) -> None:
        self._arrivals = arrivals
        self._key = key
        self._left = deque(sources)
        self._silence_s = silence_s
        self._line: Connection | None = None
        self._has_delivered = False
        self._retries = 0
        self._failures: dict[str, str] = {}

    def get(self, arrival: PartialBlob, size_bytes_max: int) -> None:
        """Download one blob from the first node that delivers it. Raises ``TransferFailed`` with each node's error."""
        while self._left:
            source = self._left[0]
            try:
                self._line = self._line or dial(source.host, source.ticket, self._key, self._silence_s)
                self._get(self._line, arrival, size_bytes_max)
                return
            except PeerFailed as error:
                arrival.behind = ()
                self._pass_over(str(error))
        reasons = "; ".join(f"from {name}: {reason}" for name, reason in self._failures.items())
        raise TransferFailed(reasons or "the image or file is not on this host, and no other node is known to have it")

    def close(self) -> None:
        if self._line is not None:
            self._line.close()
        self._line, self._has_delivered = None, False

    def _pass_over(self, reason: str) -> None:
        source = self._left.popleft()
        self._failures.setdefault(source.name, reason)
        self._arrivals.count("sources_failed")
        if self._has_delivered and self._retries < RETRIES_MAX:
            self._retries += 1
            self._left.append(source)
        self.close()

    def _get(self, line: Connection, arrival: PartialBlob, size_bytes_max: int) -> None:
        if not arrival.digest.startswith(SHA256):
            self._arrivals.discard(arrival)
        offset = self._arrivals.store.size_bytes(arrival.deployment, arrival.digest)
        line.say(get=arrival.digest, offset=offset)
        size_bytes = number(self._hear(line, arrival), "size", size_bytes_max)
        try:
            self._arrivals.receive(arrival, size_bytes, self._chunks(line, arrival, size_bytes - offset))
        except Damaged:
            if not offset or self._arrivals.store.has(arrival.deployment, arrival.digest):
                # Ask the source to verify its copy. Report the corruption even if that fails.
                with suppress(PeerFailed):
                    line.say(check=arrival.digest)
                    line.hear()
                raise
            self._get(line, arrival, size_bytes_max)  # The part from an earlier attempt may be the corrupt one.

    def _chunks(self, line: Connection, arrival: PartialBlob, size_bytes: int) -> Iterator[bytearray]:
        while size_bytes > 0:
            chunk = line.data(self._hear(line, arrival))
            size_bytes -= len(chunk)
            self._has_delivered = True
            self._arrivals.count("received_bytes", len(chunk))
            yield chunk

    def _hear(self, line: Connection, arrival: PartialBlob) -> Message:
        """Return the next message, skipping "wait" keepalives. Raises ``PeerFailed`` on deadlock or timeout."""
        deadline = time.monotonic() + PATIENCE_S
        while "wait" in (message := line.hear()):
            self._arrivals.check_wanted(arrival.deployment)
            arrival.behind = tuple(texts(message, "wait")[:CHAIN_MAX])
            if arrival.token in arrival.behind:
                raise PeerFailed("download deadlock: the source node is itself waiting for this host")
            if time.monotonic() > deadline:
                raise PeerFailed(f"the source node has sent no data for {PATIENCE_S:g} s")
        arrival.behind = ()
        return message
