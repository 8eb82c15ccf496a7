"""Parse a service's ``volumes`` (short and long syntax) and ``tmpfs``, and the top-level ``volumes`` section."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from gary.compose import keys
from gary.compose.errors import InvalidValue, Place, Problems
from gary.compose.readers import absolute_path, host_path, is_null, one_of, parsed, sorted_pairs, table, text
from gary.compose.tree import Entry, Items, Node, Table, Text, under
from gary.compose.values import file_mode, flag, size_bytes
from gary.spec.host_data import is_within
from gary.spec.limits import CREATE_HOST_PATH, MOUNT_FLAG, PROPAGATIONS, SELINUX_MODES
from gary.spec.model import Mount, MountType, Spec

_CONSISTENCIES: Final = ("cached", "delegated", "consistent")
"""These modes are accepted and ignored, because all mounts are consistent on Linux."""
_BIND_MODES: Final = (*SELINUX_MODES, *PROPAGATIONS)
_MODES: Final = ("ro", "rw", "nocopy", *_BIND_MODES, *_CONSISTENCIES)
_TMPFS_OPTIONS: Final = frozenset({"rw", "noexec", "nosuid", "nodev"})
"""The tmpfs options that engines set by default."""
_ANONYMOUS: Final = Mount(MountType.VOLUME, "", "")
_VOLUME_NAME: Final = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,127}")


def read_volumes(node: Node, directory: Path, problems: Problems) -> dict[str, Mount]:
    """Parse the top-level ``volumes`` section. Return each volume by name, as a mount without a target."""
    found = {}
    for name, entry in table(node).entries.items():
        if name.startswith("x-"):
            continue
        if not _VOLUME_NAME.fullmatch(name):
            problems.add(entry.place, f"invalid volume name {name[:64]!r}: expected letters, digits, _, . and -")
        found[name] = _declared(name, table_of(entry.value, keys.VOLUME, problems), directory, problems)
    return found


def table_of(node: Node, scope: str, problems: Problems) -> dict[str, Entry]:
    """Return the supported entries of a YAML mapping. Null counts as empty; any other type is recorded as an error."""
    if isinstance(node, Table):
        return keys.supported_entries(node, scope, problems)
    if not is_null(node):
        problems.read(table, node, None)
    return {}


def _declared(name: str, entries: Mapping[str, Entry], directory: Path, problems: Problems) -> Mount:
    engine_name = problems.read(parsed(_volume_name), entries["name"].value, "") if "name" in entries else ""
    if "external" in entries:
        node = entries["external"].value
        if isinstance(node, Table) and node.entries.keys() == {"name"}:  # The legacy syntax, external: {name: NAME}.
            engine_name = problems.read(parsed(_volume_name), node.entries["name"].value, "")
            return replace(_ANONYMOUS, external_name=engine_name)
        if problems.read(parsed(flag), node, False):
            if "driver_opts" in entries:
                reason = "cannot be combined with external, because Gary does not create external volumes"
                problems.add(
                    entries["driver_opts"].place, reason, "Remove driver_opts; the existing volume keeps its options"
                )
            return replace(_ANONYMOUS, external_name=engine_name or name)
    driver = problems.read(text, entries["driver"].value, "") if "driver" in entries else ""
    options, labels = (
        sorted_pairs(entries[key].value, problems) if key in entries else () for key in ("driver_opts", "labels")
    )
    if any(label.startswith("gary.") for label, _ in labels):
        problems.add(entries["labels"].place, "labels that begin with gary. are reserved", "Rename the label")
    driver = "" if driver == "local" else driver
    driver_options = dict(options)
    if (
        not driver
        and "device" in driver_options
        and {"bind", "rbind"}.intersection(driver_options.get("o", "").split(","))
    ):
        driver_options["device"] = host_path(driver_options["device"], directory, entries["driver_opts"].place)
        options = tuple(driver_options.items())
    return replace(_ANONYMOUS, source=name, external_name=engine_name, driver=driver, options=options, labels=labels)


def _volume_name(name: str) -> str:
    if not _VOLUME_NAME.fullmatch(name):
        raise ValueError(f"invalid volume name {name[:64]!r}: expected letters, digits, _, . and -")
    return name


def read_mount(node: Node, directory: Path, volumes: Mapping[str, Mount], problems: Problems) -> Mount:
    """Parse one item of a service's ``volumes`` list, in short or long syntax. Raises ``InvalidValue``."""
    if isinstance(node, Table):
        return _long(node, directory, volumes, problems)
    return _short(node, directory, volumes)


def short_syntax_paths(services: Mapping[str, Entry], spec: Spec) -> tuple[str, ...]:
    """Return the bind mount sources written in short syntax, which Compose creates if they are missing.

    Writable relative ones are left out, because Gary always creates those. ``spec`` must have been parsed from
    ``services``.
    """
    found: set[str] = set()
    for service in spec.services:
        volumes = under(services[service.name].value, "volumes")
        written = (
            [mount.text.split(":") for mount in volumes.items if isinstance(mount, Text)]
            if isinstance(volumes, Items)
            else []
        )
        targets = {parts[1] for parts in written if parts[1:] and parts[0].startswith(("/", "~", "."))}
        binds = (mount for mount in service.mounts if mount.type is MountType.BIND and mount.target in targets)
        found.update(mount.source for mount in binds if mount.read_only or not mount.beside)
    return tuple(sorted(found))


