"""Reads the settings of this host's ``dockerd`` that Gary's private networks would override.

No API call returns them. So they come from the daemon's command line and its ``daemon.json``. The engine applies all
other settings to Gary's containers by itself.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import Final

from gary.runtime.linux.kernel_files import read_kernel_file
from gary.spec.floating_addresses import ip_of
from gary.text.untrusted_json import parse_json_object

_log = logging.getLogger(__name__)

_DEFAULT_FILE: Final = "/etc/docker/daemon.json"
_TRUE: Final = ("1", "t", "true")
_START_TIME: Final = 19
"""The index of that field in ``/proc/PID/stat``, counted from the one after the program's name."""


@dataclass(frozen=True, slots=True)
class DockerdSettings:
    """``bridge_options``: the ``default-network-opts`` of the bridge driver."""

    dns: tuple[str, ...] = ()
    dns_search: tuple[str, ...] = ()
    bridge_options: Mapping[str, str] = field(default_factory=dict)

    def limited_mtu(self, mtu: int) -> int:
        """Return ``mtu``, or the engine's default for new networks if that is lower."""
        default = self._option("driver.mtu")
        return min(mtu, int(default)) if default.isdecimal() and int(default) else mtu

    @property
    def enables_ipv6(self) -> bool:
        return self._option("enable_ipv6") in _TRUE

    @property
    def separates_containers(self) -> bool:
        return self._option("bridge.enable_icc") not in ("", *_TRUE)

    @property
    def restricts_ports(self) -> bool:
        """Whether a port without an address is published on only one of the host's."""
        return self._option("bridge.host_binding_ipv4") not in ("", "0.0.0.0")

    def _option(self, name: str) -> str:
        return self.bridge_options.get(f"com.docker.network.{name}", "").lower()


def parse_settings(arguments: Sequence[str], file: bytes) -> DockerdSettings:
    """Combine the daemon's ``arguments`` with its ``file``. It does not start if both have the same setting."""
    written = parse_json_object(file.removeprefix(b"\xef\xbb\xbf"))

    def listed(name: str) -> tuple[str, ...]:
        values = written.get(name)
        return tuple(_values_of(name, arguments) or map(str, values if isinstance(values, list) else ()))

    drivers = written.get("default-network-opts")
    bridge = drivers.get("bridge") if isinstance(drivers, dict) else None
    options = {name: str(value) for name, value in bridge.items()} if isinstance(bridge, dict) else {}
    for driver, _, option in (each.partition("=") for each in _values_of("default-network-opt", arguments)):
        options.update([option.partition("=")[::2]] if driver == "bridge" else [])
    return DockerdSettings(tuple(filter(ip_of, listed("dns"))), listed("dns-search"), options)


def _values_of(flag: str, arguments: Sequence[str]) -> list[str]:
    return [
        word if before == f"--{flag}" else word.partition("=")[2]
        for before, word in pairwise(("", *arguments))
        if before == f"--{flag}" or word.startswith(f"--{flag}=")
    ]


class LocalDockerd:
    """The ``dockerd`` in this network namespace. Its settings are read once for each of its starts."""

    def __init__(self, proc: Path = Path("/proc")) -> None:
        self._proc = proc
        self._process = "", ""
        """The PID and the start time of the daemon that has ``_settings``."""
        self._settings = DockerdSettings()

    async def settings(self) -> DockerdSettings:
        """While no daemon runs, return the settings of the last one, whose containers may still be running."""
        pid, started = self._process
        if not started or self._start_time(pid) != started:
            await asyncio.to_thread(self._find)
        return self._settings

    def _find(self) -> None:
        for process in self._proc.glob("[0-9]*"):
            with suppress(OSError):  # It has exited, or belongs to another user.
                is_dockerd = read_kernel_file(f"{process}/comm").strip() == "dockerd"
                if is_dockerd and (process / "ns/net").samefile(self._proc / "self/ns/net"):
                    started = self._start_time(process.name)
                    self._settings, self._process = _read_settings(process), (process.name, started)
                    return

    def _start_time(self, pid: str) -> str:
        try:
            return read_kernel_file(f"{self._proc}/{pid}/stat").rpartition(")")[2].split()[_START_TIME]
        except (OSError, IndexError):
            return ""


def _read_settings(process: Path) -> DockerdSettings:
    arguments = (process / "cmdline").read_bytes().decode(errors="replace").split("\0")
    *_, name = _DEFAULT_FILE, *_values_of("config-file", arguments)
    # The daemon may have its own mounts, as a snap does.
    path = Path(f"{process}/{'root' if name.startswith('/') else 'cwd'}/{name}")
    try:
        return parse_settings(arguments, path.read_bytes())
    except OSError as error:
        if not isinstance(error, FileNotFoundError):
            _log.warning("cannot read Docker's %s, so its DNS settings do not apply: %s", name, error.strerror)
        return parse_settings(arguments, b"")
