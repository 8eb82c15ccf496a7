"""A blocking Docker Engine API client that finds, exports and loads images. It needs only the standard library."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import http.client
import io
import itertools
import json
import socket
import ssl
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Final, cast
from urllib.parse import quote

from gary.spec.pins import Pin
from gary.transfer import api_versions, archives, image_identity
from gary.transfer.base import Image
from gary.transfer.engine_socket import dial

if TYPE_CHECKING:
    from gary.transfer.engine_files import EngineFiles

REQUEST_S_MAX: Final = 30.0
ARCHIVE_TIMEOUT_S: Final = 1800.0
"""The socket timeout for saving and loading images. An engine sends nothing while it packs or unpacks an image."""
COMPARED_MAX: Final = 200
"""How many of the engine's newest images are searched for a matching image or for shared layers."""
_RESPONSE_BYTES_MAX: Final = 32 << 20


class EngineError(Exception):
    """The container engine is unreachable or returned an error. ``status`` is the HTTP status, or 0 without one."""

    def __init__(self, message: str, status: int = 0) -> None:
        super().__init__(message)
        self.status = status


@dataclass(frozen=True, slots=True)
class FoundImage:
    """An image that was found in the engine: its most readable name there, and its ``docker inspect`` data."""

    name: str
    inspected: Mapping[str, Any]


@contextlib.contextmanager
def engine_errors() -> Iterator[None]:
    """Convert connection errors and errors from parsing a response to ``EngineError``."""
    try:
        yield
    except (OSError, http.client.HTTPException) as error:
        raise EngineError(
            f"the connection to the container engine failed: {error}; check that the engine is running"
        ) from error
    except (ValueError, LookupError, TypeError, AttributeError) as error:
        raise EngineError(f"invalid container engine address or API response: {error}") from error


class _EngineStoppedReading(Exception):
    """The engine closed the connection during an upload, for example on a full disk. Its response has the cause."""


class _HttpConnection(http.client.HTTPConnection):
    """An HTTP connection over an open socket. It distinguishes socket errors from errors of the request body."""

    auto_open = 0

    def __init__(self, sock: socket.socket) -> None:
        super().__init__("localhost")
        self.sock = sock

    @engine_errors()
    def send(self, data: Any) -> None:
        try:
            super().send(data)
        except (ConnectionError, ssl.SSLEOFError) as error:  # Over TLS, a broken pipe can appear as SSLEOFError.
            raise _EngineStoppedReading from error


class _Response:
    """The body of an HTTP response from the engine. Read errors are raised as ``EngineError``."""

    def __init__(self, response: http.client.HTTPResponse) -> None:
        self._response = response

    def read(self, size: int = archives.CHUNK_BYTES, /) -> bytes:
        with engine_errors():
            return self._response.read(size)

    def read_line(self) -> bytes:
        with engine_errors():
            return self._response.readline(_RESPONSE_BYTES_MAX)

    def header(self, name: str) -> str:
        return self._response.getheader(name, "")

    def read_all(self) -> bytes:
        data = b""
        while len(data) < _RESPONSE_BYTES_MAX and (part := self.read()):
            data += part
        return data


class _Unbuffered:
    """Lets ``HTTPResponse`` read the headers from a socket without reading ahead, into the stream that follows them."""

    def __init__(self, sock: socket.socket) -> None:
        self._socket = sock

    def makefile(self, _mode: str) -> io.BufferedReader:
        return io.BufferedReader(self._socket.makefile("rb", buffering=0), buffer_size=1)


