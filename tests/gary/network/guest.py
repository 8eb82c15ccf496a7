"""Runs a command of this machine on Debian 13's kernel, in QEMU.

QEMU emulates the processor, so this works inside a virtual machine too. The guest has no network card. It sees this
machine's root read-only over 9p, below an overlay in its own memory. It can write to one directory only.
"""

from __future__ import annotations

import lzma
import shlex
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.engines.debian_packages import DOWNLOAD_TIMEOUT_S, suite
from tests.engines.namespaces import CommandError, run
from tests.engines.releases import REPOSITORY, once

SUITE = "trixie"
UNPACKED = REPOSITORY / "build" / "kernel"
PACKAGES = ("qemu-system-x86", "kmod", "busybox-static")
"""The Debian packages that this machine needs."""
SHARED = Path("/run/shared")
"""The path of the writable directory inside the guest."""
MEMORY_MB = 1536
_BOOT_MODULES = ("virtio_pci", "9pnet_virtio", "9p", "overlay")

_INIT = f"""#!/busybox sh
set -e
for module in /modules/*; do /busybox insmod $module; done
/busybox mkdir -p /host /memory /guest
/busybox mount -t 9p -o ro,trans=virtio,msize=512000,cache=loose host /host
/busybox mount -t tmpfs tmpfs /memory
/busybox mkdir /memory/upper /memory/work
/busybox mount -t overlay -o lowerdir=/host,upperdir=/memory/upper,workdir=/memory/work overlay /guest
/busybox mount -t proc proc /guest/proc
/busybox mount -t sysfs sysfs /guest/sys
/busybox mount -t devtmpfs devtmpfs /guest/dev
/busybox mount -t tmpfs tmpfs /guest/run
/busybox mkdir /guest{SHARED}
/busybox mount -t 9p -o trans=virtio shared /guest{SHARED}
exec /busybox switch_root /guest /bin/sh {SHARED}/main.sh
"""
_MAIN = f"""
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
ln -s /proc/self/fd /dev/fd
ln -s fd/0 /dev/stdin; ln -s fd/1 /dev/stdout; ln -s fd/2 /dev/stderr
mkdir -p /lib/modules
mount --bind {{modules}} /lib/modules
ip link set lo up
cd {{directory}} && {{command}} </dev/null
echo $? > {SHARED}/exit-code
cat /proc/modules > {SHARED}/modules
busybox poweroff -f
"""
"""The kernel loads further modules when they are first used, as on a real host."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a run: the output of the kernel and the command, and the kernel modules loaded at the end."""

    exit_code: int
    console: str
    modules: frozenset[str]


def run_in_guest(command: Sequence[str], environment: Mapping[str, str], shared: Path, timeout_s: float) -> Outcome:
    """Boot, run ``command`` in the repository, and power off. The guest has the directory ``shared`` at ``SHARED``.

    The first use downloads the kernel, which stays until ``make clean``. Raises ``CommandError`` with the console's
    output if the guest does not get to the end.
    """
    once(UNPACKED, _unpack)
    line = ["env", *(f"{key}={value}" for key, value in environment.items()), *command]
    paths = {"modules": UNPACKED / "usr/lib/modules", "directory": REPOSITORY}
    quoted = {name: shlex.quote(str(path)) for name, path in paths.items()}
    (shared / "main.sh").write_text(_MAIN.format(command=shlex.join(line), **quoted))
    _make_initramfs(shared)
    with (shared / "console").open("wb") as log:
        try:
            subprocess.run(
                _qemu(shared), stdin=subprocess.DEVNULL, stdout=log, stderr=log, timeout=timeout_s, check=True
            )
            cause = "the guest stopped early"
        except subprocess.SubprocessError as error:
            cause = str(error)
    console = (shared / "console").read_text(errors="replace")
    if not (shared / "modules").exists():
        raise CommandError(f"cannot run {shlex.join(command)} in QEMU: {cause}\n{console}")
    modules = frozenset(row.split()[0] for row in (shared / "modules").read_text().splitlines())
    return Outcome(int((shared / "exit-code").read_text()), console, modules)


def _qemu(shared: Path) -> list[str]:
    return [
        *("nice", "qemu-system-x86_64", "-accel", "tcg", "-cpu", "max", "-smp", "1", "-m", str(MEMORY_MB)),
        *("-nodefaults", "-nic", "none", "-display", "none", "-serial", "stdio", "-no-reboot"),
        *("-kernel", str(UNPACKED / "boot" / f"vmlinuz-{_release()}"), "-initrd", str(shared / "initramfs.cpio")),
        *("-append", "console=ttyS0 quiet panic=-1 mitigations=off"),
        *("-virtfs", "local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap"),
        *("-virtfs", f"local,path={shared},mount_tag=shared,security_model=none"),
    ]


def _release() -> str:
    """Return the guest's kernel release, as ``uname -r`` prints it."""
    (modules,) = (UNPACKED / "usr/lib/modules").iterdir()
    return modules.name


def _unpack() -> None:
    with suite(SUITE) as debian:
        debian.unpack(UNPACKED, *debian.dependencies("linux-image-amd64"))
    (UNPACKED / "lib").symlink_to("usr/lib")
    run(["depmod", "--basedir", str(UNPACKED), _release()], timeout_s=DOWNLOAD_TIMEOUT_S)


def _make_initramfs(directory: Path) -> None:
    """Write ``initramfs.cpio``: busybox, ``_INIT``, and the modules that it needs, numbered in the order of loading."""
    root = directory / "initramfs"
    (root / "modules").mkdir(parents=True)
    shutil.copy("/bin/busybox", root)
    (root / "init").write_text(_INIT)
    (root / "init").chmod(0o755)
    modprobe = ["modprobe", f"--dirname={UNPACKED}", f"--set-version={_release()}", "--show-depends", "--all"]
    steps = (line.split() for line in run([*modprobe, *_BOOT_MODULES]).splitlines())
    for number, module in enumerate(dict.fromkeys(words[1] for words in steps if words[0] == "insmod")):
        (root / "modules" / f"{number:02}.ko").write_bytes(lzma.decompress(Path(module).read_bytes()))
    run(["env", f"--chdir={root}", "sh", "-c", "find . | busybox cpio -o -H newc > ../initramfs.cpio"])
