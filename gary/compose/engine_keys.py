"""Parse the service keys that Gary passes unchanged to the container engine, such as ulimits, devices and sysctls."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final

from gary.compose import keys, values
from gary.compose.errors import InvalidValue, Problems
from gary.compose.mounts import table_of
from gary.compose.readers import (
    file_text,
    host_path,
    is_null,
    items,
    one_of,
    one_or_more,
    parsed,
    read_list,
    sorted_pairs,
    table,
    text,
)
from gary.compose.tree import Entry, Node, Table, Text
from gary.spec.limits import BYTES_MAX, COUNT_MAX, NAME
from gary.spec.model import Device, DeviceRequest, Ulimit
from gary.spec.platforms import platform

Entries = Mapping[str, Entry]

_PROFILES: Final = ("unconfined", "builtin")
_CDI_NAME: Final = re.compile(r"[A-Za-z][\w.-]*/[\w.-]+=[\w.:-]+")
"""Matches a Container Device Interface (CDI) device name, such as ``nvidia.com/gpu=all``."""
_PERMISSIONS: Final = re.compile(r"[rwm]{1,3}")


def engine_fields(entries: Entries, deploy: Entries, directory: Path, problems: Problems) -> dict[str, Any]:
    """Parse the keys that are passed on to the container engine into keyword arguments for ``Service``."""
    found: dict[str, Any] = {}
    for key, (field, read) in _READERS.items():
        if key in entries:
            try:
                found[field] = read(entries[key].value, problems)
            except InvalidValue as wrong:
                problems.note(wrong)
    if "logging" in entries:
        logging = table_of(entries["logging"].value, keys.LOGGING, problems)
        if "driver" in logging:
            found["log_driver"] = problems.read(text, logging["driver"].value, "")
        if "options" in logging:
            found["log_options"] = sorted_pairs(logging["options"].value, problems)
    if "labels" in deploy:
        found["service_labels"] = sorted_pairs(deploy["labels"].value, problems)
    if "security_opt" in entries:
        option = partial(_security_option, directory=directory, problems=problems)
        found["security_opt"] = problems.read(
            lambda node: read_list(node, problems, option), entries["security_opt"].value, ()
        )
    for key, check in (("attach", parsed(values.flag)), ("develop", table), ("pull_refresh_after", text)):
        if key in entries and not is_null(entries[key].value):
            problems.read(check, entries[key].value, None)
    _check_sysctls(entries, found, problems)
    return found


def _check_sysctls(entries: Entries, found: Mapping[str, Any], problems: Problems) -> None:
    mode = entries.get("network_mode")
    if mode is None or problems.read(text, mode.value, "") != "host":
        return
    for name, _ in found.get("sysctls", ()):
        if name.startswith("net."):
            reason = (
                f"cannot set sysctl {name[:64]} with network_mode: host, because it would change the host's network"
            )
            problems.add(entries["sysctls"].place, reason, "Set the sysctl on the hosts instead")


def _flag(node: Node, problems: Problems) -> bool:
    return parsed(values.flag)(node)


def _string(node: Node, problems: Problems) -> str:
    return text(node)


def _strings(node: Node, problems: Problems) -> tuple[str, ...]:
    return read_list(node, problems, text)


def _security_option(node: Node, directory: Path, problems: Problems) -> str:
    """Parse one ``security_opt`` item. A seccomp path is replaced by the file's JSON, which is what engines expect."""
    written = text(node)
    if not written.startswith(("seccomp:", "seccomp=")) or (value := written[len("seccomp=") :]) in _PROFILES:
        return written
    path = Path(host_path(value, directory, node.place))
    try:
        profile = json.loads(file_text(path, node.place, problems))
    except (ValueError, RecursionError) as error:
        raise InvalidValue(node.place, f"the seccomp profile {path} is not valid JSON: {error}") from error
    return f"seccomp={json.dumps(profile, separators=(',', ':'))}"


def ulimits(node: Node, problems: Problems) -> tuple[Ulimit, ...]:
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
        raise InvalidValue(node.place, "invalid ulimit: expected exactly the keys soft and hard")
    (soft, _), (hard, _) = (_ulimit_single(entries[key].value) for key in ("soft", "hard"))
    if hard != -1 and not 0 <= soft <= hard:
        raise InvalidValue(node.place, "invalid ulimit: the soft limit is above the hard limit")
    return soft, hard


def _devices(node: Node, problems: Problems) -> tuple[Device, ...]:
    found = (problems.read(_device, item, None) for item in items(node) if not _is_cdi_name(item))
    return tuple({device.target: device for device in found if device}.values())


