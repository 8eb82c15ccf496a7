"""Images that no host has yet, and how to see where they get."""

from __future__ import annotations

import json
import os
from collections.abc import Sequence
from dataclasses import dataclass

from tests.engines.engines import Engine, digest_of, image_archive, request, tar_of
from tests.engines.hosts import Host

MB = 10**6


@dataclass(frozen=True)
class FreshImage:
    """``top``: the diff id of its last layer. That is the same in every engine, unlike the id."""

    layers: Sequence[bytes]
    top: str

    def give_to(self, host: Host, name: str) -> None:
        host.engine.import_image(self.layers[0], name, above=self.layers[1:])

    def is_at(self, host: Host) -> bool:
        return any(_top_of(host.engine, one["Id"]) == self.top for one in host.engine.ask("GET", "/images/json"))


def fresh_image(*sizes_bytes: int, on: Sequence[bytes] = ()) -> FreshImage:
    """Busybox or the layers ``on``, and above that a layer of each size, which cannot be compressed."""
    more = [tar_of({f"ballast-{number}": os.urandom(size)}) for number, size in enumerate(sizes_bytes, len(on))]
    layers = [*(on or [image_archive()]), *more]
    return FreshImage(layers, digest_of(layers[-1]))


def images_running(hosts: Sequence[Host]) -> list[str]:
    """The ``top`` of the image of each container that runs."""
    return [
        _top_of(host.engine, one["ImageID"]) for host in hosts for one in host.engine.ask("GET", "/containers/json")
    ]


def own_tags(host: Host) -> list[str]:
    """The tags that Gary has given."""
    return [name for name in host.engine.image_names() if name.startswith("gary.local/") and "@" not in name]


def _top_of(engine: Engine, id: str) -> str:
    """Empty if the image has just been removed."""
    _, answer = request(engine.socket, "GET", f"/images/{id}/json")
    return json.loads(answer).get("RootFS", {}).get("Layers", [""])[-1]
