"""What ``gary what-if`` needs to know about one application. Nodes are given by their IDs."""

from typing import NotRequired, TypedDict


class FitnessFacts(TypedDict):
    grade: int
    reason: str


class Suitability(TypedDict):
    """``unsuitable``: by reason, the nodes that no free capacity would help. ``faults``: those of last resort."""

    unsuitable: dict[str, list[str]]
    faults: dict[str, FitnessFacts]


class ServiceFacts(Suitability):
    """What one replica needs. Each of the ``host_ports`` is a number and a protocol."""

    name: str
    is_global: bool
    cpus: float
    memory_bytes: int
    host_ports: list[list[int | str]]
    per_node_max: int
    spread: list[str]
    lacking: NotRequired[dict[str, str]]
    """What each host lacks for it, such as "the address 10.0.0.2". These hosts are ``unsuitable`` too."""
    loopback_ports: NotRequired[list[str]]


class AddressFacts(Suitability):
    """A floating address. ``local``: the services that its holder must run itself."""

    address: str
    node: str | None
    services: list[str]
    local: list[str]


class MemoryFacts(TypedDict):
    expected_bytes: int
    guessed_bytes: int
    must_fit: bool
    own_hosts: list[str]


class SlotFacts(TypedDict):
    """``places``: the only nodes that may run it once its own is gone; empty means any.

    A stopped slot has no ``memory``.
    """

    slot: str
    node: str
    group: str
    network_owner: str
    places: list[str]
    has_data: bool
    memory: NotRequired[MemoryFacts]


class CopyFacts(TypedDict):
    """A copy that ``is_recent`` may take over without an operator, if the mode allows."""

    node: str
    age_s: int
    is_recent: bool
    fitness: FitnessFacts


class ReplicatedFacts(TypedDict):
    """The slots whose data is replicated together."""

    slots: list[str]
    mode: str
    home: str
    voters: list[list[str]]
    deposed: list[str]
    copies: list[CopyFacts]
    without_mounts: list[str]
    uncopied: str


class PlacementReply(TypedDict):
    """``host_addresses``: for each service, the nodes at whose own addresses clients reach it."""

    name: str
    members: list[str]
    unwritable: list[str]
    services: list[ServiceFacts]
    slots: list[SlotFacts]
    addresses: list[AddressFacts]
    host_addresses: dict[str, list[str]]
    groups: list[ReplicatedFacts]
