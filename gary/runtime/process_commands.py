"""Converts a service into a host command for the process runtime, and rejects settings that need a container."""

from __future__ import annotations

import errno
import grp
import os
import pwd
import shutil
import signal
import socket
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from gary.runtime.base import unread_reason
from gary.runtime.errors import PortTaken, StartRefused
from gary.runtime.linux.processes import MARKER
from gary.runtime.redaction import Confidential
from gary.spec import Port, Service
from gary.system.memory_protection import unprotected

SHELL: Final = "/bin/sh"
SEARCH_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

# This shell script is the session leader. A signal to the process group must stop the program but not the shell, which
# records the exit code. It uses a no-op trap, because the program would inherit an ignored signal. It uses only
# positional parameters, because all named variables belong to the program's environment.
_SUPERVISE: Final = """trap : {signals}
run() {{ cd "$2" || return; shift 2; "$@"; }}
run "$@"
set -- "$1" "$?"
umask 077
printf '%s\\n' "$2" >"$1"
"""
_CHECK: Final = 'cd "$1" || exit; shift; exec "$@"'
_TRAPPED: Final = (
    signal.SIGHUP,
    signal.SIGINT,
    signal.SIGQUIT,
    signal.SIGUSR1,
    signal.SIGUSR2,
    signal.SIGALRM,
    signal.SIGTERM,
)
_SOCKETS: Final = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}


@dataclass(frozen=True, slots=True)
class Program:
    """A service's command, working directory, user and environment, resolved on this host."""

    argv: tuple[str, ...]
    directory: str
    as_user: tuple[str, ...]
    environment: Mapping[str, str]

    def supervised(self, container_id: str, exit_file: Path, stop_signal: int) -> tuple[list[str], dict[str, str]]:
        """Return the arguments and environment of a shell that runs the program and writes its exit code to a file."""
        trapped = sorted({*_TRAPPED, stop_signal} - {signal.SIGKILL, signal.SIGSTOP})
        script = _SUPERVISE.format(signals=" ".join(str(int(number)) for number in trapped))
        leader = [SHELL, "-c", script, "gary", str(exit_file), self.directory]
        return [*leader, *unprotected(), *self.as_user, *self.argv], {**self.environment, MARKER: container_id}

    def check(self, test: tuple[str, ...], container_id: str) -> tuple[list[str], dict[str, str]]:
        """Return the arguments and environment of a health check, which runs with the program's user and directory."""
        argv = (SHELL, "-c", *test[1:2]) if test[0] == "CMD-SHELL" else test[1:]
        leader = [SHELL, "-c", _CHECK, "gary", self.directory]
        return [*leader, *unprotected(), *self.as_user, *argv], {**self.environment, MARKER: container_id}


def program_of(service: Service) -> Program:
    """Resolve the service's command on this host.

    Raises ``StartRefused`` if a setting needs a real container, or if the program, directory or user does not exist.
    """
    if service.unread:
        raise StartRefused(unread_reason(service))
    signal_number(service.stop_signal)
    refused = unsupported_settings(service)
    if refused:
        raise StartRefused(f"the process runtime does not support {', '.join(refused)}")
    argv = (service.entrypoint or ()) + (service.command or ())
    if not argv:
        raise StartRefused("the process runtime needs a command or an entrypoint")
    directory = service.working_dir or "/"
    if not os.path.isdir(directory):  # noqa: PTH112 - the user's path is not normalized
        raise StartRefused(f"working_dir {directory!r} is not a directory on this host")
    as_user, home = _user(service.user)
    environment = {"PATH": SEARCH_PATH, "HOME": home, **dict(service.environment)}
    found = shutil.which(os.path.join(directory, argv[0]) if "/" in argv[0] else argv[0], path=environment["PATH"])  # noqa: PTH118
    if found is None:
        program = Confidential.of_service(service).removed_from(argv[0])
        raise StartRefused(f"cannot find the program {program!r} on this host")
    return Program((found, *argv[1:]), directory, as_user, environment)


