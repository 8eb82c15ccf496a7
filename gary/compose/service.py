"""Parse one service of a Compose file into a ``Service``. The result is valid only if no errors were recorded."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path, PurePath
from typing import Any, Final

from gary.compose import keys, values
from gary.compose.backups import read_method
from gary.compose.data_selection import with_data_selection, without_data_in_memory
from gary.compose.docker_socket import with_docker_socket
from gary.compose.dotenv import read_dotenv
from gary.compose.engine_keys import device_requests, engine_fields
from gary.compose.engine_settings import read_settings
from gary.compose.errors import InvalidValue, Place, Problems
from gary.compose.interpolation import Lookup
from gary.compose.mounts import read_mount, read_tmpfs, table_of
from gary.compose.networks import Names, check_network, network_fields
from gary.compose.readers import (
    absolute_path,
    arguments,
    file_text,
    host_path,
    items,
    one_of,
    one_or_more,
    pairs,
    parsed,
    read_list,
    table,
    text,
)
from gary.compose.runtimes import check_runtime
from gary.compose.schedules import schedule_fields
from gary.compose.secrets_and_configs import Declarations, read_files
from gary.compose.service_references import volumes_from_mounts, with_namespaces_of_services
from gary.compose.swarm_spellings import normalized_deploy
from gary.compose.tree import Entry, Items, Node, Table, Text
from gary.model.identity import normalized_name
from gary.spec import templates
from gary.spec.floating_addresses import checked_address
from gary.spec.host_data import is_network_volume, source_of, sources
from gary.spec.limits import COUNT_MAX, NAME, REPLICAS_MAX
from gary.spec.model import (
    Constraint,
    EndpointMode,
    FailureAction,
    Healthcheck,
    Hook,
    Mode,
    Mount,
    Order,
    Partition,
    Port,
    Resources,
    RestartCondition,
    RestartPolicy,
    RuntimeName,
    Service,
    Update,
)
from gary.text.text_files import is_missing

Entries = Mapping[str, Entry]
Reader = Callable[[Node], Any]


@dataclass(frozen=True, slots=True)
class ServiceContext:
    """The parts of a Compose file that are needed to parse one of its services.

    These are the file's directory, its variables, its declared volumes, networks and secrets, and the mount sources in
    ``x-gary.same_everywhere``. ``services`` holds the unparsed YAML of all services. ``container_variables`` are the
    defaults for each container's environment.
    """

    directory: Path
    lookup: Lookup
    volumes: Mapping[str, Mount]
    same_everywhere: tuple[str, ...]
    names: Names
    problems: Problems
    warn: Callable[[Place, str], None]
    services: Entries
    declarations: Declarations
    container_variables: Mapping[str, str]


def read_service(name: str, entry: Entry, service_context: ServiceContext) -> Service:
    """Parse the YAML at ``entry`` into the service ``name``, and record any errors in ``service_context.problems``."""
    problems = service_context.problems
    if not isinstance(entry.value, Table):
        problems.read(table, entry.value, None)
        return Service(name)
    entries = with_namespaces_of_services(
        keys.supported_entries(entry.value, keys.SERVICE, problems), service_context.services
    )
    deploy = {}
    if "deploy" in entries:
        deploy = table_of(normalized_deploy(entries["deploy"].value, service_context.warn), keys.DEPLOY, problems)
    gary = _section(entries, "x-gary", keys.SERVICE_X_GARY, problems)
    resources = _section(deploy, "resources", keys.RESOURCES, problems)
    reservations = _section(resources, "reservations", keys.RESERVATIONS, problems)
    mounts = _mounts(entries, service_context)
    is_process = "runtime" in gary and _is_text(gary["runtime"].value, RuntimeName.PROCESS)
    service = Service(
        name=name,
        **_simple(entries, _SIMPLE, problems),
        **_simple(gary, _X_GARY_FIELDS, problems),
        **schedule_fields(gary, problems),
        environment=_environment(entries, service_context, {} if is_process else service_context.container_variables),
        labels=_labels(entries, service_context),
        settings=read_settings(entries, problems),
        post_start=_list(entries, "post_start", partial(_hook, service_context=service_context), problems),
        pre_stop=_list(entries, "pre_stop", partial(_hook, service_context=service_context), problems),
        **_ports(entries, problems),
        **engine_fields(entries, deploy, service_context.directory, problems),
        **_connections(name, entries, service_context),
        entries=_list(gary, "entries", parsed(values.constraint), problems),
        routing_labels=tuple(sorted(set(_list(gary, "routing_labels", parsed(_label_prefix), problems)))),
        expose=_expose(entries, problems),
        mounts=tuple(
            replace(mount, beside="") if _is_same_everywhere(mount, service_context) else mount for mount in mounts
        ),
        files=read_files(entries, service_context.declarations, mounts, problems),
        cap_add=_list(entries, "cap_add", parsed(values.capability), problems),
        cap_drop=_list(entries, "cap_drop", parsed(values.capability), problems),
        **_healthcheck(entries, problems),
        restart=_restart(entries, deploy, service_context),
        resources=_resources(entries, resources, reservations, problems),
        device_requests=device_requests(entries, reservations, problems),
        **_placement(entries, deploy, service_context),
        same_everywhere=tuple(
            sorted({source_of(mount) for mount in mounts if _is_same_everywhere(mount, service_context)})
        ),
    )
    service = _with_ports_for_network_mode(service, entries, service_context)
    service = with_docker_socket(service, gary, problems)
    service = with_data_selection(service, gary, service_context.directory, problems)
    service = without_data_in_memory(_with_own_data(service, gary, problems))
    service = replace(service, backup=read_method(gary, service, problems))
    if service.schedule and "restart" not in entries and "restart_policy" not in deploy:
        service = replace(service, restart=RestartPolicy(RestartCondition.NONE))
    if (service.is_job or service.schedule) and service.restart.condition is RestartCondition.ANY:  # as in Swarm
        service = replace(service, restart=replace(service.restart, condition=RestartCondition.ON_FAILURE))
    if service.restart.condition is RestartCondition.ANY and _says_unless_stopped(entries, deploy):
        service = replace(service, is_unless_stopped=True)
    if service.schedule and "partition" in gary and _is_text(gary["partition"].value, Partition.HOLD):
        service = replace(service, is_at_most_once=True)
    _check_mac_address(service, entries, problems)
    check_network(service, entries, deploy, problems)
    check_runtime(service, entry.place, entries, problems)
    return service


def _connections(name: str, entries: Entries, service_context: ServiceContext) -> dict[str, Any]:
    """Parse a service's network settings. A templated ``hostname`` differs per container, so it does not become an
    alias.
    """
    node = entries["hostname"].value if "hostname" in entries else None
    if not isinstance(node, Text) or "{{" not in node.text:
        return network_fields(name, entries, service_context.names, service_context.problems)
    others = {key: entry for key, entry in entries.items() if key != "hostname"}
    hostname = service_context.problems.read(parsed(templates.host_name), node, "")
    return {**_connections(name, others, service_context), "hostname": hostname}


def _with_own_data(service: Service, gary: Entries, problems: Problems) -> Service:
    """Apply ``share_data: false``. Replicas on one host use the same volumes, so each needs a host of its own."""
    if "share_data" not in gary or service.share_data or service.mode is Mode.GLOBAL or not sources(service):
        return service
    if service.replicas_per_node_max > 1:
        reason = "cannot give each replica its own data, because max_replicas_per_node lets several use one host's"
        problems.add_conflict(gary["share_data"].place, reason, "Remove max_replicas_per_node")
    return replace(service, replicas_per_node_max=1)


def _check_mac_address(service: Service, entries: Entries, problems: Problems) -> None:
    if not service.mac_address:
        return
    place = entries["mac_address"].place
    if service.network_mode != "bridge":
        problems.add(
            place,
            ("cannot set a MAC address with this network_mode: the container has no network interface of its own"),
            "Remove mac_address",
        )
    elif service.replicas > 1 and service.replicas_per_node_max != 1:
        problems.add_conflict(
            place,
            "several replicas on one node would get the same MAC address",
            "Set deploy.placement.max_replicas_per_node: 1",
        )


def _hook(node: Node, service_context: ServiceContext) -> Hook:
    entries = keys.supported_entries(table(node), keys.HOOK, service_context.problems)
    if "command" not in entries or not arguments(entries["command"].value):
        raise InvalidValue(node.place, "the hook has no command")
    readers = {**_SIMPLE, "privileged": ("privileged", parsed(values.flag))}
    return Hook(
        **_simple(entries, readers, service_context.problems), environment=_environment(entries, service_context, {})
    )


def _is_same_everywhere(mount: Mount, service_context: ServiceContext) -> bool:
    return is_network_volume(mount) or any(
        PurePath(source_of(mount)).is_relative_to(source) for source in service_context.same_everywhere
    )


def _label_prefix(written: str) -> str:
    if not written:
        raise ValueError("invalid prefix: an empty one would disclose all labels")
    return written


def _runtime(written: str) -> RuntimeName:
    if written not in list(RuntimeName):
        raise ValueError(f"invalid runtime {written[:64]!r}: expected one of {', '.join(RuntimeName)}")
    return RuntimeName(written)


def _addresses(node: Node) -> tuple[str, ...]:
    return tuple(sorted(set(map(parsed(checked_address), one_or_more(node)))))


def _service_name(written: str) -> str:
    if not NAME.fullmatch(name := normalized_name(written)):
        raise ValueError(f"invalid service name {written[:64]!r}")
    return name


_SIMPLE: Final[Mapping[str, tuple[str, Reader]]] = {
    "image": ("image", parsed(values.image)),
    "command": ("command", arguments),
    "entrypoint": ("entrypoint", arguments),
    "user": ("user", text),
    "working_dir": ("working_dir", absolute_path),
    "stop_grace_period": ("stop_grace_period_s", parsed(values.duration_s)),
    "stop_signal": ("stop_signal", parsed(values.signal)),
    "init": ("init", parsed(values.flag)),
    "read_only": ("read_only", parsed(values.flag)),
    "shm_size": ("shm_size_bytes", parsed(values.shm_size_bytes)),
}
"""Maps each Compose key that sets a single ``Service`` field to that field and its parser."""
_X_GARY_FIELDS: Final[Mapping[str, tuple[str, Reader]]] = {
    "timeout": ("timeout_s", parsed(values.duration_s)),
    "address": ("floating_addresses", _addresses),
    "claim": ("address_claim", parsed(_service_name)),
    "group": ("group", parsed(_service_name)),
    "runtime": ("runtime", parsed(_runtime)),
    "share_data": ("share_data", parsed(values.flag)),
}
"""Like ``_SIMPLE``, for the keys under a service's ``x-gary``."""


