"""Run the two ends of an rsync transfer, each in a sandbox and each connected to a socket.

The receiver is rsync's client and the sender its server. Normally the client sends the server's command line. Here
that is discarded, and each side builds its own from the same table.

A pass uses zstd if both ends have it. The final pass may omit ``-S`` if the mount has no sparse files. If the copy has
hard links, it rewrites every file instead of comparing checksums, to separate names that are no longer linked.
"""

from __future__ import annotations

import re
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Collection
from contextlib import closing
from enum import StrEnum
from typing import Final

from gary.volumes.base import DATA
from gary.volumes.sandbox import Bind, Sandbox, error_text, kill, run_program

PARTIAL_STATUSES: Final = (23, 24)
"""The exit statuses for files that could not be read or that vanished, while all others were copied."""

_SHARED: Final = ("-rlptgoDHAX", "--numeric-ids")
# Other attributes belong to the host, such as SELinux labels, or need CAP_SYS_ADMIN. The modifier r keeps the rules on
# the receiver. rsync 3.1.3 would send them without the x, and the sender would then exclude all files.
_XATTRS: Final = ("--filter=+xr user.**", "--filter=+xr security.capability", "--filter=-xr *")
_FEATURES: Final = "-e.iLsfxC"
"""What the client tells the server that it supports. rsync 3.1.3 has all of these. ``v`` adds faster checksums."""
_SHELL: Final = '--rsh=sh -c "exec 4<&0; cat <&4 >&3 & exec cat <&3" rsh'
"""A remote shell that only connects rsync to descriptor 3. Like ssh, it exits when the server has."""
_PROGRESS: Final = re.compile(rb"\r *(\d+) +\d+% [^\r\n]*")
_SMALL_BLOCKS_FILE_BYTES_MAX: Final = 2**34
"""rsync keeps about 40 bytes in memory for each block of the file that it compares."""
_SURVEY_S_MAX: Final = 1.0
"""The service is down meanwhile, and the receiver waits. Data with more files than that gains little from a survey."""
_SURVEY: Final = r"""find /data -type f -printf '%s %b\n' | awk '
    $1 > largest { largest = $1 }
    $1 >= $2 * 512 + 4096 { sparse++ }
    END { printf "%.0f %.0f", largest, sparse }'"""
_BUFFER_BYTES: Final = 2**20
_OUTPUT_BYTES_MAX: Final = 2000
_OUTPUT_PAUSE_S: Final = 0.01
"""rsync reports its progress after every file. The pause lets one read cover many reports."""


class Comparison(StrEnum):
    """How a pass finds the files that differ."""

    TIMES = "times"
    """By size and time, which misses some changes. Files are updated in place, so an interrupted one is resumed."""
    CHECKSUMS = "checksums"
    """By their contents. Equal files stay as they are, also as hard links that the source no longer has."""
    NONE = "none"
    """Every file is rewritten, from the blocks that it already has and those that differ."""

    @property
    def option(self) -> str:
        return {"times": "--inplace", "checksums": "--checksum", "none": "--ignore-times"}[self]


class Speedup(StrEnum):
    """An option that a pass uses only if both hosts agree on it."""

    ZSTD = "zstd"
    """Compression, which costs less CPU time than it saves in TLS for most databases."""
    IN_PLACE = "in-place"
    """Only changed blocks are written. That would change all names of a file that has several."""
    SMALL_BLOCKS = "small-blocks"
    """Blocks of the size of a database's pages. rsync searches slowly, byte by byte, through each changed block."""
    DENSE = "dense"
    """rsync does not look for zeros to turn into holes. In place, that would also write to unchanged blocks."""


_SPEEDUP_OPTIONS: Final = {
    Speedup.ZSTD: ("--compress-choice=zstd", "--compress-level=1"),
    Speedup.IN_PLACE: ("--inplace",),
    Speedup.SMALL_BLOCKS: ("--block-size=8192",),
}


class Rsync:
    """A running rsync. Its protocol is on ``socket``. ``progress`` gets the bytes that it has handled so far."""

    def __init__(self, sandbox: Sandbox, arguments: list[str], progress: Callable[[int], None]) -> None:
        self.socket, inner = socket.socketpair()
        self._output = b""
        try:
            with inner:
                for end in (self.socket, inner):
                    end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _BUFFER_BYTES)
                self._process = subprocess.Popen(
                    sandbox.command("sh", "-c", *arguments),
                    stdin=inner.fileno(),
                    stdout=subprocess.PIPE,
                    stderr=subprocess.STDOUT,
                    bufsize=0,
                    **sandbox.options,
                )
        except BaseException:
            self.socket.close()
            raise
        self._reader = threading.Thread(target=self._read, args=(progress,), daemon=True)
        self._reader.start()

    def wait(self) -> tuple[int, str]:
        """Wait until all processes in the sandbox have ended. Return the exit status and the first messages."""
        self._reader.join()
        return self._process.wait(), error_text(self._output)

    def close(self) -> None:
        kill(self._process)
        self.socket.close()
        self.wait()

    def _read(self, progress: Callable[[int], None]) -> None:
        assert self._process.stdout is not None
        with self._process.stdout as output:
            while chunk := output.read(2**16):
                if counts := _PROGRESS.findall(chunk[-500:]):
                    progress(int(counts[-1]))
                if len(self._output) < _OUTPUT_BYTES_MAX and (text := _PROGRESS.sub(b"", chunk).strip()):
                    self._output += text + b"\n"
                time.sleep(_OUTPUT_PAUSE_S)


