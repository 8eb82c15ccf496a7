"""What the host of a command has for a deploy, besides the spec."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import asdict, dataclass, field
from typing import Any

from gary.errors import CommandError, ErrorCode
from gary.formats import PINS, last_version_without
from gary.identity import NodeId
from gary.spec import Pin, SpecError, limits, pin_from_json, pin_to_json
from gary.spec.readers import Record, instance_of, integer, list_of, map_of, matching, text
from gary.transfer.base import Blob, Content, Image, Login, Ticket

Upload = Callable[[NodeId, Ticket, Content], None]
"""Brings the content to the courier of that node, and returns when all is there. Raises ``CommandError``."""


@dataclass(frozen=True, slots=True)
class LocalArtifacts:
    """Images go by their names as the spec has them. ``progress`` takes lines for people.

    ``at_hand``: what the names mean in the user's own engine. ``built``: those of them that were made from a ``build``;
    nobody is asked what they mean. One that a dry run would build is in ``built`` alone.
    """

    upload: Upload
    progress: Callable[[str], None]
    logins: Mapping[str, Login] = field(default_factory=dict)
    at_hand: Mapping[str, Pin] = field(default_factory=dict)
    built: frozenset[str] = frozenset()
    blobs: tuple[Blob, ...] = ()

    def arguments(self) -> dict[str, Any]:
        """What ``resolve`` is told of it."""
        return {
            "logins": {name: dict(login.fields) for name, login in self.logins.items()},
            "at_hand": {name: pin_to_json(pin) for name, pin in self.at_hand.items()},
            "built": sorted(self.built),
            "blobs": [content_out(blob) for blob in self.blobs],
        }

    def check_can_stay(self) -> None:
        """Raises ``CommandError`` if the deploy cannot do without an upload."""
        if self.built or self.blobs:
            raise not_upgraded(self.built)

    def deliver(self, resolved: Mapping[str, Any]) -> None:
        """Upload what the answer to ``resolve`` asks for. Raises ``CommandError``, also if that was never offered."""
        if not resolved.get("uploads"):
            return
        try:
            ticket = _TICKET(resolved.get("ticket"), "ticket")
            contents = list_of(self._offered)(resolved["uploads"], "uploads")
        except SpecError as error:
            message = f"the member's answer is refused: {error}"
            raise CommandError(ErrorCode.INTERNAL, message, "has it a later Gary than this command?") from error
        for content in contents:
            self.upload(str(resolved.get("node")), ticket, content)

    def _offered(self, value: object, path: str) -> Content:
        if "digest" in map_of(value, path):
            if (blob := blob_in(value, path)) in self.blobs:
                return blob
        elif (image := _IMAGE(value, path)).name in self.at_hand:
            ids = {variant.id for variant in self.at_hand[image.name].variants}
            if any(one.platform == image.platform and one.id in ids for one in image.pin.variants):
                return image
        raise SpecError(path, "is nothing that this deploy has offered")


def content_out(content: Content) -> dict[str, Any]:
    """As it stands in the arguments and the answer of ``resolve``."""
    if isinstance(content, Blob):
        return asdict(content)
    return {"name": content.name, "pin": pin_to_json(content.pin), "platform": content.platform}


def not_upgraded(built: Collection[str]) -> CommandError:
    """The error of a deploy that needs an upload where nodes cannot take one."""
    what = ", ".join(sorted(built)) or "files"
    older = last_version_without(PINS)
    message = f"{what} would have to be uploaded: Gary {older} cannot take that, and the upgrade has not ended"
    hint = (
        "upgrade all nodes, then 'gary upgrade --finish', after which no node can go back; "
        "or push the image to a registry and leave out 'build'"
    )
    return CommandError(ErrorCode.REFUSED, message, hint)


_WORD = text(limits.WORD_MAX)
_BLOB = {"digest": matching(limits.DIGEST, "a digest"), "size_bytes": integer(0, limits.BYTES_MAX)}
blob_in = instance_of(Blob, Record(_BLOB, required=tuple(_BLOB)))
_IMAGE = instance_of(
    Image, Record({"name": _WORD, "pin": pin_from_json, "platform": _WORD}, required=("name", "pin", "platform"))
)
_TICKET = instance_of(
    Ticket,
    Record(
        {"port": integer(0, 65_535), "certificate": _WORD, "secret": _WORD}, required=("port", "certificate", "secret")
    ),
)