def _simple(entries: Entries, readers: Mapping[str, tuple[str, Reader]], problems: Problems) -> dict[str, Any]:
    found = {}
    for key, (field, reader) in readers.items():
        if key in entries:
            try:
                found[field] = reader(entries[key].value)
            except InvalidValue as wrong:
                problems.note(wrong)
    return found


def _section(entries: Entries, key: str, scope: str, problems: Problems) -> dict[str, Entry]:
    return table_of(entries[key].value, scope, problems) if key in entries else {}


def _list(entries: Entries, key: str, reader: Reader, problems: Problems) -> tuple[Any, ...]:
    if key not in entries:
        return ()
    return problems.read(lambda node: read_list(node, problems, reader), entries[key].value, ())


def _integer(low: int, high: int) -> Reader:
    return parsed(lambda written: values.integer(written, low, high))


# Variables and labels


def _environment(
    entries: Entries, service_context: ServiceContext, defaults: Mapping[str, str]
) -> tuple[tuple[str, str], ...]:
    written: dict[str, str | None] = {}
    for name, value, place in (
        pairs(entries["environment"].value, service_context.problems) if "environment" in entries else ()
    ):
        if not name or "=" in name:
            service_context.problems.add(
                place, "a variable has no name" if not name else "a variable name contains '='"
            )
        else:
            written[name] = service_context.lookup(name) if value is None else value
            service_context.problems.count(place, characters=len(written[name] or ""))
        if value and templates.TEMPLATE.search(value):
            service_context.warn(
                place, "the Swarm template in this variable is not expanded: Gary expands templates only in hostname"
            )
    read: dict[str, str] = {}

    def lookup(name: str) -> str | None:
        return next((found for found in (service_context.lookup(name), written.get(name)) if found is not None), None)

    if "env_file" in entries:
        node, inside = entries["env_file"].value, replace(service_context, lookup=lookup)
        for item in one_or_more(node):
            read.update(service_context.problems.read(lambda file: _env_file(file, inside, read), item, {}))
    return tuple(sorted((name, value) for name, value in {**defaults, **read, **written}.items() if value is not None))


