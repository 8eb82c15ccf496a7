"""The replies about images and uploaded files."""

from typing import NotRequired, TypedDict, final

from gary.protocol.replies.common import Fields


class TicketFields(TypedDict):
    """What a client needs for one connection to a node's transfer worker."""

    port: int
    certificate: str
    secret: str


class PinnedImage(TypedDict):
    name: str
    origin: str


MovedTag = TypedDict(
    "MovedTag",
    {"service": str, "image": str, "from": str, "from_digest": NotRequired[str], "to": str, "pull_policy_keeps": bool},
)
"""A service with data whose tag now means another image. ``from`` is empty if it has no pin yet."""


@final
class ResolveItem(TypedDict):
    progress: str


@final
class ResolveReply(TypedDict):
    node: str
    services: dict[str, Fields]
    """The fields to add to each service of the spec."""
    notes: list[str]
    volumes: NotRequired[dict[str, list[str] | None]]
    """Those of the image, or None if they are unknown, for each service that is replicated only if it has data."""
    moved_tags: NotRequired[list[MovedTag]]
    uploads: NotRequired[list[Fields]]
    """The client's images and files that the node lacks. They are uploaded with ``ticket``."""
    ticket: NotRequired[TicketFields]
    warnings: NotRequired[list[str]]
    under_compose: NotRequired[bool]
    """It must be passed on to the deploy."""
    is_drill: NotRequired[bool]
    has_failover: NotRequired[bool]
    kept: NotRequired[bool]
    """The node has understood the argument of that name."""


class InspectedImage(TypedDict):
    """What an engine has under a name. ``pin`` is None if it has nothing."""

    pin: Fields | None
    volumes: NotRequired[list[str] | None]


class InspectImagesReply(TypedDict):
    images: dict[str, InspectedImage]


class EarlierImagesReply(TypedDict):
    """Each row has a key of the request, a pin as JSON text, and the clock and the turn of its record."""

    images: list[list[str | int]]


ContentHoldingsReply = dict[str, str]
"""The ``Holding`` of each image or file, by its key."""


class ContentTicketReply(TicketFields):
    """``after`` is the node that asked for the same content just before, or empty."""

    after: str
