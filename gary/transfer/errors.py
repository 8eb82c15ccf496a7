"""Errors that occur while images and files are transferred between hosts."""

from __future__ import annotations

from gary.model.errors import GaryError


class TransferFailed(GaryError):
    """An image or file transfer failed. Unverified data is never used; received data is kept so a retry can resume."""


class DiskFull(TransferFailed):
    """The disk does not have enough free space to store the image or file."""


class PeerFailed(TransferFailed):
    """The other side of a transfer failed or refused the request. Downloading from another node may succeed."""


class Damaged(PeerFailed):
    """The received data did not match its SHA-256 digest and was discarded."""


class ConnectionLost(PeerFailed):
    """The connection could not be made, was closed or timed out. That says nothing about the data."""


class Interrupted(TransferFailed):
    """A copy has lost its connection. It keeps ``received_bytes``, so that the next attempt can continue."""

    def __init__(self, reason: str, received_bytes: int) -> None:
        super().__init__(reason)
        self.received_bytes = received_bytes