def _env_file(node: Node, service_context: ServiceContext, earlier: Mapping[str, str]) -> dict[str, str]:
    required, is_raw = True, False
    if isinstance(node, Table):
        entries = keys.supported_entries(node, keys.ENV_FILE, service_context.problems)
        if "path" not in entries:
            raise InvalidValue(node.place, "missing required key path")
        if "required" in entries:
            required = parsed(values.flag)(entries["required"].value)
        is_raw = "format" in entries and one_of("raw")(entries["format"].value) == "raw"
        node = entries["path"].value
    path = Path(host_path(text(node), service_context.directory, node.place))
    if not required and is_missing(path):
        return {}
    if is_raw:
        written = file_text(path, node.place, service_context.problems)
        found = _raw_variables(written, service_context.lookup)
        service_context.problems.count(node.place, values=written.count("\n"), characters=sum(map(len, found.values())))
        return found
    return read_dotenv(path, service_context.lookup, service_context.problems, node.place, earlier)


def _raw_variables(written: str, lookup: Lookup) -> dict[str, str]:
    """Parse an env file like ``docker run --env-file``: everything after the first ``=`` is the literal value."""
    lines = (line.lstrip().removesuffix("\r").partition("=") for line in written.split("\n"))
    found = {name: value if sign else lookup(name) for name, sign, value in lines if name and name[0] != "#"}
    return {name: value for name, value in found.items() if value is not None}


