"""Finds, exports and loads the images of a Docker or Podman engine."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import itertools
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Final, TypeVar
from urllib.parse import quote

from gary.docker_client.client import EngineApi, EngineError, Response, engine_errors, error_message
from gary.model.image_pins import Pin
from gary.transfer.base import Image
from gary.transfer.images import archives, image_identity

if TYPE_CHECKING:
    from gary.transfer.images.engine_files import EngineFiles

ARCHIVE_TIMEOUT_S: Final = 1800.0
"""The socket timeout for saving and loading images. An engine sends nothing while it packs or unpacks an image."""
COMPARED_MAX: Final = 200
"""How many of the engine's newest images are searched for a matching image or for shared layers."""
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class FoundImage:
    """An image that was found in the engine: its most readable name there, and its ``docker inspect`` data."""

    name: str
    inspected: Mapping[str, Any]


class Engine(EngineApi):
    """A thread-safe client for the images of the Docker or Podman engine at ``url``. Methods raise ``EngineError``.

    An agent passes ``sync_images``, which flushes the engine's directory. It needs Linux, so the CLI does without.
    """

    def __init__(self, url: str, sync_images: Callable[[str], None] | None = None) -> None:
        super().__init__(url)
        self._sync_images = sync_images
        self._surveys = functools.lru_cache(COMPARED_MAX)(self._survey)
        self._survey_lock = threading.Lock()
        self._manifests: dict[str, str] = {}
        """Maps the digest of an image config to the ID under which the containerd image store was seen to hold it."""
        self._layers = functools.lru_cache(COMPARED_MAX)(self._layers_of)
        self._copy_lock = threading.Lock()
        self._base: tuple[tuple[str, ...], list[archives.Document]] = (), []
        """The layers that ``present_layers`` has last found, and their blobs."""
        self._answers: ContextVar[dict[str, Any] | None] = ContextVar("answers", default=None)

    @contextlib.contextmanager
    def remembering(self) -> Iterator[None]:
        """Let this context list the images and inspect each only once in the block, which must load or remove none.

        The containerd image store takes tens of milliseconds for each answer.
        """
        token = self._answers.set({})
        try:
            yield
        finally:
            self._answers.reset(token)

    def _remembered(self, key: str, ask: Callable[[], T]) -> T:
        answers = self._answers.get()
        if answers is None:
            return ask()
        answer: T = answers[key] if key in answers else answers.setdefault(key, ask())
        return answer

    @engine_errors()
    def look(self, name: str, engine_id: str = "") -> Pin | None:
        """Resolve an image name to the IDs and digest that it has in this engine, or return None if it is missing.

        An image from a registry is marked as private, because the engine does not know whether others may pull it.
        With ``engine_id``, describe that image as if it had the name.
        """
        inspected = self.inspect(engine_id or name)
        if inspected is None:
            return None
        if id := image_identity.id_in(inspected):
            return image_identity.pin_of(name, inspected, id)
        summary = self._surveyed(inspected)
        if not summary.ids:
            copies = filter(None, map(self._create_complete_copy, summary.incomplete))
            summary = replace(summary, ids=dict(pair for copy in copies for pair in self._surveyed(copy).ids.items()))
        if engine_id and image_identity.source_of(name) in summary.sources:
            name = f"{name}@{inspected['Id']}"  # The ID is the digest, which an image without a tag does not list.
        return summary.pin(name, inspected)

    @engine_errors()
    def find(self, image: Image) -> FoundImage | None:
        """Return the engine's copy of exactly this image (by ID or digest, not just by tag), or None."""
        for name in self._candidates(image):
            if (inspected := self.inspect(name)) is not None:
                is_same_image = image_identity.is_same_image(image, inspected)
                if is_same_image is None:
                    is_same_image = image_identity.variant_of(image).id in self._surveyed(inspected).ids.values()
                if is_same_image:
                    return FoundImage(name, inspected)
        return None

    def _candidates(self, image: Image) -> Iterator[str]:
        """Yield the names and IDs under which the engine may have ``image``."""
        yield from image_identity.names_of(image)
        # A later build may have taken over the image's tag.
        listed = self._newest()
        yield from (entry["Id"] for entry in listed if image_identity.is_tagged_as(image, entry))
        if seen := self._manifests.get(image_identity.variant_of(image).id):
            yield seen
        size = image_identity.variant_of(image).size_bytes
        if size and self._has_containerds_store:
            # It may take an export to learn the config digest, so try only the images whose size matches.
            ids = (entry["Id"] for entry in listed[:COMPARED_MAX])
            yield from (id for id in ids if (self.inspect(id) or {}).get("Size") == size)

    def has(self, image: Image) -> bool:
        return self.find(image) is not None

    @engine_errors()
    def id_of(self, image: Image) -> str:
        """Return the digest of the image's config, or an empty string if the engine does not have the image."""
        found = self.find(image)
        if found is None:
            return ""
        if id := image_identity.variant_of(image).id or image_identity.id_in(found.inspected):
            return id
        return self._surveyed(found.inspected).id_for(image.platform)

    @engine_errors()
    def layers(self, image: Image) -> tuple[str, ...]:
        """Return the diff IDs (digests of the uncompressed layers) of the image, base layer first."""
        inspected = self._require(image).inspected
        if image_identity.id_in(inspected) or image_identity.platform_of(inspected) == image.platform:
            return image_identity.layers_in(inspected)
        id = self.id_of(image)  # The inspect data describes another platform, so read the config from an export.
        with self.export(image) as stream:
            found = (
                b"".join(archive_file.chunks)
                for archive_file in archives.read_files(stream)
                if archive_file.digest == id
            )
            return archives.layers_of(next(found, b""))

    def export(self, image: Image) -> contextlib.AbstractContextManager[archives.Readable]:
        """Open a ``docker save`` stream of the image, to be read with ``archives.read_files``."""
        return self._save(self._require(image).inspected["Id"])

    @engine_errors()
    def read_from_files(self, image: Image) -> Callable[[str], Iterator[bytes]] | None:
        """Return a function that reads the image's config or a layer from the engine's files, by digest.

        The bytes are unverified, and reading them raises ``ArchiveError``. Returns None for a remote engine or Podman.
        """
        if (files := self._files) is None:
            return None
        blobs = self._surveyed(self._require(image).inspected).blobs if self._has_containerds_store else None
        return functools.partial(files.read, layers=self.layers(image), blobs=blobs)

    @engine_errors()
    def present_layers(self, layers: Sequence[str]) -> int:
        """Return how many of these layers, counted from the base, the engine has and ``load`` can therefore skip.

        ``layers`` are diff IDs. Podman does not allow skipping.
        """
        if self._has_containerds_store:
            base = self._blobs_for(layers, self._summary_from_files)
            self._base = tuple(layers[: len(base)]), base
            return len(base)
        return 0 if self.is_podman else max(self._shared_layers(layers).values(), default=0)

    def _shared_layers(self, layers: Sequence[str]) -> dict[str, int]:
        """Map the ID of each recent image to the number of base layers that it shares with the diff IDs ``layers``."""
        ids = (entry["Id"] for entry in self._newest()[:COMPARED_MAX])
        pairs = {id: zip(self._layers(id), layers, strict=False) for id in ids}
        return {id: len(list(itertools.takewhile(lambda pair: pair[0] == pair[1], pairs[id]))) for id in pairs}

    @engine_errors()
    def exportable(self, inspected: Mapping[str, Any], platform: str) -> tuple[str, str]:
        """Return the image ID to export and its config digest, for the inspected image on ``platform``.

        If ``docker save`` would omit layers of the image, create a complete copy and return the ID of that copy. Both
        strings are empty if no copy can be created.
        """
        if id := image_identity.id_in(inspected):
            return inspected["Id"], id
        copies = filter(None, map(self._create_complete_copy, self._surveyed(inspected).incomplete))
        for candidate in itertools.chain([inspected], copies):
            if id := self._surveyed(candidate).id_for(platform):
                return candidate["Id"], id
        return "", ""

    def _create_complete_copy(self, manifest: archives.Document) -> Mapping[str, Any] | None:
        """Create an untagged, exportable copy of an image that lacks layer blobs, and return the copy's inspect data.

        The containerd image store does not pull a layer that it has already unpacked, even from a blob that was
        compressed differently. It can then run the image, but not export it (moby#49473). The copy has the same config,
        and refers to the blobs of another image with those layers. Returns None if no other image has them.
        """
        with self._copy_lock:
            # Docker 28 reports diff IDs only for complete images, and a manifest without layers counts as complete.
            if (probe := self._load_manifest(manifest["config"], [])) is None:
                return None
            self._remove_if_untagged(probe)
            layers = image_identity.layers_in(probe)
            blobs = self._blobs_for(layers, self._surveyed)
            if not blobs or len(layers) != len(manifest["layers"]):
                return None
            copy = self._load_manifest(manifest["config"], [*blobs, *manifest["layers"][len(blobs) :]])
            if copy is not None and not self._surveyed(copy).ids:
                self._remove_if_untagged(copy)
                return None
            return copy

    @engine_errors()
    def _blobs_for(
        self, layers: Sequence[str], summarize: Callable[[Mapping[str, Any]], archives.ArchiveSummary | None]
    ) -> list[archives.Document]:
        """Return OCI descriptors for as many base layers of ``layers`` (diff IDs) as one exportable image provides."""
        for id, count in sorted(self._shared_layers(layers).items(), key=lambda pair: -pair[1]):
            summary = summarize(inspected) if count and (inspected := self.inspect(id)) else None
            if summary is not None and all(layer in summary.blobs for layer in layers[:count]):
                return [summary.blobs[layer] for layer in layers[:count]]
        return []

    def _load_manifest(
        self, configuration: archives.Document, layers: Sequence[archives.Document]
    ) -> Mapping[str, Any] | None:
        """Load a manifest that refers to blobs already in the engine, and return the new image's inspect data."""
        id, archive = archives.manifest_archive(configuration, layers)
        self._post_archive([archive])  # Errors in the response are ignored: the caller checks the resulting image.
        return self.inspect(id)

    def _remove_if_untagged(self, inspected: Mapping[str, Any]) -> None:
        if not image_identity.tags_in(inspected):
            self.send("DELETE", f"/images/{inspected['Id']}?noprune=1")

    def load(self, image: Image, configuration: bytes, layer: archives.OpenLayer, present: int = 0) -> None:
        """Load an image into the engine, as ``docker load`` does, and tag it under ``gary.local/``.

        ``layer`` supplies each layer except the ``present`` base layers. If it raises an exception, the exception
        propagates and nothing is loaded. The caller must verify the layers, because the containerd image store would
        keep an image that it cannot unpack.
        """
        if image_identity.variant_of(image).id not in ("", f"sha256:{hashlib.sha256(configuration).hexdigest()}"):
            raise EngineError(f"cannot load image {image.name}: its config does not match the deployed image ID")
        name, layers = image_identity.own_name(image), archives.layers_of(configuration)
        if not present or not self._has_containerds_store:
            self._load_archive(image, archives.archive(name, configuration, layer, present))
            return
        known, base = self._base
        if known != tuple(layers[:present]):
            base = self._blobs_for(layers[:present], self._summary_from_files)
        if len(base) == present:
            self._load_archive(image, archives.archive_on(base, name, configuration, layer))
            # The engine accepts an image whose base was removed meanwhile. Docker 29 even lists all its layers.
            if (summary := self._summary_from_files(self.inspect(name) or {})) and summary.ids:
                return
            self.send("DELETE", f"/images/{name}")
        raise EngineError(f"cannot load image {image.name}: its base layers were removed from the container engine")

    def _post_archive(self, body: Iterable[bytes]) -> bytes:
        return self.send("POST", "/images/load?quiet=1", body, ARCHIVE_TIMEOUT_S)

    def _load_archive(self, image: Image, body: Iterable[bytes]) -> None:
        for line in self._post_archive(body).splitlines():
            if b"Error unpacking image" in line:  # The containerd image store reports this and still keeps the tag.
                self.send("DELETE", f"/images/{image_identity.own_name(image)}")
            elif b'"errorDetail"' not in line and b'"error"' not in line:
                continue
            raise EngineError(f"cannot load image {image.name} into the container engine: {error_message(line)}")
        self.sync(image)

    def sync(self, image: Image) -> None:
        """Make sure that a power loss does not damage the engine's new ``image``."""
        try:
            if self._sync_images is not None and self._url.startswith("unix://"):
                self._sync_images(self._cached_get("/info").get("DockerRootDir") or "")
        except OSError as error:
            raise EngineError(f"cannot write image {image.name} to disk: {error.strerror}") from error

    def _require(self, image: Image) -> FoundImage:
        found = self.find(image)
        if found is None:
            raise EngineError(
                f"the container engine does not have the deployed version of image {image.name} for {image.platform}"
            )
        return found

    @property
    def _has_containerds_store(self) -> bool:
        return not self.is_podman and "io.containerd.snapshotter" in str(self._cached_get("/info").get("DriverStatus"))

    @property
    def _files(self) -> EngineFiles | None:
        if not self._url.startswith("unix://") or self.is_podman:
            return None
        from gary.transfer.images.engine_files import EngineFiles

        return EngineFiles(self._cached_get("/info"))

    def _summary_from_files(self, inspected: Mapping[str, Any]) -> archives.ArchiveSummary | None:
        return None if (files := self._files) is None else files.summarize(inspected)

    def _newest(self) -> list[Mapping[str, Any]]:
        """Return the engine's image list (``GET /images/json``), newest first."""
        listed = self._remembered("/", lambda: self.query("GET", "/images/json"))
        return sorted(listed, key=lambda entry: -entry.get("Created", 0))

    @engine_errors()
    def _layers_of(self, id: str) -> tuple[str, ...]:
        inspected = self.inspect(id)
        return () if inspected is None else image_identity.layers_in(inspected)

    def _surveyed(self, inspected: Mapping[str, Any]) -> archives.ArchiveSummary:
        """Find the platforms and blobs of the inspected image. The result is cached."""
        with self._survey_lock:  # Several replicas request the same image at once; export it only once.
            summary = self._surveys(
                inspected["Id"], str([inspected.get(key) for key in ("Metadata", "Size", "RootFS")])
            )
            known = list(self._manifests.items())[-COMPARED_MAX:]
            self._manifests = dict(known) | dict.fromkeys(summary.ids.values(), inspected["Id"])
        return summary

    def _survey(self, id: str, _changed: str) -> archives.ArchiveSummary:
        """Summarize the image ``id`` from the engine's files, or else from an export.

        ``_changed`` is only part of the cache key: more platforms or layers may be pulled under the same ID later.
        """
        if summary := self._summary_from_files(self.inspect(id) or {}):
            return summary
        try:
            with self._save(id) as stream:
                return archives.summarize_archive(stream, id)
        except archives.ArchiveError as error:
            raise EngineError(str(error)) from error

    def _save(self, id: str) -> contextlib.AbstractContextManager[Response]:
        return self.stream("GET", f"/images/{id}/get", timeout_s=ARCHIVE_TIMEOUT_S)

    def inspect(self, name: str) -> Mapping[str, Any] | None:
        """Return the ``docker inspect`` data of the image with this name or ID, or None if the engine has none."""
        return self._remembered(name, lambda: self.inspect_image(image_identity.exact_name(name)))

    def has_volume(self, name: str) -> bool:
        try:
            # Podman also finds a volume by a prefix of its name.
            return bool(self.query("GET", f"/volumes/{quote(name)}").get("Name") == name)
        except EngineError as error:
            if error.status != 404:
                raise
        return False
