"""``volumes`` of a service, short and long syntax, and the top-level ``volumes`` they refer to."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from gary.compose import keys
from gary.compose.errors import Place, Problems, Wrong
from gary.compose.readers import absolute_path, host_path, is_null, named_texts, one_of, parsed, table, text
from gary.compose.tree import Entry, Items, Node, Table, Text, under
from gary.compose.values import file_mode, flag, size_bytes
from gary.spec.data import host_sources, lies_in
from gary.spec.limits import CREATE_HOST_PATH, MOUNT_FLAG, PROPAGATIONS, SELINUX_MODES
from gary.spec.model import Mount, MountType, Spec

_CONSISTENCIES: Final = ("cached", "delegated", "consistent")
"""On Linux all mounts are consistent."""
_BIND_MODES: Final = (*SELINUX_MODES, *PROPAGATIONS)
_MODES: Final = ("ro", "rw", "nocopy", *_BIND_MODES, *_CONSISTENCIES)
_TMPFS_OPTIONS: Final = frozenset({"rw", "noexec", "nosuid", "nodev"})
"""Those that engines give to a tmpfs by themselves."""
_ANONYMOUS: Final = Mount(MountType.VOLUME, "", "")
_VOLUME_NAME: Final = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,127}")


def read_volumes(node: Node, directory: Path, problems: Problems) -> dict[str, Mount]:
    """The volumes that a file declares, by its names for them: each as a mount that has no target yet."""
    found = {}
    for name, entry in table(node).entries.items():
        if name.startswith("x-"):
            continue
        if not _VOLUME_NAME.fullmatch(name):
            problems.add(entry.place, f"{name[:64]!r} is no name of a volume: letters, digits, _, . and -")
        found[name] = _declared(name, table_of(entry.value, keys.VOLUME, problems), directory, problems)
    return found


def table_of(node: Node, scope: str, problems: Problems) -> dict[str, Entry]:
    """What is honoured of a mapping, which may be left empty; nothing of something else, which is noted."""
    if isinstance(node, Table):
        return keys.honoured(node, scope, problems)
    if not is_null(node):
        problems.read(table, node, None)
    return {}


def _declared(name: str, entries: Mapping[str, Entry], directory: Path, problems: Problems) -> Mount:
    own = problems.read(parsed(_volume_name), entries["name"].value, "") if "name" in entries else ""
    if "external" in entries:
        node = entries["external"].value
        if isinstance(node, Table) and node.entries.keys() == {"name"}:  # the old form
            own = problems.read(parsed(_volume_name), node.entries["name"].value, "")
            return replace(_ANONYMOUS, external_name=own)
        if problems.read(parsed(flag), node, False):
            if "driver_opts" in entries:
                reason = "does not go with external: Gary does not make this volume"
                problems.add(entries["driver_opts"].place, reason, "Remove driver_opts: the volume keeps its own")
            return replace(_ANONYMOUS, external_name=own or name)
    driver = problems.read(text, entries["driver"].value, "") if "driver" in entries else ""
    options, labels = (
        named_texts(entries[key].value, problems) if key in entries else () for key in ("driver_opts", "labels")
    )
    if any(label.startswith("gary.") for label, _ in labels):
        problems.add(entries["labels"].place, "has a label that begins with gary., as Gary's own do", "Rename it")
    driver = "" if driver == "local" else driver
    said = dict(options)
    if not driver and "device" in said and {"bind", "rbind"}.intersection(said.get("o", "").split(",")):
        said["device"] = host_path(said["device"], directory, entries["driver_opts"].place)
        options = tuple(said.items())
    return replace(_ANONYMOUS, source=name, external_name=own, driver=driver, options=options, labels=labels)


def _volume_name(name: str) -> str:
    if not _VOLUME_NAME.fullmatch(name):
        raise ValueError(f"is {name[:64]!r}; a volume's name is made of letters, digits, _, . and -")
    return name


def read_mount(node: Node, directory: Path, volumes: Mapping[str, Mount], problems: Problems) -> Mount:
    """One item of ``volumes``. Raises ``Wrong``."""
    if isinstance(node, Table):
        return _long(node, directory, volumes, problems)
    return _short(node, directory, volumes)


def short_syntax_paths(services: Mapping[str, Entry], spec: Spec) -> tuple[str, ...]:
    """The absolute paths that Compose creates if they are missing. ``spec`` was read from ``services``."""
    found: set[str] = set()
    for service in spec.services:
        volumes = under(services[service.name].value, "volumes")
        written = (
            [one.text.split(":") for one in volumes.items if isinstance(one, Text)]
            if isinstance(volumes, Items)
            else []
        )
        targets = {parts[1] for parts in written if parts[1:] and parts[0].startswith(("/", "~"))}
        found |= host_sources(service) & {one.source for one in service.mounts if one.target in targets}
    return tuple(sorted(found))


def _short(node: Node, directory: Path, volumes: Mapping[str, Mount]) -> Mount:
    written, place = text(node), node.place
    parts = written.split(":")
    if len(parts) > 3:
        raise Wrong(place, f"is {written[:64]!r}; it must be [SOURCE:]TARGET[:ro|rw]")
    if len(parts) == 1:
        parts = ["", written]
    source, target, *modes = parts
    if not target.startswith("/"):
        raise Wrong(place, f"has the target {target[:64]!r}; it must be an absolute path")
    modes = [mode for mode in "".join(modes).split(",") if mode]
    for mode in modes:
        if mode not in _MODES:
            raise Wrong(place, f"has the mode {mode[:64]!r}; it must be one of {', '.join(_MODES)}")
    if source.startswith((".", "/", "~")):
        flags = tuple(sorted(set(modes).intersection(_BIND_MODES)))
        return replace(_bind(source, target, directory, node), read_only="ro" in modes, flags=flags)
    if written.startswith(":"):
        raise Wrong(place, "has no source before the colon")
    flags = ("nocopy",) if "nocopy" in modes else ()  # Engines label their volumes for SELinux by themselves.
    return replace(_volume(source, volumes, place), target=target, read_only="ro" in modes, flags=flags)


def read_tmpfs(node: Node) -> Mount:
    """One item of ``tmpfs``: ``TARGET[:OPTION,…]``. Raises ``Wrong``."""
    target, _, options = text(node).partition(":")
    assert isinstance(node, Text)
    if not target.startswith("/"):
        raise Wrong(node.place, f"has the target {target[:64]!r}; it must be an absolute path")
    size, read_only, flags = 0, False, []
    for option in options.split(",") if options else ():
        name, _, value = option.partition("=")
        if name == "size" and not value.endswith("%"):
            size = parsed(size_bytes)(replace(node, text=value))
        elif option == "ro":
            read_only = True
        elif MOUNT_FLAG.fullmatch(option):
            flags.append(option)
        else:
            raise Wrong(node.place, f"has the option {option[:64]!r}; it must be NAME or NAME=VALUE, such as mode=1777")
    said = () if _TMPFS_OPTIONS.issuperset(flags) else tuple(flags)
    return Mount(MountType.TMPFS, "", target, read_only, size_bytes=size, flags=said)


def _long(node: Table, directory: Path, volumes: Mapping[str, Mount], problems: Problems) -> Mount:
    entries = keys.honoured(node, keys.MOUNT, problems)
    for key in ("type", "target"):
        if key not in entries:
            raise Wrong(node.place, f"has no {key}")
    type_ = MountType(one_of(*MountType)(entries["type"].value))
    target = absolute_path(entries["target"].value)
    read_only = parsed(flag)(entries["read_only"].value) if "read_only" in entries else False
    if "consistency" in entries:
        problems.read(one_of(*_CONSISTENCIES), entries["consistency"].value, "")
    for other in MountType:
        if other in entries and other is not type_:
            problems.add(entries[other].place, f"does not go with type {type_}")
    own = table_of(entries[type_].value, f"{keys.MOUNT}.{type_}", problems) if type_ in entries else {}
    options = {key: entry.value for key, entry in own.items()}
    source = text(entries["source"].value) if "source" in entries else ""
    if type_ is MountType.TMPFS:
        if source:
            raise Wrong(entries["source"].place, "does not go with type tmpfs")
        size = parsed(size_bytes)(options["size"]) if "size" in options else 0
        mode = (f"mode={parsed(file_mode)(options['mode']):o}",) if "mode" in options else ()
        return Mount(type_, "", target, read_only, size_bytes=size, flags=mode)
    if type_ is MountType.VOLUME:
        volume = _volume(source, volumes, entries.get("source", entries["target"]).place)
        return _with_options(replace(volume, target=target, read_only=read_only), options, problems)
    if not source:
        raise Wrong(node.place, "has no source, which type bind needs")
    bind = _bind(source, target, directory, entries["source"].value)
    if not read_only and CREATE_HOST_PATH in options and not parsed(flag)(options[CREATE_HOST_PATH]):
        bind = bind.of_the_host()  # To seed it would be to make it.
    return replace(bind, read_only=read_only, flags=_bind_flags(options))


def _bind(source: str, target: str, directory: Path, node: Node) -> Mount:
    path = host_path(source, directory, node.place)
    is_here = isinstance(node, Text) and node.is_from_pwd and lies_in(path, os.path.normpath(directory))
    beside = os.path.relpath(path, directory) if is_here or not source.startswith(("/", "~")) else ""
    return Mount(MountType.BIND, path, target, beside=beside)


def _with_options(volume: Mount, options: Mapping[str, Node], problems: Problems) -> Mount:
    labels = named_texts(options["labels"], problems) if "labels" in options else ()
    return replace(
        volume,
        flags=("nocopy",) if "nocopy" in options and parsed(flag)(options["nocopy"]) else (),
        subpath=text(options["subpath"]) if "subpath" in options else "",
        labels=tuple(sorted(dict(labels + volume.labels).items())),
    )


def _bind_flags(options: Mapping[str, Node]) -> tuple[str, ...]:
    flags = [one_of(*SELINUX_MODES)(options["selinux"])] if "selinux" in options else []
    if CREATE_HOST_PATH in options and parsed(flag)(options[CREATE_HOST_PATH]):
        flags.append(CREATE_HOST_PATH)
    if "recursive" in options and text(node := options["recursive"]) != "enabled":
        if flags:
            raise Wrong(node.place, "does not go with selinux or create_host_path", "Prepare the path on the nodes")
        flags.append(f"recursive={one_of('enabled', 'disabled', 'writable', 'readonly')(node)}")
    if "propagation" in options:
        flags.append(one_of(*PROPAGATIONS)(options["propagation"]))
    return tuple(sorted(flags))


def _volume(source: str, volumes: Mapping[str, Mount], place: Place) -> Mount:
    if source and source not in volumes:
        hint = f"Add {source[:64]!r} under volumes at the top of the file, or begin a path with ./ or /"
        raise Wrong(place, f"refers to the volume {source[:64]!r}, which the file does not declare", hint)
    return volumes.get(source, _ANONYMOUS)