def unsupported_settings(service: Service) -> list[str]:
    """List the service's Compose settings that a plain process cannot support, worded for an error message."""
    limits = service.resources
    fixed = all(port.host == port.container for port in service.ports)
    bad_variables = [name for name, _ in service.environment if not _is_variable(name)]
    found = {
        "volumes": bool(service.mounts),
        **{f"{file.kind}s": True for file in service.files},
        "network_mode: none": service.network_mode == "none",
        "init": service.init,
        "read_only": service.read_only,
        "cap_add": bool(service.cap_add),
        "cap_drop": bool(service.cap_drop),
        "shm_size": bool(service.shm_size_bytes),
        "gpus": bool(service.device_requests),
        "post_start": bool(service.post_start),
        "pre_stop": bool(service.pre_stop),
        **{key: True for key, _ in service.settings},
        "a CPU limit": bool(limits.limit_cpus),
        "a memory limit": bool(limits.limit_memory_bytes),
        "a pids limit": bool(limits.limit_pids),
        "port mappings (a process listens on the host, so the published and target ports must be equal)": not fixed,
        "ports other than tcp and udp": any(port.protocol not in _SOCKETS for port in service.ports),
        f"the variable {(bad_variables or [''])[0]!r} (names may contain only letters, digits and _)": bool(
            bad_variables
        ),
    }
    return [argv for argv, present in found.items() if present]


def _is_variable(name: str) -> bool:
    return name.isascii() and name.isidentifier()


def signal_number(text: str) -> int:
    """Parse a signal such as ``SIGTERM``, ``TERM``, ``15`` or ``SIGRTMIN+3``. An empty string means SIGTERM.

    Raises ``StartRefused`` for an unknown signal.
    """
    name = text.upper().removeprefix("SIG") or "TERM"
    base, plus, offset = name.partition("+")
    number = 0
    if name.isdecimal():
        number = int(name)
    elif f"SIG{base}" in signal.Signals.__members__ and (not plus or (base == "RTMIN" and offset.isdecimal())):
        number = signal.Signals[f"SIG{base}"] + int(offset or 0)
    if not 0 < number <= signal.SIGRTMAX:
        raise StartRefused(f"invalid stop_signal {text!r}: no such signal on this host")
    return number


def _user(user: str) -> tuple[tuple[str, ...], str]:
    """Return the command prefix that runs a program as ``user``, and that user's home directory.

    ``user`` is a name or uid, optionally followed by ``:GROUP``.
    """
    own = os.geteuid()
    if not user:
        return (), _home(own)
    name, _, group = user.partition(":")
    try:
        known = pwd.getpwuid(int(name)) if name.isdecimal() else pwd.getpwnam(name)
    except KeyError:
        known = None
    if known is None and not name.isdecimal():
        raise StartRefused(f"there is no user {name!r} on this host")
    uid = known.pw_uid if known else int(name)
    gid = known.pw_gid if known else uid
    if group:
        try:
            gid = int(group) if group.isdecimal() else grp.getgrnam(group).gr_gid
        except KeyError:
            raise StartRefused(f"there is no group {group!r} on this host") from None
    if own != 0:
        if uid == own and gid == os.getegid():
            return (), _home(uid)
        raise StartRefused(f"cannot run the process as user {user!r}: the agent is not running as root")
    setpriv = shutil.which("setpriv", path=SEARCH_PATH)
    if setpriv is None:
        raise StartRefused(f"cannot run the process as user {user!r}: setpriv is not installed (package util-linux)")
    groups = "--init-groups" if known and not group else "--clear-groups"
    return (setpriv, f"--reuid={uid}", f"--regid={gid}", groups, "--"), _home(uid)


def _home(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_dir
    except KeyError:
        return "/"


def check_ports(service: Service) -> None:
    """Test that the service's ports can be bound on this host. Raises ``PortTaken`` or ``StartRefused`` if not."""
    for port in service.ports:
        try:
            _bind(port)
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                raise PortTaken(f"{port.container}/{port.protocol}") from error
            if error.errno == errno.EADDRNOTAVAIL:
                raise StartRefused(
                    f"cannot publish a port on {port.host_ip!r}: this host does not have that address"
                ) from error
            raise StartRefused(f"cannot bind port {port.container}/{port.protocol}: {error.strerror}") from error


def _bind(port: Port) -> None:
    family = socket.AF_INET6 if ":" in port.host_ip else socket.AF_INET
    with socket.socket(family, _SOCKETS[port.protocol]) as probe:
        if port.protocol == "tcp":
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        probe.bind((port.host_ip or ("::" if family == socket.AF_INET6 else "0.0.0.0"), port.container))
