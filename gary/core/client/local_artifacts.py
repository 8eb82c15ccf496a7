"""The images, files and registry credentials that the CLI's host provides for a deploy, and their upload."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import TYPE_CHECKING, Any

from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId
from gary.spec import Pin, SpecError, limits, pin_from_json, pin_to_json
from gary.spec.readers import Record, instance_of, integer, list_of, map_of, matching, text
from gary.transfer.base import Blob, Content, Image, RegistryCredentials, Ticket

if TYPE_CHECKING:
    from gary.protocol.replies.common import Gap
    from gary.protocol.replies.deploy import DeployReply
    from gary.protocol.replies.images import InspectedImage, MovedTag, ResolveItem, ResolveReply

Upload = Callable[[NodeId, Ticket, Content], None]
"""Uploads the content to a node's transfer worker, and returns when it is complete. Raises ``CommandError``."""


@dataclass(frozen=True, slots=True)
class RunningImage:
    """The image of a container that Gary did not create: its full ``id`` in the engine of ``node``."""

    node: NodeId
    id: str


KeptImages = Mapping[str, RunningImage | None]
"""The services whose tags a deploy must not resolve, each with the image to run. None is the deployed image."""


class TagsMoved(CommandError):
    """A deploy has changed nothing, because it would give these ``unconfirmed`` services another image."""

    def __init__(self, moved: Sequence[MovedTag]) -> None:
        images = ", ".join(sorted({row["image"] for row in moved}))
        super().__init__(ErrorCode.REFUSED, f"cannot deploy without confirmation: the tag of {images} has moved")
        self.moved = moved


@dataclass(frozen=True, slots=True)
class LocalArtifacts:
    """The local images, files and registry credentials for a deploy. Images are keyed by their names in the spec.

    ``progress`` receives progress lines for the user. ``at_hand`` has the images found in the user's own engine.
    ``built`` names those that came from a ``build``, which are not looked up anywhere else. An image that a dry run
    would build is only in ``built``. If ``resolve`` reports a moved tag for a service in ``unconfirmed``, the deploy
    raises ``TagsMoved``. ``preview`` gets the response to a dry run, before an application with failover is changed.
    ``external_networks``: the shared networks that must exist already.
    """

    upload: Upload
    progress: Callable[[str], None]
    logins: Mapping[str, RegistryCredentials] = field(default_factory=dict)
    at_hand: Mapping[str, Pin] = field(default_factory=dict)
    built: frozenset[str] = frozenset()
    blobs: tuple[Blob, ...] = ()
    kept: KeptImages = field(default_factory=dict)
    unconfirmed: frozenset[str] = frozenset()
    preview: Callable[[DeployReply], None] | None = None
    external_networks: frozenset[str] = frozenset()

    def arguments(self) -> dict[str, Any]:
        """Return the arguments that describe the local images, files and credentials to the ``resolve`` operation."""
        kept = {service: running and asdict(running) for service, running in self.kept.items()}
        return {
            **({"kept": kept} if kept else {}),  # ``resolve_run`` rejects the field.
            "logins": {name: dict(login.fields) for name, login in self.logins.items()},
            "at_hand": {name: pin_to_json(pin) for name, pin in self.at_hand.items()},
            "built": sorted(self.built),
            "blobs": [content_out(blob) for blob in self.blobs],
        }

    def read_response(self, items: Iterable[ResolveItem | ResolveReply | Gap]) -> ResolveReply:
        """Show the progress in the response to ``resolve``, and return its reply. Raises ``CommandError``."""
        reply = None
        for item in items:
            if "progress" in item:
                self.progress(item["progress"])
            elif "services" in item:
                reply = item
        if reply is None:
            raise CommandError(
                ErrorCode.UNAVAILABLE, "the response was cut off while resolving the images", "deploy again"
            )
        return reply

    def check_images(self, resolved: ResolveReply) -> None:
        """Raise ``CommandError`` if the response to ``resolve`` replaces an image against the user's will."""
        if moved := [row for row in resolved.get("moved_tags", ()) if row["service"] in self.unconfirmed]:
            raise TagsMoved(moved)

    def deliver(self, resolved: ResolveReply) -> None:
        """Upload the images and files that the node requested in its response to ``resolve``.

        Raises ``CommandError`` if an upload fails, or if the node requests content that this deploy did not offer.
        """
        if not resolved.get("uploads"):
            return
        try:
            ticket = _TICKET(resolved.get("ticket"), "ticket")
            contents = list_of(self._offered)(resolved["uploads"], "uploads")
        except SpecError as error:
            message = f"invalid upload request from the node: {error}"
            raise CommandError(
                ErrorCode.INTERNAL, message, "check whether the node runs a newer Gary version than this CLI"
            ) from error
        for content in contents:
            self.upload(resolved["node"], ticket, content)

    def _offered(self, value: object, path: str) -> Content:
        if "digest" in map_of(value, path):
            if (blob := blob_in(value, path)) in self.blobs:
                return blob
        elif (image := _IMAGE(value, path)).name in self.at_hand:
            ids = {variant.id for variant in self.at_hand[image.name].variants}
            if any(variant.platform == image.platform and variant.id in ids for variant in image.pin.variants):
                return image
        raise SpecError(path, "is not an image or file that this deploy offered")


def content_out(content: Content) -> dict[str, Any]:
    """Convert an image or file reference to JSON for the arguments and the response of ``resolve``."""
    if isinstance(content, Blob):
        return asdict(content)
    return {"name": content.name, "pin": pin_to_json(content.pin), "platform": content.platform}


def inspected_out(pin: Pin | None) -> InspectedImage:
    """Convert what an engine has under an image name to JSON. Unlike a spec, that includes the image's volumes."""
    if pin is None:
        return {"pin": None}
    return {"pin": pin_to_json(pin), "volumes": None if pin.volumes is None else list(pin.volumes)}


def inspected_in(item: InspectedImage) -> Pin | None:
    """Parse the result of ``inspected_out``. Raises ``SpecError``."""
    volumes = None if item.get("volumes") is None else list_of(_WORD)(item["volumes"], "volumes")
    return None if item.get("pin") is None else replace(pin_from_json(item["pin"]), volumes=volumes)


def kept_in(value: object) -> KeptImages:
    """Parse the argument ``kept`` of ``resolve``. Raises ``SpecError``."""
    entries = map_of(value, "kept").items()
    return {service: None if entry is None else _RUNNING(entry, f"kept.{service}") for service, entry in entries}


_WORD = text(limits.WORD_MAX)
_BLOB = {"digest": matching(limits.DIGEST, "a digest"), "size_bytes": integer(0, limits.BYTES_MAX)}
blob_in = instance_of(Blob, Record(_BLOB, required=tuple(_BLOB)))
_RUNNING = instance_of(
    RunningImage, Record({"node": _WORD, "id": matching(limits.DIGEST, "a full image ID")}, required=("node", "id"))
)
_IMAGE = instance_of(
    Image, Record({"name": _WORD, "pin": pin_from_json, "platform": _WORD}, required=("name", "pin", "platform"))
)
_TICKET = instance_of(
    Ticket,
    Record(
        {"port": integer(0, 65_535), "certificate": _WORD, "secret": _WORD}, required=("port", "certificate", "secret")
    ),
)