class EngineApi:
    """Sends HTTP requests to the Docker or Podman engine at ``url``. It is thread-safe, and raises ``EngineError``."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._connections: set[socket.socket] = set()
        self._cached_get = functools.cache(self._get)

    def forget_version(self) -> None:
        """Clear the cached ``/version`` and ``/info``. A restarted engine may have another version or image store."""
        self._cached_get.cache_clear()

    def interrupt(self) -> None:
        """Shut down all open connections to the engine, so that requests in other threads fail."""
        for connection in self._connections.copy():
            with contextlib.suppress(OSError):  # Another thread has just closed the socket.
                connection.shutdown(socket.SHUT_RDWR)

    @engine_errors()
    def _api_version(self) -> str:
        return api_versions.negotiate(self._cached_get("/version"))

    def _get(self, target: str) -> Any:
        return self._request_json(target)

    def _request_json(self, target: str, method: str = "GET") -> Any:
        with self._request(method, target, REQUEST_S_MAX) as answer, engine_errors():
            return json.loads(answer.read_all())

    @contextlib.contextmanager
    def _request(
        self, method: str, target: str, timeout_s: float | None, body: Iterable[bytes] | Mapping[str, Any] | None = None
    ) -> Iterator[_Response]:
        """Send an HTTP request to the engine and yield the response body. Raises ``EngineError`` from status 300 up.

        A mapping is sent as JSON, and any other ``body`` is streamed as a tar archive. Exceptions from ``body`` or from
        the caller's block propagate unchanged.
        """
        with self._send(method, target, timeout_s, body, {}) as connection, contextlib.ExitStack() as stack:
            with engine_errors():
                response = stack.enter_context(connection.getresponse())
            yield self._checked(response)

    @contextlib.contextmanager
    def _upgrade(self, target: str, body: Mapping[str, Any] | None) -> Iterator[socket.socket]:
        """POST a request after whose response the connection carries a process's streams, and yield the socket."""
        headers = {"Connection": "Upgrade", "Upgrade": "tcp"}
        with self._send("POST", target, REQUEST_S_MAX, body, headers) as connection:
            with (
                engine_errors(),
                http.client.HTTPResponse(cast(socket.socket, _Unbuffered(connection.sock))) as response,
            ):
                response.begin()
                self._checked(response)
            yield connection.sock

    @contextlib.contextmanager
    def _send(
        self,
        method: str,
        target: str,
        timeout_s: float | None,
        body: Iterable[bytes] | Mapping[str, Any] | None,
        headers: Mapping[str, str],
    ) -> Iterator[_HttpConnection]:
        target = target if target in ("/version", "/_ping") else f"/v{self._api_version()}{target}"
        with contextlib.ExitStack() as stack:
            with engine_errors():
                sock = stack.enter_context(dial(self._url))
                self._connections.add(sock)
                stack.callback(self._connections.discard, sock)
                sock.settimeout(timeout_s)
                connection = _HttpConnection(sock)
                connection.putrequest(method, target, skip_accept_encoding=True)
            is_chunked = body is not None and not isinstance(body, Mapping)
            if isinstance(body, Mapping):
                text = json.dumps(body).encode()
                headers, body = (
                    {**headers, "Content-Type": "application/json", "Content-Length": str(len(text))},
                    [text],
                )
            elif is_chunked:
                headers = {**headers, "Content-Type": "application/x-tar", "Transfer-Encoding": "chunked"}
            for name, value in headers.items():
                connection.putheader(name, value)
            with contextlib.suppress(_EngineStoppedReading):
                connection.endheaders(body, encode_chunked=is_chunked)
            yield connection

    def _checked(self, response: http.client.HTTPResponse) -> _Response:
        answer = _Response(response)
        if response.status == 400:  # The engine also returns 400 for an unsupported API version.
            self.forget_version()
        if response.status >= 300:
            reason = _error_message(answer.read()) or f"HTTP status {response.status}"
            raise EngineError(f"the container engine returned an error: {reason}", response.status)
        return answer


