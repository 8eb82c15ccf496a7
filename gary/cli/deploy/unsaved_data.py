"""Warn about common programs whose defaults keep data only in memory, where no snapshot or reboot preserves it.

A warning needs certainty. There is none if the settings cannot be read here, or if the user has chosen otherwise.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Final

from gary.compose import Application
from gary.spec import Mount, MountType, Service
from gary.spec.files import shown_path
from gary.spec.host_data import is_within
from gary.spec.replication_defaults import replicates_by_default
from gary.transfer.images.image_identity import source_of

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import DeployReply

_CONFIG_BYTES_MAX: Final = 1 << 20
_MOSQUITTO_CONFIG: Final = "/mosquitto/config/mosquitto.conf"
_MOSQUITTO_INTERVAL_S: Final = 1800
_REDIS_SERVER: Final = re.compile(r"(.*/)?(redis|valkey)-server")
_SAMPLES: Final = (None, "60 10000", "3600 1 300 100 60 10000")
"""The last ``save`` line in the sample config of each Redis version."""

Settings = dict[str, str]


class _Unknown(Exception):
    """The program or its settings cannot be determined on this machine."""


@dataclass(frozen=True, slots=True)
class _Container:
    service: Service
    application: Application

    @property
    def words(self) -> list[str]:
        """The words of the entrypoint and the command, also those in a shell's script. An empty word is ``""``."""
        given = (*(self.service.entrypoint or ()), *(self.service.command or ()))
        return [word for each in given for word in each.split() or ['""']]

    def mount_at(self, path: str) -> Mount | None:
        mounts = (mount for mount in self.service.mounts if is_within(path, posixpath.normpath(mount.target)))
        return max(mounts, key=lambda mount: len(mount.target), default=None)

    def has_data_at(self, path: str) -> bool:
        """Whether the file asks to keep this directory. Otherwise the service is a cache."""
        if (mount := self.mount_at(path)) is None:
            return self.service.replicate is not None and not replicates_by_default(self.service)
        return not (mount.read_only or mount.type is MountType.TMPFS or mount.target in self.service.exclude_data)

    def settings_in(self, path: str) -> Settings | None:
        """Read the ``NAME VALUE`` lines of a config file. Return None if it is not mounted. Raises ``_Unknown``."""
        if (text := self.text_of(path)) is None:
            return None
        lines = (line.split() for line in text.splitlines())
        settings = {words[0].lower(): " ".join(words[1:]) for words in lines if words}
        if not settings.keys().isdisjoint(("include", "include_dir")):
            raise _Unknown
        return settings

    def text_of(self, path: str) -> str | None:
        for file in (file for file in self.service.files if file.target == path):
            if file.external:
                raise _Unknown
            declared = self.application.declarations[file.kind, file.name]
            return _read(Path(declared.path)) if declared.path else declared.value or ""
        if (mount := self.mount_at(path)) is None:
            return None
        if not mount.beside:  # A volume, or a path on a host.
            raise _Unknown
        return _read(Path(mount.source, posixpath.relpath(path, mount.target)))


def _read(path: Path) -> str:
    try:
        if path.is_file() and path.stat().st_size <= _CONFIG_BYTES_MAX:
            return path.read_text(errors="replace")
    except OSError as error:
        raise _Unknown from error
    raise _Unknown


