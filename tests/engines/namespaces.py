"""Test machines built from Linux namespaces. Each has its own processes, network and mounts.

A machine's init process reads from a pipe that the test process holds open. When the test process exits, even by a
crash or SIGKILL, init exits too, and the kernel removes the machine's daemons, containers and network devices. So no
process outlives a test run. Only directories and empty cgroups remain, and the next run removes them.

The switch between the machines is a bridge in its own namespace. The real machine's firewall and routes are not
changed, and concurrent runs are isolated from each other.
"""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import json
import os
import shutil
import signal
import subprocess
import tempfile
import time
import uuid
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import IO

NAME_PREFIX = "gary-engines-"
NETWORK = "10.77.0"
GATEWAY = f"{NETWORK}.254"
COMMAND_TIMEOUT_S = 30.0
_NEW_NETWORK = 0x40000000  # CLONE_NEWNET

# cat exits when the pipe closes. It inherits the ignored SIGCHLD, so the kernel reaps the orphans that it adopts.
_FIRST_PROCESS = "{setup}\necho up\ntrap '' CHLD\nexec cat >/dev/null"


class CommandError(Exception):
    """A command of the test harness failed. The message includes the command and its output."""


def run(command: Sequence[str], *, stdin: str = "", timeout_s: float = COMMAND_TIMEOUT_S) -> str:
    """Run a command to completion and return its output. Raises ``CommandError``."""
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=timeout_s, check=False)
    if done.returncode:
        raise CommandError(
            f"{' '.join(command)}: exit code {done.returncode}: {done.stderr.strip()} {done.stdout.strip()}"
        )
    return done.stdout


