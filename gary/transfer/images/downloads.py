"""Download images and files into the blob store, load images into the engine, and serve downloads in progress.

The worker downloads the config first, then the layers that neither the store nor the engine has. One thread receives
while another writes and hashes. The engine and other hosts read the file as it grows. They get the last byte only after
the digest is verified, so an incomplete image is never loaded.

After a wrong digest, 10 s of silence or 10 minutes of ``wait``, the download continues from the next source.
"""

from __future__ import annotations

import errno
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, nullcontext
from contextvars import Context

from gary.docker_client.client import EngineError
from gary.transfer.base import Blob, Content, Image, Source
from gary.transfer.errors import TransferFailed
from gary.transfer.images.archives import ArchiveError, layers_of
from gary.transfer.images.blob_store import CONFIGURATION_BYTES_MAX, key_of
from gary.transfer.images.engine import Engine
from gary.transfer.images.exports import export
from gary.transfer.images.partial_blobs import KEEPALIVE_INTERVAL_S, OpenBlob, PartialBlobs
from gary.transfer.images.sources import Sources
from gary.transfer.protocol import READ_TIMEOUT_S
from gary.volumes.errors import DataError

FAILURES = (TransferFailed, EngineError, ArchiveError, DataError, OSError)
EXPORTS_MAX = 4
LAYER_BYTES_MAX = 2**40
GRACE_S = 1.0
"""How long to wait before reporting a blob as missing. A peer may request it just before its download starts here."""


def describe_error(error: BaseException) -> str:
    """Return a user-facing message for an exception of one of the ``FAILURES`` types."""
    if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
        return "the disk is full; free up space in the agent's state directory"
    return str(error)


def size_bytes_max(content: Content, digest: str) -> int:
    """Return the largest size to accept for the blob ``digest``, which is a part of ``content``."""
    if isinstance(content, Blob):
        return content.size_bytes
    return CONFIGURATION_BYTES_MAX if digest == key_of(content) else LAYER_BYTES_MAX


