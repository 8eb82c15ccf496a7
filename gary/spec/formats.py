"""Determine which format version (see ``gary.formats``) a node needs to read a spec, and which keys require it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Final

from gary.formats import (
    BACKUPS,
    CONFINEMENT,
    DATA_SELECTION,
    FIRST,
    FLOATING_ADDRESSES,
    JOB_TIMEOUTS,
    LATER_PARTS,
    NAMED_GROUPS,
    NETWORKS,
    NEW_DIRECTORIES,
    OFFLINE_FAILOVER,
    PROXIES,
    REPLICATION,
    SCHEDULES,
    STORE_SIZE,
    UNKNOWN_KEYS,
)
from gary.spec.model import Partition, PullPolicy, Service, Spec
from gary.spec.readers import join
from gary.spec.replication_faults import replicated_groups
from gary.spec.schedules import UTC_ZONE
from gary.spec.stops import shown_labels

_SINCE: Final[Mapping[str, tuple[int, str]]] = {
    "shm_size_bytes": (2, "shm_size"),
    "share_data": (2, "x-gary.share_data"),
    "same_everywhere": (2, "x-gary.same_everywhere"),
    "networks": (2, "networks"),
    "aliases": (2, "aliases"),
    "links": (2, "links"),
    "endpoint_mode": (2, "deploy.endpoint_mode"),
    "ingress": (2, "ports"),
    "entries": (2, "x-gary.entries"),
    "addresses": (2, "ipv4_address"),
    "network_of": (2, "network_mode"),
    "hostname": (2, "hostname"),
    "domainname": (2, "domainname"),
    "extra_hosts": (2, "extra_hosts"),
    "dns": (2, "dns"),
    "dns_search": (2, "dns_search"),
    "dns_options": (2, "dns_opt"),
    "log_driver": (2, "logging.driver"),
    "log_options": (2, "logging.options"),
    "service_labels": (2, "deploy.labels"),
    "ulimits": (2, "ulimits"),
    "security_opt": (2, "security_opt"),
    "sysctls": (2, "sysctls"),
    "devices": (2, "devices"),
    "group_add": (2, "group_add"),
    "privileged": (2, "privileged"),
    "tty": (2, "tty"),
    "stdin_open": (2, "stdin_open"),
    "engine_runtime": (2, "runtime"),
    "pid_mode": (2, "pid"),
    "depends_on": (2, "depends_on"),
    "replaced_with": (2, "depends_on.*.restart"),
    "ipc_mode": (2, "ipc"),
    "update": (2, "deploy.update_config"),
    "rollback": (2, "deploy.rollback_config"),
    "rollback_parallelism": (2, "deploy.rollback_config.parallelism"),
    "is_job": (2, "deploy.mode"),
    "platform": (2, "platform"),
    "spread": (2, "deploy.placement.preferences"),
    "device_requests": (2, "gpus"),
    "device_cgroup_rules": (2, "device_cgroup_rules"),
    "uts_mode": (2, "uts"),
    "userns_mode": (2, "userns_mode"),
    "cgroup_mode": (2, "cgroup"),
    "mac_address": (2, "mac_address"),
    "pull_policy": (2, "pull_policy"),
    "healthcheck_defaults": (2, "healthcheck"),
    "post_start": (2, "post_start"),
    "pre_stop": (2, "pre_stop"),
    "pin": (2, "pin"),
    "edition": (2, "edition"),
    "backup": (BACKUPS, "x-gary.backup"),
    "replicate": (REPLICATION, "x-gary.replicate"),
    "schedule": (SCHEDULES, "x-gary.schedule"),
    "timezone": (SCHEDULES, "x-gary.timezone"),
    "docker_socket": (PROXIES, "x-gary.docker_socket"),
    "routing_labels": (PROXIES, "x-gary.routing_labels"),
    "include_data": (DATA_SELECTION, "x-gary.include_data"),
    "exclude_data": (DATA_SELECTION, "x-gary.exclude_data"),
    "timeout_s": (JOB_TIMEOUTS, "x-gary.timeout"),
    "floating_addresses": (FLOATING_ADDRESSES, "x-gary.address"),
    "address_claim": (FLOATING_ADDRESSES, "x-gary.claim"),
    "group": (NAMED_GROUPS, "x-gary.group"),
    "is_confined": (CONFINEMENT, "is_confined"),
    "approved_volumes": (CONFINEMENT, "approved_volumes"),
}
"""For each service field added after the first format: the format that introduced it, and its Compose key."""


def needed_format(spec: Spec) -> int:
    """Return the lowest format version that a node must support to read all of ``spec``."""
    return max((since for since, _ in _later(spec)), default=FIRST)


def needs(spec: Spec, beyond: int = FIRST) -> tuple[str, ...]:
    """Return the Compose key paths, such as ``services.db.shm_size``, that need a format newer than ``beyond``."""
    return tuple(name for since, name in _later(spec) if since > beyond)


def within(spec: Spec, format: int) -> Spec:
    """Remove the settings from ``spec`` that the older ``format`` cannot express and whose absence gives its usual
    behaviour.

    An example is ``pull_policy: missing``. Before format 3, absolute paths are never created. Before format 2, nothing
    is uploaded, so a relative bind mount becomes a plain host path.
    """
    if format < NEW_DIRECTORIES:
        spec = replace(spec, new_directories=())
    if format >= _SINCE["pull_policy"][0]:
        return spec
    services = (
        replace(
            service,
            pull_policy=PullPolicy.UNSAID if service.pull_policy is PullPolicy.MISSING else service.pull_policy,
            healthcheck_defaults=(),
            service_labels=shown_labels(service),
            mounts=tuple(mount.of_the_host() for mount in service.mounts),
        )
        for service in spec.services
    )
    return replace(spec, services=tuple(services))


def _later_parts(service: Service) -> Iterator[str]:
    """Yield the Compose keys of the service that exist in the first format but use options that were added later."""
    yield from (key for key, _ in service.settings)
    if any(item.attribute.startswith(("node.platform.", "engine.")) for item in service.constraints):
        yield "deploy.placement.constraints"
    if any(port.host_range for port in (*service.ports, *service.expose)):
        yield "ports"
    if any(
        item.flags or item.subpath or item.driver or item.options or item.labels or item != item.of_the_host()
        for item in service.mounts
    ):
        yield "volumes"
    yield from sorted({f"{item.kind}s" for item in service.files})


def _later(spec: Spec) -> Iterator[tuple[int, str]]:
    for service in spec.services:
        path, plain = f"services.{service.name}", Service(service.name)
        for field, (since, key) in _SINCE.items():
            if getattr(service, field) != getattr(plain, field):
                yield since, join(path, key)
        if service.partition is Partition.FAILOVER:
            yield REPLICATION, join(path, "x-gary.partition")
        if service.replicate is not None and service.replicate.size_bytes:
            yield STORE_SIZE, join(path, "x-gary.replicate.size")
        yield from ((LATER_PARTS, join(path, key)) for key in _later_parts(service))
        yield from ((UNKNOWN_KEYS, join(path, key)) for key, _ in service.unread)
    for group in replicated_groups(spec):
        if any(service.partition is Partition.FAILOVER for service in group):
            offline = (service for service in group if service.network_mode == "none" and not service.network_of)
            yield from ((OFFLINE_FAILOVER, f"services.{service.name}.network_mode") for service in offline)
    if spec.networks:
        yield NETWORKS, "networks"
    if spec.new_directories:
        yield NEW_DIRECTORIES, "volumes"
    if spec.backup is not None or spec.restore is not None:
        yield BACKUPS, "x-gary.backup"
    if spec.backup is not None and spec.backup.timezone != UTC_ZONE:
        yield SCHEDULES, "x-gary.backup.timezone"
    if spec.value is not None:
        yield LATER_PARTS, "secrets"
    yield from ((UNKNOWN_KEYS, join("", key)) for key, _ in spec.unread)
