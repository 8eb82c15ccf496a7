"""Run a program as root, confined by bubblewrap to the system's programs and to the files that it is given.

The program has its own mount, process and network namespaces, and only capabilities that apply to files which it can
reach by name. Files are given as open descriptors, so a symbolic link cannot redirect a mount. The program and its
children are killed when the *thread* that started them ends.

bubblewrap is started through its dynamic loader. AppArmor chooses a profile by the path that is executed, and Ubuntu's
profile for ``/usr/bin/bwrap`` denies all capabilities in the sandbox, even to root. The loader grants nothing:
bubblewrap keeps the privileges and the profile of the agent.
"""

from __future__ import annotations

import os
import shutil
import signal
import struct
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from gary.system.memory_protection import unprotected
from gary.text.printable import printable
from gary.volumes.errors import DataError

if TYPE_CHECKING:
    import asyncio

_SYSTEM_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_SYSTEM: Final = ("/usr", "/bin", "/sbin", "/lib", "/lib64", "/etc/ld.so.cache", "/etc/alternatives")
_NETWORK: Final = ("/etc/resolv.conf", "/etc/hosts", "/etc/nsswitch.conf", "/etc/ssl/certs", "/etc/pki/ca-trust")
_PACKAGES: Final = {
    "bwrap": "bubblewrap",
    "btrfs": "btrfs-progs",
    "mkfs.btrfs": "btrfs-progs",
    "find": "findutils",
    "cmp": "diffutils",
    "ssh": "openssh-client",
    "unshare": "util-linux",
}
_PROGRAMS: Final = "/programs"
_TO_READ: Final = ("DAC_OVERRIDE",)
TO_WRITE: Final = ("DAC_OVERRIDE", "CHOWN", "FOWNER", "FSETID", "SETFCAP", "MKNOD")
"""Device files can be created but not opened, because bubblewrap mounts everything with ``nodev``."""
TO_RECEIVE_SNAPSHOTS: Final = ("SYS_ADMIN", "SYS_CHROOT")
_MESSAGE_LENGTH_MAX: Final = 500
_ELF_64_LITTLE_ENDIAN: Final = b"\x7fELF\x02\x01"
_ELF_HEADER: Final = struct.Struct("<32xQ14xHH")
"""The offset of the program headers, the size of one, and their number."""
_ELF_PROGRAM_HEADER: Final = struct.Struct("<I4xQ16xQ")
"""The type of a segment, and its offset and size in the file."""
_PT_INTERP: Final = 3


@dataclass(frozen=True, slots=True)
class Bind:
    """An open directory or file (see ``gary.volumes.paths.opened``), and its path in the sandbox."""

    descriptor: int
    target: str
    is_writable: bool = False