def _labels(entries: Entries, service_context: ServiceContext) -> tuple[tuple[str, str], ...]:
    problems = service_context.problems
    written: list[tuple[str, str | None, Place]] = []
    for item in one_or_more(entries["label_file"].value) if "label_file" in entries else ():
        read: dict[str, str] = problems.read(lambda file: _env_file(file, service_context, {}), item, {})
        written += [(name, value, item.place) for name, value in read.items()]
    if "labels" in entries:
        written += pairs(entries["labels"].value, problems)
    found = {}
    for name, value, place in written:
        if not name:
            problems.add(place, "a label has no name")
        elif name.startswith("gary."):
            problems.add(
                place, f"invalid label {name[:64]!r}: labels that begin with gary. are reserved", "Rename the label"
            )
        else:
            found[name] = value or ""
    return tuple(sorted(found.items()))


# Ports and mounts


def _ports(entries: Entries, problems: Problems) -> dict[str, Any]:
    """Parse a service's ``ports`` into host-mode ports (on each replica's node) and ingress ports (on every node)."""
    found: dict[str, list[Port]] = {"ports": [], "ingress": []}
    taken: set[tuple[int, str, str]] = set()
    seen: set[tuple[bool, Port]] = set()
    node = entries["ports"].value if "ports" in entries else None
    for item in problems.read(items, node, ()) if node is not None else ():
        for port in problems.read(lambda value: _port(value, problems), item, ()):
            problems.count(item.place, values=1)
            is_ingress = _is_ingress(item)
            if port.host is not None and (is_ingress, port) in seen:
                continue
            seen.add((is_ingress, port))
            if port.host is not None and (port.host, port.protocol, port.host_ip) in taken:
                problems.add(item.place, f"host port {port.host}/{port.protocol} is published twice")
                break  # One error is enough for a range.
            if port.host is not None:
                taken.add((port.host, port.protocol, port.host_ip))
            found["ingress" if is_ingress else "ports"].append(port)
    return {field: tuple(ports) for field, ports in found.items()}


