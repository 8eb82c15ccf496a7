"""Entry points that load Compose files into a ``Spec`` and report all errors at once."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path, PurePath

from gary.compose import keys, values
from gary.compose.assembly import Assembly
from gary.compose.backups import read_backup
from gary.compose.builds import Build, in_build_order, read_build
from gary.compose.dependencies import with_dependencies
from gary.compose.domains import with_domains
from gary.compose.errors import ComposeError, ComposeErrors, InvalidValue, Place, Problems, WarnAt, problem
from gary.compose.external_networks import external_networks
from gary.compose.fixed_addresses import check_fixed_addresses
from gary.compose.interpolation import Lookup
from gary.compose.ipv6_networks import with_ipv6_networks, with_ipv6_subnets
from gary.compose.jobs import with_jobs_as_services
from gary.compose.mounts import read_volumes, short_syntax_paths, table_of
from gary.compose.names import WRITTEN_NAME_RULE, with_normalized_names, with_original_name_alias
from gary.compose.networks import (
    Names,
    read_networks,
    with_ingress_networks,
)
from gary.compose.pre_start import with_pre_start_jobs
from gary.compose.proxies import with_proxies
from gary.compose.readers import host_path, is_null, parsed, read_list, table
from gary.compose.readers import text as text_of
from gary.compose.redaction import FileValue
from gary.compose.replication import with_replication
from gary.compose.secrets_and_configs import Declarations, read_declarations
from gary.compose.service import ServiceContext, read_service
from gary.compose.sources import Source, default_env_files, variables
from gary.compose.syntax_hints import with_syntax_hints
from gary.compose.tree import Entry, Node, Table, entries_under, under
from gary.spec import Service, Spec, SpecError, from_json, to_json
from gary.spec.floating_addresses import address_faults
from gary.spec.host_data import source_of
from gary.spec.limits import (
    DEFAULT_NETWORK,
    MOUNTS_MAX,
    NAME,
    NAME_RULE,
    RESERVED_SERVICES,
    RESILIENCE_DEFAULT,
    RESILIENCE_MAX,
    SERVICES_MAX,
)
from gary.spec.model import Mount, Network
from gary.spec.networks import network_faults
from gary.spec.replica_data import divided_data_faults
from gary.spec.replication_faults import replication_faults
from gary.spec.schedule_faults import schedule_faults
from gary.spec.tie_faults import tie_faults
from gary.text.shell_commands import shell_command

Warn = Callable[[ComposeError], None]

_NAME_VARIABLE = "COMPOSE_PROJECT_NAME"
_DISABLE_VARIABLE = "COMPOSE_DISABLE_ENV_FILE"
_DECLARING = ("volumes", "networks", "secrets", "configs")


@dataclass(frozen=True, slots=True)
class Application:
    """The result of parsing an application's Compose files: the spec, and the extra data that ``gary deploy`` needs.

    - ``own_name``: the name from the files or their directory. A flag or variable may give the spec another name.
    - ``builds``: the images to build, in build order.
    - ``declarations``: where to get the values of secrets and configs. The spec does not contain the values yet.
    - ``with_partition``: the services that set ``x-gary.partition`` explicitly.
    - ``creatable_paths``: the absolute bind mount sources that Compose would create if they are missing.
    - ``skipped``: the services that have profiles, none of which is active.
    - ``external_networks``: the shared networks that must exist already.
    - ``with_own_ranges``: the services whose IP ranges are not meant as Docker's, by ``x-gary.check_ranges``.
    """

    spec: Spec
    own_name: str
    builds: tuple[Build, ...] = ()
    declarations: Declarations = field(default_factory=dict)
    with_partition: frozenset[str] = frozenset()
    creatable_paths: tuple[str, ...] = ()
    skipped: frozenset[str] = frozenset()
    external_networks: frozenset[str] = frozenset()
    with_own_ranges: frozenset[str] = frozenset()


def load(
    path: Path | None,
    environment: Mapping[str, str] | None = None,
    *,
    text: str | bytes | None = None,
    name: str | None = None,
    env_files: Sequence[Path] = (),
    warn: Warn = lambda warning: None,
) -> Spec:
    """Parse the Compose file at ``path`` and return its canonical spec. Raises ``ComposeErrors`` with all errors.

    - ``text``: the file's contents, if already read (for example from a pipe). If ``path`` is then None, relative paths
      start at the working directory.
    - ``environment``: the variables for interpolation; default: those of this process. Unset variables are looked up in
      ``env_files``, or else in the ``.env`` file in the Compose file's directory.
    - ``name``: overrides the application's name.
    - ``warn``: called with each warning.
    """
    outside = os.environ if environment is None else environment
    return read([Source(path, text)], outside.get, name=name, env_files=env_files or None, warn=warn).spec


def read(
    sources: Sequence[Source],
    environment: Lookup,
    *,
    name: str | None = None,
    env_files: Sequence[Path] | None = None,
    profiles: Sequence[str] = (),
    services: Collection[str] = (),
    container_variables: Mapping[str, str] | None = None,
    warn: Warn = lambda warning: None,
) -> Application:
    """Parse several Compose files like ``load``; later files override earlier ones.

    ``profiles`` takes precedence over ``COMPOSE_PROFILES``. The profiles of ``services`` are active too. With empty
    ``env_files``, not even ``.env`` is read. Each container gets the ``container_variables`` that it does not set.
    """
    directory = next((source.path for source in sources if source.path), Path("-")).absolute().parent
    problems = Problems()
    assembly = Assembly(directory, problems, _warn_once(warn))
    assembly.redactor.add_public(" ".join((str(directory), *(source.shown for source in sources))))
    try:
        given = variables(environment, default_env_files(directory) if env_files is None else env_files, problems)
        own_name = _own_name(assembly.name(sources, given), directory, problems)
        top = Place(sources[0].shown, 0, 0, "", redactor=assembly.redactor)
        if env_files is None and (given(_DISABLE_VARIABLE) or "").lower() in ("1", "t", "true"):
            reason = f"{_DISABLE_VARIABLE} is set in .env, so Compose would ignore that file's other variables"
            problems.add(top, reason, "Remove that line, or set the variable in your environment")
            problems.check()
        chosen = _name(name, given(_NAME_VARIABLE), own_name, top, problems)

        def lookup(variable: str) -> str | None:
            return (given(variable) or chosen) if variable == _NAME_VARIABLE else given(variable)

        tree, renamed = with_normalized_names(assembly.tree(sources, lookup), problems, assembly.warn)
        active_profiles = profiles or [profile.strip() for profile in (lookup("COMPOSE_PROFILES") or "").split(",")]
        left_out = _inactive_services(tree.entries, set(active_profiles), services, problems, warn)
        tree, only_scheduled = with_jobs_as_services(tree, problems, assembly.warn)
        tree = _with_hooks(chosen, tree, assembly, left_out, renamed)
        spec, builds, declarations = _application(
            chosen, tree, assembly, lookup, left_out, renamed, container_variables or {}
        )
        with_own_ranges = _with_own_ranges(tree, problems)
    except InvalidValue as wrong:
        problems.add(wrong.place, wrong.reason, wrong.hint, kind=wrong.kind)
        raise ComposeErrors(with_syntax_hints(problems.errors, assembly.texts)) from wrong
    if problems.errors or problems.conflicts:
        raise ComposeErrors(with_syntax_hints(problems.errors or problems.conflicts, assembly.texts))
    marked = (replace(each, is_only_scheduled=each.name in only_scheduled) for each in spec.services)
    spec = replace(spec, services=tuple(marked)) if only_scheduled else spec
    written = entries_under(tree, "services")
    with_partition = frozenset(key for key in written if under(written[key].value, "x-gary", "partition"))
    creatable_paths = short_syntax_paths(written, spec)
    external = external_networks(spec, tree)
    return Application(
        _canonical(spec, tree),
        own_name,
        builds,
        declarations,
        with_partition,
        creatable_paths,
        left_out,
        external,
        with_own_ranges,
    )


def _with_own_ranges(tree: Table, problems: Problems) -> frozenset[str]:
    flags = {
        name: under(each.value, "x-gary", "check_ranges") for name, each in entries_under(tree, "services").items()
    }
    return frozenset(
        name for name, node in flags.items() if node and not problems.read(parsed(values.flag), node, True)
    )


def default_name(directory: Path) -> str:
    """Return the project name that Compose derives from ``directory``, or "" if its name has no usable characters."""
    return _normalised(Path(os.path.normpath(directory)).name)[:63]


def _normalised(name: str) -> str:
    return re.sub(r"[^a-z0-9_-]", "", name.lower()).lstrip("_-")


def _warn_once(warn: Warn) -> WarnAt:
    """Wrap ``warn`` so that each distinct warning is reported only at its first occurrence."""
    reported: set[str] = set()

    def warn_once(place: Place, reason: str) -> None:
        if reason not in reported:
            reported.add(reason)
            warn(problem(place, reason))

    return warn_once


def _default_image(app: str, service: str, renamed: Mapping[str, str]) -> str:
    return f"{app}-{renamed.get(service, service)}".lower()


def _with_hooks(
    app: str, tree: Table, assembly: Assembly, left_out: frozenset[str], renamed: Mapping[str, str]
) -> Table:
    tree, owners = with_pre_start_jobs(
        tree, left_out, lambda name: _default_image(app, name, renamed), assembly.problems, assembly.warn
    )
    for job, owner in owners.items():
        if lookup := assembly.lookups.get(renamed.get(owner, owner)):
            assembly.lookups[job] = lookup
    return tree


def _application(
    name: str,
    tree: Table,
    assembly: Assembly,
    lookup: Lookup,
    left_out: frozenset[str],
    renamed: Mapping[str, str],
    container_variables: Mapping[str, str],
) -> tuple[Spec, tuple[Build, ...], Declarations]:
    directory, problems, warn = assembly.directory, assembly.problems, assembly.warn
    entries = keys.supported_entries(tree, keys.TOP, problems)
    if "version" in entries:
        warn(entries["version"].place, "this key is obsolete and ignored, as in Compose")
    # Stop if one of these sections is not a mapping. Otherwise every reference to its entries would be an error too.
    declared = {
        key: table(entries[key].value) for key in _DECLARING if key in entries and not is_null(entries[key].value)
    }
    volumes = read_volumes(declared["volumes"], directory, problems) if "volumes" in declared else {}
    networks = read_networks(declared["networks"], problems, warn) if "networks" in declared else {}
    gary = table_of(entries["x-gary"].value, keys.X_GARY, problems) if "x-gary" in entries else {}
    resilience = RESILIENCE_DEFAULT
    if "resilience" in gary:
        reader = parsed(lambda written: values.integer(written, 1, RESILIENCE_MAX))
        resilience = problems.read(reader, gary["resilience"].value, resilience)
    everywhere = _read_same_everywhere(gary, directory, volumes, problems)
    names = Names((), networks)
    declarations = read_declarations(entries, directory, assembly.variables, problems)
    context = ServiceContext(
        directory, lookup, volumes, tuple(everywhere), names, problems, warn, {}, declarations, container_variables
    )
    services, builds = _services(name, entries, left_out, tree, context, renamed, assembly.lookups)
    check_fixed_addresses(services, networks, tree, problems)
    routed, networks = with_domains(services, networks, entries_under(tree, "services"), problems)
    services = with_replication(_with_claim_commands(routed), entries_under(tree, "services"), gary, problems)
    used = {source for service in services for source in service.same_everywhere}
    for source, place in everywhere.items():
        if not left_out and not any(PurePath(path).is_relative_to(source) for path in used):
            problems.add_conflict(
                place,
                f"no service mounts {source[:64]!r}",
                "Spell the volume or path as it appears under the service's volumes",
            )
    networks = with_ipv6_subnets(services, networks, tree, problems, assembly.warn)
    services, networks = with_ingress_networks(*with_ipv6_networks(services, networks), tree)
    joined = {network for service in services for network in service.networks}
    joined |= {DEFAULT_NETWORK for each in services if each.network_mode == "bridge" and not each.networks}
    special = tuple(networks[key] for key in sorted(joined & networks.keys()) if networks[key] != Network(key))
    spec = Spec(name, services, resilience, special, backup=read_backup(gary, declarations, problems))
    _check_conflicts(spec, tree, problems)
    return spec, in_build_order(builds, services, problems), declarations


def _with_claim_commands(services: Sequence[Service]) -> list[Service]:
    """Take the default replica from the services that claim an address, because they run only as one-off containers."""
    names = {service.address_claim for service in services}
    return [replace(each, replicas=0) if each.name in names and each.replicas == 1 else each for each in services]


def _check_conflicts(spec: Spec, tree: Table, problems: Problems) -> None:
    """Record the conflicts between the spec's settings, each at the position of its Compose key."""
    of_data = list(replication_faults(spec)) or list(divided_data_faults(spec)) or tie_faults(spec)
    for fault in (*network_faults(spec), *of_data, *schedule_faults(spec), *address_faults(spec)):
        node: Node = tree
        place = tree.place
        for key in fault.keys:
            if isinstance(node, Table) and key in node.entries:
                place, node = node.entries[key].place, node.entries[key].value
        problems.add_conflict(place, fault.reason, fault.hint)


