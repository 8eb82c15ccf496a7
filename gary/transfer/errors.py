"""Why content did not get where it was wanted."""

from __future__ import annotations

from gary.errors import GaryError


class TransferFailed(GaryError):
    """Nothing counts that was not verified. What has arrived stays for the next attempt."""


class DiskFull(TransferFailed):
    """The store has no room for it."""


class PeerFailed(TransferFailed):
    """The other end failed or refused. Another source may do better."""


class Damaged(PeerFailed):
    """What arrived does not have its digest, and was thrown away."""