def _is_ingress(node: Node) -> bool:
    mode = node.entries.get("mode") if isinstance(node, Table) else None
    return mode is not None and isinstance(mode.value, Text) and mode.value.text == "ingress"


def _port(node: Node, problems: Problems) -> tuple[Port, ...]:
    if not isinstance(node, Table):
        return parsed(values.ports)(node)
    entries = keys.supported_entries(node, keys.PORT, problems)
    if "target" not in entries:
        raise InvalidValue(node.place, "missing required key target (the container port)")
    if "mode" in entries:
        one_of("host", "ingress")(entries["mode"].value)
    if _is_ingress(node):
        if "published" not in entries:
            raise InvalidValue(node.place, "a port with mode: ingress needs a published port", "Add published")
        if "host_ip" in entries:
            hint = "Use mode: host. Without host_ip, the port is open on all addresses"
            raise InvalidValue(
                entries["host_ip"].place,
                "host_ip cannot be combined with mode: ingress, which opens the port on every node",
                hint,
            )
    parts = {key: text(entries[key].value) for key in ("target", "published", "host_ip", "protocol") if key in entries}
    try:
        ports = values.published(
            parts["target"], parts.get("published", ""), parts.get("host_ip", ""), parts.get("protocol", "tcp")
        )
    except ValueError as error:
        raise InvalidValue(node.place, str(error)) from error
    if _is_ingress(node) and ports[0].host is None:
        raise InvalidValue(
            node.place,
            "a port with mode: ingress needs a fixed published port",
            "Set published to a single port number",
        )
    return ports


def _expose(entries: Entries, problems: Problems) -> tuple[Port, ...]:
    def exposed(written: str) -> tuple[Port, ...]:
        numbers, _, protocol = written.partition("/")
        return values.published(numbers, "", "", protocol or "tcp")

    def read(node: Node) -> tuple[Port, ...]:
        ports = parsed(exposed)(node)
        problems.count(node.place, values=len(ports))
        return ports

    return tuple(port for ports in _list(entries, "expose", read, problems) for port in ports)


def _mounts(entries: Entries, service_context: ServiceContext) -> tuple[Mount, ...]:
    def mounted(node: Node, problems: Problems = service_context.problems) -> Mount:
        mount = read_mount(node, service_context.directory, service_context.volumes, problems)
        # Each mount copies the volume's options and labels, so they count towards the size limit again.
        copied = (*mount.options, *mount.labels, (mount.source, mount.target))
        service_context.problems.count(
            node.place, values=len(copied), characters=sum(len(a) + len(b) for a, b in copied)
        )
        return mount

    written: list[tuple[Node, Callable[[Node], Mount]]] = []
    if "volumes" in entries:
        written += [(item, mounted) for item in service_context.problems.read(items, entries["volumes"].value, ())]
    if "tmpfs" in entries:
        node = entries["tmpfs"].value
        written += [(item, read_tmpfs) for item in one_or_more(node)]

    def read_borrowed(node: Node) -> Mount | None:
        ignored_problems = Problems()
        service_context.problems.count(node.place, values=1)
        return ignored_problems.read(lambda value: mounted(value, ignored_problems), node, None)

    borrow = partial(
        volumes_from_mounts, services=service_context.services, read=read_borrowed, problems=service_context.problems
    )
    found = {
        mount.target: mount
        for borrowed in _list(entries, "volumes_from", borrow, service_context.problems)
        for mount in borrowed
    }
    for item, read in written:
        mount = service_context.problems.read(read, item, None)
        if mount is not None:
            found[mount.target] = mount  # As in Compose, the last mount for a target wins.
    return tuple(found.values())


