"""Simulate operators who build a scenario's images or push them to the registry."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace

from gary.spec import Origin, Pin, Service, Spec
from simulations.cluster import Cluster
from simulations.content.images import PLATFORM, SIZE_BYTES, make_image
from simulations.units import Bytes


@dataclass(frozen=True, slots=True)
class DeclaredImage:
    """An image declared in a scenario. ``hosts`` lists the hosts that have it from the start.

    ``volumes``: the paths of its ``VOLUME`` instructions.
    """

    name: str = "registry.example/app:1"
    origin: str = Origin.LOCAL.value
    size_bytes: Bytes = SIZE_BYTES
    platforms: tuple[str, ...] = (PLATFORM,)
    hosts: tuple[str, ...] = ()
    volumes: tuple[str, ...] = ()


class ImageBuilder:
    """Builds new versions of a scenario's images. ``latest`` maps each image name to its current version."""

    def __init__(self, cluster: Cluster, images: Sequence[DeclaredImage] = ()) -> None:
        self.latest: dict[str, Pin] = {}
        self._registry = cluster.registry
        self._declared = {image.name: image for image in images}
        self._versions: Counter[str] = Counter()
        for image in images:
            self.make(image.name)
            for host in cluster.hosts:
                if host.name in image.hosts:
                    cluster.transfer_service.give(host, image.name, self.latest[image.name])

    def make(self, name: str) -> None:
        """Build the next version of an image, and push it to the registry unless it is a local image."""
        image = self._declared[name]
        self._versions[name] += 1
        origin, version = Origin(image.origin), self._versions[name]
        pin = make_image(name, origin, version=version, size_bytes=image.size_bytes, platforms=image.platforms)
        self.latest[name] = replace(pin, volumes=image.volumes)
        self._registry.volumes[name] = image.volumes
        if origin is not Origin.LOCAL:
            self._registry.push(name, pin)

    def images_of(self, spec: Spec) -> dict[str, Pin]:
        """Return the latest version of each image in ``spec`` that the scenario declares."""
        return {service.image: self.latest[service.image] for service in spec.services if service.image in self.latest}


def as_written(spec: Spec) -> Spec:
    """Return ``spec`` as it was in the Compose file, without the image pins and secret versions that a deploy adds."""
    return replace(spec, services=tuple(map(_as_written, spec.services)))


def _as_written(service: Service) -> Service:
    files = (
        replace(file, payload=None if file.external else file.payload, version="", origin="") for file in service.files
    )
    return replace(service, pin=None, edition="", files=tuple(files))
