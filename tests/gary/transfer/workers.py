"""Transfer workers that run on loopback inside the test process, with in-memory fake engines."""

from __future__ import annotations

import contextlib
import functools
import io
import json
import random
import tarfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import cast

from gary.core.io.certificate_requests import CaCreated, CreateCa
from gary.daemon.access.certificates import answer
from gary.docker_client.client import EngineError
from gary.spec import Origin, Pin, Variant
from gary.transfer.base import CONTAINER_KEY, Blob, Content, Image, Source, StreamKind
from gary.transfer.containers.channel import Channel
from gary.transfer.containers.client import Target
from gary.transfer.images.archives import ArchiveError, OpenLayer, layers_of
from gary.transfer.images.blob_store import Store, digest_of
from gary.transfer.images.downloads import Downloads
from gary.transfer.images.engine import Engine
from gary.transfer.images.partial_blobs import PartialBlobs
from gary.transfer.ipc import Admit, ContainerOffer
from gary.transfer.protocol import dial
from gary.transfer.server import Server
from gary.transfer.volumes.data_copies import DataCopies
from gossip.transport import Credentials

APP, OTHER = "a" * 32, "b" * 32
DATA = random.Random(1).randbytes(3_000_000)
BLOB = Blob(digest_of(DATA), len(DATA))


@functools.cache
def credentials() -> Credentials:
    founded = answer(CreateCa("1" * 32, "2" * 32))
    assert isinstance(founded, CaCreated)
    return Credentials(founded.certificate, founded.tls_key, ())


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def _tar(files: dict[str, bytes]) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, data in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            archive.addfile(entry, io.BytesIO(data))
    return packed.getvalue()


class Built:
    """An image with a layer for each of ``files``."""

    def __init__(self, *files: bytes, origin: Origin = Origin.LOCAL) -> None:
        self.layers = {digest_of(layer): layer for layer in (_tar({"file": file}) for file in files)}
        self.configuration = json.dumps({"rootfs": {"type": "layers", "diff_ids": list(self.layers)}}).encode()
        self.id = digest_of(self.configuration)
        self.blobs = self.layers | {self.id: self.configuration}
        self.size_bytes = sum(map(len, self.blobs.values()))
        self.image = Image("web", Pin(origin, (Variant("linux/amd64", self.id),)), "linux/amd64")

    def saved(self, *, names_layers: bool = False) -> io.BytesIO:
        if names_layers:
            return io.BytesIO(_tar({f"blobs/sha256/{digest[7:]}": blob for digest, blob in self.blobs.items()}))
        files = {f"{index:064}/layer.tar": layer for index, layer in enumerate(self.layers.values())}
        return io.BytesIO(_tar(files | {f"{self.id[7:]}.json": self.configuration}))


class FakeEngine:
    def __init__(self) -> None:
        self.built: dict[Image, Built] = {}
        self.loaded: list[Image] = []
        self.names_layers = False
        self.files: dict[str, bytes] = {}
        self.saves = 0
        self.present = 0
        self.read_bytes = 0

    def remembering(self):
        return contextlib.nullcontext()

    def has(self, image: Image) -> bool:
        return image in self.built

    def id_of(self, image: Image) -> str:
        return self.built[image].id

    def layers(self, image: Image) -> tuple[str, ...]:
        return tuple(self.built[image].layers)

    def export(self, image: Image) -> io.BytesIO:
        self.saves += 1
        return self.built[image].saved(names_layers=self.names_layers)

    def read_from_files(self, image: Image) -> Callable[[str], Iterator[bytes]]:
        def read(digest: str) -> Iterator[bytes]:
            if digest not in self.files:
                raise ArchiveError(f"{image.name} has no file for {digest}")
            yield self.files[digest]

        return read

    def sync(self, image: Image) -> None:
        assert self.has(image)

    def present_layers(self, _layers: Sequence[str]) -> int:
        return self.present

    def load(self, image: Image, configuration: bytes, layer: OpenLayer, present: int) -> None:
        for digest in layers_of(configuration)[present:]:
            data = b""
            for chunk in layer(digest)[1]:
                data += chunk
                self.read_bytes += len(chunk)
            if digest_of(data) != digest:
                raise EngineError("invalid diffID")
        self.loaded.append(image)


class DirectTarget(Target):
    """Reaches a worker on loopback without an agent's tunnel."""

    @contextmanager
    def connect(self) -> Iterator[Channel]:
        with (
            closing(dial("127.0.0.1", self.ticket, CONTAINER_KEY, 60)) as connection,
            closing(Channel(connection)) as channel,
        ):
            yield channel


class Host:
    def __init__(
        self, root: Path, free_bytes: int = 0, timeout_s: float = 60, engine_url: str = "", ip: str = "127.0.0.1"
    ) -> None:
        self.ip = ip
        self.store = Store(root, free_bytes)
        self.store.prepare(APP)
        self.store.prepare(OTHER)
        self.partials = PartialBlobs(self.store)
        self.counters = self.partials.counters
        self.engine = FakeEngine()
        self.downloads = Downloads(self.partials, cast(Engine, self.engine), timeout_s)
        self.server = Server(self.downloads, DataCopies(None, self.partials.count), ip, (0,), engine_url)

    def source(self, *contents: Content, deployment: str = APP, to_upload: bool = False, owner: str = "") -> Source:
        worker_request = Admit(deployment, contents, to_upload, credentials().certificate, credentials().key, owner)
        return Source(self.store.root.name, self.ip, self.server.admit(worker_request))

    def offer(self, container: str, kind: StreamKind, owner: str = "") -> DirectTarget:
        offer = ContainerOffer(container, kind, is_privileged=False)
        ticket = self.server.admit(Admit(APP, (), False, credentials().certificate, credentials().key, owner, offer))
        return DirectTarget(Path(), "", ticket, "web/1 on h1")

    def holding(self, *blobs: bytes) -> Host:
        for blob in blobs:
            self.store.path(APP, digest_of(blob)).write_bytes(blob)
        return self

    def fetch(self, content: Content, *sources: Source, deployment: str = APP, loads: bool = False) -> None:
        self.downloads.fetch(deployment, content, sources, loads=loads)

    def files(self) -> set[str]:
        return {path.name for path in self.store.directory(APP).iterdir()}

    @contextmanager
    def halfway(self, blob: bytes) -> Iterator[None]:
        """Simulate a download of ``blob`` that is half complete. It is aborted when the block exits."""
        with self.partials.claim(APP, digest_of(blob)) as partial:
            assert partial is not None
            partial.written_bytes = self.store.partial(APP, partial.digest).write_bytes(blob[: len(blob) // 2])
            partial.size_bytes = len(blob)
            yield