class Engine(EngineApi):
    """A thread-safe client for the images of the Docker or Podman engine at ``url``. Methods raise ``EngineError``."""

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self._surveys = functools.lru_cache(COMPARED_MAX)(self._survey)
        self._survey_lock = threading.Lock()
        self._manifests: dict[str, str] = {}
        """Maps the digest of an image config to the ID under which the containerd image store was seen to hold it."""
        self._layers = functools.lru_cache(COMPARED_MAX)(self._layers_of)
        self._copy_lock = threading.Lock()

    @engine_errors()
    def look(self, name: str) -> Pin | None:
        """Resolve an image name to the IDs and digest that it has in this engine, or return None if it is missing.

        An image from a registry is marked as private, because the engine does not know whether others may pull it.
        """
        inspected = self.inspect(name)
        if inspected is None:
            return None
        if id := image_identity.id_in(inspected):
            return image_identity.pin_of(name, inspected, id)
        summary = self._surveyed(inspected)
        if not summary.ids:
            copies = filter(None, map(self._create_complete_copy, summary.incomplete))
            summary = replace(summary, ids=dict(pair for copy in copies for pair in self._surveyed(copy).ids.items()))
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
            return len(self._blobs_for(layers, self._summary_from_files))
        return 0 if self._is_podman else max(self._shared_layers(layers).values(), default=0)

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
            # The engine reports diff IDs only for complete images, and a manifest without layers counts as complete.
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
        with self._request("POST", "/images/load?quiet=1", ARCHIVE_TIMEOUT_S, [archive]) as answer:
            answer.read_all()  # Errors in the response are ignored: the caller checks the resulting image.
        return self.inspect(id)

    def _remove_if_untagged(self, inspected: Mapping[str, Any]) -> None:
        if not image_identity.tags_in(inspected):
            self._request_json(f"/images/{inspected['Id']}?noprune=1", "DELETE")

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
        base = self._blobs_for(layers[:present], self._summary_from_files)
        if len(base) == present:
            self._load_archive(image, archives.archive_on(base, name, configuration, layer))
            # The engine accepts an image whose base was removed meanwhile, but reports no diff IDs for it.
            if self._layers_of(name) == layers:
                return
            self._request_json(f"/images/{name}", "DELETE")
        raise EngineError(f"cannot load image {image.name}: its base layers were removed from the container engine")

    def _load_archive(self, image: Image, body: Iterable[bytes]) -> None:
        with self._request("POST", "/images/load?quiet=1", ARCHIVE_TIMEOUT_S, body) as answer:
            lines = answer.read_all().splitlines()
        for line in lines:
            if b"Error unpacking image" in line:  # The containerd image store reports this and still keeps the tag.
                self._request_json(f"/images/{image_identity.own_name(image)}", "DELETE")
            elif b'"errorDetail"' not in line and b'"error"' not in line:
                continue
            raise EngineError(f"cannot load image {image.name} into the container engine: {_error_message(line)}")

    def _require(self, image: Image) -> FoundImage:
        found = self.find(image)
        if found is None:
            raise EngineError(
                f"the container engine does not have the deployed version of image {image.name} for {image.platform}"
            )
        return found

    @property
    def _has_containerds_store(self) -> bool:
        return not self._is_podman and "io.containerd.snapshotter" in str(self._cached_get("/info").get("DriverStatus"))

    @property
    def _is_podman(self) -> bool:
        return any(part.get("Name") == "Podman Engine" for part in self._cached_get("/version").get("Components") or ())

    @property
    def _files(self) -> EngineFiles | None:
        if not self._url.startswith("unix://") or self._is_podman:
            return None
        from gary.transfer.engine_files import EngineFiles

        return EngineFiles(self._cached_get("/info"))

    def _summary_from_files(self, inspected: Mapping[str, Any]) -> archives.ArchiveSummary | None:
        return None if (files := self._files) is None else files.summarize(inspected)

    def _newest(self) -> list[Mapping[str, Any]]:
        """Return the engine's image list (``GET /images/json``), newest first."""
        return sorted(self._request_json("/images/json"), key=lambda entry: -entry.get("Created", 0))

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

    def _save(self, id: str) -> contextlib.AbstractContextManager[_Response]:
        return self._request("GET", f"/images/{id}/get", ARCHIVE_TIMEOUT_S)

    def inspect(self, name: str) -> Mapping[str, Any] | None:
        """Return the ``docker inspect`` data of the image with this name or ID, or None if the engine has none."""
        version = self._api_version()
        try:
            return dict(self._request_json(f"/images/{quote(image_identity.exact_name(name), safe='/:@')}/json"))
        except EngineError as error:
            if error.status not in (301, 400, 404):  # The engine returns 301 or 400 for an invalid name.
                raise
        return None if self._api_version() == version else self.inspect(name)

    def has_volume(self, name: str) -> bool:
        try:
            # Podman also finds a volume by a prefix of its name.
            return bool(self._request_json(f"/volumes/{quote(name)}").get("Name") == name)
        except EngineError as error:
            if error.status != 404:
                raise
        return False


def _error_message(body: bytes) -> str:
    """Extract the message from an engine's error response, truncated to its last 300 characters."""
    try:
        value = json.loads(body)
    except ValueError:
        value = None
    match value:
        case {"errorDetail": {"message": message}} | {"error": message} | {"message": message} | {"stream": message}:
            return str(message).strip()[-300:]
    return body.decode(errors="replace").strip()[-300:]
