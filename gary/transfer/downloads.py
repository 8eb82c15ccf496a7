"""Getting content into the store and into the engine, and finding it for those who ask while that goes on."""

from __future__ import annotations

import errno
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager

from gary.transfer.archives import ArchiveError, layers_of
from gary.transfer.base import Blob, Content, Image, Source
from gary.transfer.engine import Engine, EngineError
from gary.transfer.errors import TransferFailed
from gary.transfer.exports import export
from gary.transfer.partial_blobs import PULSE_S, PartialBlobs, Reading
from gary.transfer.protocol import SILENCE_S
from gary.transfer.sources import Sources
from gary.transfer.store import CONFIGURATION_BYTES_MAX, key_of

FAILURES = (TransferFailed, EngineError, ArchiveError, OSError)
EXPORTS_MAX = 4
LAYER_BYTES_MAX = 2**40
GRACE_S = 1.0
"""A ticket may be used a moment before its host has begun to fetch."""


def reason_of(error: BaseException) -> str:
    """For people, of one of ``FAILURES``."""
    if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
        return "the disk is full; make room in the agent's state directory"
    return str(error)


def size_bytes_max(content: Content, digest: str) -> int:
    """How large that blob of ``content`` may be."""
    if isinstance(content, Blob):
        return content.size_bytes
    return CONFIGURATION_BYTES_MAX if digest == key_of(content) else LAYER_BYTES_MAX


class Downloads:
    """All of one courier. ``engine``: None on a host without one. Methods block, and raise ``FAILURES``."""

    def __init__(self, arrivals: PartialBlobs, engine: Engine | None, silence_s: float = SILENCE_S) -> None:
        self.arrivals = arrivals
        self._store = arrivals.store
        self.engine = engine
        self._silence_s = silence_s
        self._exports = ThreadPoolExecutor(EXPORTS_MAX)
        self._under_way: dict[tuple[str, str], str] = {}
        """For a deployment and a key, the blob that is waited for."""

    @property
    def is_idle(self) -> bool:
        return not self._under_way

    @contextmanager
    def turn(self, deployment: str, content: Content) -> Iterator[None]:
        """Be the one who brings that content."""
        subject, changed = (deployment, key_of(content)), self.arrivals.changed
        with changed:
            changed.wait_for(lambda: subject not in self._under_way)
            self._under_way[subject] = ""
        try:
            self.arrivals.check_wanted(deployment)
            yield
        finally:
            with changed:
                del self._under_way[subject]
                changed.notify_all()

    def fetch(self, deployment: str, content: Content, sources: Sequence[Source], *, loads: bool) -> None:
        """Have it in the store; with ``loads`` in the engine, and in the store what that lacked."""
        key = key_of(content)
        with self.turn(deployment, content), closing(Sources(self.arrivals, key, sources, self._silence_s)) as others:

            def get(digests: Iterable[str]) -> None:
                for digest in digests:
                    self._under_way[deployment, key] = digest
                    with self.arrivals.claim(deployment, digest) as arrival:
                        if arrival is not None:
                            others.get(arrival, size_bytes_max(content, digest))

            if self._store.adopt(deployment, key):
                self._store.discard_if_damaged(deployment, key)
            if isinstance(content, Blob):
                get([key])
            elif not self._is_from_engine(deployment, content, loads=loads, has_sources=bool(sources)):
                get([key])
                if (configuration := self._store.configuration(deployment, key)) is None:
                    self._store.path(deployment, key).unlink()
                    raise TransferFailed(f"{key[:19]} is not the configuration of an image")
                if loads:
                    self._load(deployment, content, configuration, get)
                else:
                    get(layers_of(configuration))
            if isinstance(content, Blob) or not loads:
                self._store.flush(deployment, content)

    def find(self, deployment: str, content: Content, digest: str, wait: Callable[[Sequence[str]], None]) -> Reading:
        """That blob, once it begins to be here. Meanwhile ``wait`` is told at each pulse which arrivals come first."""
        subject, changed = (deployment, key_of(content)), self.arrivals.changed
        exporting = None
        asked_at = told_at = time.monotonic()
        while True:
            with changed:
                if (reading := self.arrivals.open(deployment, digest)) is not None:
                    return reading
                awaited = self._under_way.get(subject)
                if awaited is not None:
                    exporting = exporting if awaited == "" else None
                elif exporting is None:
                    exporting = self._exports.submit(self._export, deployment, content)
                elif exporting.done() and time.monotonic() > asked_at + GRACE_S:
                    exporting.result()
                    raise TransferFailed("it does not have it")
                changed.wait(PULSE_S)
                chain = self.arrivals.chain(awaited or digest)
            if time.monotonic() >= told_at + PULSE_S:
                told_at = time.monotonic()
                wait(chain)

    def keep(self, needed: Mapping[str, Sequence[Content] | None]) -> None:
        """Remove all else from the store, but not from a named deployment for which something is under way."""
        with self.arrivals.changed:
            self._store.keep_deployments(needed)
            busy = {deployment for deployment, _ in self._under_way}
            for deployment, contents in needed.items():
                if contents is not None and deployment not in busy:
                    self._store.keep(deployment, contents)

    def _export(self, deployment: str, content: Content) -> None:
        if isinstance(content, Image) and self.engine is not None and self.engine.has(content):
            with self.turn(deployment, content):
                export(self.arrivals, self.engine, deployment, content)

    def _is_from_engine(self, deployment: str, image: Image, *, loads: bool, has_sources: bool) -> bool:
        """Whether this host's engine was enough for a fetch."""
        try:
            if self.engine is None or not self.engine.has(image):
                return False
            if not loads:
                export(self.arrivals, self.engine, deployment, image)
        except FAILURES:
            if loads or not has_sources:
                raise
            self.arrivals.count("sources_failed")
            return False
        return True

    def _load(self, deployment: str, image: Image, configuration: bytes, get: Callable[[Iterable[str]], None]) -> None:
        """The engine reads behind the transfer. If that fails, it gets all layers again, verified anew."""
        if self.engine is None:
            raise TransferFailed("this host has no engine for images")
        layers = layers_of(configuration)
        present = self.engine.present_layers(layers)
        is_over = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            loading = pool.submit(self._feed, deployment, image, configuration, present, is_over)
            try:
                get(layers[present:])
            finally:
                is_over.set()
        try:
            loading.result()
        except (TransferFailed, EngineError) as error:
            damaged = [layer for layer in layers if self._store.discard_if_damaged(deployment, layer)]
            self.arrivals.count("blobs_damaged", len(damaged))
            if isinstance(error, EngineError) and not damaged:
                if not present:
                    raise
                present = 0
            get(layers[present:])
            self._feed(deployment, image, configuration, present, is_over)
        self.arrivals.count("loads")

    def _feed(
        self, deployment: str, image: Image, configuration: bytes, present: int, is_over: threading.Event
    ) -> None:
        assert self.engine is not None

        def layer(digest: str) -> tuple[int, Iterable[bytes]]:
            with self.arrivals.changed:
                while (reading := self.arrivals.open(deployment, digest)) is None:
                    if is_over.is_set():
                        raise TransferFailed(f"{digest[:19]} has not arrived")
                    self.arrivals.changed.wait(PULSE_S)
            files.enter_context(reading.file)
            return reading.size_bytes, filter(None, self.arrivals.follow(reading, 0))

        with ExitStack() as files:
            self.engine.load(image, configuration, layer, present)