def _is_cdi_name(device: Node) -> bool:
    return isinstance(device, Text) and _CDI_NAME.fullmatch(device.text) is not None


def _device(node: Node) -> Device:
    if isinstance(node, Table):
        parts = {key: text(entry.value) for key, entry in node.entries.items()}
        if not {"source"} <= parts.keys() <= {"source", "target", "permissions"}:
            raise InvalidValue(
                node.place, "invalid device: expected the key source, and optionally target and permissions"
            )
        device = Device(parts["source"], parts.get("target", parts["source"]), parts.get("permissions", "rwm"))
    else:
        source, *further = text(node).split(":")
        permissions = further.pop() if further and _PERMISSIONS.fullmatch(further[-1]) else "rwm"
        device = Device(source, ":".join(further) or source, permissions)
    for path in (device.source, device.target):
        if not path.startswith("/") or ":" in path:
            raise InvalidValue(
                node.place, f"invalid device path {path[:64]!r}: expected an absolute path such as /dev/fuse"
            )
    if not _PERMISSIONS.fullmatch(device.permissions):
        raise InvalidValue(
            node.place, f"invalid device permissions {device.permissions[:64]!r}: expected a combination of r, w and m"
        )
    return device


def device_requests(entries: Entries, reservations: Entries, problems: Problems) -> tuple[DeviceRequest, ...]:
    """Return the device requests from ``gpus``, CDI names in ``devices``, and
    ``deploy.resources.reservations.devices``.
    """
    devices = one_or_more(entries["devices"].value) if "devices" in entries else ()
    named = tuple(text(device) for device in devices if _is_cdi_name(device))
    found = [DeviceRequest("cdi", ids=named)] if named else []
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
    own = {
        key: entry.value for key, entry in keys.supported_entries(table(node), keys.DEVICE_REQUEST, problems).items()
    }
    ids, capabilities = (_strings(own[key], problems) if key in own else () for key in ("device_ids", "capabilities"))
    if ids and "count" in own:
        raise InvalidValue(node.place, "count cannot be combined with device_ids", "Remove one of the two")
    if not capabilities and not implied:
        raise InvalidValue(node.place, "the device request has no capabilities", "Add capabilities: [gpu]")
    count = 0 if ids else -1
    if "count" in own and text(own["count"]) != "all":
        count = parsed(lambda written: values.integer(written, -1, COUNT_MAX))(own["count"])
    return DeviceRequest(
        driver=text(own["driver"]) if "driver" in own else "",
        count=count,
        ids=ids,
        capabilities=tuple(sorted({*capabilities, *implied})),
        options=sorted_pairs(own["options"], problems) if "options" in own else (),
    )


def _single(parse: Callable[[str], object]) -> Callable[[Node, Problems], object]:
    return lambda node, problems: parsed(parse)(node)


def _namespace(*words: str) -> Callable[[Node, Problems], str]:
    def read(node: Node, problems: Problems) -> str:
        kind, _, name = text(node).partition(":")
        if kind == "service" and NAME.fullmatch(name):
            return text(node)
        if kind == "container":
            reason = f"cannot share a namespace with {text(node)[:64]!r}: that container may run on another node"
            raise InvalidValue(node.place, reason, "Use service:NAME with a service of this file")
        return text(node) and one_of(*words)(node)

    return read


_READERS: Final[Mapping[str, tuple[str, Callable[[Node, Problems], Any]]]] = {
    "ulimits": ("ulimits", ulimits),
    "pull_policy": ("pull_policy", _single(values.pull_policy)),
    "mac_address": ("mac_address", _single(values.mac_address)),
    "sysctls": ("sysctls", sorted_pairs),
    "devices": ("devices", _devices),
    "group_add": ("group_add", _strings),
    "privileged": ("privileged", _flag),
    "tty": ("tty", _flag),
    "stdin_open": ("stdin_open", _flag),
    "runtime": ("engine_runtime", _string),
    "pid": ("pid_mode", _namespace("host")),
    "ipc": ("ipc_mode", _namespace("host", "private", "shareable", "none")),
    "uts": ("uts_mode", _namespace("host")),
    "userns_mode": ("userns_mode", _string),
    "cgroup": ("cgroup_mode", _namespace("host", "private")),
    "device_cgroup_rules": ("device_cgroup_rules", _strings),
    "platform": ("platform", _single(platform)),
}
"""Maps each Compose key that sets a single ``Service`` field to that field and its parser."""
