"""Split a spec into the values of its registers, and put one together from the registers of several. No IO."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from itertools import combinations

from gary import spec as specs
from gary.core.deployments.generations.register_records import Key, Setting
from gary.spec import DEFAULT_NETWORK, Network, Service, Spec, SpecError, restarts, stops
from gary.spec.derived import derived
from gary.spec.domains import declared_domains
from gary.spec.faults import all_faults, route_clashes
from gary.spec.host_data import host_sources, source_of, written_data
from gary.spec.isolation import exposed_services

BACKUP, RESTORE, SETTINGS = (Key("", each) for each in (Setting.BACKUP, Setting.RESTORE, Setting.SETTINGS))


def keys_of(spec: Spec) -> list[Key]:
    """Return the registers of ``spec``, also those without a value."""
    own = [each for each in Setting if Key("", each) not in (BACKUP, RESTORE, SETTINGS)]
    return [BACKUP, RESTORE, SETTINGS, *(Key(service.name, each) for service in spec.services for each in own)]


@derived
def values(spec: Spec) -> Mapping[Key, object]:
    """Return the registers that ``spec`` has a value for. A definition includes the networks of its service."""
    found: dict[Key, object] = {BACKUP: spec.backup, RESTORE: spec.restore, SETTINGS: _settings(spec)}
    for service in spec.services:
        started = stops.as_started(service)
        own = {
            Setting.DEFINITION: (_definition(started), _networks(spec, service)),
            Setting.REPLICAS: _count(service),
            Setting.STOPPED: stops.is_stopped(service),
            Setting.RESTART: service.restart_mark,
            Setting.RECREATE: dict(service.labels).get(restarts.LABEL),
            Setting.START: service.start_clock + 1,
        }
        found |= {Key(service.name, setting): value for setting, value in own.items()}
    return {key: value for key, value in found.items() if value}


def means_the_same(one: Spec, other: Spec, key: Key) -> bool:
    """Whether users would call the values equal. Two deploys of one file give its secrets different versions."""

    def meaning(spec: Spec) -> object:
        if key.setting is not Setting.DEFINITION or (service := spec.service(key.service)) is None:
            return values(spec).get(key)
        files = tuple(replace(file, version="", origin="") for file in service.files)
        plain = replace(stops.as_started(service), files=files, edition="", replaced_with=())
        return _definition(plain), _networks(spec, service)

    return meaning(one) == meaning(other)


def data_of(service: Service | None) -> frozenset[tuple[str, bool]]:
    """Return the volumes and paths that the service writes, each with whether it is replicated."""
    if service is None:
        return frozenset()
    return frozenset((source_of(mount) or mount.target, bool(service.replicate)) for mount in written_data(service))


def is_routed(service: Service) -> bool:
    """Whether the service has a port, a domain or an address that another could have too."""
    return bool(service.ports or service.ingress or service.floating_addresses or declared_domains(service))


def assembled(sources: Mapping[Key, Spec]) -> Spec:
    """Return the spec that has each register from its source. Raises ``SpecError`` if they do not fit together."""
    names = sorted(key.service for key in sources if key.setting is Setting.DEFINITION)
    defined = [(sources[Key(name, Setting.DEFINITION)], name) for name in names]
    services = [(spec, service) for spec, name in defined if (service := spec.service(name))]
    networks = {each.name: each for each in _settings(sources[SETTINGS]).networks}
    joined: dict[str, Network] = {}
    for spec, service in services:
        for network in _networks(spec, service):
            if replace(joined.setdefault(network.name, network), key="") != replace(network, key=""):
                raise SpecError("networks", f"the services disagree about the network {network.name}")
            networks.pop(network.name, None)
            networks |= {network.name: network} if network in spec.networks else {}
    directories = {
        each.path: each for spec, own in services for each in spec.new_directories if each.path in host_sources(own)
    }
    backup, restoring = sources[BACKUP].backup, sources[RESTORE]
    if restoring.restore and (backup and backup.repository) != (restoring.backup and restoring.backup.repository):
        raise SpecError("backup", "the restore needs another repository")
    return replace(
        sources[SETTINGS],
        services=tuple(_service(service, sources) for _, service in services),
        networks=tuple(networks[name] for name in sorted(networks)),
        new_directories=tuple(directories.values()),
        backup=backup,
        restore=restoring.restore,
    )


@derived
def faults(spec: Spec) -> frozenset[str]:
    """Return the reasons for which a file with these services would be refused."""
    return frozenset(_faults(spec))


def _faults(spec: Spec) -> Iterator[str]:
    try:
        specs.from_json(specs.to_json(spec))
    except SpecError as error:
        yield str(error)
    yield from (fault.reason for fault in all_faults(spec, ()))
    yield from (f"{name} is not isolated" for name in exposed_services(spec))
    for service in spec.services:
        needed = (each.service for each in service.depends_on if each.required)
        yield from (f"{service.name} needs {name}" for name in needed if spec.service(name) is None)
    for one, other in combinations(filter(is_routed, spec.services), 2):
        yield from (f"{cause}, like {one.name}" for cause, _ in route_clashes([one], [other]))


def _service(defined: Service, sources: Mapping[Key, Spec]) -> Service:
    def source(setting: Setting) -> Service:
        spec = sources.get(Key(defined.name, setting))
        return (spec and spec.service(defined.name)) or defined

    count, *checked_for = _count(source(Setting.REPLICAS))
    if checked_for != list(_count(defined)[1:]):
        raise SpecError(f"services.{defined.name}", "its count was checked for another mode or group")
    service = replace(_definition(stops.as_started(defined)), replicas=count)
    recreate_mark = dict(source(Setting.RECREATE).labels).get(restarts.LABEL, "")
    service = restarts.marked(service, recreate_mark, source(Setting.RESTART).restart_mark)
    service = replace(service, start_clock=source(Setting.START).start_clock)
    return stops.as_stopped(service) if stops.is_stopped(source(Setting.STOPPED)) else service


def _definition(started: Service) -> Service:
    labels = tuple(each for each in started.labels if each[0] != restarts.LABEL)
    return replace(started, replicas=1, labels=labels, restart_mark="", start_clock=-1)


def _count(service: Service) -> tuple[int, str, str]:
    started = stops.as_started(service)
    return started.replicas, started.mode, service.group


def _networks(spec: Spec, service: Service) -> tuple[Network, ...]:
    declared = {network.name: network for network in spec.networks}
    return tuple(declared.get(name) or Network(name) for name in service.networks or (DEFAULT_NETWORK,))


def _settings(spec: Spec) -> Spec:
    joined = {name for service in spec.services for name in service.networks or (DEFAULT_NETWORK,)}
    unused = tuple(network for network in spec.networks if network.name not in joined)
    return replace(spec, services=(), networks=unused, new_directories=(), backup=None, restore=None)
