"""Which format of ``gary.formats`` a spec asks of those who read it, and what in it asks for that."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Final

from gary.formats import FIRST
from gary.spec.model import PullPolicy, Service, Spec
from gary.spec.readers import join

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
}
"""The format since which a service has a field, and the field's name in Compose files; all others are of the first."""
NEW_DIRECTORIES_SINCE: Final = 3
_NETWORKS_SINCE: Final = 2
_PARTS_SINCE: Final = 2
_UNREAD_IS_KEPT_SINCE: Final = 2
"""From this format on readers keep what they cannot read. Of which format it is only a later Gary can say."""


def needed_format(spec: Spec) -> int:
    """The lowest format that who reads ``spec`` has to know."""
    return max((since for since, _ in _later(spec)), default=FIRST)


def needs(spec: Spec, beyond: int = FIRST) -> tuple[str, ...]:
    """The entries that need a later format than ``beyond``, as people know them: ``services.db.shm_size``."""
    return tuple(name for since, name in _later(spec) if since > beyond)


def within(spec: Spec, format: int) -> Spec:
    """``spec`` without what ``format`` cannot say and its readers do anyway, such as ``pull_policy: missing``.

    Before format 3 no absolute path is created. Before format 2 nothing goes along: what lies beside the Compose file
    is a path of the host.
    """
    if format < NEW_DIRECTORIES_SINCE:
        spec = replace(spec, new_directories=())
    if format >= _SINCE["pull_policy"][0]:
        return spec
    services = (
        replace(
            one,
            pull_policy=PullPolicy.UNSAID if one.pull_policy is PullPolicy.MISSING else one.pull_policy,
            healthcheck_defaults=(),
            mounts=tuple(mount.of_the_host() for mount in one.mounts),
        )
        for one in spec.services
    )
    return replace(spec, services=tuple(services))


def _later_parts(service: Service) -> Iterator[str]:
    """What is new inside of fields, by its name in Compose files."""
    yield from (key for key, _ in service.settings)
    if any(one.attribute.startswith(("node.platform.", "engine.")) for one in service.constraints):
        yield "deploy.placement.constraints"
    if any(port.host_range for port in (*service.ports, *service.expose)):
        yield "ports"
    if any(
        one.flags or one.subpath or one.driver or one.options or one.labels or one != one.of_the_host()
        for one in service.mounts
    ):
        yield "volumes"
    yield from sorted({f"{one.kind}s" for one in service.files})


def _later(spec: Spec) -> Iterator[tuple[int, str]]:
    for service in spec.services:
        path, plain = f"services.{service.name}", Service(service.name)
        for field, (since, key) in _SINCE.items():
            if getattr(service, field) != getattr(plain, field):
                yield since, join(path, key)
        yield from ((_PARTS_SINCE, join(path, key)) for key in _later_parts(service))
        yield from ((_UNREAD_IS_KEPT_SINCE, join(path, key)) for key, _ in service.unread)
    if spec.networks:
        yield _NETWORKS_SINCE, "networks"
    if spec.new_directories:
        yield NEW_DIRECTORIES_SINCE, "volumes"
    if spec.value is not None:
        yield _PARTS_SINCE, "secrets"
    yield from ((_UNREAD_IS_KEPT_SINCE, join("", key)) for key, _ in spec.unread)
