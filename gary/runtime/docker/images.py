"""Manages Docker images that are pinned by digest: registry lookups, pulls, protective tags and garbage collection.

Local lookups run ``gary.transfer.images.engine`` in threads, so the agent and its transfer worker agree on which images
exist.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import replace
from functools import partial
from typing import Any, Final, TypeVar
from urllib.parse import quote

from gary.docker_client.threads import EngineThreads
from gary.runtime.docker import container_config, registries
from gary.runtime.docker.connection import Connection, Refused
from gary.runtime.docker.errors import shorten_error
from gary.runtime.docker.pull_stream import RegistryStalled
from gary.runtime.errors import ImageMissing, RegistryFailure, RegistryTrouble
from gary.runtime.shared_lookups import SharedLookups
from gary.spec import Origin, Pin, Service, Variant
from gary.transfer.base import Image, RegistryCredentials
from gary.transfer.images import image_identity
from gary.transfer.images.engine import Engine, FoundImage

REGISTRY_S_MAX: Final = 8.0
"""Timeout for resolving a tag, which takes four or five registry requests. The engine's own is about 30 s."""
REQUEST_S_MAX: Final = 120.0
"""Timeout for other requests about images. Removing a large image takes long on a busy disk."""
THREADS_MAX: Final = 4
_INCOMPLETE: Final = (
    "the engine pulled the image without some layers and cannot export it; to download them, log in to the registry "
    "on that host and run: echo FROM {source} | docker buildx build --load -"
)

logger = logging.getLogger(__name__)

T = TypeVar("T")
PullByName = Callable[[str, str, RegistryCredentials | None], Awaitable[None]]
"""Pulls an image, given its name, platform and registry credentials. Raises ``ImageMissing``."""


class _LookupTimeout(RegistryFailure):
    """A registry did not respond in time when it was queried for an image's manifest."""