def _short(node: Node, directory: Path, volumes: Mapping[str, Mount]) -> Mount:
    written, place = text(node), node.place
    parts = written.split(":")
    if len(parts) > 3:
        raise InvalidValue(place, f"invalid mount {written[:64]!r}: expected [SOURCE:]TARGET[:ro|rw]")
    if len(parts) == 1:
        parts = ["", written]
    source, target, *modes = parts
    if not target.startswith("/"):
        raise InvalidValue(place, f"invalid mount target {target[:64]!r}: expected an absolute path")
    modes = [mode for mode in "".join(modes).split(",") if mode]
    for mode in modes:
        if mode not in _MODES:
            raise InvalidValue(place, f"invalid mount mode {mode[:64]!r}: expected one of {', '.join(_MODES)}")
    if source.startswith((".", "/", "~")):
        flags = tuple(sorted(set(modes).intersection(_BIND_MODES)))
        return replace(_bind(source, target, directory, node), read_only="ro" in modes, flags=flags)
    if written.startswith(":"):
        raise InvalidValue(place, "invalid mount: the source before the colon is empty")
    flags = ("nocopy",) if "nocopy" in modes else ()  # Engines set the SELinux labels of volumes themselves.
    return replace(_volume(source, volumes, place), target=target, read_only="ro" in modes, flags=flags)


def read_tmpfs(node: Node) -> Mount:
    """Parse one item of a service's ``tmpfs`` list: ``TARGET[:OPTION,…]``. Raises ``InvalidValue``."""
    target, _, options = text(node).partition(":")
    assert isinstance(node, Text)
    if not target.startswith("/"):
        raise InvalidValue(node.place, f"invalid tmpfs target {target[:64]!r}: expected an absolute path")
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
            raise InvalidValue(
                node.place, f"invalid tmpfs option {option[:64]!r}: expected NAME or NAME=VALUE, such as mode=1777"
            )
    custom_flags = () if _TMPFS_OPTIONS.issuperset(flags) else tuple(flags)
    return Mount(MountType.TMPFS, "", target, read_only, size_bytes=size, flags=custom_flags)


def _long(node: Table, directory: Path, volumes: Mapping[str, Mount], problems: Problems) -> Mount:
    entries = keys.supported_entries(node, keys.MOUNT, problems)
    for key in ("type", "target"):
        if key not in entries:
            raise InvalidValue(node.place, f"missing required key {key}")
    type_ = MountType(one_of(*MountType)(entries["type"].value))
    target = absolute_path(entries["target"].value)
    read_only = parsed(flag)(entries["read_only"].value) if "read_only" in entries else False
    if "consistency" in entries:
        problems.read(one_of(*_CONSISTENCIES), entries["consistency"].value, "")
    for other in MountType:
        if other in entries and other is not type_:
            problems.add(entries[other].place, f"cannot be used in a mount of type {type_}")
    own = table_of(entries[type_].value, f"{keys.MOUNT}.{type_}", problems) if type_ in entries else {}
    options = {key: entry.value for key, entry in own.items()}
    source = text(entries["source"].value) if "source" in entries else ""
    if type_ is MountType.TMPFS:
        if source:
            raise InvalidValue(entries["source"].place, "a mount of type tmpfs cannot have a source")
        size = parsed(size_bytes)(options["size"]) if "size" in options else 0
        mode = (f"mode={parsed(file_mode)(options['mode']):o}",) if "mode" in options else ()
        return Mount(type_, "", target, read_only, size_bytes=size, flags=mode)
    if type_ is MountType.VOLUME:
        volume = _volume(source, volumes, entries.get("source", entries["target"]).place)
        return _with_options(replace(volume, target=target, read_only=read_only), options, problems)
    if not source:
        raise InvalidValue(node.place, "a mount of type bind needs a source")
    bind = _bind(source, target, directory, entries["source"].value)
    if not read_only and CREATE_HOST_PATH in options and not parsed(flag)(options[CREATE_HOST_PATH]):
        bind = bind.of_the_host()  # Uploading initial contents would create the path, which the file forbids.
    return replace(bind, read_only=read_only, flags=_bind_flags(options))


def _bind(source: str, target: str, directory: Path, node: Node) -> Mount:
    path = host_path(source, directory, node.place)
    is_here = isinstance(node, Text) and node.is_from_pwd and is_within(path, os.path.normpath(directory))
    beside = os.path.relpath(path, directory) if is_here or not source.startswith(("/", "~")) else ""
    return Mount(MountType.BIND, path, target, beside=beside)


def _with_options(volume: Mount, options: Mapping[str, Node], problems: Problems) -> Mount:
    labels = sorted_pairs(options["labels"], problems) if "labels" in options else ()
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
            raise InvalidValue(
                node.place,
                "recursive cannot be combined with selinux or create_host_path",
                "Create and label the path on the hosts instead",
            )
        flags.append(f"recursive={one_of('enabled', 'disabled', 'writable', 'readonly')(node)}")
    if "propagation" in options:
        flags.append(one_of(*PROPAGATIONS)(options["propagation"]))
    return tuple(sorted(flags))


def _volume(source: str, volumes: Mapping[str, Mount], place: Place) -> Mount:
    if source and source not in volumes:
        hint = f"Declare {source[:64]!r} in the top-level volumes section, or begin a host path with ./ or /"
        raise InvalidValue(place, f"refers to undeclared volume {source[:64]!r}", hint)
    return volumes.get(source, _ANONYMOUS)
