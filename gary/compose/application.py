"""Compose files from their bytes to a ``Spec``: the whole way, with everything that is wrong told at once."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path, PurePath

from gary.compose import keys, values
from gary.compose.assembly import Assembly
from gary.compose.builds import Build, in_order, read_build
from gary.compose.dependencies import with_dependencies
from gary.compose.errors import ComposeError, ComposeErrors, Place, Problems, Tell, Wrong, problem
from gary.compose.files import Declarations, read_declarations
from gary.compose.interpolation import Lookup
from gary.compose.mounts import read_volumes, short_syntax_paths, table_of
from gary.compose.names import WRITTEN_NAME_RULE, also_called, with_plain_names
from gary.compose.networks import Names, check_together, is_special, read_networks, with_ingress_networks
from gary.compose.readers import host_path, is_null, parsed, table, texts
from gary.compose.readers import text as text_of
from gary.compose.service import Surroundings, read_service
from gary.compose.sources import Source, default_env_files, variables
from gary.compose.syntax_hints import explained
from gary.compose.tree import Entry, Node, Table, entries_under, under
from gary.spec import Service, Spec, SpecError, from_json, to_json
from gary.spec.data import source_of
from gary.spec.limits import (
    NAME,
    NAME_RULE,
    RESERVED_SERVICES,
    RESILIENCE_DEFAULT,
    RESILIENCE_MAX,
    SERVICES_MAX,
)
from gary.spec.model import Mount

Warn = Callable[[ComposeError], None]

_NAME_VARIABLE = "COMPOSE_PROJECT_NAME"
_DECLARING = ("volumes", "networks", "secrets", "configs")


@dataclass(frozen=True, slots=True)
class Application:
    """``own_name``: what its files or their directory call it; the spec may have been given another name.

    ``builds``: in the order in which to make them. ``declarations``: where the values of secrets and configs are; the
    spec has none of them yet. ``with_partition``: the services that say ``x-gary.partition`` themselves.
    ``creatable_paths``: the absolute paths that Compose would create.
    """

    spec: Spec
    own_name: str
    builds: tuple[Build, ...] = ()
    declarations: Declarations = field(default_factory=dict)
    with_partition: frozenset[str] = frozenset()
    creatable_paths: tuple[str, ...] = ()


def load(
    path: Path | None,
    environment: Mapping[str, str] | None = None,
    *,
    text: str | bytes | None = None,
    name: str | None = None,
    env_files: Sequence[Path] = (),
    warn: Warn = lambda warning: None,
) -> Spec:
    """The canonical spec of the Compose file at ``path``.

    ``text``: its contents, if they have been read already (from a pipe, say; ``path`` None then means the working
    directory). ``environment`` (default: the process's) and, where it is silent, ``.env`` beside the file, or else
    ``env_files``, fill in variables. ``name`` overrides the application's name. ``warn`` hears of what is odd and no
    error. Raises ``ComposeErrors`` with all that is wrong.
    """
    outside = os.environ if environment is None else environment
    return read([Source(path, text)], outside.get, name=name, env_files=env_files, warn=warn).spec


def read(
    sources: Sequence[Source],
    environment: Lookup,
    *,
    name: str | None = None,
    env_files: Sequence[Path] = (),
    profiles: Sequence[str] = (),
    warn: Warn = lambda warning: None,
) -> Application:
    """As ``load``, for files of which each is laid over those before it. ``profiles`` go before COMPOSE_PROFILES."""
    directory = next((source.path for source in sources if source.path), Path("-")).absolute().parent
    problems = Problems()
    assembly = Assembly(directory, problems, _once(warn))
    try:
        given = variables(environment, env_files or default_env_files(directory), problems)
        own_name = _own_name(assembly.name(sources, given), directory, problems)
        chosen = _name(name, given(_NAME_VARIABLE), own_name, sources[0], problems)

        def lookup(variable: str) -> str | None:
            return (given(variable) or chosen) if variable == _NAME_VARIABLE else given(variable)

        tree, renamed = with_plain_names(assembly.tree(sources, lookup), problems, assembly.warn)
        asked = profiles or [one.strip() for one in (lookup("COMPOSE_PROFILES") or "").split(",")]
        left_out = _left_out(tree.entries, set(asked), problems, warn)
        spec, builds, declarations = _application(chosen, tree, assembly, lookup, left_out, renamed)
    except Wrong as wrong:
        problems.add(wrong.place, wrong.reason, wrong.hint)
        raise ComposeErrors(explained(problems.errors, assembly.texts)) from wrong
    if problems.errors or problems.conflicts:
        raise ComposeErrors(explained(problems.errors or problems.conflicts, assembly.texts))
    written = entries_under(tree, "services")
    with_partition = frozenset(one for one in written if under(written[one].value, "x-gary", "partition"))
    creatable_paths = short_syntax_paths(written, spec)
    return Application(_canonical(spec, tree), own_name, builds, declarations, with_partition, creatable_paths)


def default_name(directory: Path) -> str:
    """The name that Compose gives to an application in ``directory``; empty if nothing of that can be used."""
    return _normalised(Path(os.path.normpath(directory)).name)[:63]


def _normalised(name: str) -> str:
    return re.sub(r"[^a-z0-9_-]", "", name.lower()).lstrip("_-")


def _once(warn: Warn) -> Tell:
    """Tells each reason where it is first met."""
    told: set[str] = set()

    def warn_once(place: Place, reason: str) -> None:
        if reason not in told:
            told.add(reason)
            warn(problem(place, reason))

    return warn_once


def _application(
    name: str, tree: Table, assembly: Assembly, lookup: Lookup, left_out: frozenset[str], renamed: Mapping[str, str]
) -> tuple[Spec, tuple[Build, ...], Declarations]:
    directory, problems, warn = assembly.directory, assembly.problems, assembly.warn
    entries = keys.honoured(tree, keys.TOP, problems)
    if "version" in entries:
        warn(entries["version"].place, "has no effect; Compose calls it obsolete")
    # Reading ends at one of these that is no mapping, or else each use of its names would be an error, too.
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
    everywhere = _everywhere(gary, directory, volumes, problems)
    names = Names((), networks)
    declarations = read_declarations(entries, directory, assembly.variables, problems)
    around = Surroundings(directory, lookup, volumes, tuple(everywhere), names, problems, warn, {}, declarations)
    services, builds = _services(name, entries, left_out, tree, around, renamed, assembly.lookups)
    used = {source for service in services for source in service.same_everywhere}
    for source, place in everywhere.items():
        if not left_out and not any(PurePath(one).is_relative_to(source) for one in used):
            problems.add_conflict(
                place, f"names {source[:64]!r}, which no service mounts", "Write it as the services do"
            )
    services, networks = with_ingress_networks(services, networks, tree, warn)
    joined = {network for service in services for network in service.networks}
    special = tuple(networks[one] for one in sorted(joined & networks.keys()) if is_special(networks[one]))
    spec = Spec(name, services, resilience, special)
    check_together(spec, tree, problems)
    return spec, in_order(builds, services, problems), declarations


def _everywhere(
    gary: Mapping[str, Entry], directory: Path, volumes: Mapping[str, Mount], problems: Problems
) -> dict[str, Place]:
    """The volumes and directories that every node has alike, and where the file says so."""
    if "same_everywhere" not in gary:
        return {}

    def source(node: Node) -> tuple[str, Place]:
        written = text_of(node)
        if not written:
            raise Wrong(node.place, "is empty")
        if written.startswith((".", "/", "~")):
            return host_path(written, directory, node.place), node.place
        return source_of(volumes[written]) if written in volumes else written, node.place

    return dict(problems.read(lambda node: texts(node, problems, source), gary["same_everywhere"].value, ()))


def _left_out(entries: Mapping[str, Entry], asked: set[str], problems: Problems, warn: Warn) -> frozenset[str]:
    """The services that have profiles, of which none is asked for."""
    services = entries["services"].value if "services" in entries else None
    found = set()
    for name, entry in services.entries.items() if isinstance(services, Table) else ():
        profiles = entry.value.entries.get("profiles") if isinstance(entry.value, Table) else None
        if profiles is None or name.startswith("x-"):
            continue
        own = problems.read(lambda node: texts(node, problems, text_of), profiles.value, ())
        if own and "*" not in asked and not asked.intersection(own):
            found.add(name)
            warn(problem(entry.place, f"is left out: it needs --profile {' or '.join(own)}"))
    return frozenset(found)


def _services(
    app: str,
    entries: Mapping[str, Entry],
    left_out: frozenset[str],
    tree: Table,
    around: Surroundings,
    renamed: Mapping[str, str],
    lookups: Mapping[str, Lookup],
) -> tuple[tuple[Service, ...], list[Build]]:
    if "services" not in entries:
        raise Wrong(tree.place, "has no services", "Add services: with at least one service")
    found, builds = [], []
    written = {name: one for name, one in table(entries["services"].value).entries.items() if name not in left_out}
    count = sum(not name.startswith("x-") for name in written)
    if count > SERVICES_MAX:
        raise Wrong(entries["services"].place, f"has {count} services; at most {SERVICES_MAX} are taken")
    around = replace(around, names=replace(around.names, services=written.keys()), services=written)
    for name, entry in written.items():
        if name.startswith("x-"):
            continue
        if not NAME.fullmatch(name):
            reason = f"is no name that a service can have: it is {WRITTEN_NAME_RULE}, and does not begin like x-"
            around.problems.add(entry.place, reason, "Rename it")
        elif name in RESERVED_SERVICES:
            around.problems.add(entry.place, f"is no name that a service can have: {name} is Gary's own", "Rename it")
        called = renamed.get(name, name)
        own = replace(around, lookup=lookups.get(called, around.lookup))
        service = read_service(name, entry, own)
        if build := read_build(service, entry, f"{app}-{called}", own):
            builds.append(build)
            service = replace(service, image=build.image)
        found.append(also_called(service, called))
    if not found:
        hint = "Name one of their profiles with --profile" if left_out else "Add at least one"
        raise Wrong(entries["services"].place, "has no service", hint)
    _check_ingress(found, written, around.problems)
    return with_dependencies(found, written, left_out, around.problems), builds


def _check_ingress(services: Sequence[Service], written: Mapping[str, Entry], problems: Problems) -> None:
    """Where every node answers for one service, none can answer for another."""
    owners = {(port.host, port.protocol): service.name for service in services for port in service.ingress}
    for service in services:
        for port in (*service.ingress, *service.fixed_ports):
            owner = owners.get((port.host, port.protocol), service.name)
            if owner != service.name:
                reason = f"publishes port {port.host}/{port.protocol}, at which every node answers for {owner}"
                problems.add(written[service.name].place, reason, "Publish another port")


def _own_name(node: Node | None, directory: Path, problems: Problems) -> str:
    if node is None:
        return default_name(directory)
    written = problems.read(text_of, node, "unnamed")
    if not NAME.fullmatch(_normalised(written)):
        problems.add(node.place, f"is {written[:64]!r}; a name is {NAME_RULE}")
    return _normalised(written) or written


def _name(flag: str | None, variable: str | None, own: str, source: Source, problems: Problems) -> str:
    for key, given in (("--name", flag), (_NAME_VARIABLE, _normalised(variable or "") or variable or None)):
        if given is not None:
            if not NAME.fullmatch(given):
                problems.add(Place(source.shown, 0, 0, key), f"is {given[:64]!r}; a name is {NAME_RULE}")
            return given
    if not own:
        reason = "is missing, and the file's directory cannot give one"
        problems.add(Place(source.shown, 0, 0, "name"), reason, "Add name: at the top")
    return own


def _canonical(spec: Spec, tree: Table) -> Spec:
    try:
        return from_json(to_json(spec))
    except SpecError as error:
        # Only limits of size are left for the codec to find; the service is as near as it can tell.
        place = tree.place
        first, _, rest = error.path.partition(".")
        services = tree.entries.get(first)
        if services is not None and isinstance(services.value, Table):
            entry = services.value.entries.get(rest.partition(".")[0])
            place = entry.place if entry is not None else services.place
        reason = error.reason if error.path else f"the application is too large: expanded, it {error.reason}"
        raise ComposeErrors([problem(replace(place, key=error.path), reason)]) from error