class Machine:
    """The process, network and mount namespaces of one machine. Powering it off discards its mounts."""

    def __init__(self, setup: str = "", cgroups: Sequence[Path] = ()) -> None:
        """``setup`` is a shell script that creates mounts at each start. Commands and daemons run in ``cgroups``."""
        self._setup = f"set -e\nmount --make-rprivate /\n{setup}"
        self._holder: subprocess.Popen[bytes] | None = None
        self._first_pid = 0
        self._cgroups = list(cgroups)

    @property
    def is_on(self) -> bool:
        return self._holder is not None

    @property
    def first_pid(self) -> int:
        """The PID of the machine's init process, as seen from outside."""
        assert self._holder is not None, "the machine is off"
        return self._first_pid

    def power_on(self) -> None:
        """Create the namespaces. Raises ``CommandError`` with the setup script's errors."""
        assert self._holder is None, "the machine is on"
        script = _FIRST_PROCESS.format(setup=self._setup)
        holder = subprocess.Popen(
            ["unshare", "--pid", "--fork", "--net", "--mount", "--mount-proc", "--kill-child", "sh", "-c", script],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=True,  # Ctrl-C must reach only the test run, which then cleans up in order
        )
        assert holder.stdout is not None
        if holder.stdout.readline() != b"up\n":
            _, errors = holder.communicate()
            raise CommandError(f"cannot set up the namespaces of a machine: {errors.decode(errors='replace').strip()}")
        self._first_pid = int(Path(f"/proc/{holder.pid}/task/{holder.pid}/children").read_text().split()[0])
        self._holder = holder

    def power_off(self) -> None:
        """Kill all of the machine's processes at once, like a power failure, and wait until they are gone."""
        self.pull_plug()
        self.wait_off()

    def pull_plug(self) -> None:
        """Kill the machine's processes without waiting, so that several machines can be killed simultaneously."""
        if self._holder is not None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self._first_pid, signal.SIGKILL)

    def wait_off(self) -> None:
        if self._holder is None:
            return
        holder, self._holder = self._holder, None
        holder.communicate(timeout=COMMAND_TIMEOUT_S)

    def entering(self, command: Sequence[str], environment: Mapping[str, str] | None = None) -> list[str]:
        """Return the command line that runs ``command`` inside the machine."""
        assignments = ["env", *(f"{key}={value}" for key, value in environment.items())] if environment else []
        entering = ["nsenter", f"--target={self.first_pid}", "--net", "--mount", "--pid", "--"]
        joining = "".join(f"echo $$ > {group}/cgroup.procs; " for group in self._cgroups)
        launcher = ("sh", "-ec", f'{joining}exec "$@"', "-") if joining else ()
        return [*launcher, *entering, *assignments, *command]

    @contextlib.contextmanager
    def starting_in(self, cgroup: Path) -> Iterator[None]:
        """Put the commands and daemons that start in this block into ``cgroup``."""
        self._cgroups.append(cgroup)
        try:
            yield
        finally:
            self._cgroups.remove(cgroup)

    def run(self, command: Sequence[str], *, stdin: str = "", timeout_s: float = COMMAND_TIMEOUT_S) -> str:
        """Run a command inside the machine to completion. Raises ``CommandError``."""
        return run(self.entering(command), stdin=stdin, timeout_s=timeout_s)

    def spawn(
        self,
        command: Sequence[str],
        log: IO[bytes],
        environment: Mapping[str, str] | None = None,
        stdin: int = subprocess.DEVNULL,
    ) -> Process:
        """Start a daemon inside the machine, with all its output going to ``log``."""
        entering = subprocess.Popen(
            self.entering(command, environment),
            stdin=stdin,
            stdout=log,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        return Process(entering)

    @property
    def network(self) -> Path:
        """The path of the machine's network namespace."""
        return Path(f"/proc/{self.first_pid}/ns/net")

    def enter_network(self) -> None:
        """Move only the calling thread into the machine's network namespace."""
        enter_network(self.network)

    def processes(self) -> list[int]:
        """Return the outside PIDs of the processes in the machine's network: daemons and host-mode containers."""
        network = self.network.stat().st_ino
        found = []
        for entry in Path("/proc").glob("[0-9]*"):
            # The process may have exited, and some processes of the real machine are hidden even from root.
            with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):
                if (entry / "ns/net").stat().st_ino == network:
                    found.append(int(entry.name))
        return sorted(found)

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Stop all processes, those of containers too. The clocks keep running, and the kernel still answers."""
        with contextlib.ExitStack() as resuming:
            seen: set[int] = set()
            while found := set(self.all_processes()) - seen:  # A process may fork until it is stopped.
                seen |= found
                for pid in sorted(found):
                    with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # It has just exited.
                        state, parent = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[:2]
                        if state != "T":
                            if int(parent) not in seen:  # nsenter stops with its child.
                                resuming.callback(_resume, int(parent))
                            resuming.callback(_resume, pid)
                            os.kill(pid, signal.SIGSTOP)
            yield

    def all_processes(self) -> list[int]:
        """Return the outside PIDs of all processes except init, in whatever network or container they are."""
        namespace, parents, found = Path(f"/proc/{self.first_pid}/ns/pid").stat().st_ino, {}, set()
        for entry in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):
                parents[int(entry.name)] = int((entry / "stat").read_text().rpartition(")")[2].split()[1])
                if (entry / "ns/pid").stat().st_ino == namespace:
                    found.add(int(entry.name))
        while children := {pid for pid, parent in parents.items() if parent in found} - found:
            found |= children
        return sorted(found - {self.first_pid})

    def outside(self, path: Path) -> Path:
        """Translate a path inside the machine to one that works from outside, even on the machine's own mounts."""
        return Path(f"/proc/{self.first_pid}/root") / path.relative_to("/")


def _resume(pid: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, signal.SIGCONT)


def enter_network(namespace: Path) -> None:
    """Move only the calling thread into this network namespace."""
    with namespace.open("rb") as network:
        if ctypes.CDLL(None, use_errno=True).setns(network.fileno(), _NEW_NETWORK):
            raise OSError(ctypes.get_errno(), f"cannot enter {namespace}")


