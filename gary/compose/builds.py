"""Parse the ``build`` section of a service. Builds are not part of the spec, and no build files are opened here."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from graphlib import CycleError, TopologicalSorter
from typing import Final, TypeVar

from gary.compose import keys, values
from gary.compose.engine_keys import ulimits
from gary.compose.errors import InvalidValue, Place, Problems
from gary.compose.networks import extra_hosts
from gary.compose.readers import host_path, is_null, pairs, parsed, read_list, sorted_pairs, table, text
from gary.compose.secrets_and_configs import Declared, reference
from gary.compose.service import ServiceContext
from gary.compose.tree import Entry, Items, Node, Table, Text, under
from gary.model.identity import normalized_name
from gary.spec import FileKind, RuntimeName, Service
from gary.spec.platforms import platform

SERVICE_CONTEXT_PREFIX: Final = "service:"
"""The prefix of an additional build context that refers to another service's image."""

_NON_LOCAL_CONTEXT: Final = re.compile(r"[a-z][a-z-]*://|git@|github\.com/|service:")

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Option:
    """A command-line ``flag`` for the image builder, and the Compose ``key`` that sets it.

    ``value`` is None for a flag without an argument.
    """

    key: str
    flag: str
    value: str | None = None


@dataclass(frozen=True, slots=True)
class Build:
    """The instructions for building one service's image.

    - ``context`` and the values in ``contexts``: an absolute path or a URL.
    - ``inline``: the contents of ``dockerfile_inline``.
    - ``is_named``: the Compose file sets ``image``, so a registry may have the image.
    - ``is_forced``: the service sets ``pull_policy: build``.
    - ``secrets``: the build secrets, each with its id in the Dockerfile.
    """

    service: str
    image: str
    place: Place
    context: str
    dockerfile: str = ""
    inline: str = ""
    contexts: tuple[tuple[str, str], ...] = ()
    platforms: tuple[str, ...] = ()
    options: tuple[Option, ...] = ()
    is_named: bool = False
    is_forced: bool = False
    secrets: tuple[tuple[str, Declared], ...] = ()

    @property
    def bases(self) -> list[str]:
        """Return the services whose images this build uses as additional contexts."""
        return [
            source.removeprefix(SERVICE_CONTEXT_PREFIX)
            for _, source in self.contexts
            if source.startswith(SERVICE_CONTEXT_PREFIX)
        ]


def read_build(service: Service, entry: Entry, default_image: str, service_context: ServiceContext) -> Build | None:
    """Parse the ``build`` section of the service at ``entry``. Return None if it has none."""
    node, policy, problems = under(entry.value, "build"), under(entry.value, "pull_policy"), service_context.problems
    if node is None:
        return None
    assert isinstance(entry.value, Table)
    place = entry.value.entries["build"].place
    if service.runtime is RuntimeName.PROCESS:
        problems.add(
            place, "cannot be combined with x-gary.runtime: process, because a process has no image", "Remove build"
        )
    entries = {"context": Entry(place, node)}
    if not isinstance(node, Text):
        entries = keys.supported_entries(problems.read(table, node, Table(place, {})), keys.BUILD, problems)

    def read(key: str, reader: Callable[[Node], T], default: T) -> T:
        return problems.read(reader, entries[key].value, default) if key in entries else default

    no_values: Sequence[str | None] = ()
    here = host_path(".", service_context.directory, place)
    build = Build(
        service.name,
        service.image or _default_image(default_image, place, problems),
        place,
        context=read("context", lambda value: _context(text(value), value.place, service_context), here),
        dockerfile=read("dockerfile", text, ""),
        inline=read("dockerfile_inline", text, ""),
        contexts=read("additional_contexts", lambda value: _contexts(value, service_context), ()),
        platforms=read("platforms", lambda value: read_list(value, problems, parsed(platform)), ()),
        options=tuple(
            Option(key, flag, value)
            for key, (flag, reader) in _options(service_context).items()
            for value in read(key, reader, no_values)
        ),
        is_named=bool(service.image),
        is_forced=isinstance(policy, Text) and policy.text == "build",
        secrets=read(
            "secrets", lambda value: read_list(value, problems, lambda item: _secret(item, service_context)), ()
        ),
    )
    if build.dockerfile and build.inline:
        problems.add(
            entries["dockerfile_inline"].place,
            "dockerfile_inline cannot be combined with dockerfile",
            "Remove one of the two",
        )
    if service.platform and build.platforms and service.platform not in build.platforms:
        problems.add_conflict(
            entries["platforms"].place,
            f"build.platforms does not include the service's platform {service.platform}",
            "Add that platform",
        )
    return replace(build, platforms=(service.platform,)) if service.platform else build


