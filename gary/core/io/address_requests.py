"""IO requests for floating addresses on this host. Each may fail, with a reason that can be shown to users."""

from __future__ import annotations

from dataclasses import dataclass

from gary.core.io.io_requests import AddressRequest


@dataclass(frozen=True, slots=True)
class HoldResult:
    """``rival``: the MAC address of another machine that answers for the address, if any.

    ``clients``: the TCP connections to the address, if they were listed. That took ``listing_s`` of CPU time.
    """

    is_held: bool
    rival: str = ""
    clients: bytes | None = None
    listing_s: float = 0.0


@dataclass(frozen=True, slots=True)
class HoldAddress(AddressRequest[HoldResult]):
    """Request to have the IP ``address`` on this host for the next ``lifetime_s``. Then the kernel removes it.

    - ``is_on_lan``: it goes on the interface of its subnet, and the LAN is probed for a rival. Otherwise it goes on the
      loopback interface.
    - ``must_be_free``: if the host does not have it yet, it is added only if there is no rival.
    - ``announces``: announce it even if the host already has it.
    - ``defers``: do that only if there is no rival.
    - ``lists_clients``: list its connections.
    - ``former_clients``: such lists from its former holders. If there is no rival, those connections are reset.
    """

    address: str
    lifetime_s: int
    is_on_lan: bool
    must_be_free: bool = False
    announces: bool = False
    defers: bool = False
    lists_clients: bool = False
    former_clients: tuple[bytes, ...] = ()


@dataclass(frozen=True, slots=True)
class ReleaseAddress(AddressRequest[bytes | None]):
    """Request to remove ``address`` from this host, if ``HoldAddress`` has added it. Returns its last clients."""

    address: str


@dataclass(frozen=True, slots=True)
class CheckAddress(AddressRequest[str]):
    """Request for the reason why ``address`` is not free, as far as this host can tell; empty if there is none."""

    address: str
    is_on_lan: bool
