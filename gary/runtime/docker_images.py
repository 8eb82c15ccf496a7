"""The pinned images of a Docker engine: asking registries, pulling, finding, holding and removing.

Finding is left to ``gary.transfer.engine``, in threads, so that agent and courier agree on what the engine has.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any, Final, TypeVar
from urllib.parse import quote, urlencode

from gary.runtime import docker_api as api
from gary.runtime import docker_registries as registries
from gary.runtime.docker_errors import in_short
from gary.runtime.errors import ImageMissing, RegistryFailure, RegistryTrouble
from gary.spec import Origin, Pin, Service, Variant
from gary.transfer import image_identity
from gary.transfer.base import Image, Login
from gary.transfer.engine import Engine, EngineError, Found

REGISTRY_S_MAX: Final = 8.0
"""For a question, which is four or five requests to a registry. An engine by itself would wait for half a minute."""
THREADS_MAX: Final = 4
_INCOMPLETE: Final = (
    "the engine has pulled it without some layers and cannot export it; to download them, log in on that host and run: "
    "echo FROM {source} | docker buildx build --load -"
)

logger = logging.getLogger(__name__)

T = TypeVar("T")
Ask = Callable[[str, str, Mapping[str, str]], Awaitable[Any]]
"""Takes method, target and headers, and gives the decoded answer. Raises ``EngineError`` if the engine says no."""
PullByName = Callable[[str, str, Login | None], Awaitable[None]]
"""Takes name, platform and login. Raises ``ImageMissing``."""


class DockerImages:
    """See ``gary.runtime.images`` for the contracts. ``EngineError`` is left to the runtime to translate."""

    def __init__(self, url: str, ask: Ask, pull: PullByName, registry_s_max: float) -> None:
        self._engine = Engine(url)
        self._ask = ask
        self._pull = pull
        self._registry_s_max = registry_s_max
        self._threads: ThreadPoolExecutor | None = None
        self._borrowing = asyncio.Lock()
        self._holding = asyncio.Lock()
        self._is_podman = False
        self._platform = ""

    def learn(self, version: Mapping[str, Any]) -> None:
        """What the engine has said of itself."""
        self._engine.forget_version()
        self._is_podman = api.is_podman(version)
        self._platform = f"{version.get('Os')}/{version.get('Arch')}"

    def close(self) -> None:
        threads, self._threads = self._threads, None
        if threads is not None:
            threads.shutdown(wait=False, cancel_futures=True)
            self._engine.interrupt()

    async def _in_thread(self, work: Callable[[], T]) -> T:
        # Not the loop's own threads: an engine that hangs would take them all.
        self._threads = self._threads or ThreadPoolExecutor(THREADS_MAX, "images")
        return await asyncio.get_running_loop().run_in_executor(self._threads, work)

    async def look_at(self, name: str) -> Pin | None:
        return await self._in_thread(lambda: self._engine.look(name))

    async def find(self, image: Image) -> Found | None:
        return await self._in_thread(lambda: self._engine.find(image))

    async def find_for(self, service: Service, pin: Pin) -> Found | None:
        """The variant for the service's platform, else for the engine's. If the pin has none, another is emulated."""
        platforms = [variant.platform for variant in reversed(pin.variants)]
        wanted = service.platform if "/" in service.platform else self._platform
        alike = [platform for platform in platforms if image_identity.is_same_platform(platform, wanted)]
        for platform in sorted(alike or platforms, key=lambda platform: platform != wanted):
            if found := await self.find(Image(service.image, pin, platform)):
                return found
        return None

    async def ask_registry(self, name: str, login: Login | None) -> Pin:
        async def ask(login: Login | None) -> Pin:
            if self._is_podman:
                return await self._ask_by_pulling(name, login)
            told = await self._ask_in_time(name, f"distribution/{_quoted(api.tagged(name))}/json", login)
            # Older engines name no platform for a single manifest of OCI's. The pull shows whether it is this one.
            variants = registries.variants_of(told.get("Platforms") or ()) or (Variant(self._platform),)
            return Pin(Origin.PUBLIC, variants, str(told["Descriptor"]["digest"]))

        try:
            return await ask(None)
        except RegistryFailure as failure:
            if login is None or failure.trouble is RegistryTrouble.OUT_OF_REACH:
                raise
        return replace(await ask(login), origin=Origin.PRIVATE)

    async def _ask_in_time(self, name: str, target: str, login: Login | None) -> Any:
        try:
            async with asyncio.timeout(self._registry_s_max):
                return await self._ask("GET", target, registries.headers(login))
        except TimeoutError:
            trouble, words = None, f"no answer within {self._registry_s_max:g} s"
        except EngineError as error:
            is_refused = error.status in (401, 403)
            trouble = RegistryTrouble.LOGIN_REFUSED if is_refused else registries.trouble_in(str(error))
            words = in_short(registries.without_secrets(str(error), login))
        raise RegistryFailure(name, trouble or RegistryTrouble.OUT_OF_REACH, words)

    async def _ask_by_pulling(self, name: str, login: Login | None) -> Pin:
        """Podman tells a tag's digest only by pulling it. So the tag is borrowed, if nobody has it."""
        async with self._borrowing:
            if await self.look_at(name) is not None:
                raise RegistryFailure(name, RegistryTrouble.OUT_OF_REACH, "Podman cannot ask without moving your tag")
            listed = await self._listed_by_podman(name, login)
            await self._pull_from_registry(name, name, "", login)
            inspected = await self._ask("GET", f"images/{_quoted(name)}/json", {})
            # It has the digest of the list, and that of its own entry.
            entries = tuple(entry["digest"] for entry in listed)
            of_list = [one for one in image_identity.digests_in(inspected) if not one.endswith(entries)]
            pulled = image_identity.pin_of(name, {**inspected, "RepoDigests": of_list}, image_identity.id_in(inspected))
            variants = registries.variants_of(entry.get("platform") or {} for entry in listed)
            pin = Pin(Origin.PUBLIC, variants or pulled.variants, pulled.digest)
            await self._name(inspected["Id"], Image(name, pin, pulled.variants[0].platform))
            if "@" not in name:
                await self._remove(api.tagged(name))
            return pin

    async def _listed_by_podman(self, name: str, login: Login | None) -> list[Mapping[str, Any]]:
        """The entries of its list of manifests; none if it is no list, or if Podman cannot read it."""
        try:
            told = await self._ask_in_time(name, f"/v4.0.0/libpod/manifests/{_quoted(name)}/json", login)
        except RegistryFailure as failure:
            if failure.detail.startswith("no answer") or "dial tcp" in failure.detail:
                raise  # A pull would try several times.
            return []
        return list(told.get("manifests") or ())

    async def pull(self, image: Image, login: Login | None) -> Pin:
        found = await self.find(image)
        id = "" if found is None else await self._configuration_if_whole(found, image)
        if found is None or not id:
            found, id = await self._bring(image, login)
        pulled = Variant(image.platform, id, int(found.inspected.get("Size") or 0))
        variants = (pulled if one.platform == image.platform and not one.id else one for one in image.pin.variants)
        return replace(image.pin, variants=tuple(variants))

    async def _configuration_if_whole(self, found: Found, image: Image) -> str:
        """Its digest. Empty if the engine cannot export the image, as one that Gary 0.2 has pulled may be."""
        whole, id = await self._in_thread(lambda: self._engine.exportable(found.inspected, image.platform))
        return id if whole == found.inspected["Id"] else ""

    async def _bring(self, image: Image, login: Login | None) -> tuple[Found, str]:
        """Gives it with the digest of its configuration."""
        source = image_identity.name_at_registry(image)
        if not source:
            raise ImageMissing(image.name, "it is in no registry; deploy it again from where it was built")
        other = await self._in_thread(lambda: self._engine.inspect(source))
        is_ours = other is None or bool(image_identity.brought_digests(other, (source,)))
        if other and is_ours and image_identity.id_in(other) and not self._is_podman:
            await self._remove(source)  # In the classic store a digest names one platform's image at a time.
        await self._pull_from_registry(image.name, source, image.platform, login)
        inspected = await self._ask("GET", f"images/{_quoted(source)}/json", {})
        platform = image_identity.platform_of(inspected)
        if image_identity.has_other_platform(inspected, image.platform):
            if is_ours:
                await self._name(source, replace(image, platform=platform))  # by which it is removed
            raise RegistryFailure(image.name, RegistryTrouble.NO_PLATFORM, f"it is {platform}, not {image.platform}")
        # It gets Gary's name only now: by that name it is found, and a container would keep an incomplete one here.
        whole, id = await self._in_thread(lambda: self._engine.exportable(inspected, image.platform))
        if not whole and image.pin.origin is Origin.PUBLIC:
            whole = inspected["Id"]  # It runs, and other members can pull it for themselves.
        if whole != inspected["Id"] and is_ours and not self._is_shared(inspected):
            for name in (source, *{image_identity.own_name(image)}.intersection(image_identity.tags_in(inspected))):
                await self._remove(name)
        if not whole:
            raise ImageMissing(image.name, _INCOMPLETE.format(source=source))
        await self._name(whole, image)
        if (found := await self.find(image)) is None:
            raise ImageMissing(image.name, "the registry gives another image than was deployed; deploy it again")
        return found, id

    async def _pull_from_registry(self, name: str, source: str, platform: str, login: Login | None) -> None:
        try:
            await self._pull(source, platform, login)
        except ImageMissing as error:
            if trouble := registries.trouble_in(error.detail):
                raise RegistryFailure(name, trouble, error.detail) from None
            raise ImageMissing(name, error.detail) from None

    async def _name(self, source: str, image: Image) -> None:
        await self._tag(source, image_identity.own_name(image))

    async def _tag(self, source: str, name: str) -> None:
        repository, _, tag = name.rpartition(":")
        await self._ask("POST", f"images/{_quoted(source)}/tag?{urlencode({'repo': repository, 'tag': tag})}", {})

    async def hold(self, image: Image, holder: str) -> str:
        """The containerd store drops an image when a build takes its last tag, even one that a container runs."""
        if (found := await self.find(image)) is None:
            return ""
        id, tags, name = (
            found.inspected["Id"],
            image_identity.tags_in(found.inspected),
            image_identity.held_name(image, holder),
        )
        # An image that the user knows by its id alone would be deleted with Gary's tag.
        is_nameless = not tags and id.removeprefix("sha256:").startswith(image.name.removeprefix("sha256:"))
        if name in tags or image_identity.own_name(image) in tags or is_nameless:
            return str(id)
        async with self._holding:
            try:
                # A build with attestations gives the same image a new id each time. The first one will do.
                if await self._in_thread(lambda: self._engine.inspect(name)) is None:
                    await self._tag(id, name)
            except EngineError as error:
                if error.status == 404:
                    return ""
                logger.warning("cannot tag %s, so a build of that name may remove it: %s", image.name, error)
        return str(id)

    async def release(self, needed: Collection[Image], holder: str) -> None:
        names, prefix = (
            {image_identity.held_name(image, holder) for image in needed},
            f"{image_identity.HELD_PREFIX}{holder}/",
        )
        async with self._holding:
            for entry in await self._ask("GET", "images/json", {}):
                for tag in image_identity.tags_in(entry):
                    if tag.startswith(prefix) and tag not in names:
                        await self._remove(tag)

    async def keep(self, needed: Collection[Image]) -> None:
        names = {image_identity.own_name(image) for image in needed}
        listed = await self._ask("GET", "images/json", {})
        spare = [entry for entry in listed if (own := image_identity.own_names_in(entry)) and names.isdisjoint(own)]
        if not spare:
            return
        used = {found.inspected["Id"] for image in needed if (found := await self.find(image))}
        used |= {container["ImageID"] for container in await self._ask("GET", "containers/json?all=1", {})}
        for entry in spare:
            if entry["Id"] not in used:
                own = image_identity.own_names_in(entry)
                digests = (
                    []
                    if self._is_shared(entry)
                    else image_identity.brought_digests(entry, image_identity.digests_in(entry))
                )
                # Podman takes a digest for the whole image, and perhaps for another platform's.
                for name in (*own, entry["Id"]) if digests and self._is_podman else (*digests, *own):
                    await self._remove(name)

    def _is_shared(self, described: Mapping[str, Any]) -> bool:
        """Whether it has a tag of somebody else's, which removing one of its digests could take along."""
        others = set(image_identity.tags_in(described)).difference(image_identity.own_names_in(described))
        return any(self._is_podman or not tag.startswith(image_identity.HELD_PREFIX) for tag in others)

    async def _remove(self, name: str) -> None:
        """The name, and the image if that was its last one. Never by force."""
        try:
            await self._ask("DELETE", f"images/{_quoted(name)}?noprune=1", {})
        except EngineError as error:
            if error.status not in (404, 409):
                raise
            logger.debug("%s is gone already, or in use: %s", name, error)


def _quoted(name: str) -> str:
    return quote(name, safe="/:@")
