"""Images into and out of an engine. All of it blocks, and needs nothing but the standard library."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import http.client
import itertools
import json
import socket
import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final
from urllib.parse import quote

from gary.spec.pins import Pin
from gary.transfer import api_versions, archives, image_identity
from gary.transfer.base import Image
from gary.transfer.engine_socket import dial

REQUEST_S_MAX: Final = 30.0
SILENCE_S_MAX: Final = 1800.0
"""An engine says nothing while it packs or unpacks an image."""
COMPARED_MAX: Final = 200
"""So many of an engine's images, the newest, are searched for layers."""
_ANSWER_BYTES_MAX: Final = 32 << 20


class EngineError(Exception):
    """The engine does not answer, or says no. ``status``: of its answer; 0 without one."""

    def __init__(self, words: str, status: int = 0) -> None:
        super().__init__(words)
        self.status = status


@dataclass(frozen=True, slots=True)
class Found:
    """An image in an engine: the most readable name that means it there, and what the engine says of it."""

    name: str
    inspected: Mapping[str, Any]


@contextlib.contextmanager
def _translated() -> Iterator[None]:
    try:
        yield
    except (OSError, http.client.HTTPException) as error:
        raise EngineError(f"the connection to the engine failed: {error}; see if it runs") from error
    except (ValueError, LookupError, TypeError, AttributeError) as error:
        raise EngineError(f"what was asked is no engine: {error}") from error


class _Answer:
    def __init__(self, response: http.client.HTTPResponse) -> None:
        self._response = response

    def read(self, size: int = archives.CHUNK_BYTES, /) -> bytes:
        with _translated():
            return self._response.read(size)

    def whole(self) -> bytes:
        data = b""
        while len(data) < _ANSWER_BYTES_MAX and (part := self.read()):
            data += part
        return data


