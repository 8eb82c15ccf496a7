"""Convert between a document's records of data and those that a node keeps without it (``retained_data``). No IO."""

from __future__ import annotations

import json
from collections.abc import Callable, Container, Iterable, Iterator
from dataclasses import replace

from gary.core.deployments.containers.hostnames import set_hostnames
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.state import State
from gary.core.deployments.replication.replicated_groups import replicated_slots
from gary.core.deployments.volumes.claims import GUESSED_TURN, HomeRecord, VolumeClaim, adoption, claims_of, order
from gary.core.deployments.volumes.hostname_records import ASSUMED
from gary.core.volumes.path_search import salted_hash
from gary.model.identity import NodeId, index_of, service_of
from gary.spec import Service, pin_to_json
from gary.spec.hostnames import is_hostname
from gary.transfer.images.image_identity import short_name

_NO_SERVICE = "+"
"""The service in the record of a volume that no slot's home record lists."""
_APPLICATION = "*"
"""Stands for the application's name in a hostname, because only members may store that name (rule 2)."""
_NAME_CHARACTERS_MAX = 50


def homes_to_retain(
    state: State, node: NodeId, expelled: Container[NodeId], name_of: Callable[[NodeId], str]
) -> list[HomeRecord]:
    """Return the volume locations that ``node`` remembers when it drops a deployment's document.

    These are the volumes on its host and, after a removal, those on other nodes, which may be down at the next
    deploy. Some locations are known only from an operator's command or from an earlier deployment.
    """
    if state.drill is not None:  # Its data is deleted with it.
        return []
    last, locations = state.before_removal, state.before_removal.data.locations
    copied = replicated_slots(last)  # These wait for a promotion if their home is expelled.
    # The next deploy may not replicate their anonymous volumes, and must still wait for them.
    adopted = last.data.adopted.union(
        each.slot for each in last.promises if each.has_anonymous_data and each.slot in copied
    )
    homes = [
        HomeRecord(claim.node, slot, claim.turn, 0, (), name_of(claim.node))
        for slot, claim in last.data.own_claims.items()
        if claim.node and not claim.is_confirmed
    ]
    own = (home for slot, home in last.data.data_at(node).items() if last.data.home_by_slot[slot].node in expelled)
    for home in dict.fromkeys((*last.data.home_by_slot.values(), *own)):
        claims = {source: locations.find(source, index_of(home.slot)) for source in home.sources}
        kept = tuple(s for s, claim in claims.items() if claim and (claim.node == home.node or claim.node in expelled))
        if kept or not home.sources or home.slot in adopted:
            homes.append(replace(home, sources=kept))
    homes += _released_without_successor(last) if state.is_removed else ()
    listed = {
        VolumeClaim(n, index_of(h.slot), h.node, h.since, h.turn) for h in homes for n in locations.names(h.sources)
    }
    homes += [
        _without_slot(claim, name_of(claim.node)) for claim in locations.newest() if claim.node and claim not in listed
    ]
    homes = [replace(home, hostname=_without_name(state, state.hostname_of(home.slot))) for home in homes]
    homes = [_with_image(last, replace(home, is_adopted=home.slot in adopted)) for home in homes]
    others = [h for h in homes if state.is_removed and h.node != node and (h.node not in expelled or h.slot in copied)]
    return [*(replace(home, node="") for home in homes if home.node == node), *others]


def _without_slot(claim: VolumeClaim, host: str) -> HomeRecord:
    slot = f"{_NO_SERVICE}/{claim.index}"
    return HomeRecord(claim.node, slot, claim.turn, claim.since, (claim.name,), host, is_of_run=claim.is_of_run)


def last_version(state: State, name: str) -> Service | None:
    """Return the service as it was last deployed, also if a later deploy has removed it."""
    newest_first = sorted(state.specs, key=lambda generation: generation.order, reverse=True)
    versions = (state.specs[generation].service(name) for generation in newest_first)
    return state.services.get(name) or next(filter(None, versions), None)


def image_key(service: Service) -> str:
    """Return a hash of the image that the service asks for, however its name is spelled."""
    return salted_hash(service.platform, short_name(service.image))


def _with_image(state: State, home: HomeRecord) -> HomeRecord:
    service = last_version(state, service_of(home.slot))
    if service is None or service.pin is None:
        return home
    return replace(home, image_key=image_key(service), pin=json.dumps(pin_to_json(service.pin)))


def _released_without_successor(state: State) -> Iterator[HomeRecord]:
    """Yield the homes of released slots that have not started elsewhere. A removal cancels such a release.

    The former home may not know of it. If a later deploy started empty, that node's older data would win on its return.
    """
    for slot, own in state.data.own_claims.items():
        former = [home for home in state.data.homes if home.slot == slot and home.node in state.holders]
        if former and not own.node:
            home = max(former, key=lambda each: (each.turn, -each.since))
            claims = {source: state.data.locations.find(source, index_of(slot)) for source in home.sources}
            if released := tuple(source for source, claim in claims.items() if claim and not claim.node):
                yield replace(home, sources=released)


def _without_name(state: State, hostname: str) -> str:
    return hostname.replace(_name_in_hostname(state.name), _APPLICATION) if hostname else ""


def hostname_in(home: HomeRecord, application: str) -> str:
    """Return the hostname that a retained record keeps for its slot, or an empty string."""
    return home.hostname.replace(_APPLICATION, _name_in_hostname(application))


def _name_in_hostname(application: str) -> str:
    """Return the part of the application's name that even a shortened default hostname has."""
    return application.replace("_", "-")[:_NAME_CHARACTERS_MAX]


def report_retained(state: State, node: NodeId, retained: Iterable[HomeRecord], draft: Draft) -> None:
    """Add to ``draft`` the locations and hostnames that ``node`` has retained, unless the document has newer ones."""
    taken_over = {slot for each in state.take_overs for slot in each.slots}  # These have what Compose had.
    for home in sorted(retained, key=lambda home: (home.since, home.turn)):
        slot, index = home.slot, index_of(home.slot)
        for name in state.data.locations.names(home.sources):
            known = state.data.locations.find(name, index)
            if known is None or known.rank < (home.since, home.turn):
                draft.claim(
                    VolumeClaim(name, index, home.node or node, home.since, home.turn, is_of_run=home.is_of_run)
                )
        own = state.data.own_claims.get(slot)
        if service_of(slot) == _NO_SERVICE:
            continue
        if home.is_adopted and slot not in state.data.adopted and slot not in taken_over:
            draft.claim(adoption(slot))
        named, hostname = state.hostnames.get(slot), hostname_in(home, state.name)
        if is_hostname(hostname) and (named is None or named.turn == ASSUMED):
            set_hostnames(state, node, {slot: hostname}, draft)
        if own is None or not own.is_confirmed:
            is_news = own is None or (own.turn == GUESSED_TURN and not home.node)
        else:
            is_news = not home.node and home.turn > own.turn and home.since >= own.since
        if is_news and home.node:
            draft.claim(order(slot, GUESSED_TURN, home.node))
        elif is_news:
            draft.claim(*claims_of(replace(home, node=node)))
