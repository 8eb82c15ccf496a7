"""Describe the differences between two specs for a deploy plan, and change a spec's replica counts. No IO."""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass, fields, replace
from enum import StrEnum
from typing import Any, Final

from gary.model.image_pins import Pin
from gary.spec.backups import Backup
from gary.spec.caches import leaves_anonymous_data
from gary.spec.files import File, FileKind, shown_path
from gary.spec.fingerprints import fingerprint
from gary.spec.floating_addresses import address_faults
from gary.spec.isolation import is_isolated
from gary.spec.limits import REPLICAS_MAX
from gary.spec.model import (
    Alias,
    Constraint,
    Dependency,
    Device,
    Mode,
    Mount,
    Network,
    Port,
    PullPolicy,
    Resources,
    RestartCondition,
    RestartPolicy,
    Service,
    Spec,
    SpecError,
    Ulimit,
)
from gary.spec.replication_faults import replica_count_faults
from gary.spec.restarts import is_restart
from gary.spec.schedules import TimeZone
from gary.spec.stops import as_started, is_stopped


class Action(StrEnum):
    """The effect of a new spec on a service.

    Only ``REPLACE`` recreates containers; ``SCALE`` adds or removes replicas.
    """

    ADD = "add"
    REMOVE = "remove"
    REPLACE = "replace"
    SCALE = "scale"
    UPDATE = "update"
    KEEP = "keep"


@dataclass(frozen=True, slots=True)
class Change:
    """One line of a deploy plan: what a new spec does to a service.

    ``service`` is empty for a change to the whole application. ``detail`` never contains values of environment
    variables.
    """

    service: str
    action: Action
    detail: str


def changes(old: Spec | None, new: Spec) -> tuple[Change, ...]:
    """List the changes from spec ``old`` (None for a first deploy) to ``new``: the application first, then services by
    name.
    """
    before = {service.name: service for service in old.services} if old else {}
    after = {service.name: service for service in new.services}
    isolating = _ISOLATING if is_isolated(old) and not is_isolated(new) else ()
    detail = _differences(_entries(old), _entries(new), isolating)[1] if old else ""
    application = (Change("", Action.UPDATE, detail),) if detail else ()
    listed = (_change(name, before.get(name), after.get(name), isolating) for name in sorted(before | after))
    return (*application, *(_as_claim(each, after if each.action is Action.ADD else before) for each in listed))


def _as_claim(change: Change, services: Mapping[str, Service]) -> Change:
    """Describe an added or removed claim command by its addresses, and not by its 0 replicas."""
    users = (service for service in services.values() if service.address_claim == change.service)
    addresses = sorted({address for service in users for address in service.floating_addresses})
    if not addresses or change.action not in (Action.ADD, Action.REMOVE):
        return change
    return replace(change, detail=f"{services[change.service].image}, runs only to claim {', '.join(addresses)}")


def scaled(spec: Spec, replicas: Mapping[str, int]) -> Spec:
    """Return ``spec`` with new replica counts. Raises ``SpecError`` for an unknown or global service, or an invalid
    count.
    """
    spec = replace(spec, services=tuple(as_started(each) if each.name in replicas else each for each in spec.services))
    for name, count in sorted(replicas.items()):
        service = spec.service(name)
        if service is None:
            known = ", ".join(service.name for service in spec.services)
            raise SpecError(f"services.{name}", f"no such service in {spec.name}; its services are: {known}")
        if service.mode is Mode.GLOBAL:
            raise SpecError(f"services.{name}", "cannot scale a global service, which runs one replica on every node")
        unread = {"mode", "replicas"} & dict(service.unread).keys()
        if unread:
            reason = (
                "this value was written by a newer version of Gary; scale the service from a node with that version"
            )
            raise SpecError(f"services.{name}.{min(unread)}", reason)
        if isinstance(count, bool) or not isinstance(count, int) or not 0 <= count <= REPLICAS_MAX:
            raise SpecError(f"services.{name}.replicas", f"must be a whole number from 0 to {REPLICAS_MAX}")
    services = (replace(service, replicas=replicas.get(service.name, service.replicas)) for service in spec.services)
    result = replace(spec, services=tuple(services))
    for fault in (*replica_count_faults(result), *address_faults(result)):
        raise SpecError(".".join(fault.keys), fault.reason)
    return result