class Engine:
    """The engine at ``url``. Threads may share it. All methods raise ``EngineError``."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._connections: set[socket.socket] = set()
        self._surveys = functools.lru_cache(COMPARED_MAX)(self._survey)
        self._surveying = threading.Lock()
        self._manifests: dict[str, str] = {}
        """The ids in containerd's store, by the digests of the configurations that were seen there."""
        self._layers = functools.lru_cache(COMPARED_MAX)(self._layers_of)
        self._completing = threading.Lock()
        self._described = functools.cache(self._describe)

    def forget_version(self) -> None:
        """The engine has restarted, perhaps as another version or with another store."""
        self._described.cache_clear()

    def interrupt(self) -> None:
        """Have the calls fail that other threads are in."""
        for connection in self._connections.copy():
            with contextlib.suppress(OSError):  # It has just been closed.
                connection.shutdown(socket.SHUT_RDWR)

    @_translated()
    def look(self, name: str) -> Pin | None:
        """What the name means here. What came from a registry counts as private."""
        inspected = self.inspect(name)
        if inspected is None:
            return None
        if id := image_identity.id_in(inspected):
            return image_identity.pin_of(name, inspected, id)
        survey = self._surveyed(inspected)
        if not survey.ids:
            copies = filter(None, map(self._complete, survey.incomplete))
            survey = replace(survey, ids=dict(pair for copy in copies for pair in self._surveyed(copy).ids.items()))
        return survey.pin(name, inspected)

    @_translated()
    def find(self, image: Image) -> Found | None:
        for name in self._candidates(image):
            if (inspected := self.inspect(name)) is not None:
                is_meant = image_identity.is_meant(image, inspected)
                if is_meant is None:
                    is_meant = image_identity.variant_of(image).id in self._surveyed(inspected).ids.values()
                if is_meant:
                    return Found(name, inspected)
        return None

    def _candidates(self, image: Image) -> Iterator[str]:
        yield from image_identity.names_of(image)
        # It may have lost its name to a later build.
        listed = self._newest()
        yield from (entry["Id"] for entry in listed if image_identity.is_tagged_as(image, entry))
        if seen := self._manifests.get(image_identity.variant_of(image).id):
            yield seen
        size = image_identity.variant_of(image).size_bytes
        if size and self._has_containerds_store:
            # Only its size tells which archive is worth reading.
            ids = (entry["Id"] for entry in listed[:COMPARED_MAX])
            yield from (id for id in ids if (self.inspect(id) or {}).get("Size") == size)

    def has(self, image: Image) -> bool:
        return self.find(image) is not None

    @_translated()
    def id_of(self, image: Image) -> str:
        """The digest of its configuration, also if its pin has none; empty if it is not here."""
        found = self.find(image)
        if found is None:
            return ""
        if id := image_identity.variant_of(image).id or image_identity.id_in(found.inspected):
            return id
        return self._surveyed(found.inspected).id_for(image.platform)

    @_translated()
    def layers(self, image: Image) -> tuple[str, ...]:
        """Its diff ids, the lowest first."""
        inspected = self._require(image).inspected
        if image_identity.id_in(inspected) or image_identity.platform_of(inspected) == image.platform:
            return image_identity.layers_in(inspected)
        id = self.id_of(image)  # The engine has described another platform's.
        with self.export(image) as stream:
            found = (b"".join(piece.chunks) for piece in archives.pieces(stream) if piece.digest == id)
            return archives.layers_of(next(found, b""))

    def export(self, image: Image) -> contextlib.AbstractContextManager[archives.Readable]:
        """An archive that has it, for ``archives.pieces``."""
        return self._save(self._require(image).inspected["Id"])

    @_translated()
    def present_layers(self, layers: Sequence[str]) -> int:
        """How many of the lowest of these diff ids ``load`` can leave out. Only Docker's classic store allows any."""
        if self._has_containerds_store or self._is_podman:
            return 0
        return max(self._shared_layers(layers).values(), default=0)

    def _shared_layers(self, layers: Sequence[str]) -> dict[str, int]:
        """By id, how many of the lowest of these diff ids are the lowest of that image, too."""
        ids = (entry["Id"] for entry in self._newest()[:COMPARED_MAX])
        pairs = {id: zip(self._layers(id), layers, strict=False) for id in ids}
        return {id: len(list(itertools.takewhile(lambda pair: pair[0] == pair[1], pairs[id]))) for id in pairs}

    @_translated()
    def exportable(self, inspected: Mapping[str, Any], platform: str) -> tuple[str, str]:
        """The id of the inspected image if its archive is whole, else of a whole copy, and its configuration's digest.

        Both are empty if no copy can be made.
        """
        if id := image_identity.id_in(inspected):
            return inspected["Id"], id
        copies = filter(None, map(self._complete, self._surveyed(inspected).incomplete))
        for one in itertools.chain([inspected], copies):
            if id := self._surveyed(one).id_for(platform):
                return one["Id"], id
        return "", ""

    def _complete(self, manifest: archives.Document) -> Mapping[str, Any] | None:
        """Make an unnamed copy of an image that lacks blobs, and inspect it. None: no other image has the layers.

        The containerd store does not pull a layer that it has unpacked before, even from a blob that was compressed
        differently. It can run the image, but not export it (moby#49473). The copy has the same configuration, and
        names the blobs of the image that has those layers.
        """
        with self._completing:
            # The engine tells the diff ids only of an image that lacks nothing, as one without layers does.
            if (probe := self._assemble(manifest["config"], [])) is None:
                return None
            self._discard(probe)
            layers = image_identity.layers_in(probe)
            blobs = self._blobs_for(layers)
            if not blobs or len(layers) != len(manifest["layers"]):
                return None
            copy = self._assemble(manifest["config"], [*blobs, *manifest["layers"][len(blobs) :]])
            if copy is not None and not self._surveyed(copy).ids:
                self._discard(copy)
                return None
            return copy

    def _blobs_for(self, layers: Sequence[str]) -> list[archives.Document]:
        """Descriptors for as many of the lowest of these diff ids as a whole image has."""
        for id, count in sorted(self._shared_layers(layers).items(), key=lambda pair: -pair[1]):
            if count and (inspected := self.inspect(id)) is not None:
                blobs = self._surveyed(inspected).blobs
                if all(layer in blobs for layer in layers[:count]):
                    return [blobs[layer] for layer in layers[:count]]
        return []

    def _assemble(
        self, configuration: archives.Document, layers: Sequence[archives.Document]
    ) -> Mapping[str, Any] | None:
        id, archive = archives.manifest_archive(configuration, layers)
        with self._request("POST", "/images/load?quiet=1", SILENCE_S_MAX, [archive]) as answer:
            answer.whole()  # The caller examines the image itself.
        return self.inspect(id)

    def _discard(self, inspected: Mapping[str, Any]) -> None:
        if not image_identity.tags_in(inspected):
            self._ask(f"/images/{inspected['Id']}?noprune=1", "DELETE")

    def load(self, image: Image, configuration: bytes, layer: archives.OpenLayer, present: int = 0) -> None:
        """Load it under Gary's own name. If ``layer`` raises, that passes, and nothing is loaded.

        The caller has to verify the layers: containerd's store would keep an image that it cannot unpack.
        """
        if image_identity.variant_of(image).id not in ("", f"sha256:{hashlib.sha256(configuration).hexdigest()}"):
            raise EngineError(f"this is not the configuration of {image.name} as it was deployed")
        name = image_identity.own_name(image)
        body = archives.archive(name, configuration, layer, present)
        with self._request("POST", "/images/load?quiet=1", SILENCE_S_MAX, body) as answer:
            lines = answer.whole().splitlines()
        for line in lines:
            if b"Error unpacking image" in line:  # as containerd's store says it, which keeps the name
                self._ask(f"/images/{name}", "DELETE")
            elif b'"errorDetail"' not in line and b'"error"' not in line:
                continue
            raise EngineError(f"the engine cannot load {image.name}: {_words(line)}")

    def _require(self, image: Image) -> Found:
        found = self.find(image)
        if found is None:
            raise EngineError(f"the engine has not got {image.name} for {image.platform} as it was deployed")
        return found

    @property
    def _has_containerds_store(self) -> bool:
        return not self._is_podman and "io.containerd.snapshotter" in str(self._described("/info").get("DriverStatus"))

    @property
    def _is_podman(self) -> bool:
        return any(part.get("Name") == "Podman Engine" for part in self._described("/version").get("Components") or ())

    @_translated()
    def _api_version(self) -> str:
        return api_versions.negotiate(self._described("/version"))

    def _describe(self, target: str) -> Any:
        return self._ask(target)

    def _newest(self) -> list[Mapping[str, Any]]:
        """All images as the engine lists them, the newest first."""
        return sorted(self._ask("/images/json"), key=lambda entry: -entry.get("Created", 0))

    def _layers_of(self, id: str) -> tuple[str, ...]:
        inspected = self.inspect(id)
        return () if inspected is None else image_identity.layers_in(inspected)

    def _surveyed(self, inspected: Mapping[str, Any]) -> archives.Survey:
        with self._surveying:  # Replicas ask for one image at the same time.
            survey = self._surveys(inspected["Id"], str([inspected.get(key) for key in ("Metadata", "Size", "RootFS")]))
            known = list(self._manifests.items())[-COMPARED_MAX:]
            self._manifests = dict(known) | dict.fromkeys(survey.ids.values(), inspected["Id"])
        return survey

    def _survey(self, id: str, _changed: str) -> archives.Survey:
        """``_changed`` is for the cache: further platforms or layers may have been pulled under the same id."""
        try:
            with self._save(id) as stream:
                return archives.survey(stream, id)
        except archives.ArchiveError as error:
            raise EngineError(str(error)) from error

    def _save(self, id: str) -> contextlib.AbstractContextManager[_Answer]:
        return self._request("GET", f"/images/{id}/get", SILENCE_S_MAX)

    def inspect(self, name: str) -> Mapping[str, Any] | None:
        """What the engine says of the image with this name or id; None if it has none."""
        version = self._api_version()
        try:
            return dict(self._ask(f"/images/{quote(image_identity.exact_name(name), safe='/:@')}/json"))
        except EngineError as error:
            if error.status not in (301, 400, 404):  # The first two are for what cannot be a name.
                raise
        return None if self._api_version() == version else self.inspect(name)

    def _ask(self, target: str, method: str = "GET") -> Any:
        with self._request(method, target, REQUEST_S_MAX) as answer, _translated():
            return json.loads(answer.whole())

    @contextlib.contextmanager
    def _request(
        self, method: str, target: str, silence_s: float, body: Iterable[bytes] | None = None
    ) -> Iterator[_Answer]:
        """What ``body`` or the caller raises passes as it is."""
        target = target if target == "/version" else f"/v{self._api_version()}{target}"
        kind = "" if body is None else "Content-Type: application/x-tar\r\nTransfer-Encoding: chunked\r\n"
        with contextlib.ExitStack() as stack:
            with _translated():
                connection = stack.enter_context(dial(self._url))
                self._connections.add(connection)
                stack.callback(self._connections.discard, connection)
                connection.settimeout(silence_s)
                connection.sendall(f"{method} {target} HTTP/1.1\r\nHost: localhost\r\n{kind}\r\n".encode())
            if body is not None and all(_send(connection, chunk) for chunk in body if chunk):
                _send(connection, b"")
            with _translated():
                response = stack.enter_context(http.client.HTTPResponse(connection))
                response.begin()
            answer = _Answer(response)
            if response.status == 400:  # which is also how an engine refuses a version of the API
                self.forget_version()
            if response.status >= 300:
                raise EngineError(f"the engine says: {_words(answer.read())}", response.status)
            yield answer


@_translated()
def _send(connection: socket.socket, chunk: bytes) -> bool:
    """False: the engine listens no more, as when its disk is full. Its answer says why."""
    try:
        connection.sendall(b"%x\r\n%b\r\n" % (len(chunk), chunk))
    except ConnectionError:
        return False
    return True


def _words(said: bytes) -> str:
    try:
        value = json.loads(said)
    except ValueError:
        value = None
    match value:
        case {"errorDetail": {"message": words}} | {"error": words} | {"message": words} | {"stream": words}:
            return str(words).strip()[-300:]
    return said.decode(errors="replace").strip()[-300:]
