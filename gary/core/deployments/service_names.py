"""What each DNS name resolves to."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from gary.core.deployments.network_services import Connected
from gary.identity import index_of
from gary.spec import Service

Names = Mapping[str, tuple[str, ...]]
"""What each name stands for."""


def network_names(services: Mapping[str, Connected], network: str) -> Names:
    """All names that there are in that network. What is a service's own is no other one's alias."""
    bearers: dict[str, dict[str, Connected]] = {}
    namesakes: dict[str, list[Connected]] = {}
    for key, one in services.items():
        namesakes.setdefault(one.service.name, []).append(one)
        for alias in one.service.aliases:
            if alias.network in ("", network):
                bearers.setdefault(alias.name.lower(), {})[key] = one
    own: dict[str, tuple[str, ...]] = {}
    for name, ones in namesakes.items():
        own |= {name: _all_of(ones), f"tasks.{name}": tuple(address for one in ones for address in one.healthy)}
        for replica in (replica for one in ones for replica in one.replicas):
            task = f"{name}.{index_of(replica.slot)}"
            own[task] = (*own.get(task, ()), *[replica.address] * bool(replica.address))
    return {**{alias: _all_of(tuple(ones.values())) for alias, ones in bearers.items()}, **own}


def _all_of(services: Sequence[Connected]) -> tuple[str, ...]:
    """What a name stands for that all of ``services`` bear."""
    return services[0].named if len(services) == 1 else tuple(address for one in services for address in one.healthy)


def link_names(service: Service, networks: Sequence[Mapping[str, Connected]]) -> Iterator[tuple[str, tuple[str, ...]]]:
    """What the links of ``service`` stand for, each in the first of its ``networks`` that the other one is in, too."""
    for name, target in service.links:
        there = next((services[target] for services in networks if target in services), None)
        if there is not None:
            yield name.lower(), there.named
