"""Turn the spec of an application into that of a second instance, which can harm neither the original nor the outside.

A service is rebuilt from the fields in ``KEPT`` and those that ``_cut_off`` rewrites. Every other field gets its
default, also one that is added later. A service that needs its host is left out. Isolating twice changes nothing.

A duplicate is placed like its original, and its volumes have the names that a later deploy gives them. A drill differs
in two ways: all of it runs on one host, and its data has names that no other data has.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Final

from gary.core.deployments.networks.addresses import networks_of
from gary.core.host.host_policy import host_use
from gary.core.isolation.own_mounts import OwnMounts
from gary.model.identity import Slot, index_of, service_of
from gary.spec.drills import Drill, digest
from gary.spec.host_data import has_home, host_sources, is_anonymous, source_of, sources, written_data
from gary.spec.limits import HOST_NAME
from gary.spec.model import (
    Alias,
    Constraint,
    Mode,
    MountType,
    Network,
    NewDirectory,
    Partition,
    RuntimeName,
    Service,
    Spec,
)
from gary.spec.sidecars import NAMESPACES, joining
from gary.spec.templates import TEMPLATE
from gary.spec.ties import sharing

KEPT: Final = (
    *("name", "image", "pin", "edition", "pull_policy", "platform", "command", "entrypoint", "environment", "user"),
    *("working_dir", "group_add", "init", "tty", "stdin_open", "read_only", "post_start", "pre_stop", "backup"),
    *("cap_add", "cap_drop", "ulimits", "shm_size_bytes", "engine_runtime"),
    *("pid_mode", "ipc_mode", "uts_mode", "userns_mode", "cgroup_mode", "network_mode", "network_of"),
    *("healthcheck", "healthcheck_defaults", "restart", "stop_grace_period_s", "stop_signal", "replaced_with"),
    *("update", "update_parallelism", "rollback", "rollback_parallelism", "timeout_s", "share_data"),
    *("aliases", "endpoint_mode", "hostname", "domainname", "extra_hosts", "dns_search", "dns_options", "mac_address"),
    *("restart_mark", "start_clock", "is_unless_stopped", "is_heal_explicit", "colocate", "local_sites", "hostnames"),
    *("is_done", "stopped", "is_only_scheduled", "unnamed_in"),
    "docker_socket",  # It only lists the containers in the service's own networks.
)
"""The fields of a service that stay as they are. ``_obstacle`` rules out the values that give access to the host."""
_PLACEMENT: Final = ("mode", "constraints", "spread", "replicas_per_node_max")
_KEPT_SETTINGS: Final = ("cpu_period", "cpu_quota", "mem_swappiness", "memswap_limit", "umask")


@dataclass(frozen=True, slots=True)
class LeftOut:
    service: str
    reason: str
    has_data: bool

    def __str__(self) -> str:
        return f"{self.service} is left out, because {self.reason}"


@dataclass(frozen=True, slots=True)
class Isolated:
    """``notes``: differences that may make the instance fail. ``renamed``: the replicas that became services."""

    spec: Spec
    left_out: tuple[LeftOut, ...]
    notes: tuple[str, ...]
    renamed: Mapping[Slot, Slot]

    def slot(self, original: Slot) -> Slot:
        """Return the instance's slot for one of the original, or an empty string. Its mounts have the same targets."""
        if (service := self.spec.service(service_of(original))) is None:
            return ""
        is_numbered = re.fullmatch(r"[0-9]{1,9}", index_of(original))
        return self.renamed.get(original, original if is_numbered else f"{service.name}/1")


