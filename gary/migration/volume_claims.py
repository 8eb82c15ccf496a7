"""Turn each of the five kinds of facts that said where data is into a fact with claims. No IO.

The new key has the old kind and key, so no two facts become one, and later claims are written beside them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import astuple
from typing import Any, Final

from gary.core.deployments.documents.document_entries import CLAIMS, Place
from gary.core.deployments.volumes.claims import HomeRecord, VolumeClaim, adoption, claims_of, order
from gary.migration.special_values import TURN_OF_RUN


def _home(node: str, slot: str, fields: list[Any]) -> tuple[VolumeClaim, ...]:
    turn, since, sources, host, *_ = fields
    return claims_of(HomeRecord(node, slot, turn, since, tuple(sources), host))


def _copy_of_home(node: str, instance_and_slot: str, fields: list[Any]) -> tuple[VolumeClaim, ...]:
    return _home(node, instance_and_slot.partition("/")[2], fields)


def _move(node: str, slot: str, fields: list[Any]) -> tuple[VolumeClaim, ...]:
    turn, to, *_ = fields
    return (order(slot, turn, to),)


def _location(node: str, digest: str, fields: list[Any]) -> tuple[VolumeClaim, ...]:
    """A special turn marked the claim of a run. It stays, so that the claim's rank does."""
    name, index, holder, since, turn, *lender = fields
    return (VolumeClaim(name, index, holder, since, turn, next(iter(lender), ""), turn == TURN_OF_RUN),)


def _adoption(node: str, slot: str, fields: list[Any]) -> tuple[VolumeClaim, ...]:
    """A take-over also recorded the slots without anonymous volumes. Its own record lists them."""
    return (adoption(slot),) if fields[0] is True else ()


_CLAIMS_IN: Final[Mapping[str, Callable[[str, str, list[Any]], tuple[VolumeClaim, ...]]]] = {
    "homes": _home,
    "redeployed": _copy_of_home,
    "moves": _move,
    "volumes": _location,
    "adoptions": _adoption,
}


def has_claims(place: Place) -> bool:
    return place[0] in _CLAIMS_IN


def as_claims(place: Place, fields: list[Any]) -> tuple[Place, list[tuple[Any, ...]]]:
    """Return the new place and value of a fact that ``has_claims``."""
    kind, (node, _, rest) = place[0], place[1].partition("/")
    return (CLAIMS, f"{node}/{kind}/{rest}"), [*map(astuple, _CLAIMS_IN[kind](node, rest, fields))]
