"""Creates images that no host has yet, and checks which hosts have received them."""

from __future__ import annotations

import json
import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.engines.applications import application
from tests.engines.engines import IMAGE, Engine, digest_of, image_archive, request, tar_of
from tests.engines.hosts import Host

MB = 10**6
NAME = "travelling:1"


@dataclass(frozen=True)
class FreshImage:
    """An image with random contents.

    ``top`` is the diff ID of its last layer. Unlike the image ID, it is the same in every engine.
    """

    layers: Sequence[bytes]
    top: str

    def give_to(self, host: Host, name: str) -> None:
        host.engine.import_image(self.layers[0], name, above=self.layers[1:])

    def is_at(self, host: Host) -> bool:
        return any(_top_of(host.engine, image["Id"]) == self.top for image in host.engine.images())


def fresh_image(*sizes_bytes: int, on: Sequence[bytes] = ()) -> FreshImage:
    """Return busybox, or the layers ``on``, plus one incompressible layer of each size."""
    more = [tar_of({f"ballast-{number}": os.urandom(size)}) for number, size in enumerate(sizes_bytes, len(on))]
    layers = [*(on or [image_archive()]), *more]
    return FreshImage(layers, digest_of(layers[-1]))


def images_running(hosts: Sequence[Host]) -> list[str]:
    """Return the ``top`` of each running container's image."""
    return [
        _top_of(host.engine, container["ImageID"])
        for host in hosts
        for container in host.engine.ask("GET", "/containers/json")
    ]


def own_tags(host: Host) -> list[str]:
    """Return the image tags that Gary created on ``host``."""
    return [name for name in host.engine.image_names() if name.startswith("gary.local/") and "@" not in name]


def _top_of(engine: Engine, id: str) -> str:
    """Return the diff ID of an image's last layer, or an empty string if the image was just removed."""
    _, answer = request(engine.socket, "GET", f"/images/{id}/json")
    return json.loads(answer).get("RootFS", {}).get("Layers", [""])[-1]


def spread(replicas: int, image: str = NAME, *constraints: str, resilience: int = 3, name: str = "shop") -> dict:
    file = application(replicas, name=name, image=image, per_node_max=1, constraints=constraints)
    return file | {"x-gary": {"resilience": resilience}}


def built(file: dict, context: Path, word: str) -> dict:
    (context / "word").write_text(word)
    (context / "Dockerfile").write_text(f"FROM {IMAGE}\nCOPY word /word\n")
    del file["services"]["web"]["image"]
    file["services"]["web"]["build"] = str(context)
    return file


def stored(host: Host) -> list[Path]:
    return [path for path in (host.agent.directory / "content").glob("*/**/*") if path.is_file()]
