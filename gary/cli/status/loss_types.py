"""The JSON of ``gary what-if``, which the client computes. Nodes are given by their names."""

from typing import TypedDict


class RemedyRow(TypedDict):
    command: str
    effect: str


class ReplicaLoss(TypedDict):
    """The fields are those of a ``Prediction``."""

    application: str
    slot: str
    outcome: str
    to: str | None
    lost_writes_s: int | None
    data_from: str | None
    is_contested: bool
    reason: str
    remedy: RemedyRow | None


class AddressLoss(TypedDict):
    """``address`` is None if it is a host's own."""

    application: str
    address: str | None
    services: list[str]
    outcome: str
    to: str | None
    reason: str


class LostNodes(TypedDict):
    nodes: list[str]


class Loss(LostNodes):
    """``counts`` has the number of replicas for each outcome."""

    counts: dict[str, int]
    lost_writes_s: int | None
    replicas: list[ReplicaLoss]
    addresses: list[AddressLoss]


class NamedLoss(Loss):
    """The loss of one ``node`` or ``zone``."""

    kind: str
    name: str


class RiskRow(TypedDict):
    application: str
    service: str
    kind: str
    reason: str


class Protection(LostNodes):
    lowered_protection: list[RiskRow]


class DetailedLoss(Loss, Protection):
    """A loss, and the further losses that services would then no longer survive."""