class Process:
    """A daemon inside a machine, started through ``nsenter``, which waits for it and returns its exit code."""

    def __init__(self, entering: subprocess.Popen[bytes]) -> None:
        self._entering = entering

    @property
    def pid(self) -> int | None:
        """The daemon's PID as seen from outside, or None if it has exited or not yet started."""
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            parent = self._entering.pid
            children = Path(f"/proc/{parent}/task/{parent}/children").read_text().split()
            return int(children[0]) if children else None
        return None

    @property
    def exit_code(self) -> int | None:
        return self._entering.poll()

    def send(self, number: signal.Signals) -> None:
        """Send a signal to the daemon. Does nothing if it has exited."""
        pid = self.pid
        if pid is not None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)
        if number is signal.SIGCONT:
            self._entering.send_signal(number)  # nsenter stops with its child, and must resume to see it exit

    def freeze(self) -> None:
        """Stop the daemon. On a busy machine, its threads answer requests for a moment after the signal."""
        self.send(signal.SIGSTOP)
        if self.pid is not None:  # nsenter stops once all threads of its child have.
            os.waitid(os.P_PID, self._entering.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def wait(self, timeout_s: float) -> int:
        """Wait for the daemon to exit. Raises ``subprocess.TimeoutExpired``."""
        return self._entering.wait(timeout_s)


class Switch:
    """The bridge that connects the machines, with one port for each."""

    def __init__(self) -> None:
        self._machine = Machine()
        self._sides = 0

    def start(self) -> None:
        self._machine.power_on()
        self._ip("link add br0 type bridge", "link set br0 up")

    def stop(self) -> None:
        self._machine.power_off()

    def plug_in(self, machine: Machine, number: int, ip: str = "") -> None:
        """Give the machine an ``eth0`` with the address ``ip``, by default that of ``number``."""
        # The old veth pair disappears with the machine's old namespace, but not immediately.
        with contextlib.suppress(CommandError):
            self._ip(f"link del p{number}")
        # a fixed MAC address keeps the peers' ARP caches valid after a reboot
        hardware = f"02:00:00:00:00:{number:02x}"
        self._ip(
            f"link add p{number} type veth peer name eth0 address {hardware} netns {machine.first_pid}",
            f"link set p{number} master br0 up",
        )
        machine.run(
            ["ip", "-batch", "-"],
            stdin=f"link set lo up\naddr add {ip or address(number)}/24 dev eth0\nlink set eth0 up\n"
            # dockerd and many other programs need a default route. This gateway does not exist.
            f"route add default via {GATEWAY}\n",
        )

    def cut(self, number: int) -> None:
        """Disconnect a machine from the switch. Its link goes down on both ends."""
        self._ip(f"link set p{number} down")

    def restore(self, number: int) -> None:
        self._ip(f"link set p{number} up")

    @contextlib.contextmanager
    def dropping(self, *matches: str) -> Iterator[None]:
        """Silently drop the packets that fit one of these nftables matches. Machine N is on the port ``pN``."""
        table = f"table bridge drop-{uuid.uuid4().hex}"
        rules = "".join(f"{match} drop\n" for match in matches)
        chain = f"chain forward {{\ntype filter hook forward priority 0\n{rules}}}"
        self._machine.run(["nft", f"{table} {{\n{chain}\n}}"])
        try:
            yield
        finally:
            self._machine.run(["nft", f"delete {table}"])

    @contextlib.contextmanager
    def slowing(self, number: int, delay_ms: float, rate: str = "", queue_ms: float = 500) -> Iterator[None]:
        """Delay a machine's packets by ``delay_ms`` in each direction, and limit each direction to ``rate``.

        Packets beyond the rate wait for up to ``queue_ms``, as in a router's buffer. Not every kernel has netem, so
        wirefilter carries the packets between two tap devices. The machine must stay on.
        """
        bridge, near, far = f"slow{number}", f"near{number}", f"far{number}"
        taps = [line for tap in (near, far) for line in (f"tuntap add {tap} mode tap", f"link set {tap} up")]
        self._ip(f"link add {bridge} type bridge", f"link set {bridge} up", *taps)
        for tap in (near, far) if rate else ():
            limit = ["tbf", "rate", rate, "burst", "16k", "latency", f"{queue_ms:g}ms"]
            self._machine.run(["tc", "qdisc", "add", "dev", tap, "root", *limit])
        wire = f"vde_plug tap://{near} = wirefilter --delay {delay_ms:g} = vde_plug tap://{far}"
        # The PID namespace ends all three programs together. Real-time priority keeps the delay exact under load.
        command = ["chrt", "--rr", "1", "unshare", "--pid", "--fork", "--kill-child", "dpipe", *wire.split()]
        with tempfile.TemporaryFile() as log:
            process = self._machine.spawn(command, log)
            try:
                deadline = time.monotonic() + COMMAND_TIMEOUT_S
                while any("NO-CARRIER" in self._machine.run(["ip", "link", "show", tap]) for tap in (near, far)):
                    if process.exit_code is not None or time.monotonic() > deadline:
                        log.seek(0)
                        raise CommandError(f"cannot run {wire} (Debian: vde-wirefilter vdeplug): {log.read().decode()}")
                    time.sleep(0.02)  # polling interval
                ports = {near: bridge, far: "br0", f"p{number}": bridge}
                self._ip(*(f"link set {port} master {master}" for port, master in ports.items()))
                yield
            finally:
                self._ip(f"link set {far} nomaster", f"link set p{number} master br0")
                process.send(signal.SIGKILL)  # vde_plug would spin on a deleted device, and starve the whole machine.
                process.wait(COMMAND_TIMEOUT_S)
                self._ip(*(f"link del {each}" for each in (far, near, bridge)))

    def bytes_carried(self, numbers: Sequence[int]) -> dict[int, int]:
        """Return the bytes sent and received on each machine's link since it was connected, including headers."""
        command = ["nsenter", f"--net=/proc/{self._machine.first_pid}/ns/net", "ip", "-json", "-stats", "link", "show"]
        stats = {link["ifname"]: link["stats64"] for link in json.loads(run(command))}
        ports = ((number, stats[f"p{number}"]) for number in numbers)
        return {number: carried["rx"]["bytes"] + carried["tx"]["bytes"] for number, carried in ports}

    def separate(self, sides: Sequence[Sequence[int]]) -> None:
        """Partition the machines by giving each side its own bridge. Their links stay up."""
        for side, numbers in enumerate(sides, start=1):
            moves = [f"link set p{number} master br{side}" for number in numbers]
            self._ip(f"link add br{side} type bridge", f"link set br{side} up", *moves)
        self._sides = len(sides)

    def unite(self, numbers: Sequence[int]) -> None:
        """Undo ``separate``. ``numbers`` are the machines that are powered on."""
        bridges = [f"link del br{side}" for side in range(1, self._sides + 1)]
        self._ip(*bridges, *(f"link set p{number} master br0" for number in numbers))
        self._sides = 0

    def _ip(self, *lines: str) -> None:
        # Enter only the switch's network namespace, so that ip sees the same PIDs as this process.
        command = ["nsenter", f"--net=/proc/{self._machine.first_pid}/ns/net", "ip", "-batch", "-"]
        run(command, stdin="".join(f"{line}\n" for line in lines))


def address(number: int) -> str:
    """Return the IP address of machine ``number`` (1 to 253)."""
    return f"{NETWORK}.{number}"


@contextlib.contextmanager
def workspace() -> Iterator[Path]:
    """Yield a directory for one test run, and remove it and the cgroup of the same name afterwards.

    Leftovers of earlier runs are removed too. A run locks its directory, so an unlocked directory is abandoned.
    """
    # Without this lock, two runs could remove the same leftovers, or a new directory that is not locked yet.
    with _locked(Path(tempfile.gettempdir())):
        _sweep()
        directory = Path(tempfile.mkdtemp(prefix=NAME_PREFIX))
        held = os.open(directory, os.O_RDONLY)
        fcntl.flock(held, fcntl.LOCK_EX)
    try:
        yield directory
    finally:
        _thaw(directory.name)
        # This may take long, so it must not hold the lock that all runs need. ``_remove`` reports what is left.
        for child in list(directory.iterdir()):
            shutil.rmtree(child, ignore_errors=True)
        with _locked(Path(tempfile.gettempdir())):
            os.close(held)
            _remove(directory)


@contextlib.contextmanager
def _locked(directory: Path) -> Iterator[None]:
    held = os.open(directory, os.O_RDONLY)
    try:
        fcntl.flock(held, fcntl.LOCK_EX)
        yield
    finally:
        os.close(held)


def _sweep() -> None:
    for directory in sorted(Path(tempfile.gettempdir()).glob(f"{NAME_PREFIX}*")):
        held = os.open(directory, os.O_RDONLY)
        try:
            fcntl.flock(held, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            continue
        finally:
            os.close(held)
        _remove(directory)


def _thaw(cgroup: str) -> None:
    """Let the paused containers of a run that has ended exit. With cgroup v1, they outlive SIGKILL."""
    root, deadline = Path("/sys/fs/cgroup/freezer", cgroup), time.monotonic() + COMMAND_TIMEOUT_S
    for state in root.rglob("freezer.state"):
        state.write_text("THAWED")
    while any(map(Path.read_text, root.rglob("cgroup.procs"))) and time.monotonic() < deadline:
        time.sleep(0.05)  # polling interval


def _remove(directory: Path) -> None:
    _thaw(directory.name)
    shutil.rmtree(directory)
    for cgroup in [*Path("/sys/fs/cgroup").glob(directory.name), *Path("/sys/fs/cgroup").glob(f"*/{directory.name}")]:
        for branch, _, _ in os.walk(cgroup, topdown=False):
            Path(branch).rmdir()