def _read_same_everywhere(
    gary: Mapping[str, Entry], directory: Path, volumes: Mapping[str, Mount], problems: Problems
) -> dict[str, Place]:
    """Return the volumes and directories listed in ``x-gary.same_everywhere``, each with its position in the file."""
    if "same_everywhere" not in gary:
        return {}

    def source(node: Node) -> tuple[str, Place]:
        written = text_of(node)
        if not written:
            raise InvalidValue(node.place, "must not be empty")
        if written.startswith((".", "/", "~")):
            return host_path(written, directory, node.place), node.place
        return source_of(volumes[written]) if written in volumes else written, node.place

    return dict(problems.read(lambda node: read_list(node, problems, source), gary["same_everywhere"].value, ()))


def _inactive_services(
    entries: Mapping[str, Entry], active_profiles: set[str], wanted: Collection[str], problems: Problems, warn: Warn
) -> frozenset[str]:
    """Return the services none of whose profiles is active. Warn about each, unless only some are ``wanted``."""
    services = entries["services"].value if "services" in entries else None
    found = set()
    written = services.entries.items() if isinstance(services, Table) else ()
    for name, entry in sorted(written, key=lambda item: item[0] not in wanted):
        profiles = entry.value.entries.get("profiles") if isinstance(entry.value, Table) else None
        if profiles is None or name.startswith("x-"):
            continue
        service_profiles = problems.read(lambda node: read_list(node, problems, text_of), profiles.value, ())
        if name in wanted:
            active_profiles = active_profiles.union(service_profiles)
        if service_profiles and "*" not in active_profiles and not active_profiles.intersection(service_profiles):
            found.add(name)
            options = " or ".join(shell_command("--profile {}", profile) for profile in service_profiles)
            if not wanted:
                warn(problem(entry.place, f"service skipped: enable it with {options}"))
    return frozenset(found)


