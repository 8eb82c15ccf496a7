"""A test host's own disk: an ext4 image that a test can fill, break and copy."""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from gary.system.syscalls import syncfs
from tests.engines.loop_devices import break_device
from tests.engines.namespaces import COMMAND_TIMEOUT_S, Machine, run

SIZE = "24G"
"""The image is sparse. Preallocated files in it take no space on the real disk."""
BLKIO = Path("/sys/fs/cgroup/blkio")
REFILL_INTERVAL_S = 0.2
# The open descriptor lets the script thaw the file system even if the machine is powered off meanwhile.
_COPY = """
exec 3<"$1"
trap 'fsfreeze --unfreeze /proc/self/fd/3' EXIT
fsfreeze --freeze /proc/self/fd/3
timeout 100 cp "$2" "$3"
"""
FAIL_A_COMMIT = """
mount=$(findmnt -no TARGET --target .)
image=$(losetup -nO BACK-FILE "$(findmnt -nvo SOURCE "$mount")")
fallocate -l 400M large
mount -o remount,noflushoncommit "$mount"  # Its flush could fail before the commit.
mkdir unsynced
trap 'chattr -i "$image"' EXIT
chattr +i "$image"
! btrfs filesystem sync .
"""
"""Run in an image whose host is full, this refuses all writes of a commit, as if they went beyond the reserved part.

btrfs then cannot read the metadata that the commit has changed, which includes the list of subvolumes.
"""


class Disk:
    """An image in ``directory`` that is mounted only inside ``machine``."""

    def __init__(self, machine: Machine, directory: Path) -> None:
        self._machine = machine
        self._image = directory / "disk.img"
        self._root = directory / "disk"
        self._root.mkdir(parents=True)

    def format(self) -> None:
        run(["mkfs.ext4", "-q", "-m0", "-N100000", "-Jsize=16", "-Elazy_journal_init=1", str(self._image), SIZE])

    def mount(self, *directories: Path) -> None:
        """Put ``directories`` on the disk, in a machine that has just been powered on."""
        deadline = time.monotonic() + COMMAND_TIMEOUT_S
        while self._devices():  # The kernel unmounts the file systems of the previous boot in the background.
            assert time.monotonic() < deadline, f"{self._image} is still in use"
            time.sleep(0.1)  # polling interval
        # The real machine's page cache survives a test host's power loss, so barriers would only cost time.
        lines = [f"mount -o loop,nobarrier,noinit_itable {self._image} {self._root}"]
        for directory in directories:
            source = self._root / directory.name
            lines += [f"mkdir -p -m 700 {source} {directory}", f"mount --bind {source} {directory}"]
        self._machine.run(["sh", "-ec", "\n".join(lines)])

    def new_directory(self, name: str) -> Path:
        """Create a directory on the mounted disk, and return its path inside the machine."""
        (self._mounted() / name).mkdir()
        return self._root / name

    def copy_to(self, other: Disk) -> None:
        """Copy the mounted disk as of one moment, like a snapshot of a virtual machine. Writes wait meanwhile."""
        paths = map(str, (self._mounted(), self._image, other._image))
        run(["setsid", "--wait", "sh", "-ec", _COPY, "-", *paths], timeout_s=120)

    def sync(self) -> None:
        """Write out everything that is still in memory. Docker does not sync the images that it unpacks."""
        run(["sync", "--file-system", str(self._mounted())])

    @property
    def device(self) -> Path:
        (device,) = self._devices()
        return device

    def used_bytes(self) -> int:
        return shutil.disk_usage(self._mounted()).used

    def written_bytes(self) -> int:
        (device,) = self._devices()
        return int(Path("/sys/block", device.name, "stat").read_text().split()[6]) * 512

    def fail(self) -> None:
        """Make all reads and writes that reach the disk fail with EIO, until the next boot."""
        self.sync()
        self.disconnect()

    def disconnect(self) -> None:
        """Like ``fail``, and what is still in memory never reaches the disk."""
        (device,) = self._devices()
        break_device(device)

    @contextlib.contextmanager
    def full(self) -> Iterator[None]:
        """Take all free space, and also any space that is freed during the block. The machine must stay on."""
        filler, is_over = self._mounted() / "filler", threading.Event()

        def refill() -> None:
            while not is_over.wait(REFILL_INTERVAL_S):
                fill(filler)

        fill(filler)
        thread = threading.Thread(target=refill)
        thread.start()
        try:
            yield
        finally:
            is_over.set()
            thread.join()
            filler.unlink()

    @contextlib.contextmanager
    def slow(self, iops: int, cgroup: str) -> Iterator[None]:
        """Limit the machine's processes to ``iops`` reads and ``iops`` writes a second, in the new cgroup ``cgroup``.

        The kernel's own threads and containers that start later have no limit. This needs the version 1 controller.
        """
        assert BLKIO.is_dir(), f"cannot slow a disk down: {BLKIO} is not mounted"
        group, (device,) = BLKIO / cgroup, self._devices()
        group.mkdir(parents=True, exist_ok=True)
        number = f"{os.major(device.stat().st_rdev)}:{os.minor(device.stat().st_rdev)}"
        limits = [group / f"blkio.throttle.{way}_iops_device" for way in ("read", "write")]
        for limit in limits:
            limit.write_text(f"{number} {iops}")
        for pid in self._machine.all_processes():
            with contextlib.suppress(ProcessLookupError):  # It has just exited.
                (group / "cgroup.procs").write_text(str(pid))
        try:
            with self._machine.starting_in(group):
                yield
        finally:
            for limit in limits:
                limit.write_text(f"{number} 0")

    def _mounted(self) -> Path:
        root = self._machine.outside(self._root)
        assert root.stat().st_dev != self._image.stat().st_dev, "this is the real machine's disk"
        return root

    def _devices(self) -> list[Path]:
        return list(map(Path, run(["losetup", "-nO", "NAME", "--associated", str(self._image)]).split()))


def fill(filler: Path) -> None:
    """Grow the file ``filler`` until its file system is full."""
    with filler.open("ab") as file:
        size_bytes = 2**30
        while size_bytes >= 4096:
            try:
                os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, size_bytes)
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
                size_bytes //= 2


def write_metadata_until_it_fails(directory: Path) -> None:
    """Make btrfs begin a chunk for metadata beyond the reserved part of an image whose host is full."""
    with (directory / "large").open("wb") as large, suppress(OSError):
        os.posix_fallocate(large.fileno(), 0, 400 * 2**20)
        for number in range(10_000):
            (directory / f"link-{number}").symlink_to("x" * 3000)
            if not number % 500:
                syncfs(large.fileno())
