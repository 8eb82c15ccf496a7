"""Rewrite each ``pre_start`` hook as a job that its service waits for. The spec then needs no key for hooks."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import replace
from typing import Final

from gary.compose import keys, values
from gary.compose.errors import InvalidValue, Place, Problems, WarnAt
from gary.compose.merge import cleared, merged_tables
from gary.compose.readers import is_null, parsed, read_list, table
from gary.compose.tree import Entry, Items, Node, Table, Text, entries_under, extent, under, with_value
from gary.spec.hooks import hook_name, owner_of

_VERSION_DEPENDENT: Final = ("user", "working_dir", "entrypoint")
"""A hook inherits these from its service since Compose 5.8. Before that, it had those of its image."""
_IDENTITY: Final = ("labels", "label_file", "hostname", "domainname", "mac_address")
"""A hook that had these would get the service's traffic, or clash with its old container."""
_OF_IMAGE: Final = ("image", "platform", "pull_policy", "pull_refresh_after")
_OF_SERVICE: Final = (
    *sorted(keys.CONTAINER.difference(_VERSION_DEPENDENT, _IDENTITY, _OF_IMAGE, ("command", "tmpfs"))),
    "depends_on",
)
_OF_DATA: Final = (
    "runtime",
    "replicate",
    "partition",
    "group",
    "include_data",
    "exclude_data",
    "colocate",
    "check_ranges",
)
"""The keys of ``x-gary`` on which services that share their data must agree."""


def with_pre_start_jobs(
    tree: Table, left_out: Collection[str], default_image: Callable[[str], str], problems: Problems, warn: WarnAt
) -> tuple[Table, dict[str, str]]:
    """Return ``tree`` with a service for each hook, and a map from each new service to the one that has the hook.

    ``default_image(service)`` names the image of a service that has ``build`` but no ``image``.
    """
    written = under(tree, "services")
    if not isinstance(written, Table):
        return tree, {}
    services, owners = dict(written.entries), {}
    for name, entry in written.entries.items():
        if owner_of(name) in written.entries and name not in left_out and not name.startswith("x-"):
            reason = f"this name is reserved for a pre_start hook of {owner_of(name)}"
            raise InvalidValue(entry.place, reason, "Rename the service, or write it as such a hook")
        service, listed = entry.value, under(entry.value, "pre_start")
        if listed is None or is_null(listed) or name in left_out or name.startswith("x-"):
            continue
        assert isinstance(service, Table)
        previous = ""
        for number, hook in enumerate(problems.read(lambda node: read_list(node, problems, table), listed, ()), 1):
            if (job_name := hook_name(name, number)) in services:
                raise InvalidValue(hook.place, f"this hook becomes the job {job_name}", "Rename the other service")
            job = _after(previous, _job(service, hook, default_image(name), problems, warn))
            size, characters = extent(job)
            problems.count(hook.place, values=size, characters=characters)
            services[job_name], owners[job_name], previous = Entry(hook.place, job), name, job_name
        services[name] = replace(entry, value=_after(previous, service))
        if previous and any(map(_is_anonymous, _volumes(service))):
            reason = f"the hooks of {name} would not see its anonymous volumes, as they do in Compose"
            problems.add(listed.place, reason, "Give those volumes a name, or use a separate service as the job")
    return with_value(tree, "services", replace(written, entries=services)), owners


def _after(job_name: str, service: Table) -> Table:
    place = service.place
    # As in Compose, a changed hook also replaces what comes after it.
    condition = _table(
        place, {"condition": Text(place, "service_completed_successfully"), "restart": Text(place, "true")}
    )
    waiting = _table(place, {"depends_on": _table(place, {job_name: condition})})
    return merged_tables(service, waiting, keys.SERVICE) if job_name else service


def _job(service: Table, hook: Table, built_image: str, problems: Problems, warn: WarnAt) -> Table:
    """Merge the hook's keys over those that it inherits from the service."""
    own, place = keys.supported_entries(hook, keys.PRE_START, problems), hook.place
    if (each := own.pop("per_replica", None)) and problems.read(parsed(values.flag), each.value, False):
        reason = "per_replica is not supported: Gary runs a hook once for all replicas"
        problems.add(each.place, reason, "Remove it, or run the command in the service's entrypoint")
    for key in _VERSION_DEPENDENT:
        if key in service.entries and key not in own and key not in hook.clears:
            reason = f"Compose 5.8 gives a hook the {key} of its service, but 5.5 that of its image"
            problems.add(place, reason, f"Set {key} in the hook; for the image's, write '{key}: !reset null'")
    inherited = _only(service, _OF_SERVICE) | {"x-gary": _table(place, _only(under(service, "x-gary"), _OF_DATA))}
    inherited["volumes"] = Items(place, tuple(each for each in _volumes(service) if not _is_anonymous(each)))
    if "image" not in own:
        inherited |= {"image": Text(place, built_image)} if "build" in service.entries else {}
        inherited |= _only(service, _OF_IMAGE)
    if (networks := under(service, "networks")) is not None:  # Aliases and a fixed address belong to the service.
        is_long = isinstance(networks, Table)
        names = (Text(each.place, name) for name, each in entries_under(service, "networks").items())
        inherited["networks"] = Items(networks.place, tuple(names)) if is_long else networks
    deploy = {"placement": _table(place, _only(under(service, "deploy", "placement"), ["constraints"]))}
    mode = under(service, "deploy", "mode")
    is_global = isinstance(mode, Text) and mode.text.startswith("global")
    inherited["deploy"] = _table(place, {**deploy, "mode": Text(place, "global")} if is_global else deploy)
    base = cleared(_table(place, inherited), hook, warn, keys.SERVICE)
    return merged_tables(base, Table(place, own), keys.SERVICE)


def _volumes(service: Table) -> tuple[Node, ...]:
    node = under(service, "volumes")
    return node.items if isinstance(node, Items) else ()


def _is_anonymous(mount: Node) -> bool:
    if isinstance(mount, Text):
        return ":" not in mount.text
    kind = under(mount, "type")
    return isinstance(kind, Text) and kind.text == "volume" and under(mount, "source") is None


def _only(node: Node | None, wanted: Iterable[str]) -> dict[str, Node]:
    entries = node.entries if isinstance(node, Table) else {}
    return {key: entries[key].value for key in wanted if key in entries}


def _table(place: Place, nodes: Mapping[str, Node]) -> Table:
    return Table(place, {key: Entry(node.place, node) for key, node in nodes.items()})
