"""The claims that say on which node each volume is. They are the document's only record of that. No IO.

A *volume* is anything that ties a replica to a host's disk. Each replica index has its own named volumes and host
paths. A slot's *own volume* stands for its data that has no name: its anonymous volumes, or its replicated store.

A node *confirms* a claim for itself when a slot writes the volume there. Every other claim is an order of an operator
or a deploy, or a guess from what an earlier deployment has left. No claim ever ends: a later one outranks it. So the
claims also list the old copies, and stopping, scaling, renaming or removing a service changes none.

1. Of the claims that were made for one slot, the highest ``turn`` wins. Only a move, a failover, a restore or an
   operator raises it. If both sides of a partition have started the slot, the one that started first wins.
2. A named volume can pass from one slot to another, and a deploy can choose it. Then the latest claim wins.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from gary.model.identity import NodeId, Slot, index_of

OWN: Final = ""
"""The name of a slot's own volume."""
GUESSED_TURN: Final = 0
"""The ``turn`` of a claim that is not an order, but a node's guess of where the data is."""


@dataclass(frozen=True, slots=True)
class VolumeClaim:
    """A claim that ``node`` has the newest data of a volume. An empty ``node`` means that it may start anywhere.

    ``since``: the clock of the generation at which the node got it. It tells older data from newer data, even if two
    sides of a partition deployed independently. ``slot``: the one that writes or owns it, if the claim is for a slot.
    ``host``: the name of the node that has confirmed it, for display after the cluster has forgotten the node.
    ``lender``: see ``borrowed_data``. ``is_of_run``: see ``run_volumes``. ``is_adopted``: see ``anonymous_volumes``.
    """

    name: str
    index: str
    node: NodeId
    since: int
    turn: int
    lender: str = ""
    is_of_run: bool = False
    slot: Slot = ""
    is_confirmed: bool = False
    host: str = ""
    is_adopted: bool = False

    @property
    def rank(self) -> tuple[int, int]:
        """The highest wins among the claims of different slots and deploys."""
        return self.since, self.turn

    @property
    def precedence(self) -> tuple[int, bool, int, bool, NodeId]:
        """The lowest wins among the claims for one slot."""
        return -self.turn, not self.is_confirmed, self.since, not self.node, self.node


@dataclass(frozen=True, slots=True)
class HomeRecord:
    """The volumes that a node has confirmed for a slot: the slot's own, and the named ones and paths in ``sources``.

    The first fields are those of the claims. A node keeps these records when it drops a document, and only then do they
    have the others (see ``retained_data``). ``hostname`` leaves out the application's name. ``image_key`` and ``pin``
    are a hash of the image's name, and the image that wrote the data, as JSON.
    """

    node: NodeId
    slot: Slot
    turn: int
    since: int
    sources: tuple[str, ...]
    host: str
    hostname: str = ""
    is_adopted: bool = False
    image_key: str = ""
    pin: str = ""
    is_of_run: bool = False


def order(slot: Slot, turn: int, to: NodeId) -> VolumeClaim:
    """Return the claim that sends ``slot`` to the node ``to``, or lets it start anywhere if that is empty."""
    return VolumeClaim(OWN, index_of(slot), to, 0, turn, slot=slot)


def adoption(slot: Slot) -> VolumeClaim:
    """Return the claim that the slot's own volume has files. It names no node, so every other claim outranks it."""
    return VolumeClaim(OWN, index_of(slot), "", 0, GUESSED_TURN, slot=slot, is_adopted=True)


def claims_of(home: HomeRecord) -> tuple[VolumeClaim, ...]:
    index = index_of(home.slot)
    return tuple(
        VolumeClaim(name, index, home.node, home.since, home.turn, slot=home.slot, is_confirmed=True, host=home.host)
        for name in (OWN, *home.sources)
    )


def last_confirmed(claims: Iterable[VolumeClaim]) -> list[VolumeClaim]:
    """Return the last claim that each node has confirmed for each volume of each slot."""
    confirmed = (claim for claim in claims if claim.is_confirmed)
    ordered = sorted(confirmed, key=lambda claim: (claim.node, claim.slot, claim.name, claim.turn, claim.since))
    return [*{(claim.node, claim.slot, claim.name): claim for claim in ordered}.values()]


def homes_of(claims: Iterable[VolumeClaim]) -> tuple[HomeRecord, ...]:
    """Return what each node has last confirmed for each slot, also if another node has the data now."""
    names: dict[tuple[NodeId, Slot, int, int], list[str]] = {}
    for claim in (confirmed := last_confirmed(claims)):
        names.setdefault((claim.node, claim.slot, claim.turn, claim.since), []).append(claim.name)
    own = (((claim.node, claim.slot, claim.turn, claim.since), claim.host) for claim in confirmed if claim.name == OWN)
    return tuple(HomeRecord(*key, tuple(name for name in names[key] if name != OWN), host) for key, host in own)


def since_after(known: Iterable[VolumeClaim], clock: int, turn: int) -> int:
    """Return the lowest ``since`` from ``clock`` on with which a claim of ``turn`` outranks the ``known`` ones."""
    return max((clock, *(claim.since + (turn <= claim.turn) for claim in known)))
