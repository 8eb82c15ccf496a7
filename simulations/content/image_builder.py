"""Where the images of a scenario come from: operators build them, or push them to the registry."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace

from gary.spec import Origin, Pin, Service, Spec
from simulations.cluster import Cluster
from simulations.content.images import PLATFORM, SIZE_BYTES, made
from simulations.units import Bytes


@dataclass(frozen=True, slots=True)
class Declared:
    """An image, as a scenario has it. ``hosts``: those whose engines have it from the beginning."""

    name: str = "registry.example/app:1"
    origin: str = Origin.LOCAL.value
    size_bytes: Bytes = SIZE_BYTES
    platforms: tuple[str, ...] = (PLATFORM,)
    hosts: tuple[str, ...] = ()


class ImageBuilder:
    """``latest``: what each name means now."""

    def __init__(self, cluster: Cluster, images: Sequence[Declared] = ()) -> None:
        self.latest: dict[str, Pin] = {}
        self._registry = cluster.registry
        self._declared = {image.name: image for image in images}
        self._versions: Counter[str] = Counter()
        for image in images:
            self.make(image.name)
            for host in cluster.hosts:
                if host.name in image.hosts:
                    cluster.couriers.give(host, image.name, self.latest[image.name])

    def make(self, name: str) -> None:
        """The next version."""
        image = self._declared[name]
        self._versions[name] += 1
        origin, version = Origin(image.origin), self._versions[name]
        pin = made(name, origin, version=version, size_bytes=image.size_bytes, platforms=image.platforms)
        self.latest[name] = pin
        if origin is not Origin.LOCAL:
            self._registry.push(name, pin)

    def images_of(self, spec: Spec) -> dict[str, Pin]:
        """Those that are declared."""
        return {one.image: self.latest[one.image] for one in spec.services if one.image in self.latest}


def as_written(spec: Spec) -> Spec:
    """Without what a deploy has added to the file."""
    return replace(spec, services=tuple(map(_as_written, spec.services)))


def _as_written(service: Service) -> Service:
    files = (
        replace(one, payload=None if one.external else one.payload, version="", origin="") for one in service.files
    )
    return replace(service, pin=None, edition="", files=tuple(files))