@dataclass(frozen=True, slots=True)
class Sandbox:
    """What a confined program can reach.

    ``programs``: the programs that it needs. They are looked up in the agent's ``PATH`` and then in the system's.
    ``has_network``: it shares the host's network, and can read the resolver's settings and the CA certificates.
    ``environment``: its variables. None is inherited, and other users cannot see them.
    ``capabilities``: those that it needs in addition, without ``CAP_``.
    ``has_proc``: it gets a read-only ``/proc`` with only its own processes.
    ``is_first``: it has the process ID 1, as with ``has_proc``. Otherwise it has 2.
    """

    programs: tuple[str, ...]
    binds: tuple[Bind, ...] = ()
    has_network: bool = False
    environment: Mapping[str, str] = field(default_factory=dict, repr=False)
    hostname: str = "gary"
    capabilities: tuple[str, ...] = ()
    has_proc: bool = False
    is_first: bool = False

    def command(self, *arguments: str) -> list[str]:
        """Return the command line that runs ``arguments`` in the sandbox. Start it with ``options``.

        Raises ``DataError`` if a program is missing.
        """
        bwrap = find_program("bwrap")
        return [*unprotected(), *_loader(bwrap), bwrap, *self._isolation(), *self._mounts(), "--", *arguments]

    @property
    def options(self) -> dict[str, Any]:
        """The keyword arguments that ``Popen`` or ``create_subprocess_exec`` needs for ``command``."""
        environment = {"PATH": f"{_PROGRAMS}:{_SYSTEM_PATH}", "LC_ALL": "C", **self.environment}
        descriptors = [bind.descriptor for bind in self.binds]
        # The new session has no terminal. With bubblewrap's --new-session, ``kill`` would not reach the program.
        return {"env": environment, "pass_fds": descriptors, "cwd": "/", "start_new_session": True}

    async def run(self, *arguments: str) -> str:
        """Run a program that prints little, and return its output. Raises ``DataError`` if it fails.

        If the caller is cancelled, the program has ended before this returns.
        """
        import asyncio  # The transfer worker uses only ``command``, and saves the memory.

        pipe, nothing = asyncio.subprocess.PIPE, asyncio.subprocess.DEVNULL
        command = await asyncio.to_thread(self.command, *arguments)
        process = await asyncio.create_subprocess_exec(
            *command, stdin=nothing, stdout=pipe, stderr=pipe, **self.options
        )
        try:
            output, errors = await asyncio.gather(_beginning(process.stdout), _beginning(process.stderr))
            status = await process.wait()
        except asyncio.CancelledError:
            kill(process)
            await process.wait()
            raise
        if status:
            raise DataError(error_text(errors) or f"{arguments[0]} exited with status {status}")
        return output.decode(errors="replace")

    def _isolation(self) -> Iterator[str]:
        yield from ("--die-with-parent", "--unshare-pid", "--unshare-ipc", "--unshare-uts")
        yield from ("--hostname", self.hostname)
        yield from ("--as-pid-1",) if self.is_first or self.has_proc else ()
        yield from () if self.has_network else ("--unshare-net",)
        yield from ("--cap-drop", "ALL")
        for_files = TO_WRITE if any(bind.is_writable for bind in self.binds) else _TO_READ
        for capability in (*for_files, *self.capabilities):
            yield from ("--cap-add", f"CAP_{capability}")

    def _mounts(self) -> Iterator[str]:
        for path in (*_SYSTEM, *(_NETWORK if self.has_network else ())):
            yield from ("--ro-bind-try", path, path)
        for name in self.programs:
            yield from ("--ro-bind", find_program(name), f"{_PROGRAMS}/{name}")
        yield from ("--dev", "/dev")
        if self.has_proc:  # bubblewrap's own init must be absent, because its link "exe" leads to a writable host file.
            yield from ("--proc", "/proc", "--remount-ro", "/proc")
        for bind in self.binds:
            yield from ("--bind-fd" if bind.is_writable else "--ro-bind-fd", str(bind.descriptor), bind.target)
        yield from ("--remount-ro", "/", "--chdir", "/")


def run_program(purpose: str, command: Sequence[str | Path], **options: Any) -> bytes:
    """Run a program with the ``options`` of ``subprocess.run``, and return its output. Raises ``DataError``."""
    ended = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False, **options)
    if ended.returncode:
        raise DataError(f"cannot {purpose}: {error_text(ended.stderr)}")
    return bytes(ended.stdout)


def kill(process: subprocess.Popen[bytes] | asyncio.subprocess.Process) -> None:
    """Kill a process that leads its own session, with its children.

    Killing only bubblewrap is not enough. While it starts, its child would survive, and could hold its pipes for ever.
    """
    if process.returncode is None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)


def find_program(name: str) -> str:
    """Return the path of a program. Raises ``DataError``, which names the package, if it is not installed."""
    found = shutil.which(name) or shutil.which(name, path=_SYSTEM_PATH)
    if found is None:
        raise DataError(f"{name} is not installed; install the package {package_of(name)}")
    return str(Path(found).resolve())


def package_of(program: str) -> str:
    """Return the name of the Debian package that has ``program``."""
    return _PACKAGES.get(program, program)


def require(programs: Sequence[str]) -> None:
    """Raise ``DataError`` unless the agent is root, and bubblewrap and ``programs`` are installed."""
    if os.geteuid():
        raise DataError("the agent does not run as root, so it cannot read all files or preserve their owners")
    for name in (*programs, "bwrap"):
        find_program(name)


def error_text(output: bytes) -> str:
    """Return the start of a program's error output as one line. File names in it may contain any bytes."""
    lines = output.decode(errors="replace").strip().splitlines()
    return printable("; ".join(lines))[:_MESSAGE_LENGTH_MAX]


def _loader(program: str) -> list[str]:
    """Return the dynamic loader that a 64-bit program names. A script or a static program has none."""
    try:
        code = Path(program).read_bytes()
        if code.startswith(_ELF_64_LITTLE_ENDIAN):
            first, step, count = _ELF_HEADER.unpack_from(code)
            for number in range(count):
                kind, offset, size = _ELF_PROGRAM_HEADER.unpack_from(code, first + number * step)
                if kind == _PT_INTERP:
                    return [os.fsdecode(code[offset : offset + size].partition(b"\0")[0])]
    except (OSError, struct.error) as error:
        raise DataError(f"cannot read {program}: {error}; install its package again") from error
    return []


async def _beginning(stream: asyncio.StreamReader | None) -> bytes:
    """Read ``stream`` to its end, and return at most its first 64 KiB."""
    assert stream is not None
    kept = b""
    while chunk := await stream.read(2**16):
        kept += chunk[: 2**16 - len(kept)]
    return kept