def _services(
    app: str,
    entries: Mapping[str, Entry],
    left_out: frozenset[str],
    tree: Table,
    context: ServiceContext,
    renamed: Mapping[str, str],
    lookups: Mapping[str, Lookup],
) -> tuple[tuple[Service, ...], list[Build]]:
    if "services" not in entries:
        raise InvalidValue(
            tree.place, "the file defines no services", "Add a services section with at least one service"
        )
    found, builds, mounts = [], [], 0
    written = {name: entry for name, entry in table(entries["services"].value).entries.items() if name not in left_out}
    count = sum(not name.startswith("x-") for name in written)
    if count > SERVICES_MAX:
        raise InvalidValue(entries["services"].place, f"too many services: {count}, the limit is {SERVICES_MAX}")
    context = replace(context, names=replace(context.names, services=written.keys()), services=written)
    for name, entry in written.items():
        if name.startswith("x-"):
            continue
        if not NAME.fullmatch(name):
            reason = f"invalid service name: expected {WRITTEN_NAME_RULE}, not beginning with x-"
            context.problems.add(entry.place, reason, "Rename the service")
        elif name in RESERVED_SERVICES:
            context.problems.add(entry.place, f"invalid service name: {name} is reserved by Gary", "Rename the service")
        written_name = renamed.get(name, name)
        service_context = replace(context, lookup=lookups.get(written_name, context.lookup))
        service = read_service(name, entry, service_context)
        if (mounts := mounts + len(service.mounts)) > MOUNTS_MAX:
            reason = f"too many mounts: with those of this service, the application has more than {MOUNTS_MAX}"
            raise InvalidValue(entry.place, reason, "Mount a directory around several paths, or split the application")
        if build := read_build(service, entry, _default_image(app, name, renamed), service_context):
            builds.append(build)
            service = replace(service, image=build.image)
        found.append(with_original_name_alias(service, written_name))
    if not found:
        hint = "Enable one of their profiles with --profile" if left_out else "Add at least one service"
        raise InvalidValue(entries["services"].place, "no service to deploy", hint)
    _check_ingress(found, written, context.problems)
    found = with_proxies(found, written, context.names.networks, context.declarations, context.problems)
    return with_dependencies(found, written, left_out, context.problems), builds