def _redis(container: _Container, *, variable: str = "", config: str = "") -> str:
    """Return any advice. The image appends the flags in ``variable``, and reads ``config`` if that exists."""
    words, environment = container.words, dict(container.service.environment)
    start = next((index + 1 for index, word in enumerate(words) if _REDIS_SERVER.fullmatch(word)), 0)
    is_default_server = not words or words[0].startswith("-") or words[0].endswith(".conf")
    if not start and (container.service.entrypoint is not None or not is_default_server):
        raise _Unknown
    arguments = words[start:]
    if any("$" in word and not before.startswith("--") for before, word in pairwise(["", *arguments])):
        raise _Unknown  # A shell's variable that is not the value of a flag may contain further flags.
    if arguments and not arguments[0].startswith("-"):
        if (settings := container.settings_in(arguments[0])) is None:
            raise _Unknown
    else:
        settings = (container.settings_in(config) if config else None) or {}
    flags = _flags([*arguments, *environment.get(variable, "").split()])
    settings |= flags
    # A config file is often a copy of the sample, whose lines are no choice of the user.
    is_chosen = not flags.keys().isdisjoint(("appendonly", "save", "sentinel")) or settings.get("save") not in _SAMPLES
    is_cache = settings.get("maxmemory-policy", "").startswith("allkeys")
    directory = posixpath.normpath(posixpath.join("/data", settings.get("dir", "").strip("\"'")))
    if is_chosen or is_cache or "yes" in settings.get("appendonly", "").lower() or not container.has_data_at(directory):
        return ""
    if words or not variable:
        fix = "add '--appendonly yes' to its command" if words else "set 'command: --appendonly yes'"
    else:
        fix = f"add '--appendonly yes' to the variable {variable}"
    return (
        "saves as rarely as once an hour, so a power loss or a failover loses its newer data; if it has data, "
        f"first run 'redis-cli config set appendonly yes' in its container, or it will start EMPTY; then {fix}"
    )


def _flags(arguments: Sequence[str]) -> Settings:
    flags = (flag.split() for flag in f" {' '.join(arguments)}".split(" --")[1:])
    return {words[0].lower(): " ".join(words[1:]) for words in flags if words}


def _mosquitto(container: _Container) -> str:
    words, path = container.words, _MOSQUITTO_CONFIG
    if words:
        if not (found := re.fullmatch(r"(?:\S*/)?mosquitto (?:-v )?-c (\S+)(?: -v)?", " ".join(words))):
            raise _Unknown
        path = found[1]
    settings = container.settings_in(path) or {}
    directory = posixpath.normpath(settings.get("persistence_location") or "/mosquitto/data")
    has_plugin = bool(re.search(r"(?m)^\s*\w*plugin\s.*persist", container.text_of(path) or ""))
    if settings.get("persistence") == "false" or has_plugin or not container.has_data_at(directory):
        return ""
    interval = settings.get("autosave_interval", "")
    is_frequent = interval.isdecimal() and 0 < int(interval) < _MOSQUITTO_INTERVAL_S
    wanted = {
        "persistence true": settings.get("persistence") == "true",
        "persistence_location /mosquitto/data/": "persistence_location" in settings,
        "autosave_interval 10": is_frequent,
    }
    if not (missing := [f"'{line}'" for line, is_set in wanted.items() if not is_set]):
        return ""
    fix = f"set {', '.join(missing)} in {path}"
    if (mount := container.mount_at(path)) and not mount.read_only and mount.target != path:
        fix += f", also on its host: a deploy uploads the writable {shown_path(mount.beside)} only once"
    return f"saves its messages rarely or never, so a power loss or a failover loses them; {fix}"


_STACK: Final = partial(_redis, variable="REDIS_ARGS", config="/redis-stack.conf")
_PROGRAMS: Final[Mapping[str, Callable[[_Container], str]]] = {
    "library/redis": _redis,
    "valkey/valkey": partial(_redis, variable="VALKEY_EXTRA_FLAGS"),
    "redis/redis-stack": _STACK,
    "redis/redis-stack-server": _STACK,
    "library/eclipse-mosquitto": _mosquitto,
}
"""By repository, in any registry. Bitnami's Redis is not listed, because it turns on the append-only file."""


def unsaved_data_warnings(application: Application) -> Iterator[str]:
    """Yield a warning with the setting to add, for each service that would lose the data in its memory."""
    built = {build.image for build in application.builds}
    for service in (service for service in application.spec.services if service.image not in built):
        advise = _PROGRAMS.get("/".join(source_of(service.image).split("/")[-2:]))
        try:
            advice = advise(_Container(service, application)) if advise else ""
        except _Unknown:
            continue
        if advice:
            yield f"{service.name} {advice}"


def with_unsaved_data_warnings(answer: DeployReply, application: Application) -> DeployReply:
    return {**answer, "warnings": [*answer["warnings"], *unsaved_data_warnings(application)]}
