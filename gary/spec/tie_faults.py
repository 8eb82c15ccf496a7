"""Find the settings with which tied services cannot run on one host. No IO."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from gary.spec.model import Fault, Service, Spec
from gary.spec.stops import as_started
from gary.spec.ties import Tie, groups_of, reasons_between, ties


def tie_faults(spec: Spec, old: Spec | None = None) -> Iterator[Fault]:
    """Yield a fault for each service whose replicas do not fit beside the services that it is tied to.

    A service that already had such a fault in ``old`` is skipped, so that the others can be scaled.
    """
    found, known = ties(spec), {fault.keys[1] for fault in tie_faults(old)} if old else set()
    for names in sorted(map(sorted, set(groups_of(found).values()))):
        group = [each for each in map(as_started, spec.services) if each.name in names and each.replicas]
        for service, conflict, fix in _crowded(group):
            reason = f"{conflict}. They need one because {'; '.join(reasons_between(found, names))}"
            hint = fix + how_to_untie(found, names, service.name)
            if service.name not in known:
                yield Fault(("services", service.name, "deploy", "replicas"), reason, hint)


def how_to_untie(found: Sequence[Tie], names: Sequence[str], name: str) -> str:
    """Return the end of a hint that names ``colocate: false``; empty if that would leave ``name`` tied to ``names``."""
    if groups_of(tie for tie in found if not tie.is_optional).get(name, frozenset()).issuperset(names):
        return ""
    return f". If {name} can do without the same host, add 'colocate: false' to its x-gary"


def _crowded(group: Sequence[Service]) -> Iterator[tuple[Service, str, str]]:
    """The service with the fewest replicas limits the number of hosts; see ``slots_together``."""
    fewest = min(group, key=lambda each: 1 if each.share_data else each.replicas, default=None)
    for service in group:
        assert fewest is not None
        hosts = 1 if fewest.share_data else fewest.replicas
        count = -(-service.replicas // hosts)
        fix = "Remove share_data" if fewest.share_data else f"Give {service.name} as many replicas as {fewest.name}"
        if count > 1 and service.fixed_ports:
            conflict = f"only one can publish port {service.fixed_ports[0].host}"
            fix += ", or publish the port with mode: ingress"
        elif 0 < service.replicas_per_node_max < count:
            conflict = f"max_replicas_per_node or share_data: false allows {service.replicas_per_node_max}"
            fix += ", or remove that limit"
        else:
            continue
        yield service, f"cannot run {count} replicas of {service.name} on one host: {conflict}", fix