class DockerImages:
    """The image operations of the Docker runtime, as specified in ``gary.runtime.images``."""

    def __init__(self, connection: Connection, pull: PullByName, registry_s_max: float) -> None:
        self._connection = connection
        self._engine = Engine(connection.url)
        self._threads = EngineThreads(self._engine, THREADS_MAX)
        self._request = partial(connection.query, limit_s=REQUEST_S_MAX)
        self._pull = pull
        self._registry_s_max = registry_s_max
        self._temporary_tag_lock = asyncio.Lock()
        self._hold_lock = asyncio.Lock()
        self._holds: SharedLookups[str | None] = SharedLookups()
        self._platform = ""

    def learn(self, version: Mapping[str, Any]) -> None:
        """Record the engine's platform from its ``version`` response."""
        self._engine.forget_version()
        self._platform = f"{version.get('Os')}/{version.get('Arch')}"

    def close(self) -> None:
        self._threads.close()
        self._engine = Engine(self._connection.url)
        self._threads = EngineThreads(self._engine, THREADS_MAX)

    async def _in_thread(self, work: Callable[[], T]) -> T:
        with self._connection.translated():
            return await self._threads.run(work)

    async def look_at(self, name: str) -> Pin | None:
        return await self._in_thread(lambda: self._engine.look(name))

    async def identify(self, repository: str, id: str) -> Pin | None:
        return await self._in_thread(lambda: self._engine.look(repository, id))

    async def find(self, image: Image) -> FoundImage | None:
        return await self._in_thread(lambda: self._engine.find(image))

    async def find_for(self, service: Service, pin: Pin) -> FoundImage | None:
        """Find the pinned image locally for the service's platform, which defaults to the engine's platform.

        If the pin has no variant for that platform, any other variant is accepted and runs under emulation.
        """
        platforms = [variant.platform for variant in reversed(pin.variants)]
        wanted = service.platform if "/" in service.platform else self._platform
        alike = [platform for platform in platforms if image_identity.is_same_platform(platform, wanted)]
        for platform in sorted(alike or platforms, key=lambda platform: platform != wanted):
            if found := await self.find(Image(service.image, pin, platform)):
                return found
        return None

    async def ask_registry(self, name: str, login: RegistryCredentials | None) -> Pin:
        async def ask(login: RegistryCredentials | None) -> Pin:
            if self._connection.is_podman:
                return await self._resolve_by_pulling(name, login)
            response = await self._query_registry(
                name, f"distribution/{_quoted(container_config.tagged(name))}/json", login
            )
            # Older engines report no platform for a single OCI manifest. Assume this one; the pull verifies it.
            variants = registries.variants_of(response.get("Platforms") or ()) or (Variant(self._platform),)
            return Pin(Origin.PUBLIC, variants, str(response["Descriptor"]["digest"]))

        try:
            return await ask(None)
        except RegistryFailure as failure:
            is_away = failure.trouble is RegistryTrouble.OUT_OF_REACH and not registries.is_rate_limit(failure.detail)
            if login is None or is_away:
                raise
        # Hosts get such an image from each other, which also avoids the rate limit for anonymous pulls.
        return replace(await ask(login), origin=Origin.PRIVATE)

    async def _query_registry(self, name: str, path: str, login: RegistryCredentials | None, **arguments: Any) -> Any:
        try:
            async with asyncio.timeout(self._registry_s_max):
                return await self._request("GET", path, headers=registries.headers(login), **arguments)
        except TimeoutError:
            detail = f"no answer within {self._registry_s_max:g} s"
            raise _LookupTimeout(name, RegistryTrouble.OUT_OF_REACH, detail) from None
        except Refused as error:
            is_refused = error.status in (401, 403)
            trouble = RegistryTrouble.LOGIN_REFUSED if is_refused else registries.classify_error(error.detail)
            detail = shorten_error(registries.without_secrets(error.detail, login))
        raise RegistryFailure(name, trouble or RegistryTrouble.OUT_OF_REACH, detail)

    async def _resolve_by_pulling(self, name: str, login: RegistryCredentials | None) -> Pin:
        """Resolve a tag to a digest on Podman, which can do that only by pulling the tag.

        The tag is removed afterwards. Fails if the tag already exists locally, because the pull would move it.
        """
        async with self._temporary_tag_lock:
            if await self.look_at(name) is not None:
                raise RegistryFailure(
                    name,
                    RegistryTrouble.OUT_OF_REACH,
                    "Podman cannot query the registry without overwriting your local tag",
                )
            listed = await self._listed_by_podman(name, login)
            await self._pull_from_registry(name, name, "", login)
            inspected = await self._request("GET", f"images/{_quoted(name)}/json")
            # The image has two digests: that of the manifest list and that of its own manifest.
            entries = tuple(entry["digest"] for entry in listed)
            of_list = [digest for digest in image_identity.digests_in(inspected) if not digest.endswith(entries)]
            pulled = image_identity.pin_of(name, {**inspected, "RepoDigests": of_list}, image_identity.id_in(inspected))
            variants = registries.variants_of(entry.get("platform") or {} for entry in listed)
            pin = Pin(Origin.PUBLIC, variants or pulled.variants, pulled.digest)
            await self._add_own_tag(inspected["Id"], Image(name, pin, pulled.variants[0].platform))
            if "@" not in name:
                await self._remove(container_config.tagged(name))
            return pin

    async def _listed_by_podman(self, name: str, login: RegistryCredentials | None) -> list[Mapping[str, Any]]:
        """Return the entries of an image's manifest list. Empty if it has no list, or if Podman cannot read it."""
        path = f"v4.0.0/libpod/manifests/{_quoted(name)}/json"
        try:
            response = await self._query_registry(name, path, login, versioned_api=False)
        except RegistryFailure as failure:
            if isinstance(failure, _LookupTimeout) or "dial tcp" in failure.detail:
                raise  # Fail now, because a pull would retry several times.
            return []
        return list(response.get("manifests") or ())

    async def pull(self, image: Image, login: RegistryCredentials | None) -> Pin:
        found = await self.find(image)
        id = "" if found is None else await self._exportable_config_digest(found, image)
        if found is None or not id:
            found, id = await self._pull_and_tag(image, login)
        pulled = Variant(image.platform, id, int(found.inspected.get("Size") or 0))
        variants = (
            pulled if variant.platform == image.platform and not variant.id else variant
            for variant in image.pin.variants
        )
        return replace(image.pin, variants=tuple(variants), volumes=image_identity.volumes_in(found.inspected))

    async def _exportable_config_digest(self, found: FoundImage, image: Image) -> str:
        """Return the digest of the image's configuration, or an empty string if the engine cannot export the image.

        A pulled image may lack layers, and then cannot be exported.
        """
        exportable_id, id = await self._in_thread(lambda: self._engine.exportable(found.inspected, image.platform))
        return id if exportable_id == found.inspected["Id"] else ""

    async def _pull_and_tag(self, image: Image, login: RegistryCredentials | None) -> tuple[FoundImage, str]:
        """Pull an image by digest, verify it and add Gary's tag. Return it with the digest of its configuration."""
        source = image_identity.name_at_registry(image)
        if not source:
            raise ImageMissing(
                image.name, "it was built locally and is in no registry; deploy again from the machine that built it"
            )
        other = await self._in_thread(lambda: self._engine.inspect(source))
        is_ours = other is None or bool(image_identity.pulled_digests(other, (source,)))
        if other and is_ours and image_identity.id_in(other) and not self._connection.is_podman:
            await self._remove(source)  # In the classic image store, a digest refers to only one platform at a time.
        await self._pull_from_registry(image.name, source, image.platform, login)
        inspected = await self._request("GET", f"images/{_quoted(source)}/json")
        platform = image_identity.platform_of(inspected)
        if image_identity.has_other_platform(inspected, image.platform):
            if is_ours:
                await self._add_own_tag(
                    source, replace(image, platform=platform)
                )  # so that garbage collection removes it
            raise RegistryFailure(
                image.name, RegistryTrouble.NO_PLATFORM, f"the image is for {platform}, not {image.platform}"
            )
        # Add Gary's tag only after this check. The tag makes the image usable, and a container would prevent the
        # removal of an incomplete image.
        exportable_id, id = await self._in_thread(lambda: self._engine.exportable(inspected, image.platform))
        if not exportable_id and image.pin.origin is Origin.PUBLIC:
            exportable_id = inspected["Id"]  # A public image can still run, and other nodes can pull it themselves.
        if exportable_id != inspected["Id"] and is_ours and not self._is_shared(inspected):
            for name in (source, *{*image_identity.own_names(image)}.intersection(image_identity.tags_in(inspected))):
                await self._remove(name)
        if not exportable_id:
            raise ImageMissing(image.name, _INCOMPLETE.format(source=source))
        await self._add_own_tag(exportable_id, image)
        if (found := await self.find(image)) is None:
            raise ImageMissing(
                image.name, "the registry returned a different image than the one that was deployed; deploy again"
            )
        return found, id

    async def _pull_from_registry(
        self, name: str, source: str, platform: str, login: RegistryCredentials | None
    ) -> None:
        try:
            await self._pull(source, platform, login)
        except RegistryStalled as error:
            raise RegistryFailure(name, RegistryTrouble.OUT_OF_REACH, error.detail) from None
        except ImageMissing as error:
            if trouble := registries.classify_error(error.detail):
                raise RegistryFailure(name, trouble, error.detail) from None
            raise ImageMissing(name, error.detail) from None

    async def _add_own_tag(self, source: str, image: Image) -> None:
        await self._tag(source, image_identity.pulled_name(image))

    async def _tag(self, source: str, name: str) -> None:
        repository, _, tag = name.rpartition(":")
        await self._request("POST", f"images/{_quoted(source)}/tag", params={"repo": repository, "tag": tag})

    async def hold(self, image: Image, holder: str) -> str:
        """Add a protective tag to the image. Return the image's id, or an empty string if it is absent.

        The containerd image store deletes an image when a build takes over its last tag, even if a container uses it.
        """
        return await self._holds.get((image, holder), partial(self._hold, image, holder)) or ""

    async def _hold(self, image: Image, holder: str) -> str | None:
        if (found := await self.find(image)) is None:
            return None
        id, tags, name = (
            found.inspected["Id"],
            image_identity.tags_in(found.inspected),
            image_identity.held_names(image, holder)[0],
        )
        # Do not tag an untagged image that the user refers to by id: removing Gary's tag would delete it.
        is_nameless = not tags and id.removeprefix("sha256:").startswith(image.name.removeprefix("sha256:"))
        if (
            not {*image_identity.held_names(image, holder), *image_identity.own_names(image)}.isdisjoint(tags)
            or is_nameless
        ):
            return str(id)
        async with self._hold_lock:
            try:
                # A build with attestations gives the same image a new id each time. Holding the first is enough.
                if await self._in_thread(lambda: self._engine.inspect(name)) is None:
                    await self._tag(id, name)
            except Refused as error:
                if error.status == 404:
                    return None
                logger.warning(
                    (
                        "cannot add a protective tag to the image %s, so rebuilding it may delete the deployed "
                        "version: %s"
                    ),
                    image.name,
                    error.detail,
                )
        return str(id)

    async def name(self, image: Image) -> None:
        """A second tag marks the name as Gary's, so that a later version of the application may take it over."""
        name, mark = image_identity.exact_name(image.name), image_identity.left_name(image)
        present = await self._in_thread(lambda: self._engine.inspect(name))
        is_users = present is not None and mark not in image_identity.tags_in(present)
        is_tag = "@" not in name and ":" in name and not name.startswith("sha256:")
        if is_tag and not is_users and (found := await self.find(image)):
            for tag in (mark, name):
                await self._tag(found.inspected["Id"], tag)

    async def release(self, needed: Collection[Image], holder: str) -> None:
        names, prefix = (
            {name for image in needed for name in image_identity.held_names(image, holder)},
            f"{image_identity.HELD_PREFIX}{holder}/",
        )
        async with self._hold_lock:
            for entry in await self._request("GET", "images/json"):
                for tag in image_identity.tags_in(entry):
                    if tag.startswith(prefix) and tag not in names:
                        await self._remove(tag)

    async def keep(self, needed: Collection[Image]) -> None:
        names = {name for image in needed for name in image_identity.own_names(image)}
        listed = await self._request("GET", "images/json")
        spare = [entry for entry in listed if (own := image_identity.gary_tags_in(entry)) and names.isdisjoint(own)]
        if not spare:
            return
        used = {found.inspected["Id"] for image in needed if (found := await self.find(image))}
        used |= {entry["ImageID"] for entry in await self._connection.containers(REQUEST_S_MAX, all=True)}
        for entry in spare:
            if entry["Id"] not in used:
                own = image_identity.gary_tags_in(entry)
                digests = (
                    []
                    if self._is_shared(entry)
                    else image_identity.pulled_digests(entry, image_identity.digests_in(entry))
                )
                # Podman removes the whole image for a digest, possibly another platform's, so use the id.
                for name in (*own, entry["Id"]) if digests and self._connection.is_podman else (*digests, *own):
                    await self._remove(name)

    def _is_shared(self, described: Mapping[str, Any]) -> bool:
        """Whether the image has a tag that Gary does not own, which removing one of its digests could also remove."""
        others = set(image_identity.tags_in(described)).difference(image_identity.gary_tags_in(described))
        return any(self._connection.is_podman or not tag.startswith(image_identity.HELD_PREFIX) for tag in others)

    async def _remove(self, name: str) -> None:
        """Remove a tag or digest, and the image too if that was its last reference. Never forces the removal."""
        try:
            await self._request("DELETE", f"images/{_quoted(name)}", params={"noprune": 1})
        except Refused as error:
            if error.status not in (404, 409):
                raise
            logger.debug("the image %s is already removed or still in use: %s", name, error.detail)


def _quoted(name: str) -> str:
    return quote(name, safe="/:@")
