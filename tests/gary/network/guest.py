"""Runs a command of this machine on a kernel of Debian, in QEMU.

QEMU emulates the processor, so this works inside a virtual machine too. The guest reaches no network. It sees this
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

import pytest

from tests.engines.debian_packages import DOWNLOAD_TIMEOUT_S, suite
from tests.engines.namespaces import CommandError, run
from tests.engines.releases import REPOSITORY, once

DEBIAN_12, DEBIAN_13 = "bookworm", "trixie"
"""The suites with Linux 6.1 and 6.12."""
PACKAGES = ("qemu-system-x86", "kmod", "busybox-static")
"""The Debian packages that this machine needs."""
SHARED = Path("/run/shared")
"""The path of the writable directory inside the guest."""
MACHINE = "10.0.2.100"
"""The address at which the guest reaches ``Ports.machine``."""
EMULATED = (pytest.mark.engine, pytest.mark.soak, pytest.mark.platform, pytest.mark.xdist_group("emulated"))
"""The markers of a test in QEMU. Two guests at once would make each other's agents time out."""
MEMORY_MB = 4096
_BOOT_MODULES = ("virtio_pci", "9pnet_virtio", "9p", "overlay")

_LOAD_MODULES = "#!/busybox sh\nset -e\nfor module in /modules/*; do /busybox insmod $module; done"
_INIT = f"""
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
{{network}}
cd {{directory}} && {{command}} </dev/null
echo $? > {SHARED}/exit-code
cat /proc/modules > {SHARED}/modules
busybox poweroff -f
"""
"""The kernel loads further modules when they are first used, as on a real host."""
_NETWORK = "modprobe virtio_net; ip address add 10.0.2.15/24 dev eth0; ip link set eth0 up"


@dataclass(frozen=True, slots=True)
class Ports:
    """The only TCP connections between the guest and this machine's loopback address.

    The guest reaches this machine's port ``machine``. This machine reaches the guest's port ``guest`` at ``to_guest``.
    """

    machine: int
    guest: int
    to_guest: int


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a run: the output of the kernel and the command, and the kernel's loaded modules and release."""

    exit_code: int
    console: str
    modules: frozenset[str]
    release: str


def run_in_guest(
    debian: str,
    command: Sequence[str],
    environment: Mapping[str, str],
    shared: Path,
    timeout_s: float,
    ports: Ports | None = None,
) -> Outcome:
    """Boot, run ``command`` in the repository, and power off. The guest has the directory ``shared`` at ``SHARED``.

    Raises ``CommandError`` with the console's output if the guest does not get to the end.
    """
    kernel = cached_kernel(debian)
    line = ["env", *(f"{key}={value}" for key, value in environment.items()), *command]
    paths = {"modules": kernel / "lib/modules", "directory": REPOSITORY}
    quoted = {name: shlex.quote(str(path)) for name, path in paths.items()}
    (shared / "main.sh").write_text(_MAIN.format(command=shlex.join(line), network=_NETWORK if ports else "", **quoted))
    make_initramfs(kernel, shared, _INIT, _BOOT_MODULES)
    with (shared / "console").open("wb") as log:
        try:
            subprocess.run(
                _qemu(kernel, shared, ports),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                timeout=timeout_s,
                check=True,
            )
            cause = "the guest stopped early"
        except subprocess.SubprocessError as error:
            cause = str(error)
    console = (shared / "console").read_text(errors="replace")
    if not (shared / "modules").exists():
        raise CommandError(f"cannot run {shlex.join(command)} in QEMU: {cause}\n{console}")
    modules = frozenset(row.split()[0] for row in (shared / "modules").read_text().splitlines())
    return Outcome(int((shared / "exit-code").read_text()), console, modules, _release(kernel))


def cached_kernel(debian: str) -> Path:
    """Return the unpacked kernel of the suite ``debian``. The first use downloads it, until ``make clean``."""
    kernel = REPOSITORY / "build" / f"kernel-{debian}"
    once(kernel, lambda: _unpack(debian, kernel))
    return kernel


def qemu(kernel: Path, directory: Path, memory_mb: int, parameters: str = "") -> list[str]:
    """Return the command that boots ``kernel`` with the initramfs in ``directory``. It exits at a reboot."""
    image, initramfs = kernel / "boot" / f"vmlinuz-{_release(kernel)}", directory / "initramfs.cpio"
    return [
        *("qemu-system-x86_64", "-accel", "tcg", "-cpu", "max", "-smp", "2", "-m", str(memory_mb)),
        *("-nodefaults", "-nic", "none", "-display", "none", "-serial", "stdio", "-no-reboot"),
        *("-kernel", str(image), "-initrd", str(initramfs)),
        *("-append", f"console=ttyS0 quiet panic=-1 mitigations=off {parameters}"),
    ]


def _qemu(kernel: Path, shared: Path, ports: Ports | None) -> list[str]:
    return [
        *qemu(kernel, shared, MEMORY_MB),
        *("-virtfs", "local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap"),
        *("-virtfs", f"local,path={shared},mount_tag=shared,security_model=none"),
        *(_network_card(ports) if ports else ()),
    ]


def _network_card(ports: Ports) -> list[str]:
    inward = f"hostfwd=tcp:127.0.0.1:{ports.to_guest}-:{ports.guest}"
    outward = f"guestfwd=tcp:{MACHINE}:{ports.machine}-cmd:busybox nc 127.0.0.1 {ports.machine}"
    return ["-netdev", f"user,id=net,restrict=on,{inward},{outward}", "-device", "virtio-net-pci,netdev=net,romfile="]


def _release(kernel: Path) -> str:
    """Return the guest's kernel release, as ``uname -r`` prints it."""
    (modules,) = (kernel / "lib/modules").iterdir()
    return modules.name


def _unpack(name: str, kernel: Path) -> None:
    with suite(name) as debian:
        debian.unpack(kernel, *debian.dependencies("linux-image-amd64"))
    if not (kernel / "lib").exists():  # Debian 13 has the modules in /usr/lib.
        (kernel / "lib").symlink_to("usr/lib")
    run(["depmod", "--basedir", str(kernel), _release(kernel)], timeout_s=DOWNLOAD_TIMEOUT_S)


def make_initramfs(kernel: Path, directory: Path, script: str, modules: Sequence[str]) -> None:
    """Write ``initramfs.cpio``: busybox, which loads ``modules`` and their dependencies, and runs ``script``."""
    root = directory / "initramfs"
    (root / "modules").mkdir(parents=True)
    shutil.copy("/bin/busybox", root)
    (root / "init").write_text(_LOAD_MODULES + script)
    (root / "init").chmod(0o755)
    modprobe = ["modprobe", f"--dirname={kernel}", f"--set-version={_release(kernel)}", "--show-depends", "--all"]
    steps = (line.split() for line in run([*modprobe, *modules]).splitlines())
    for number, module in enumerate(dict.fromkeys(words[1] for words in steps if words[0] == "insmod")):
        code = Path(module).read_bytes()
        (root / "modules" / f"{number:02}.ko").write_bytes(lzma.decompress(code) if module.endswith(".xz") else code)
    run(["env", f"--chdir={root}", "sh", "-c", "find . | busybox cpio -o -H newc > ../initramfs.cpio"])