def _with_ports_for_network_mode(service: Service, entries: Entries, service_context: ServiceContext) -> Service:
    """Adjust the published ports to ``network_mode``: ``host`` has no port mapping, and ``none`` allows no ports."""
    if service.network_mode == "bridge" or service.network_of or not service.ports:
        return service
    place = entries["ports"].place
    if service.network_mode == "none":
        service_context.problems.add(
            place, "cannot publish ports with network_mode: none", "Remove ports, or use network_mode: bridge"
        )
        return service
    if any(port.host not in (None, port.container) or port.host_range for port in service.ports):
        service_context.warn(
            place, "port mappings are ignored with network_mode: host; the service listens on its container ports"
        )
    if any(port.host_ip not in ("", "0.0.0.0") for port in service.ports):
        reason = "cannot restrict a port to one address with network_mode: host"
        hint = (
            "Use network_mode: bridge. Without the address, the port is open on every address that the program "
            "listens on"
        )
        service_context.problems.add(place, reason, hint)
    return replace(service, ports=tuple(Port(port.container, port.protocol, port.container) for port in service.ports))


# Health, restart, resources, placement


def _healthcheck(entries: Entries, problems: Problems) -> dict[str, Any]:
    if "healthcheck" not in entries:
        return {}
    own = _section(entries, "healthcheck", keys.HEALTHCHECK, problems)
    if "disable" in own and problems.read(parsed(values.flag), own["disable"].value, False):
        return {"healthcheck": Healthcheck(test=("NONE",))}
    readers: dict[str, tuple[str, Reader]] = {
        "test": ("test", _test),
        "interval": ("interval_s", parsed(values.duration_s)),
        "timeout": ("timeout_s", parsed(values.duration_s)),
        "retries": ("retries", _integer(0, COUNT_MAX)),
        "start_period": ("start_period_s", parsed(values.duration_s)),
        "start_interval": ("start_interval_s", parsed(values.duration_s)),
    }
    written = _simple(own, readers, problems)
    check = Healthcheck(**written)
    if check.test[:1] == ("NONE",):
        return {"healthcheck": Healthcheck(test=("NONE",))}
    if check.test:
        omitted = sorted({"interval_s", "retries", "timeout_s"} - written.keys())
        return {"healthcheck": check, "healthcheck_defaults": tuple(omitted)}
    defaults = sorted(field for field, value in written.items() if value and value == getattr(Healthcheck(), field))
    return {"healthcheck": check, "healthcheck_defaults": tuple(defaults)}


def _test(node: Node) -> tuple[str, ...]:
    if not isinstance(node, Items):
        return ("CMD-SHELL", text(node))
    test = tuple(text(item) for item in node.items)
    if test and test[0] not in ("CMD", "CMD-SHELL", "NONE"):
        raise InvalidValue(
            node.place, f"invalid health check type {test[0][:64]!r}: the list must begin with CMD, CMD-SHELL or NONE"
        )
    if test and test[0] != "NONE" and len(test) < 2:
        raise InvalidValue(
            node.place,
            f"the health check has no command after {test[0]}",
            "CMD takes a program and its arguments, and CMD-SHELL takes one command line",
        )
    return test


_RESTART: Final = {
    "no": RestartCondition.NONE,
    "always": RestartCondition.ANY,
    "unless-stopped": RestartCondition.ANY,
    "on-failure": RestartCondition.ON_FAILURE,
}
_CONDITIONS: Final = {str(condition): condition for condition in RestartCondition} | _RESTART


