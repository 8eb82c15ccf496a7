"""Test hosts that boot Debian with their own systemd, on a switch that leads nowhere else.

Each runs in systemd-nspawn inside a ``Machine``, so none outlives the test's process. They share this machine's kernel,
loop devices and page cache. Of /proc/sys they can write only their own network's settings, and of /sys only their own
cgroups and the loop devices' settings.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, TypeVar

from tests.engines.engines import request
from tests.engines.hosts import in_parallel
from tests.engines.loop_devices import losing_writes
from tests.engines.namespaces import NETWORK, Machine, Process, Switch, address, workspace
from tests.installing.debian import CLEAN, attempt, run, write_files

CLIENT = 100
"""The number of the machine outside the cluster."""
_REBOOTS = 133
"""The exit code of systemd-nspawn when the system asks for a reboot."""
_BLOCK = Path("/sys/devices/virtual/block")
_LOOP_SETTINGS = f"""\
[Unit]
DefaultDependencies=no
Before=sysinit.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=mount --rbind /dev/.block {_BLOCK}
"""
_INTERFACE = f"""\
auto eth0
iface eth0 inet static
 address {{}}/24
 gateway {NETWORK}.254
 pre-up sysctl net.ipv4.conf.all.rp_filter=1
"""
T = TypeVar("T")


class BootedHost:
    """The host ``name``. ``root`` is its disk. It filters reverse paths strictly, as hardened servers do."""

    wait_s = 120.0

    def __init__(self, switch: Switch, directory: Path, number: int) -> None:
        self.number = number
        self.name = f"node-{number}"
        self.root = directory / self.name
        self._switch = switch
        self._console = directory / f"{self.name}.log"
        cgroups = run("findmnt", "--first-only", "--noheadings", "--types=cgroup2", "--output=TARGET")
        self._cgroup = Path(cgroups, directory.name, self.name)
        # With only cgroup v2, Docker uses the systemd driver, as on a real Debian. nspawn leaves locks in /run.
        self._machine = Machine(f"mount --bind {cgroups} /sys/fs/cgroup; mount -t tmpfs run /run")
        self._process: Process | None = None
        self._systemd_pid = 0

    def __repr__(self) -> str:
        return self.name

    def copy_system(self, system: Path, hosts: int) -> None:
        self._copy_and_name(system, hosts)
        # Loop numbers belong to the whole machine, and no udev creates their nodes.
        loops = "".join(f"b /dev/loop{number} 0600 - - - 7:{number}\n" for number in range(128))
        settings = {
            "etc/tmpfiles.d/loop.conf": f"c /dev/loop-control 0600 - - - 10:237\n{loops}",
            "etc/systemd/system/loop-settings.service": _LOOP_SETTINGS,
            "etc/systemd/system/sysinit.target.d/loop.conf": "[Unit]\nWants=loop-settings.service\n",
        }
        write_files(self.root, settings)

    def _copy_and_name(self, system: Path, hosts: int) -> None:
        """Packages replace the files in /usr, and never change them. Hard links save writing and freeing 18,000."""
        self.root.mkdir()
        run("cp", "--archive", "--reflink=auto", *(set(system.iterdir()) - {system / "usr"}), self.root)
        if attempt("cp", "--archive", "--link", system / "usr", self.root).returncode:  # It is another file system.
            run("cp", "--archive", "--reflink=auto", system / "usr", self.root)
        names = "".join(f"{address(number)} node-{number}\n" for number in range(1, hosts + 1))
        settings = {
            "etc/hostname": f"{self.name}\n",
            "etc/machine-id": f"{uuid.uuid4().hex}\n",
            "etc/hosts": f"127.0.0.1 localhost\n{names}",
            "etc/network/interfaces": _INTERFACE.format(address(self.number)),
        }
        write_files(self.root, settings)

    @property
    def is_on(self) -> bool:
        return self._machine.is_on

    @property
    def live_root(self) -> Path:
        """The running system's files, with its mounts."""
        return Path(f"/proc/{self._systemd_pid}/root")

    def power_on(self) -> None:
        """Boot, and wait until systemd has started all units."""
        self._machine.power_on()
        self._switch.plug_in(self._machine, self.number)
        self._machine.run(["ip", "address", "flush", "dev", "eth0"])  # The system configures its own network.
        self._cgroup.mkdir(parents=True)
        environment = {"SYSTEMD_NSPAWN_UNIFIED_HIERARCHY": "1", "SYSTEMD_NSPAWN_API_VFS_WRITABLE": "network"}
        in_cgroup = _in_cgroup(Path("/sys/fs/cgroup", *self._cgroup.parts[-2:]))
        with self._console.open("ab") as console:
            self._process = self._machine.spawn([*in_cgroup, *self._boot_command()], console, environment)
        self._systemd_pid = self.eventually(self._find_systemd, "systemd runs")
        self.until("systemctl is-system-running --wait | grep -E 'running|degraded'")
        self.run("systemctl status networking loop-settings")
        # systemd breaks a cycle by skipping any one of its units.
        assert "ordering cycle" not in self._console.read_text(errors="replace"), self.logs()

    def _boot_command(self) -> list[str]:
        other_devices = (device for device in _BLOCK.iterdir() if not device.name.startswith("loop"))
        return [
            *("systemd-nspawn", "--boot", f"--directory={self.root}", "--network-namespace-path=/proc/1/ns/net"),
            *("--console=read-only", "--register=no", "--keep-unit", "--link-journal=no", "--resolv-conf=off"),
            *("--timezone=off", "--capability=CAP_NET_ADMIN", "--system-call-filter=@keyring bpf"),
            f"--bind={_BLOCK}:/dev/.block",
            *(f"--bind-ro={device}:/dev/.block/{device.name}" for device in other_devices),
        ]

    def _find_systemd(self) -> int:
        assert self._process is not None
        assert self._process.exit_code is None, self.logs()
        if not (self._cgroup / "payload/init.scope").exists():
            return 0
        return int(run("pgrep", "--parent", str(self._process.pid), "--exact", "systemd"))

    def power_off(self) -> None:
        """Cut the power. Replicated data loses the writes that were not synced."""
        if self._process is None:
            self._machine.power_off()
            return
        self._switch.cut(self.number)
        with losing_writes(self.live_root.glob("var/lib/gary/replication/*/groups")):
            self._machine.power_off()
        self._process.wait(self.wait_s)
        self._process, self._systemd_pid = None, 0
        for directory, _, _ in os.walk(self._cgroup, topdown=False):
            Path(directory).rmdir()

    def reinstall(self, system: Path, hosts: int, authorized_key: str) -> None:
        """Boot a new copy of ``system``, with new SSH host keys. The power must be off."""
        shutil.rmtree(self.root)
        self.copy_system(system, hosts)
        self.write(".ssh/authorized_keys", authorized_key)
        self.power_on()
        self.run("rm /etc/ssh/ssh_host_*; ssh-keygen -A; systemctl restart ssh")

    @contextlib.contextmanager
    def rebooting(self) -> Iterator[None]:
        """Run ``systemctl reboot``, and run the block between the shutdown and the boot."""
        assert self._process is not None
        self.run("systemd-run --on-active=1 --timer-property=AccuracySec=1ms systemctl reboot")
        assert self._process.wait(self.wait_s) == _REBOOTS, self.logs()
        self._systemd_pid = 0
        self.power_off()
        yield
        self.power_on()

    def boot_if_rebooting(self) -> None:
        """Boot again, like firmware, if the system has shut itself down for a reboot."""
        if self._process is not None and self._process.exit_code == _REBOOTS:
            self._systemd_pid = 0
            self.power_off()
            self.power_on()

    @contextlib.contextmanager
    def unplugged(self) -> Iterator[None]:
        self._switch.cut(self.number)
        yield
        self._switch.restore(self.number)

    def write(self, name: str, content: str) -> None:
        """Write a file in root's home directory."""
        write_files(self.root / "root", {name: content})

    def run(self, script: str) -> str:
        """Run ``script`` as root in root's home directory, assert that it succeeds, and return its output."""
        result = attempt(*self._shell(script))
        assert result.returncode == 0, f"{self}: {script}: {result.stdout}\n{self.logs()}"
        return result.stdout.strip()

    def gary(self, arguments: str) -> Any:
        return json.loads(self.run(f"gary {arguments} --json 2> /tmp/stderr || ! cat /tmp/stderr"))

    def ask(self, path: str) -> Any:
        """Return the answer of the agent's API."""
        socket = self.live_root / "run/gary/agent.sock"
        return json.loads(request(socket, "GET", path)[1])

    def until(self, script: str, timeout_s: float = 0) -> None:
        """Repeat ``script`` until it succeeds."""
        self.eventually(lambda: attempt(*self._shell(script)).returncode == 0, script, timeout_s)

    def eventually(self, condition: Callable[[], T], why: str, timeout_s: float = 0) -> T:
        """Poll ``condition`` until its result is true, and return that result. A timeout reports this host's logs."""
        timeout_s = timeout_s or self.wait_s
        deadline = time.monotonic() + timeout_s
        while not (result := condition()):
            assert time.monotonic() < deadline, f"{self}: timed out after {timeout_s:g} s: {why}\n{self.logs()}"
            time.sleep(0.5)  # polling interval
        return result

    def logs(self) -> str:
        return (self._systemd_pid and self._journal()) or self._console.read_text(errors="replace")[-4000:]

    def _journal(self) -> str:
        journal = attempt(*self._shell("journalctl -n 60 -u gary"))
        return "" if journal.returncode else journal.stdout

    def _shell(self, script: str) -> list[str]:
        enter = ["nsenter", f"--target={self._systemd_pid}", "--all"]
        enter += ["setpriv", "--bounding-set=-sys_module,-sys_time,-sys_rawio"]  # As for the system's own processes.
        return [*_in_cgroup(self._cgroup / "payload/init.scope"), *enter, *CLEAN, "sh", "-ec", f"cd\n{script}"]


def _in_cgroup(cgroup: Path) -> list[str]:
    return ["sh", "-ec", 'echo 0 > "$0/cgroup.procs"; exec "$@"', str(cgroup)]


@contextlib.contextmanager
def booted_hosts(
    systems: Sequence[Path], last: type[BootedHost] = BootedHost
) -> Iterator[tuple[list[BootedHost], Machine]]:
    """Boot a copy of each system. Yield the hosts, and a machine for clients on the same switch."""
    switch, client, count = Switch(), Machine(), len(systems)
    with workspace() as directory, contextlib.ExitStack() as stack:
        hosts = [BootedHost(switch, directory, number) for number in range(1, count)] + [last(switch, directory, count)]
        for stop in (switch.stop, client.power_off, *(host.power_off for host in hosts)):
            stack.callback(stop)
        switch.start()
        client.power_on()
        switch.plug_in(client, CLIENT)
        in_parallel(lambda host: host.copy_system(systems[host.number - 1], count), hosts)
        in_parallel(lambda host: host.power_on(), hosts)
        yield hosts, client