def _change(name: str, old: Service | None, new: Service | None, isolating: Container[str]) -> Change:
    if new is None:
        assert old is not None
        return Change(name, Action.REMOVE, _summary(old))
    if old is None:
        return Change(name, Action.ADD, _summary(new))
    if is_restart(old, new):
        return Change(name, Action.UPDATE if fingerprint(old) == fingerprint(new) else Action.REPLACE, "restart")
    if is_stopped(old) != is_stopped(new):
        rest = _change(name, as_started(old), as_started(new), isolating).detail
        return Change(name, Action.SCALE, "; ".join(filter(None, ("stop" if is_stopped(new) else "start", rest))))
    before, after = _entries(as_started(old)), _entries(as_started(new))
    if isolating:  # An isolated service has the values of external secrets as its own.
        before["files"], after["files"] = _unlinked(old.files), _unlinked(new.files)
    if old.partition is not new.partition:
        before["partition"], after["partition"] = _partition(old), _partition(new)
    differing, detail = _differences(before, after, isolating)
    if not differing and new.start_clock > old.start_clock:
        return Change(name, Action.UPDATE, "start")
    return Change(name, _action(old, new, differing), detail)


def _partition(service: Service) -> str:
    """A service without data has ``heal`` although its file does not say so."""
    return "default" if leaves_anonymous_data(service) else service.partition


def _entries(value: Spec | Service) -> dict[str, Any]:
    """Return the fields of a spec or service to compare, by name. Fields from a newer Gary version stay as packed
    bytes.
    """
    excluded = (
        "name",
        "services",
        "unread",
        "edition",
        "new_directories",
        "restore",
        "is_confined",
        "approved_volumes",
        "is_isolated",
        "copy_of",
        "drill",
        "restart_mark",
        "start_clock",
    )
    read = {field.name: getattr(value, field.name) for field in fields(value) if field.name not in excluded}
    return read | dict(value.unread)


def _differences(old: Mapping[str, Any], new: Mapping[str, Any], isolating: Container[str]) -> tuple[list[str], str]:
    """Return the keys whose values differ between ``old`` and ``new``, and a description of the differences."""
    differing = [key for key in {**old, **new} if old.get(key) != new.get(key)]
    parts = [_difference(key, old.get(key), new.get(key)) for key in differing if key not in isolating]
    return differing, "; ".join(parts if len(parts) == len(differing) else ("no longer isolated", *parts))


def _action(old: Service, new: Service, differing: list[str]) -> Action:
    if not differing:
        return Action.KEEP
    # Replicated and global services name their slots differently, so a new mode replaces all containers.
    if fingerprint(old) != fingerprint(new) or "mode" in differing:
        return Action.REPLACE
    return Action.SCALE if "replicas" in differing else Action.UPDATE


def _summary(service: Service) -> str:
    program = service.image or " ".join(service.entrypoint or service.command or ())[:60]
    if service.schedule:
        program += f", on the schedule {service.schedule} ({service.timezone.name})"
    if service.mode is Mode.GLOBAL:
        return f"{program}, one on every node"
    return f"{program}, {service.replicas} replica{'s' if service.replicas != 1 else ''}"