def isolate(spec: Spec, name: str, drill: Drill | None = None) -> Isolated:
    """Return ``spec`` as the instance ``name`` runs it, possibly without any service. Its restore stays as it is."""
    mounts = OwnMounts(spec, name, drill.prefix if drill else "")
    reasons = _left_out_services(spec, mounts)
    kept = [each for each in spec.services if each.name not in reasons]
    services, renamed, copies = list[Service](), dict[Slot, Slot](), _data_copies(spec, drill) if drill else {}
    for service in kept:
        if drill is None or (count := copies.get(service.name, 1)) == 1:
            services.append(_placed(_cut_off(service, mounts, reasons, 1), service, drill))
            continue
        for index in range(1, service.replicas + 1):
            copy = (index - 1) % count + 1
            replica = _as_replica(spec, service, drill, index, copy)
            services.append(_placed(_cut_off(replica, mounts, reasons, copy), service, drill))
            renamed[f"{service.name}/{index}"] = f"{replica.name}/1"
    networks = sorted({network for service in services for network in service.networks})
    paths = sorted({path for service in services for path in host_sources(service) if mounts.is_own(path)})
    isolated = Spec(
        name,
        tuple(sorted(services, key=lambda service: service.name)),
        resilience=1 if drill else spec.resilience,
        networks=tuple(Network(network, internal=True) for network in networks),
        new_directories=tuple(NewDirectory(path, may_create=True) for path in paths),
        restore=spec.restore,
        drill=drill,
    )
    left_out = (LeftOut(s.name, reasons[s.name], _has_data(s)) for s in spec.services if s.name in reasons)
    notes = (note for service in kept for note in _notes(spec, service, mounts))
    return Isolated(isolated, tuple(left_out), tuple(notes), renamed)


def _left_out_services(spec: Spec, mounts: OwnMounts) -> dict[str, str]:
    """Return the services that cannot be cut off, each with the reason."""
    reasons = {each.name: reason for each in spec.services if (reason := _obstacle(spec, each, mounts))}
    for each in spec.services:
        for key, owner in each.shared_namespaces.items():
            if owner in reasons:
                reasons.setdefault(each.name, f"it uses the {NAMESPACES[key]} of {owner}, which is left out")
    return reasons


def _obstacle(spec: Spec, service: Service, mounts: OwnMounts) -> str:
    if service.unread or spec.unread:
        return "it has settings that this version of Gary does not know"
    if service.runtime is RuntimeName.PROCESS:
        return "it runs as a plain process"
    if any(each.address_claim == service.name for each in spec.services):
        return "it claims a floating address"
    use = host_use(
        replace(
            service,
            image="",
            mounts=(),
            floating_addresses=(),
            security_opt=(),
            settings=(),
            log_driver="",
            log_options=(),
        )
    )
    for cause in (*(cause for _, cause in use.access), *use.resources):
        return f"it needs access to its host ({cause})"
    return next(filter(None, map(mounts.obstacle, service.mounts)), "")


def _has_data(service: Service) -> bool:
    return bool(sources(service) or service.replicate or service.backup.has_dump) or any(
        map(is_anonymous, service.mounts)
    )


def _placed(own: Service, original: Service, drill: Drill | None) -> Service:
    if drill:
        return replace(own, constraints=(Constraint("node.id", True, drill.node),))
    partition = Partition.HOLD if original.replicate else original.partition
    return replace(own, partition=partition, **{field: getattr(original, field) for field in _PLACEMENT})


