"""A test host that boots Debian 13 with its own kernel, in QEMU. Its commands run over ssh."""

from __future__ import annotations

import contextlib
import shlex
import shutil
from collections.abc import Iterator
from pathlib import Path

from tests.engines.namespaces import Machine, Switch, address
from tests.gary.network.guest import DEBIAN_13, cached_kernel, make_initramfs, qemu
from tests.installing.booted_hosts import BootedHost
from tests.installing.debian import CLEAN, MASKED, MORE_PACKAGES, run, run_in, write_files

MEMORY_MB = 1536
_INIT = """
/busybox mkdir /disk /proc; /busybox mount -t devtmpfs devtmpfs /dev
/busybox mount -t ext4 /dev/vda /disk
exec /busybox switch_root /disk /sbin/init
"""
_MODULES = ("virtio_pci", "virtio_blk", "virtio_net", "crc32c_generic", "ext4")
_BRIDGE = """
ip link add name br0 up type bridge; ip tuntap add tap0 mode tap
ip link set tap0 up master br0; ip link set eth0 master br0; ip address add {}/24 dev br0
"""
_SSH = "StrictHostKeyChecking=no UserKnownHostsFile=/dev/null LogLevel=ERROR BatchMode=yes ControlMaster=auto"


class EmulatedHost(BootedHost):
    """``root`` has the files with which its disk is created."""

    wait_s = 900.0

    def __init__(self, switch: Switch, directory: Path, number: int) -> None:
        super().__init__(switch, directory, number)
        self._machine = Machine("mount -t tmpfs run /run")
        self._files = directory / f"{self.name}.qemu"
        self._kernel = cached_kernel(DEBIAN_13)

    def copy_system(self, system: Path, hosts: int) -> None:
        self._copy_and_name(system, hosts)
        self._files.mkdir()
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self._files / "key")
        write_files(self.root, {"root/.ssh/authorized_keys2": (self._files / "key.pub").read_text()})
        for unit in MASKED:
            if not unit.endswith(".timer"):
                (self.root / "etc/systemd/system" / unit).unlink(missing_ok=True)
        install = f"NEEDRESTART_SUSPEND=1 apt-get install --yes --no-install-recommends {MORE_PACKAGES[DEBIAN_13]}"
        run_in(self.root, install, "systemctl enable apparmor")
        run("cp", "--archive", self._kernel / "lib/modules", self.root / "usr/lib")
        run("mkfs.ext4", "-q", "-d", self.root, self._files / "disk", "20G")
        shutil.rmtree(self.root)
        make_initramfs(self._kernel, self._files, _INIT, _MODULES)

    def power_on(self) -> None:
        self._machine.power_on()
        self._switch.plug_in(self._machine, self.number)
        self._machine.run(["sh", "-ec", "ip address flush dev eth0" + _BRIDGE.format(address(200 + self.number))])
        command = [
            *qemu(self._kernel, self._files, MEMORY_MB, "net.ifnames=0 systemd.default_timeout_start_sec=900"),
            *("-drive", f"file={self._files / 'disk'},format=raw,if=virtio,cache=unsafe"),
            *("-netdev", "tap,id=net,ifname=tap0,script=no", "-device", "virtio-net-pci,netdev=net,romfile="),
        ]
        with self._console.open("ab") as console:
            self._process = self._machine.spawn(command, console)
        self.until("systemctl is-system-running --wait | grep -E 'running|degraded'")

    def power_off(self) -> None:
        self._machine.power_off()
        if self._process is not None:
            self._process.wait(self.wait_s)
            self._process = None

    @contextlib.contextmanager
    def rebooting(self) -> Iterator[None]:
        assert self._process is not None
        self.run("systemd-run --on-active=1 --timer-property=AccuracySec=1ms systemctl reboot")
        self._process.wait(self.wait_s)
        self.power_off()
        yield
        self.power_on()

    def write(self, name: str, content: str) -> None:
        self.run(f"printf %s {shlex.quote(content)} > {name}")

    def logs(self) -> str:
        return f"{self._console.read_text(errors='replace')[-3000:]}\n{self._journal()}"

    def _shell(self, script: str) -> list[str]:
        assert self._process is not None
        assert self._process.exit_code is None, self._console.read_text(errors="replace")[-6000:]
        options = [f"-o{each}" for each in (*_SSH.split(), "ControlPersist=yes", "ControlPath=/run/ssh")]
        ssh = ["ssh", "-F", "/dev/null", "-i", str(self._files / "key"), *options, f"root@{address(self.number)}"]
        return self._machine.entering([*ssh, shlex.join((*CLEAN, "sh", "-ec", script))])