_TITLES: Final[Mapping[str, str]] = {
    "mounts": "volumes",
    "docker_socket": "cluster socket",
    "routing_labels": "prefixes of routing labels",
    "code": "paths with code",
    "include_data": "included data",
    "exclude_data": "excluded data",
    "group": "replication group",
    "network_mode": "network mode",
    "working_dir": "working directory",
    "healthcheck": "health check",
    "restart": "restart policy",
    "is_unless_stopped": "restart unless-stopped",
    "is_heal_explicit": "may start without its data",
    "is_at_most_once": "runs at most once",
    "local_sites": "sites on the proxy's host",
    "timeout_s": "timeout (s)",
    "floating_addresses": "address",
    "address_claim": "claim command",
    "stop_grace_period_s": "stop grace period (s)",
    "stop_signal": "stop signal",
    "read_only": "read-only",
    "replicas_per_node_max": "max replicas per node",
    "update_parallelism": "update parallelism",
    "shm_size_bytes": "size of /dev/shm (bytes)",
    "share_data": "replicas share data",
    "same_everywhere": "shared storage (same_everywhere)",
    "aliases": "network aliases",
    "unnamed_in": "networks without the service's name",
    "ipv6_addresses": "IPv6 addresses",
    "endpoint_mode": "endpoint mode",
    "ingress": "ingress ports",
    "entries": "entry nodes",
    "network_of": "shared network namespace",
    "hostname": "host name",
    "domainname": "domain name",
    "extra_hosts": "extra hosts",
    "dns": "DNS servers",
    "dns_search": "search domains",
    "dns_options": "DNS options",
    "log_driver": "log driver",
    "log_options": "log options",
    "service_labels": "service labels",
    "security_opt": "security options",
    "group_add": "additional groups",
    "stdin_open": "open standard input",
    "engine_runtime": "engine runtime",
    "pid_mode": "process namespace",
    "depends_on": "depends on",
    "replaced_with": "dependency",
    "ipc_mode": "IPC namespace",
    "update": "update config",
    "rollback": "rollback config",
    "rollback_parallelism": "rollback parallelism",
    "is_job": "job",
    "is_only_scheduled": "runs only on its schedule",
    "spread": "spread over",
    "device_requests": "requested devices",
    "device_cgroup_rules": "device cgroup rules",
    "uts_mode": "UTS namespace",
    "userns_mode": "user namespace",
    "cgroup_mode": "cgroup namespace",
    "settings": "engine settings",
    "mac_address": "MAC address",
    "pull_policy": "pull policy",
    "healthcheck_defaults": "health check of new containers",
}
_CONDITIONS: Final = {
    RestartCondition.NONE: "no",
    RestartCondition.ON_FAILURE: "on-failure",
    RestartCondition.ANY: "always",
}
_ISOLATING: Final = ("is_job", "log_driver", "log_options", "networks", "partition", "settings")
"""The fields that Gary sets in a duplicate, and that its first deploy takes from the file again."""
_UPLOAD_CHANGED: Final = "file upload method changed"
_ACCESS_CHANGED: Final = "access to a secret changed, but not its value"
_UNQUOTED: Final = frozenset(
    {
        "command",
        "entrypoint",
        "healthcheck",
        "healthcheck_defaults",
        "replaced_with",
        "restart",
        "update",
        "rollback",
        "device_requests",
        "post_start",
        "pre_stop",
        "backup",
        "replicate",
    }
)
"""Fields that are reported only as changed, without values: they are too long for one line, or may contain secrets."""


def _difference(field: str, old: Any, new: Any) -> str:
    title = _TITLES.get(field, field)
    if isinstance(old, Backup) and isinstance(new, Backup) and old.is_paused is not new.is_paused:
        return f"backup schedule {'paused' if new.is_paused else 'resumed'}"
    if (
        isinstance(old, Backup)
        and isinstance(new, Backup)
        and old == replace(new, secret=replace(new.secret, origin=old.secret.origin))
    ):
        return _ACCESS_CHANGED
    if isinstance(old, TimeZone) and isinstance(new, TimeZone):
        return (
            f"rules of time zone {new.name} changed" if old.name == new.name else f"time zone {old.name} -> {new.name}"
        )
    if isinstance(old, RestartPolicy) and isinstance(new, RestartPolicy) and old.condition is not new.condition:
        return f"{title} {_CONDITIONS[old.condition]} -> {_CONDITIONS[new.condition]}"
    if field in _UNQUOTED or isinstance(old, bytes) or isinstance(new, bytes):
        return f"{title} {'added' if old is None else 'removed' if new is None else 'changed'}"
    if field == "files":
        return _files_difference(old, new)
    if field == "mounts":
        return _mounts_difference(old, new)
    if field == "pin":
        return _pin_difference(old, new)
    if field in ("environment", "labels", "log_options", "service_labels", "sysctls", "settings"):
        return f"{title} {_names_difference(dict(old), dict(new))}"
    if field == "log_driver":  # One driver is named "none".
        return f"{title} {old or 'default'} -> {new or 'default'}"
    if field == "resources":
        return _resources_difference(old, new)
    if isinstance(old, tuple):
        return f"{title} {_items_difference(old, new)}"
    return f"{title} {_display(old)} -> {_display(new)}"


def _unlinked(files: tuple[File, ...]) -> tuple[File, ...]:
    return tuple(replace(file, external="", origin="", version="") for file in files)


