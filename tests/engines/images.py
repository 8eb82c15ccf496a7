"""Images that no host has yet, and how to see where they get."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass

from tests.engines.engines import configuration_of, digest_of, image_archive, request, tar_of
from tests.engines.hosts import Host

MB = 10**6


@dataclass(frozen=True)
class FreshImage:
    layers: Sequence[bytes]
    id: str

    def give_to(self, host: Host, name: str) -> None:
        host.engine.import_image(self.layers[0], name, above=self.layers[1:])

    def is_at(self, host: Host) -> bool:
        return request(host.engine.socket, "GET", f"/images/{self.id}/json")[0] == 200


def fresh_image(*sizes_bytes: int, on: Sequence[bytes] = ()) -> FreshImage:
    """Busybox or the layers ``on``, and above that a layer of each size, which cannot be compressed."""
    more = [tar_of({f"ballast-{number}": os.urandom(size)}) for number, size in enumerate(sizes_bytes, len(on))]
    layers = [*(on or [image_archive()]), *more]
    return FreshImage(layers, digest_of(configuration_of(layers)))


def images_running(hosts: Sequence[Host]) -> list[str]:
    """The id of the image of each container that runs."""
    return [container["ImageID"] for host in hosts for container in host.engine.ask("GET", "/containers/json")]
