"""Errors that occur while images and files are transferred between hosts."""

from __future__ import annotations

from gary.errors import GaryError


class TransferFailed(GaryError):
    """An image or file transfer failed. Unverified data is never used; received data is kept so a retry can resume."""


class DiskFull(TransferFailed):
    """The disk does not have enough free space to store the image or file."""


class PeerFailed(TransferFailed):
    """The other side of a transfer failed or refused the request. Downloading from another node may succeed."""


class Damaged(PeerFailed):
    """The received data did not match its SHA-256 digest and was discarded."""