def sending(
    data: int, comparison: Comparison, *, negotiates: bool, speedups: Collection[Speedup] = ()
) -> closing[Rsync]:
    """Send the open directory or file ``data``. ``negotiates``: the receiver's ``can_negotiate``."""
    sandbox = _sandbox(Bind(data, f"/{DATA}"))
    options = ("--server", "--sender", *_options(comparison, speedups), _FEATURES + "v" * negotiates)
    return closing(Rsync(sandbox, ['exec rsync "$@" >&0', "sh", *options, ".", f"/{DATA}"], lambda count: None))


def receiving(
    stage: int, comparison: Comparison, progress: Callable[[int], None], speedups: Collection[Speedup] = ()
) -> closing[Rsync]:
    """Make the entry ``DATA`` of the open directory ``stage`` equal to what the sender has."""
    sandbox = _sandbox(Bind(stage, "/stage", is_writable=True))
    # Before 3.2.4, rsync can damage a sparse file that it updates in place, unless it is given --no-whole-file.
    options = (*_options(comparison, speedups), *_XATTRS, "--no-whole-file", "--delete-during", "--force")
    reporting = ("--info=progress2", "--no-human-readable", "--blocking-io", _SHELL)
    arguments = ['exec rsync "$@" 3<&0 </dev/null', "sh", *options, *reporting, f"source:/{DATA}", "/stage/"]
    return closing(Rsync(sandbox, arguments, progress))


async def copy_locally(data: int, stage: int, skipped: Collection[str] = ()) -> None:
    """Copy the open directory or file ``data`` to ``DATA`` in the open directory ``stage``. Raises ``DataError``.

    ``skipped``: the name prefixes of the top-level entries to leave out.
    """
    options = ("--sparse", "--ignore-times", "--delete", *(f"--exclude=/{DATA}/{prefix}*" for prefix in skipped))
    sandbox = _sandbox(Bind(data, f"/{DATA}"), Bind(stage, "/stage", is_writable=True))
    await sandbox.run("rsync", *_SHARED, *_XATTRS, *options, f"/{DATA}", "/stage/")


def _sandbox(*binds: Bind) -> Sandbox:
    # rsync 3.5 needs /proc/self/fd for the modes of devices and sockets, and before Linux 6.13 also for ACLs.
    return Sandbox(("rsync",), binds, has_proc=True)


def can_negotiate() -> bool:
    """Whether this host's rsync can negotiate its checksum, as all can from 3.2.0 on. Raises ``DataError``."""
    return b"Checksum list" in _version()


def possible_speedups(comparison: Comparison) -> set[Speedup]:
    """Return the speedups that this host's rsync has for a kind of pass. Raises ``DataError``."""
    possible = {Speedup.ZSTD} if b" zstd " in _version() else set()
    if comparison is not Comparison.TIMES:
        possible |= {Speedup.SMALL_BLOCKS, Speedup.DENSE}
    if comparison is Comparison.CHECKSUMS:
        possible.add(Speedup.IN_PLACE)
    return possible


def agreed_speedups(data: int, comparison: Comparison, proposed: Collection[str]) -> set[Speedup]:
    """Return those of the receiver's ``proposed`` speedups that suit this host and ``data``. Raises ``DataError``."""
    agreed = {speedup for speedup in possible_speedups(comparison) if speedup in proposed}
    if surveyed := agreed & {Speedup.SMALL_BLOCKS, Speedup.DENSE}:
        try:
            survey = _output(Sandbox(("find",), (Bind(data, "/data"),)), "sh", "-c", _SURVEY, timeout_s=_SURVEY_S_MAX)
        except subprocess.TimeoutExpired:
            return agreed - surveyed
        largest_bytes, sparse_files = map(int, survey.split())
        if largest_bytes > _SMALL_BLOCKS_FILE_BYTES_MAX:
            agreed.discard(Speedup.SMALL_BLOCKS)
        if sparse_files:
            agreed.discard(Speedup.DENSE)
    return agreed


def _options(comparison: Comparison, speedups: Collection[Speedup]) -> tuple[str, ...]:
    added = (option for speedup in sorted(speedups) for option in _SPEEDUP_OPTIONS.get(speedup, ()))
    return (*_SHARED, comparison.option, *(() if Speedup.DENSE in speedups else ("--sparse",)), *added)


def _version() -> bytes:
    return _output(Sandbox(("rsync",)), "rsync", "--version")


def _output(sandbox: Sandbox, *arguments: str, timeout_s: float | None = None) -> bytes:
    return run_program(f"run {sandbox.programs[0]}", sandbox.command(*arguments), timeout=timeout_s, **sandbox.options)
