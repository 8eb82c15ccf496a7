"""Keys of a service that an engine honours by itself: they are read, and passed to it as they are."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from gary.compose import keys, values
from gary.compose.errors import Problems, Wrong
from gary.compose.mounts import table_of
from gary.compose.readers import items, one_of, pairs, parsed, table, text, texts
from gary.compose.tree import Entry, Node, Table, Text
from gary.spec.limits import BYTES_MAX, COUNT_MAX
from gary.spec.model import Device, DeviceRequest, Ulimit
from gary.spec.platforms import platform

Entries = Mapping[str, Entry]

_PERMISSIONS: Final = re.compile(r"[rwm]{1,3}")


def engine_fields(entries: Entries, deploy: Entries, problems: Problems) -> dict[str, Any]:
    """Fields of a ``Service``."""
    found: dict[str, Any] = {}
    for key, (field, read) in _READERS.items():
        if key in entries:
            try:
                found[field] = read(entries[key].value, problems)
            except Wrong as wrong:
                problems.add(wrong.place, wrong.reason, wrong.hint)
    if "logging" in entries:
        logging = table_of(entries["logging"].value, keys.LOGGING, problems)
        if "driver" in logging:
            found["log_driver"] = problems.read(text, logging["driver"].value, "")
        if "options" in logging:
            found["log_options"] = _settings(logging["options"].value, problems)
    if "labels" in deploy:
        found["service_labels"] = _settings(deploy["labels"].value, problems)
    if "pull_policy" in entries:
        problems.read(_check_pull, entries["pull_policy"].value, None)
    _check_sysctls(entries, found, problems)
    return found


def _check_pull(node: Node) -> None:
    written = text(node)
    if written not in ("missing", "if_not_present"):
        reason = f"is {written[:64]!r}, but a local image is used first and pulled if it is missing"
        raise Wrong(node.place, reason, "Use a tag or digest of its own")


def _check_sysctls(entries: Entries, found: Mapping[str, Any], problems: Problems) -> None:
    mode = entries.get("network_mode")
    if mode is None or problems.read(text, mode.value, "") != "host":
        return
    for name, _ in found.get("sysctls", ()):
        if name.startswith("net."):
            reason = f"sets {name[:64]}, which belongs to the node with network_mode: host"
            problems.add(entries["sysctls"].place, reason, "Set it on the nodes")


def _settings(node: Node, problems: Problems) -> tuple[tuple[str, str], ...]:
    found = {}
    for name, value, place in pairs(node, problems):
        if not name:
            problems.add(place, "has an entry without a name")
        found[name] = value or ""
    return tuple(sorted(found.items()))


def _flag(node: Node, problems: Problems) -> bool:
    return parsed(values.flag)(node)


def _word(node: Node, problems: Problems) -> str:
    return text(node)


def _words(node: Node, problems: Problems) -> tuple[str, ...]:
    return texts(node, problems, text)


def _security(node: Node, problems: Problems) -> tuple[str, ...]:
    def option(written: str) -> str:
        name, _, value = written.replace("=", ":", 1).partition(":")
        if name == "seccomp" and value not in ("unconfined", "builtin"):
            raise ValueError(f"is {written[:64]!r}; of seccomp profiles only unconfined and builtin are supported")
        return written

    return texts(node, problems, parsed(option))


def _ulimits(node: Node, problems: Problems) -> tuple[Ulimit, ...]:
    found = []
    for name, entry in table(node).entries.items():
        read = _ulimit_pair if isinstance(entry.value, Table) else _ulimit_single
        soft, hard = problems.read(read, entry.value, (0, 0))
        found.append(Ulimit(name, soft, hard))
    return tuple(found)


def _ulimit_single(node: Node) -> tuple[int, int]:
    value = parsed(lambda written: values.integer(written, -1, BYTES_MAX))(node)
    return value, value


def _ulimit_pair(node: Node) -> tuple[int, int]:
    entries = table(node).entries
    if entries.keys() != {"soft", "hard"}:
        raise Wrong(node.place, "must have soft and hard, and nothing else")
    (soft, _), (hard, _) = (_ulimit_single(entries[key].value) for key in ("soft", "hard"))
    if hard != -1 and not 0 <= soft <= hard:
        raise Wrong(node.place, "has a soft limit above the hard one")
    return soft, hard


def _devices(node: Node, problems: Problems) -> tuple[Device, ...]:
    return texts(node, problems, _device)


def _device(node: Node) -> Device:
    if isinstance(node, Table):
        parts = {key: text(entry.value) for key, entry in node.entries.items()}
        if not {"source"} <= parts.keys() <= {"source", "target", "permissions"}:
            raise Wrong(node.place, "must have a source, and may have a target and permissions")
        device = Device(parts["source"], parts.get("target", parts["source"]), parts.get("permissions", "rwm"))
    else:
        source, *further = text(node).split(":")
        permissions = further.pop() if further and _PERMISSIONS.fullmatch(further[-1]) else "rwm"
        device = Device(source, ":".join(further) or source, permissions)
    for path in (device.source, device.target):
        if not path.startswith("/") or ":" in path:
            raise Wrong(node.place, f"has {path[:64]!r} where the path of a device should stand, such as /dev/fuse")
    if not _PERMISSIONS.fullmatch(device.permissions):
        raise Wrong(node.place, f"has the permissions {device.permissions[:64]!r}; they are made of r, w and m")
    return device


def device_requests(entries: Entries, reservations: Entries, problems: Problems) -> tuple[DeviceRequest, ...]:
    """What ``gpus`` and ``deploy.resources.reservations.devices`` ask for."""
    found: list[DeviceRequest] = []
    for entry, implied in ((reservations.get("devices"), ()), (entries.get("gpus"), ("gpu",))):
        if entry is None:
            continue
        if implied and isinstance(entry.value, Text):
            problems.read(one_of("all"), entry.value, "")
            found.append(DeviceRequest(count=-1, capabilities=implied))
        else:
            read = partial(_device_request, implied=implied, problems=problems)
            found += [problems.read(read, item, DeviceRequest()) for item in problems.read(items, entry.value, ())]
    return tuple(found)


def _device_request(node: Node, implied: tuple[str, ...], problems: Problems) -> DeviceRequest:
    own = {key: entry.value for key, entry in keys.honoured(table(node), keys.DEVICE_REQUEST, problems).items()}
    ids, capabilities = (_words(own[key], problems) if key in own else () for key in ("device_ids", "capabilities"))
    if ids and "count" in own:
        raise Wrong(node.place, "has both count and device_ids", "Remove one of the two")
    if not capabilities and not implied:
        raise Wrong(node.place, "has no capabilities", "Add capabilities: [gpu]")
    count = 0 if ids else -1
    if "count" in own and text(own["count"]) != "all":
        count = parsed(lambda written: values.integer(written, -1, COUNT_MAX))(own["count"])
    return DeviceRequest(
        driver=text(own["driver"]) if "driver" in own else "",
        count=count,
        ids=ids,
        capabilities=tuple(sorted({*capabilities, *implied})),
        options=_settings(own["options"], problems) if "options" in own else (),
    )


def _namespace(*words: str) -> Callable[[Node, Problems], str]:
    return lambda node, problems: one_of(*words)(node)


_READERS: Final[Mapping[str, tuple[str, Callable[[Node, Problems], Any]]]] = {
    "ulimits": ("ulimits", _ulimits),
    "security_opt": ("security_opt", _security),
    "sysctls": ("sysctls", _settings),
    "devices": ("devices", _devices),
    "group_add": ("group_add", _words),
    "privileged": ("privileged", _flag),
    "tty": ("tty", _flag),
    "stdin_open": ("stdin_open", _flag),
    "runtime": ("engine_runtime", _word),
    "pid": ("pid_mode", _namespace("host")),
    "ipc": ("ipc_mode", _namespace("host", "private", "shareable", "none")),
    "uts": ("uts_mode", _namespace("host")),
    "userns_mode": ("userns_mode", _word),
    "cgroup": ("cgroup_mode", _namespace("host", "private")),
    "device_cgroup_rules": ("device_cgroup_rules", _words),
    "platform": ("platform", lambda node, problems: parsed(platform)(node)),
}
"""Keys that stand for one field: the field and its reader."""