def _cut_off(service: Service, mounts: OwnMounts, left_out: Collection[str], copy: int) -> Service:
    """Return ``service`` without anything that the original also uses, and without its placement."""
    return Service(
        **{field: getattr(service, field) for field in KEPT},
        replicas=0 if service.schedule else 1 if service.mode is Mode.GLOBAL else service.replicas,
        is_job=service.is_job or bool(service.schedule or service.timeout_s),
        is_isolated=True,
        partition=Partition.HOLD,
        mounts=tuple(mounts.of(mount, copy) for mount in service.mounts),
        include_data=tuple(sorted({mount.target for mount in written_data(service)} & {*service.include_data})),
        files=tuple(replace(file, external="", origin="") for file in service.files),
        # A service that names its networks never falls back to the engine's default bridge.
        networks=networks_of(service),
        links=tuple(link for link in service.links if link[1] not in left_out),
        depends_on=tuple(each for each in service.depends_on if each.service not in left_out),
        labels=_labels_of_gary(service.labels),
        service_labels=_labels_of_gary(service.service_labels),
        log_driver="json-file",  # The engine's default may send the logs to another machine.
        log_options=(("max-size", "10m"),),
        security_opt=tuple(option for option in service.security_opt if option.startswith("no-new-privileges")),
        # Its networks have no IPv6.
        sysctls=tuple(sysctl for sysctl in service.sysctls if "ipv6" not in sysctl[0]),
        # A failover may need this host. So the instance reserves nothing, and is killed first if memory runs out.
        resources=replace(service.resources, reserve_cpus=0.0, reserve_memory_bytes=0),
        settings=tuple(
            sorted((*(each for each in service.settings if each[0] in _KEPT_SETTINGS), ("oom_score_adj", 1000)))
        ),
    )


def _labels_of_gary(labels: tuple[tuple[str, str], ...]) -> tuple[tuple[str, str], ...]:
    """Any other label may tell a proxy or a scheduler on the host to use the container."""
    return tuple(sorted({name: value for name, value in labels if name.startswith("gary.")}.items()))


def _notes(spec: Spec, service: Service, mounts: OwnMounts) -> Iterator[str]:
    if service.addresses or service.ipv6_addresses:
        yield f"{service.name} does not have its fixed address, because the original uses that subnet"
    if service.schedule:
        yield f"the scheduled job {service.name} does not run"
    written = {source for each in spec.services for source in sources(each)}
    for mount in service.mounts:
        own = mounts.of(mount, 1)
        if own != mount and own.type is MountType.VOLUME and source_of(mount) not in ("", *written):
            yield f"{mount.target} in {service.name} is empty, because {source_of(mount)} is not the application's data"


# Replicas on one host share their volumes. So in a drill, each replica with data of its own becomes a service.


def _data_copies(spec: Spec, drill: Drill) -> dict[str, int]:
    """Return how many separate sets of data each service has, together with those that share them."""
    groups, copies = sharing(spec), {}
    for service in spec.services:
        group = [each for each in spec.services if each.name in groups.get(service.name, (service.name,))]
        if service.replicas and any(map(has_home, group)) and not (service.is_isolated and spec.drill == drill):
            copies[service.name] = min(1 if each.share_data else each.replicas for each in group if each.replicas)
    return copies


def _as_replica(spec: Spec, service: Service, drill: Drill, index: int, copy: int) -> Service:
    """Return a service for the one replica ``index``, with the hostname and the DNS names of that replica."""
    qualified = f"{drill.original}_{service.name}"
    values = {"Task.Slot": str(index), "Task.Name": f"{qualified}.{index}", "Service.Name": qualified}
    hostname = TEMPLATE.sub(lambda found: values.get(found[1], found[0]), service.hostname)
    names = (f"{service.name}.{index}", f"{drill.original}-{service.name}-{index}", hostname)
    aliases = {*service.aliases, *(Alias(name) for name in names if HOST_NAME.fullmatch(name))}
    if owner := spec.service(service.namespace_owner):
        service = _as_sidecar_of(_replica_name(spec, owner.name, index if index <= owner.replicas else copy), service)
    return replace(
        service,
        name=_replica_name(spec, service.name, index),
        replicas=1,
        hostname=hostname,
        aliases=tuple(sorted(aliases, key=lambda alias: (alias.name, alias.network))),
    )


def _as_sidecar_of(owner: str, service: Service) -> Service:
    return replace(
        joining(service, f"service:{owner}"), network_mode=service.network_mode, network_of=service.network_of and owner
    )


def _replica_name(spec: Spec, service: str, index: int) -> str:
    if index == 1:
        return service
    is_free = len(service) <= 48 and spec.service(f"{service}-{index}") is None
    return f"{service}-{index}" if is_free else f"{service[:48]}-{digest(service)[:8]}-{index}"