def in_build_order(builds: Sequence[Build], services: Sequence[Service], problems: Problems) -> tuple[Build, ...]:
    """Sort the builds so that each image is built after the images that it uses as contexts.

    Where possible, a build also follows those of its ``depends_on`` services, because its ``FROM`` may name them.
    """
    by_service = {build.service: build for build in builds}
    for build in builds:
        for base in set(build.bases) - by_service.keys():
            reason = f"the build context service:{base[:64]} does not refer to a service with a build section"
            problems.add_conflict(
                build.place, reason, "Name a service that has a build section, or use docker-image://IMAGE"
            )
    needed = {build.service: build.bases for build in builds}
    preferred = {
        service.name: [*needed.get(service.name, ()), *(on.service for on in service.depends_on)]
        for service in services
    }
    for graph in (preferred, needed):
        try:
            return tuple(by_service[name] for name in TopologicalSorter(graph).static_order() if name in by_service)
        except CycleError as error:
            cycle = error.args[1]
    problems.add(by_service[cycle[0]].place, f"circular build contexts: {' -> '.join(cycle)}", "Remove one of them")
    return ()


def _default_image(name: str, place: Place, problems: Problems) -> str:
    try:
        values.image(name)
    except ValueError:
        problems.add_conflict(
            place, f"the default image name {name!r} is not a valid image reference", "Set image explicitly"
        )
    return name


def _secret(node: Node, service_context: ServiceContext) -> tuple[str, Declared]:
    name, target = reference(FileKind.SECRET, service_context.declarations, service_context.problems, node)
    declared = service_context.declarations[FileKind.SECRET, name]
    if declared.external:
        raise InvalidValue(
            node.place, "external secrets cannot be used in a build", "Declare the secret with file or environment"
        )
    if any(under(node, key) for key in ("uid", "gid", "mode")):
        service_context.warn(
            node.place, "uid, gid and mode are ignored for build secrets; set them in RUN --mount=type=secret"
        )
    return target, declared


def _context(written: str, place: Place, service_context: ServiceContext) -> str:
    if written.startswith(SERVICE_CONTEXT_PREFIX):
        return SERVICE_CONTEXT_PREFIX + normalized_name(written.removeprefix(SERVICE_CONTEXT_PREFIX))
    return written if _NON_LOCAL_CONTEXT.match(written) else host_path(written, service_context.directory, place)


def _contexts(node: Node, service_context: ServiceContext) -> tuple[tuple[str, str], ...]:
    found = {}
    for name, source, place in pairs(node, service_context.problems):
        if name and source:
            found[name] = _context(source, place, service_context)
        else:
            service_context.problems.add_conflict(place, "invalid additional context: expected NAME=CONTEXT")
    return tuple(found.items())


def _options(service_context: ServiceContext) -> Mapping[str, tuple[str, Callable[[Node], Sequence[str | None]]]]:
    """Return the build keys that are only passed on to the image builder, each with its flag and its value parser."""
    problems = service_context.problems

    def single(node: Node) -> list[str]:
        return [text(node)] if text(node) else []

    def each(node: Node) -> Sequence[str]:
        return read_list(node, problems, text)

    def switch(value: str | None) -> Callable[[Node], list[str | None]]:
        return lambda node: [value] if parsed(values.flag)(node) else []

    def arguments(node: Node) -> list[str]:
        written = () if is_null(node) else pairs(node, problems)
        found = {name: service_context.lookup(name) if value is None else value for name, value, _ in written}
        problems.count(node.place, characters=sum(len(value or "") for value in found.values()))
        return [f"{name}={value}" for name, value in found.items() if value is not None]

    def ssh(node: Node) -> list[str]:
        written = pairs(Items(node.place, (node,)) if isinstance(node, Text) else node, problems)
        return [
            f"{name}={host_path(path, service_context.directory, at)}" if path else name for name, path, at in written
        ]

    return {
        "args": ("--build-arg", arguments),
        "cache_from": ("--cache-from", each),
        "cache_to": ("--cache-to", each),
        "entitlements": ("--allow", each),
        "extra_hosts": ("--add-host", lambda node: extra_hosts(node, problems)),
        "labels": ("--label", lambda node: ["=".join(pair) for pair in sorted_pairs(node, problems)]),
        "network": ("--network", single),
        "no_cache": ("--no-cache", switch(None)),
        "no_cache_filter": ("--no-cache-filter", lambda node: single(node) if isinstance(node, Text) else each(node)),
        "privileged": ("--allow", switch("security.insecure")),
        "provenance": ("--provenance", single),
        "pull": ("--pull", switch(None)),
        "sbom": ("--sbom", single),
        "shm_size": ("--shm-size", lambda node: [str(parsed(values.shm_size_bytes)(node))]),
        "ssh": ("--ssh", ssh),
        "tags": ("--tag", lambda node: read_list(node, problems, parsed(values.image))),
        "target": ("--target", single),
        "ulimits": (
            "--ulimit",
            lambda node: [f"{limit.name}={limit.soft}:{limit.hard}" for limit in ulimits(node, problems)],
        ),
    }