def _restart(entries: Entries, deploy: Entries, service_context: ServiceContext) -> RestartPolicy:
    """Without a policy, only a program that has finished stays down. A ``condition`` defaults to ``any``."""
    policy, problems = RestartPolicy(RestartCondition.ON_FAILURE), service_context.problems
    if "restart_policy" in deploy:
        readers: dict[str, tuple[str, Reader]] = {
            "condition": ("condition", lambda node: _CONDITIONS[one_of(*_CONDITIONS)(node)]),
            "delay": ("delay_s", parsed(values.duration_s)),
            "max_attempts": ("attempts_max", _integer(0, COUNT_MAX)),
            "window": ("window_s", parsed(values.duration_s)),
        }
        own = _section(deploy, "restart_policy", keys.RESTART_POLICY, problems)
        policy = RestartPolicy(**_simple(own, readers, problems))
    if "restart" not in entries:
        return policy
    restart = problems.read(parsed(_parse_restart), entries["restart"].value, policy)
    if "restart_policy" not in deploy:
        return restart
    if (restart.condition, restart.attempts_max or policy.attempts_max) != (policy.condition, policy.attempts_max):
        service_context.warn(
            entries["restart"].place,
            "restart is ignored: it differs from deploy.restart_policy, which takes precedence",
        )
    return policy


def _says_unless_stopped(entries: Entries, deploy: Entries) -> bool:
    policy = _section(deploy, "restart_policy", keys.RESTART_POLICY, Problems())  # ``_restart`` reports its problems.
    written = (entry.value for entry in (entries.get("restart"), policy.get("condition")) if entry)
    return any(_is_text(node, "unless-stopped") for node in written)


def _is_text(node: Node, word: str) -> bool:
    return isinstance(node, Text) and node.text == word


def _parse_restart(written: str) -> RestartPolicy:
    word, colon, count = written.partition(":")
    if word not in _RESTART or (colon and word != "on-failure"):
        raise ValueError(
            f"invalid restart policy {written[:64]!r}: expected no, always, on-failure, on-failure:N or unless-stopped"
        )
    return RestartPolicy(_RESTART[word], attempts_max=values.integer(count, 0, COUNT_MAX) if colon else 0)


def _resources(entries: Entries, own: Entries, reservations: Entries, problems: Problems) -> Resources:
    limits = _section(own, "limits", keys.LIMITS, problems)
    cpus, memory, pids = parsed(values.cpus), parsed(values.size_bytes), parsed(_pids)
    limit = {"cpus": ("limit_cpus", cpus), "memory": ("limit_memory_bytes", memory), "pids": ("limit_pids", pids)}
    reserve = {"cpus": ("reserve_cpus", cpus), "memory": ("reserve_memory_bytes", memory)}
    detailed = {**_simple(limits, limit, problems), **_simple(reservations, reserve, problems)}
    short = _simple(entries, {key: (field, read) for key, (field, read, _) in _SHORT_RESOURCES.items()}, problems)
    for key, (field, _, name) in _SHORT_RESOURCES.items():
        if field in short and field in detailed and short[field] != detailed[field]:
            problems.add(
                entries[key].place, f"conflicts with the value of deploy.resources.{name}", "Remove one of the two"
            )
    found = Resources(**{**short, **detailed})
    if found.limit_cpus and found.reserve_cpus > found.limit_cpus:
        problems.add(
            reservations["cpus"].place,
            "the CPU reservation is higher than the limit",
            "Raise the limit or lower the reservation",
        )
    if found.limit_memory_bytes and found.reserve_memory_bytes > found.limit_memory_bytes:
        reservation = reservations["memory"] if "memory" in reservations else entries["mem_reservation"]
        problems.add(
            reservation.place,
            "the memory reservation is higher than the limit",
            "Raise the limit or lower the reservation",
        )
    return found


def _pids(written: str) -> int:
    # Compose and engines accept -1 for "no limit".
    return max(0, values.integer(written, -1, COUNT_MAX))


_SHORT_RESOURCES: Final[Mapping[str, tuple[str, Reader, str]]] = {
    "cpus": ("limit_cpus", parsed(values.cpus), "limits.cpus"),
    "mem_limit": ("limit_memory_bytes", parsed(values.size_bytes), "limits.memory"),
    "pids_limit": ("limit_pids", parsed(_pids), "limits.pids"),
    "mem_reservation": ("reserve_memory_bytes", parsed(values.size_bytes), "reservations.memory"),
}
"""Service keys that are shorthands for a key under ``deploy.resources``: the field, its parser, and that key."""


