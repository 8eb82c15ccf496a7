"""Exceptions of the gossip package.

The protocol core never raises for network input: it drops and counts invalid frames. Decoders report those with
``BadFrame``, which the core always catches.
"""

from __future__ import annotations

from collections.abc import Sequence


class GossipError(Exception):
    """The base class of this package's exceptions. The failed call changed no state, unless documented otherwise."""


class UnknownTransport(GossipError):
    """A configuration error: the requested network transport is not installed."""

    def __init__(self, name: str, installed: Sequence[str]) -> None:
        self.name = name
        self.installed = tuple(installed)
        super().__init__(f"unknown transport {name!r}; installed: {', '.join(self.installed) or 'none'}")


class TransportError(GossipError):
    """The transport cannot use the network as configured, for example because the address is already in use."""


class PeerUnreachable(GossipError):
    """A connection to a peer could not be opened. The message gives the reason."""


class InvalidConfig(GossipError):
    """A configuration error: a field of ``SwimConfig`` is out of range."""

    def __init__(self, field: str, problem: str) -> None:
        self.field = field
        super().__init__(f"invalid {field}: {problem}")


class BadFrame(GossipError):
    """A peer sent bytes that are not a valid frame. ``cause`` names the counter for the dropped frame."""

    def __init__(self, cause: str, detail: str = "") -> None:
        self.cause = cause
        super().__init__(f"{cause}: {detail}" if detail else cause)


class NewsTooLarge(GossipError):
    """The caller tried to broadcast a message that exceeds the size limit, so other nodes would not forward it."""

    def __init__(self, size_bytes: int, size_bytes_max: int) -> None:
        self.size_bytes = size_bytes
        super().__init__(f"cannot broadcast {size_bytes} bytes: the limit is {size_bytes_max}")


class AdvertisementTooLarge(GossipError):
    """The caller tried to publish an advertisement (node metadata) that is too large for every node to store."""

    def __init__(self, size_bytes: int, size_bytes_max: int) -> None:
        self.size_bytes = size_bytes
        super().__init__(
            f"cannot publish an advertisement (node metadata) of {size_bytes} bytes: the limit is {size_bytes_max}"
        )
