"""Getting blobs from other couriers: from the first that delivers, and from where the one before it ended."""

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
    """Those of one fetch of the content ``key``. One that fails after it has sent something gets another turn."""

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
        """Raises ``TransferFailed`` with the reason of each source."""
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
        raise TransferFailed(reasons or "it is not on this host, and no other is known to have it")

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
                with suppress(PeerFailed):  # The damage is the reason, whether or not the source hears of it.
                    line.say(check=arrival.digest)
                    line.hear()
                raise
            self._get(line, arrival, size_bytes_max)  # The damage may have been in what was here before.

    def _chunks(self, line: Connection, arrival: PartialBlob, size_bytes: int) -> Iterator[bytearray]:
        while size_bytes > 0:
            chunk = line.data(self._hear(line, arrival))
            size_bytes -= len(chunk)
            self._has_delivered = True
            self._arrivals.count("received_bytes", len(chunk))
            yield chunk

    def _hear(self, line: Connection, arrival: PartialBlob) -> Message:
        """The next message that does not ask to wait."""
        deadline = time.monotonic() + PATIENCE_S
        while "wait" in (message := line.hear()):
            self._arrivals.check_wanted(arrival.deployment)
            arrival.behind = tuple(texts(message, "wait")[:CHAIN_MAX])
            if arrival.token in arrival.behind:
                raise PeerFailed("it waits for this host in its turn")
            if time.monotonic() > deadline:
                raise PeerFailed(f"it has sent nothing for {PATIENCE_S:g} s")
        arrival.behind = ()
        return message