def _constraints(placement: Entries, service_context: ServiceContext) -> tuple[Constraint, ...]:
    def read(node: Node) -> Constraint | None:
        if values.is_about_role(text(node)):
            service_context.warn(
                node.place, "node.role constraints are ignored: Gary has no managers or workers, so every node matches"
            )
            return None
        return parsed(values.constraint)(node)

    return tuple(
        constraint
        for constraint in _list(placement, "constraints", read, service_context.problems)
        if constraint is not None
    )


def _placement(entries: Entries, deploy: Entries, service_context: ServiceContext) -> dict[str, Any]:
    problems = service_context.problems
    own = _section(deploy, "placement", keys.PLACEMENT, problems)
    count = _integer(0, REPLICAS_MAX)
    found = {
        **_mode(deploy, problems),
        **_simple(deploy, {"replicas": ("replicas", count)}, problems),
        **_simple(deploy, {"endpoint_mode": ("endpoint_mode", _endpoint_mode)}, problems),
        **_simple(own, {"max_replicas_per_node": ("replicas_per_node_max", count)}, problems),
        **_update(deploy, "update", keys.UPDATE_CONFIG, FailureAction, problems),
        **_update(deploy, "rollback", keys.ROLLBACK_CONFIG, ("pause", "continue"), problems),
        "spread": _list(own, "preferences", lambda node: _spread(node, problems), problems),
        "constraints": _constraints(own, service_context),
    }
    scale = _simple(entries, {"scale": ("replicas", count)}, problems)
    if scale and found.setdefault("replicas", scale["replicas"]) != scale["replicas"]:
        problems.add(
            entries["scale"].place, "scale conflicts with the value of deploy.replicas", "Remove one of the two"
        )
    if found.get("mode") is Mode.GLOBAL:
        for section, key in ((deploy, "replicas"), (entries, "scale")):
            if key in section:
                problems.add(
                    section[key].place, "a replica count cannot be combined with mode: global", "Remove one of the two"
                )
        if found.pop("replicas_per_node_max", 0):
            service_context.warn(
                own["max_replicas_per_node"].place, "max_replicas_per_node is ignored with mode: global"
            )
    return found


def _endpoint_mode(node: Node) -> EndpointMode:
    return EndpointMode(one_of(*EndpointMode)(node))


def _mode(deploy: Entries, problems: Problems) -> dict[str, Any]:
    if "mode" not in deploy:
        return {}
    written = problems.read(one_of(*Mode, "replicated-job", "global-job"), deploy["mode"].value, "replicated")
    return {"mode": Mode(written.removesuffix("-job")), "is_job": written.endswith("-job")}


def _spread(node: Node, problems: Problems) -> str:
    entries = keys.supported_entries(table(node), keys.PREFERENCE, problems)
    if "spread" not in entries:
        raise InvalidValue(node.place, "missing required key spread", "For example, spread: node.labels.zone")
    return parsed(values.attribute)(entries["spread"].value)


def _update(deploy: Entries, field: str, scope: str, actions: Iterable[str], problems: Problems) -> dict[str, Any]:
    """Parse ``deploy.update_config`` or ``deploy.rollback_config`` into keyword arguments for ``Service``.

    ``field`` is ``update`` or ``rollback``. ``actions`` lists the allowed values of ``failure_action``.
    """
    own = _section(deploy, f"{field}_config", scope, problems)
    readers: dict[str, tuple[str, Reader]] = {
        "order": ("order", lambda node: Order(one_of(*Order)(node))),
        "delay": ("delay_s", parsed(values.duration_s)),
        "monitor": ("monitor_s", parsed(values.duration_s)),
        "failure_action": ("failure_action", lambda node: FailureAction(one_of(*actions)(node))),
        "max_failure_ratio": ("failure_ratio_max", parsed(values.ratio)),
    }
    found = _simple(own, {"parallelism": (f"{field}_parallelism", _integer(0, REPLICAS_MAX))}, problems)
    return {**found, field: Update(**_simple(own, readers, problems))} if own else {}