class Downloads:
    """Manages all downloads of one transfer worker process.

    ``engine`` is None on a host without a container engine. Methods block and raise one of ``FAILURES``.
    """

    def __init__(self, partials: PartialBlobs, engine: Engine | None, timeout_s: float = READ_TIMEOUT_S) -> None:
        self.partials = partials
        self._store = partials.store
        self.engine = engine
        self._timeout_s = timeout_s
        self._exports = ThreadPoolExecutor(EXPORTS_MAX)
        self._in_progress: dict[tuple[str, str], str] = {}
        """Maps each transfer in progress, by deployment and content key, to the digest of the blob it is waiting for.
        """

    @property
    def is_idle(self) -> bool:
        return not self._in_progress

    @contextmanager
    def lock(self, deployment: str, content: Content) -> Iterator[None]:
        """Lock ``content`` for this deployment, so that only one thread at a time downloads, receives or exports it."""
        subject, changed = (deployment, key_of(content)), self.partials.changed
        with changed:
            changed.wait_for(lambda: subject not in self._in_progress)
            self._in_progress[subject] = ""
        try:
            self.partials.check_wanted(deployment)
            yield
        finally:
            with changed:
                del self._in_progress[subject]
                changed.notify_all()

    def fetch(self, deployment: str, content: Content, sources: Sequence[Source], *, loads: bool) -> None:
        """Download an image or file into the blob store, from the local engine or else from ``sources``.

        With ``loads``, load the image into the engine, and download only the layers that the engine lacks.
        """
        key = key_of(content)
        with (
            self.lock(deployment, content),
            closing(Sources(self.partials, key, sources, self._timeout_s)) as peers,
            self._remembering(),
        ):

            def get(digests: Iterable[str]) -> None:
                for digest in digests:
                    self._in_progress[deployment, key] = digest
                    with self.partials.claim(deployment, digest) as partial:
                        if partial is not None:
                            peers.get(partial, size_bytes_max(content, digest), offers=isinstance(content, Blob))

            if self._store.adopt(deployment, key):
                self._store.discard_if_damaged(deployment, key)
            if isinstance(content, Blob):
                get([key])
            elif not self._is_from_engine(deployment, content, loads=loads, has_sources=bool(sources)):
                get([key])
                if (configuration := self._store.configuration(deployment, key)) is None:
                    self._store.path(deployment, key).unlink()
                    raise TransferFailed(f"blob {key[:19]} is not a valid image config")
                if loads:
                    self._load(deployment, content, configuration, get)
                else:
                    get(layers_of(configuration))
            if isinstance(content, Blob) or not loads:
                self._store.flush(deployment, content)

    def find(self, deployment: str, content: Content, digest: str, wait: Callable[[Sequence[str]], None]) -> OpenBlob:
        """Open the blob ``digest`` for reading, waiting until its download or its export from the engine has begun.

        While waiting, call ``wait`` every ``KEEPALIVE_INTERVAL_S`` seconds with the tokens of the downloads that this
        one depends on.
        """
        subject, changed = (deployment, key_of(content)), self.partials.changed
        exporting = None
        requested_at = notified_at = time.monotonic()
        while True:
            with changed:
                if (blob := self.partials.open(deployment, digest)) is not None:
                    return blob
                awaited = self._in_progress.get(subject)
                if awaited is not None:
                    exporting = exporting if awaited == "" else None
                elif exporting is None:
                    exporting = self._exports.submit(self._export, deployment, content)
                elif exporting.done() and time.monotonic() > requested_at + GRACE_S:
                    exporting.result()
                    raise TransferFailed("the node does not have the requested image or file")
                changed.wait(KEEPALIVE_INTERVAL_S)
                chain = self.partials.chain(awaited or digest)
            if time.monotonic() >= notified_at + KEEPALIVE_INTERVAL_S:
                notified_at = time.monotonic()
                wait(chain)

    def keep(self, needed: Mapping[str, Sequence[Content] | None]) -> None:
        """Delete all stored blobs except the ``needed`` ones, which are listed by deployment.

        A listed deployment keeps all its blobs if its value is None or if it has a transfer in progress.
        """
        with self.partials.changed:
            self._store.keep_deployments(needed)
            busy = {deployment for deployment, _ in self._in_progress}
            for deployment, contents in needed.items():
                if contents is not None and deployment not in busy:
                    self._store.keep(deployment, contents)

    def _export(self, deployment: str, content: Content) -> None:
        with self._remembering():
            if isinstance(content, Image) and self.engine is not None and self.engine.has(content):
                with self.lock(deployment, content):
                    export(self.partials, self.engine, deployment, content)

    def _remembering(self) -> AbstractContextManager[None]:
        """``_feed`` changes the images, so it must run in another context."""
        return nullcontext() if self.engine is None else self.engine.remembering()

    def _is_from_engine(self, deployment: str, image: Image, *, loads: bool, has_sources: bool) -> bool:
        """Whether the local engine has the image, so that no download is needed. Unless ``loads``, also export it."""
        try:
            if self.engine is None or not self.engine.has(image):
                return False
            if not loads:
                export(self.partials, self.engine, deployment, image)
        except FAILURES:
            if loads or not has_sources:
                raise
            self.partials.count("sources_failed")
            return False
        return True

    def _load(self, deployment: str, image: Image, configuration: bytes, get: Callable[[Iterable[str]], None]) -> None:
        """Download the missing layers and stream them into the engine while they arrive.

        If loading fails, verify the stored layers, download corrupt ones again, and retry once. If the engine failed
        although no layer was corrupt, the retry also sends the layers that were skipped.
        """
        if self.engine is None:
            raise TransferFailed("this host has no container engine that can load images")
        layers = layers_of(configuration)
        present = self.engine.present_layers(layers)
        is_finished = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            loading = pool.submit(Context().run, self._feed, deployment, image, configuration, present, is_finished)
            try:
                get(layers[present:])
            finally:
                is_finished.set()
        try:
            loading.result()
        except (TransferFailed, EngineError) as error:
            damaged = [layer for layer in layers if self._store.discard_if_damaged(deployment, layer)]
            self.partials.count("blobs_damaged", len(damaged))
            if isinstance(error, EngineError) and not damaged:
                if not present:
                    raise
                present = 0
            get(layers[present:])
            Context().run(self._feed, deployment, image, configuration, present, is_finished)
        self.partials.count("loads")

    def _feed(
        self, deployment: str, image: Image, configuration: bytes, present: int, is_finished: threading.Event
    ) -> None:
        """Load the image into the engine, waiting for each layer until the download sets ``is_finished``."""
        assert self.engine is not None

        def layer(digest: str) -> tuple[int, Iterable[bytes]]:
            with self.partials.changed:
                while (blob := self.partials.open(deployment, digest)) is None:
                    if is_finished.is_set():
                        raise TransferFailed(f"image layer {digest[:19]} was not downloaded")
                    self.partials.changed.wait(KEEPALIVE_INTERVAL_S)
            files.enter_context(blob.file)
            return blob.size_bytes, filter(None, self.partials.follow(blob, 0))

        with ExitStack() as files:
            self.engine.load(image, configuration, layer, present)
