"""Types shared by the agent's core and the transfer worker, which stores and transfers images and files.

Content (an image or a blob) is identified by its digest and stored separately for each deployment. The core decides
which node may download which content, and from where. The data itself never passes through the core.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from gary.model.image_pins import Pin
    from gary.protocol.replies.images import TicketFields

CONTAINER_KEY = "container"
"""What a client names as the content when it presents a ticket for a container."""


@dataclass(frozen=True, slots=True)
class Image:
    """An image for one platform. ``name`` is as written in the Compose file; ``pin`` has its IDs and digest."""

    name: str
    pin: Pin
    platform: str


@dataclass(frozen=True, slots=True)
class Blob:
    """A sequence of bytes, such as an uploaded file, identified by its ``digest`` (``sha256:…``)."""

    digest: str
    size_bytes: int


Content = Image | Blob


@dataclass(frozen=True, slots=True)
class Ticket:
    """A temporary access token for transferring one deployment's images and files to or from one host.

    ``port`` is the host's transfer port. ``certificate`` is the SHA-256 fingerprint of the host's TLS certificate.
    """

    port: int
    certificate: str
    secret: str = field(repr=False)

    def to_json(self) -> TicketFields:
        return {"port": self.port, "certificate": self.certificate, "secret": self.secret}


@dataclass(frozen=True, slots=True)
class Source:
    """A node from which an image or file can be downloaded. ``name`` is used only in messages."""

    name: str
    host: str
    ticket: Ticket


@dataclass(frozen=True, slots=True)
class Interruption:
    """The result of a copy that has lost its connection. The next attempt need not repeat ``received_bytes``."""

    reason: str
    received_bytes: int = 0


@dataclass(frozen=True, slots=True)
class RegistryCredentials:
    """Registry credentials, as the fields of the ``X-Registry-Auth`` header. Kept only in memory, for one deploy."""

    fields: Mapping[str, str] = field(repr=False)


class StreamKind(StrEnum):
    """What a ticket for a container allows. ``ATTACH`` is for a container that has not started yet."""

    EXEC = "exec"
    ATTACH = "attach"
    COPY = "cp"
    FORWARD = "port-forward"