def _files_difference(old: tuple[File, ...], new: tuple[File, ...]) -> str:
    def by_name(files: tuple[File, ...], kind: FileKind) -> dict[str, list[object]]:
        found: dict[str, list[object]] = {}
        for file in files:
            if file.kind is kind:
                found.setdefault(file.name, []).append((replace(file, payload=None, origin=""), _digest(file)))
        return found

    marked = {kind: _names_difference(by_name(old, kind), by_name(new, kind)) for kind in FileKind}
    other = _UPLOAD_CHANGED if {file.origin for file in old} == {file.origin for file in new} else _ACCESS_CHANGED
    return "; ".join(f"{kind}s {names}" for kind, names in marked.items() if names) or other


def _mounts_difference(old: tuple[Mount, ...], new: tuple[Mount, ...]) -> str:
    before, after = (tuple(mount.of_the_host() for mount in mounts) for mounts in (old, new))
    parts = [f"volumes {_items_difference(before, after)}"] if before != after else []
    had, has = _uploaded_versions(old), _uploaded_versions(new)
    if had != has:
        parts.append(f"files {_names_difference(had, has)}")
    return "; ".join(parts) or _UPLOAD_CHANGED


def _uploaded_versions(mounts: tuple[Mount, ...]) -> dict[str, object]:
    return {
        shown_path(mount.beside): _digest(mount)
        if mount.read_only and mount.payload
        else (mount.replaces, mount.in_place, mount.original_at, mount.modes)
        for mount in mounts
        if mount.beside
    }


def _digest(item: File | Mount) -> str:
    return item.payload.digest if item.payload else ""


def _pin_difference(old: Pin | None, new: Pin | None) -> str:
    if new is None:
        return "image no longer pinned"
    if old is None or old.identity == new.identity:
        return f"image pinned to {new.identity}"
    return f"pinned image {old.identity} -> {new.identity}"


def _names_difference(old: Mapping[str, object], new: Mapping[str, object]) -> str:
    changed = (name for name in old if name in new and old[name] != new[name])
    return _marked(added=new.keys() - old.keys(), removed=old.keys() - new.keys(), changed=changed)


def _items_difference(old: tuple[Any, ...], new: tuple[Any, ...]) -> str:
    before, after = {_display(item) for item in old}, {_display(item) for item in new}
    if before == after:
        return "reordered" if set(old) == set(new) else "with different options"
    return _marked(added=after - before, removed=before - after)


def _marked(*, added: Iterable[str], removed: Iterable[str], changed: Iterable[str] = ()) -> str:
    marks = (("+", added), ("-", removed), ("~", changed))
    return " ".join(f"{mark}{name}" for mark, names in marks for name in sorted(names))


def _resources_difference(old: Resources, new: Resources) -> str:
    differing = (field.name for field in fields(Resources) if getattr(old, field.name) != getattr(new, field.name))
    return "; ".join(
        f"{name.replace('_', ' ')} {_display(getattr(old, name) or '')} -> {_display(getattr(new, name) or '')}"
        for name in differing
    )


def _display(value: object) -> str:
    match value:
        case Port(container, protocol, host, host_ip):
            outside = ":".join(part for part in (host_ip, str(host or value.host_range)) if part)
            return f"{outside}:{container}/{protocol}" if outside else f"{container}/{protocol}"
        case Mount(type=type_, source=source, target=target, read_only=read_only):
            source = f"external {value.external_name}" if value.is_external else source or type_
            return f"{source}:{target}{':ro' if read_only else ''}"
        case Alias(name, network):
            return f"{name} in {network}" if network else name
        case Network(name, internal, external_name):
            kinds = ["internal"] * internal + [f"shared as {external_name}"] * bool(external_name)
            kinds += filter(
                None, (value.subnet, value.ipv6_subnet or {True: "IPv6", False: "no IPv6", None: ""}[value.ipv6])
            )
            return f"{name} ({', '.join(kinds)})" if kinds else name
        case Dependency(name, condition, required):
            return f"{name} ({condition}{'' if required else ', not required'})"
        case Ulimit(name, soft, hard):
            return f"{name}={soft}:{hard}"
        case Device(source, target, permissions):
            return f"{source}:{target}:{permissions}"
        case (name, service):
            return f"{name}={service}"
        case Constraint(attribute, equal, text):
            return f"{attribute}{'==' if equal else '!='}{text}"
        case bool():
            return "yes" if value else "no"
        case float():
            return f"{value:g}"
        case str() if value.startswith("seccomp={"):
            return "seccomp profile"
        case "" | PullPolicy.UNSAID:
            return "none"
    return str(value)
