"""Find the services whose file leaves open whether several replicas share their data. No IO.

Under Docker Compose they share it. On several hosts they cannot, so the file must choose between that and its spread.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator

from gary.spec.caches import is_cache
from gary.spec.files import shown_path
from gary.spec.host_data import has_home, is_network_volume, memory_volumes, source_of, written_data
from gary.spec.model import Fault, Mode, Spec
from gary.spec.ties import sharing


def divided_data_faults(spec: Spec, old: Spec | None = None, with_data: Container[str] = ()) -> Iterator[Fault]:
    """Yield a fault for each service whose data would be divided among hosts, and among more than in ``old``.

    ``with_data``: the slots that already have their own data, and may return to it.
    """
    counts, before = _copies(spec), _copies(old) if old else {}
    for service in (each for each in spec.services if each.mode is Mode.REPLICATED and not is_cache(each)):
        lasting = written_data(service) if has_home(service) else []
        mounts = [mount for mount in (*lasting, *memory_volumes(service)) if not is_network_volume(mount)]
        added = range(max(1, before.get(service.name, 1)) + 1, counts[service.name] + 1)
        if mounts and service.replicas_per_node_max != 1 and any(f"{service.name}/{n}" not in with_data for n in added):
            data = ", ".join(sorted({shown_path(each.beside) if each.beside else source_of(each) for each in mounts}))
            reads = ". If it only reads there, add ':ro'" if any(mount.beside for mount in mounts) else ""
            yield Fault(
                ("services", service.name, "deploy", "replicas"),
                f"the replicas of {service.name} write to {data}, which replicas on different hosts cannot share",
                "Add 'share_data: true' to its x-gary to run them on one host with the same data, or "
                f"'share_data: false' to give each its own host and data{reads}",
            )


def _copies(spec: Spec) -> dict[str, int]:
    """Return for each service how many separate sets of data its replicas would have."""
    shared, services = sharing(spec), {service.name: service for service in spec.services}

    def count(names: Iterable[str]) -> int:
        group = [services[name] for name in names if services[name].replicas]
        return min((1 if service.share_data else service.replicas for service in group), default=0)

    counts = {names: count(names) for names in set(shared.values())}
    together = {name: counts[names] for name, names in shared.items()}
    return {name: together.get(name, count([name])) if each.replicas else 0 for name, each in services.items()}