def _check_ingress(services: Sequence[Service], written: Mapping[str, Entry], problems: Problems) -> None:
    """Report services that publish a port which another service already uses as its cluster-wide ingress port."""
    owners = {(port.host, port.protocol): service.name for service in services for port in service.ingress}
    for service in services:
        for port in (*service.ingress, *service.fixed_ports):
            owner = owners.get((port.host, port.protocol), service.name)
            if owner != service.name:
                reason = (
                    f"port {port.host}/{port.protocol} is already the ingress port of service {owner} on every node"
                )
                problems.add(written[service.name].place, reason, "Publish another port")


def _own_name(node: Node | None, directory: Path, problems: Problems) -> str:
    if node is None:
        return default_name(directory)
    written = problems.read(text_of, node, "unnamed")
    if not NAME.fullmatch(_normalised(written)):
        problems.add(node.place, f"invalid application name {written[:64]!r}: expected {NAME_RULE}")
    return _normalised(written) or written


def _name(flag: str | None, variable: str | None, own: str, top: Place, problems: Problems) -> str:
    if isinstance(variable, FileValue):
        name = _normalised(variable) or variable
        top.redactor.add_use(_NAME_VARIABLE, f"${{{_NAME_VARIABLE}}}", name, {_NAME_VARIABLE: name})
    for key, given in (("--name", flag), (_NAME_VARIABLE, _normalised(variable or "") or variable or None)):
        if given is not None:
            if not NAME.fullmatch(given):
                problems.add(replace(top, key=key), f"invalid application name {given[:64]!r}: expected {NAME_RULE}")
            return given
    if not own:
        reason = "the application has no name, and none can be derived from the directory name"
        problems.add(replace(top, key="name"), reason, "Add name: at the top of the file")
    return own


def _canonical(spec: Spec, tree: Table) -> Spec:
    try:
        return from_json(to_json(spec))
    except SpecError as error:
        # At this point the codec can only find exceeded size limits. The service is the most precise position known.
        place = tree.place
        first, _, rest = error.path.partition(".")
        services = tree.entries.get(first)
        if services is not None and isinstance(services.value, Table):
            entry = services.value.entries.get(rest.partition(".")[0])
            place = entry.place if entry is not None else services.place
        reason = error.reason if error.path else f"the application is too large after expansion: {error.reason}"
        raise ComposeErrors([problem(replace(place, key=error.path), reason)]) from error
