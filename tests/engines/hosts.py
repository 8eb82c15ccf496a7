"""Test hosts (a machine, an engine and an agent) and clusters of them, with fault injection and state checks."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import subprocess
import tempfile
import time
import types
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

from tests.engines import small_hosts
from tests.engines.agents import CLI_TIMEOUT_S, PORT, Agent, AgentError
from tests.engines.disks import Disk
from tests.engines.dockers import DEFAULT, Docker, buildx
from tests.engines.engines import MACHINE_SETUP, Engine, EngineError, RunningContainer, image_archive, request
from tests.engines.loop_devices import losing_writes
from tests.engines.namespaces import NETWORK, CommandError, Machine, Switch, address, run, workspace
from tests.engines.releases import PRESENT, Release

POLL_INTERVAL_S = 0.2
"""Not shorter, because listing containers uses a lot of CPU on an engine with the containerd image store."""
POLL_INTERVAL_S_MAX = 0.6
JOIN_TIMEOUT_S = 60.0
CLEAR_TIMEOUT_S = 60.0
TAKE_OVER_TIMEOUT_S = 20.0
"""The time limit for failing over a dead host's replicas. That takes about 4 s; the rest allows for a busy machine."""

# Delete the devices first. That stops wireguard-go and immediately frees the names of their veth peers.
# Do not poll with wg: Debian 12's wireguard-go can deadlock on a request while it exits (wireguard-go pull request 78).
_REMOVE_ROUTERS = """
for router in $(ls /run/netns); do
    for device in $(ip -netns $router -brief link | sed '/^lo /d; s/[@ ].*//'); do
        ip -netns $router link delete dev $device
    done
    ip netns delete $router
    for table in $router $router-guard; do nft "add table ip $table; delete table ip $table"; done
    nft "add table ip6 $router-guard; delete table ip6 $router-guard"
    nft "add table bridge $router; delete table bridge $router"
    while grep -q /wireguard/${router}0.sock /proc/net/unix; do sleep 0.02; done
done
"""
_FIREWALL = f"""
iptables -A INPUT -i lo -j ACCEPT
iptables -A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
iptables -A INPUT -s {NETWORK}.0/24 -p tcp --dport {PORT}:{PORT + 2} -j ACCEPT
iptables -A INPUT -s {NETWORK}.0/24 -p udp --dport 51820 -j ACCEPT
iptables -P INPUT DROP
iptables -P FORWARD DROP
"""

T = TypeVar("T")
R = TypeVar("R")


@dataclass(frozen=True, slots=True)
class Placed:
    """A running container that Gary started, with its host and the start time that the engine reports."""

    host: str
    slot: str
    id: str
    started_at: str


class Host:
    """One host of the cluster: ``h1``, ``h2``, ..."""

    def __init__(
        self, switch: Switch, directory: Path, cgroup: str, number: int, name: str = "", *, is_small: bool = False
    ) -> None:
        self.switch = switch
        self.number = number
        self.name = name or f"h{number}"
        self.ip = address(number)
        self.directory = directory / f"h{number}"
        self.cgroup = cgroup
        self.disk: Disk | None = None
        self.limits = limits = small_hosts.Limits(f"{cgroup}/h{number}") if is_small else None
        self.machine = Machine(MACHINE_SETUP + small_hosts.SETUP, limits.groups) if limits else Machine(MACHINE_SETUP)
        self.engine = Engine(self.machine, self.directory / "engine", limits.name if limits else cgroup)
        self.agent = Agent(self.machine, self.engine, self.directory / "gary", number, self.name)
        self.agent.wrapper = ("choom", f"--adjust={small_hosts.OOM_SCORE}", "--") if limits else ()
        self._link_is_up = True
        self._mounts: dict[Path, Path] = {}

    def __repr__(self) -> str:
        return self.name

    @property
    def is_on(self) -> bool:
        return self.machine.is_on

    def power_on(self) -> None:
        """Boot the host's network and engine. The engine's data and the agent's state are preserved."""
        self.machine.power_on()
        self.switch.plug_in(self.machine, self.number, self.ip)
        self._link_is_up = True
        if self.disk:
            self.disk.mount(self.engine.data, self.agent.directory)
        for path in self._mounts:
            self._mount(path)
        self.engine.start()

    def boot(self) -> None:
        """Power on, and start the agent in the version that ran last."""
        self.power_on()
        self.agent.start(release=self.agent.release)

    def _mount(self, path: Path) -> None:
        self.machine.run(["mount", "--bind", str(self._mounts[path]), str(path)])

    @contextlib.contextmanager
    def having(self, directory: Path, at: Path) -> Iterator[None]:
        """Mount ``directory`` at the path ``at`` on this host only, also after a reboot."""
        self._mounts[at] = directory
        self._mount(at)
        try:
            yield
        finally:
            del self._mounts[at]
            if self.is_on:
                self.machine.run(["umount", "--lazy", str(at)])

    def power_off(self) -> None:
        """Kill all of the host's processes at once: the agent, the engine and the containers."""
        power_off([self])

    def power_off_losing_writes(self) -> None:
        """Like ``power_off``, and the images of replicated data also lose all writes that were not synced."""
        with losing_writes(self.replicated_mounts()):
            self.power_off()

    def cut_power(self) -> None:
        """Like ``power_off``, and the host's own disk loses all writes that were not synced."""
        assert self.disk is not None, "this fault needs cluster(has_disks=True)"
        self.cut()
        # The disk goes before the processes: when a container ends, overlayfs syncs the file system below it.
        self.disk.disconnect()
        self.power_off()

    def replicated_mounts(self) -> list[Path]:
        """Return the mount points of the images of replicated data, as seen from outside."""
        return list(self.machine.outside(self.agent.directory).glob("replication/*/groups"))

    def cut(self) -> None:
        """Take the host's network link down."""
        self.switch.cut(self.number)
        self._link_is_up = False

    def restore(self) -> None:
        if not self._link_is_up:
            self.switch.restore(self.number)
            self._link_is_up = True

    def lose_all_from(self, other: Host) -> None:
        """Drop all packets from ``other`` to this host. The opposite direction still works."""
        loss = ["-m", "statistic", "--mode", "random", "--probability", "1.0"]
        self.machine.run(["iptables", "-I", "INPUT", "-s", address(other.number), *loss, "-j", "DROP"])

    def enable_firewall(self) -> None:
        """Drop all incoming and forwarded packets, as ufw does, except for the ports that the firewall guide lists."""
        self.machine.run(["sh", "-ec", _FIREWALL])

    def lose_nothing(self) -> None:
        """Undo ``lose_all_from`` and ``enable_firewall``."""
        self.machine.run(["sh", "-ec", "iptables -P INPUT ACCEPT; iptables -F INPUT"])

    @contextlib.contextmanager
    def sending_at(self, rate: str) -> Iterator[None]:
        """Limit the host's outgoing bandwidth to ``rate``, such as ``100mbit``."""
        root = ["dev", "eth0", "root"]
        self.machine.run(["tc", "qdisc", "add", *root, "tbf", "rate", rate, "burst", "256k", "latency", "20ms"])
        try:
            yield
        finally:
            if self.is_on:
                self.machine.run(["tc", "qdisc", "delete", *root])

    @contextlib.contextmanager
    def small_disk(self, size: str) -> Iterator[None]:
        """Put the agent's state directory on a separate file system of ``size``."""
        directory = str(self.agent.directory)
        self.machine.run(["mkdir", "-p", directory])
        self.machine.run(["mount", "-t", "tmpfs", "-o", f"size={size},mode=0700", "tmpfs", directory])
        try:
            yield
        finally:
            self.agent.kill()
            if self.is_on:
                self.machine.run(["umount", "--lazy", directory])

    def throttled(self, speed: tuple[int, int] = small_hosts.SLOW_DISK) -> contextlib.AbstractContextManager[None]:
        """Give a small host half a core and a disk of this ``speed``."""
        return self.limits.throttled(self.disk.device, speed)

    def remove_routers(self, timeout_s: float = 30.0) -> None:
        """Remove the routers of killed agents. Reboot the host if a wireguard-go does not exit."""
        try:
            self.machine.run(["sh", "-c", _REMOVE_ROUTERS], timeout_s=timeout_s)
        except subprocess.TimeoutExpired:
            print(f"rebooting {self}, because its router was not removed within {timeout_s:g} s")
            self.power_off()
            self.power_on()

    def end_ingress_proxies(self) -> None:
        """Kill the IPv6 port proxies that outlive a killed agent.

        The engine must have no containers, so that it has no proxies of its own.
        """
        for pid in self.machine.processes():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # It has just exited.
                if Path(f"/proc/{pid}/comm").read_text() == "docker-proxy\n":
                    os.kill(pid, signal.SIGKILL)

    def bytes_carried(self) -> int:
        """Return the bytes sent and received on the host's link."""
        return self.switch.bytes_carried([self.number])[self.number]

    def reset_docker_client(self) -> None:
        """Reset the Docker CLI to no credentials and no settings, with buildx as its only plugin."""
        directory = Path(self.agent.docker_environment["DOCKER_CONFIG"])
        if directory.exists():
            shutil.rmtree(directory)
        (directory / "cli-plugins").mkdir(parents=True)
        (directory / "cli-plugins" / "docker-buildx").symlink_to(buildx())

    def docker(self, *command: str, stdin: str = "") -> str:
        """Run the Docker CLI on this host and return its output. Raises ``CommandError``."""
        entering = self.machine.entering(["docker", *command], self.agent.docker_environment)
        return run(entering, stdin=stdin, timeout_s=CLI_TIMEOUT_S)

    def running(self, deployment: str = "") -> list[RunningContainer]:
        """Return Gary's running containers, or none if the engine is down. ``deployment`` filters by opaque ID."""
        if not self.is_on or not self.agent.log.exists() or not self.engine.answers():  # No log means no agent has run.
            return []
        return self.engine.containers(f"gary.deployment={deployment}" if deployment else "gary.deployment")


def power_off(hosts: Sequence[Host]) -> None:
    """Kill all processes of these hosts simultaneously."""
    for host in hosts:
        host.machine.pull_plug()
    # On a busy machine, a namespace goes on refusing connections for seconds, as if only the agent were down.
    for host in (host for host in hosts if host.is_on):
        with contextlib.suppress(CommandError):  # The link has already gone with the namespace.
            host.switch.cut(host.number)
    for host in hosts:
        host.machine.wait_off()
        host.agent.gone()
        host.engine.gone()


def in_parallel(work: Callable[[T], R], items: Iterable[T]) -> list[R]:
    """Call ``work`` on all items concurrently and return the results in order.

    The first exception is raised after all calls have finished.
    """
    with ThreadPoolExecutor(max_workers=32) as pool:
        return list(pool.map(work, items))


class Cluster:
    """Hosts connected to one switch. Each test decides which of the ``hosts`` run an agent."""

    def __init__(self, directory: Path, size: int, *, is_small: bool = False, prefix: str = "h") -> None:
        self._directory = directory
        self.switch = Switch()
        self.hosts = [
            Host(self.switch, directory, directory.name, number, f"{prefix}{number}", is_small=is_small)
            for number in range(1, size + 1)
        ]
        self.replay = ""
        self.is_used = False
        self.nodes: list[Host] = []
        """The hosts whose agents several tests share."""

    def power_on(self) -> None:
        """Boot all hosts and load the test image on each. No agent is started."""
        self.switch.start()
        archive = image_archive()

        def boot(host: Host) -> None:
            host.power_on()
            host.engine.import_image(archive)
            host.reset_docker_client()

        in_parallel(boot, self.hosts)

    def power_off(self) -> None:
        power_off(self.hosts)
        self.switch.stop()

    def reset(self) -> None:
        """Power on and reconnect all hosts, and remove all agents, containers, networks and state."""
        self.nodes = []
        self.unite()

        def restore(host: Host) -> None:
            if not host.is_on:
                host.power_on()
            host.restore()
            host.agent.kill()
            host.agent.detects_address = False
            if host.engine.docker != DEFAULT:
                host.engine.reinstall(DEFAULT)
            if not host.engine.answers():
                host.engine.stop()
                host.engine.start()
            host.lose_nothing()
            host.agent.wipe()
            host.agent.log.unlink(missing_ok=True)
            host.reset_docker_client()
            host.engine.remove_everything()
            host.remove_routers()
            host.machine.run(["ip", "address", "flush", "dev", "eth0", "dynamic"])  # floating addresses
            host.end_ingress_proxies()

        in_parallel(restore, self.hosts)

    def clear(self) -> None:
        """Bring the ``nodes`` back, and remove their applications, other programs' containers and unused volumes."""
        self.unite()
        for host in self.nodes:
            if not host.is_on:
                host.power_on()
            host.restore()
            if not host.agent.runs:
                host.agent.start()
        self.eventually(lambda: all(map(self._is_ready, self.nodes)), CLEAR_TIMEOUT_S, "all nodes can run containers")
        members = {row["name"]: host for host in self.nodes for row in host.agent.ask("/v1/deployments")["deployments"]}
        for name, host in members.items():
            _send(host, "DELETE", f"/v1/deployments/{name}")

        def is_empty(host: Host) -> bool:
            return not host.engine.containers("gary.slot", running=False)

        self.eventually(lambda: all(map(is_empty, self.nodes)), CLEAR_TIMEOUT_S, "the applications are removed")
        for host in self.nodes:
            for container in host.engine.containers(running=False):
                if "gary.hold" not in container.labels:
                    host.engine.ask("DELETE", f"/containers/{container.id}?force=1")
            host.engine.prune_volumes()

    def _is_ready(self, host: Host) -> bool:
        rows = host.agent.ask("/v1/nodes")["nodes"]
        return sum(row["status"] == "alive" and "docker" in row["runtimes"] for row in rows) == len(self.nodes)

    def start_agents(
        self,
        count: int,
        *,
        release: Release = PRESENT,
        docker: Docker | None = None,
        labels: Callable[[Host], Sequence[str]] = lambda host: (),
        clocks_ahead_s: Mapping[int, float] = types.MappingProxyType({}),
        arguments: Sequence[str] = (),
    ) -> list[Host]:
        """Start agents on the first ``count`` hosts, join them into one cluster, and return these hosts.

        ``clocks_ahead_s`` maps a host's number to how far its agent's clock is ahead. ``arguments`` go to each agent.
        ``docker`` replaces the hosts' engines first.
        """
        hosts = self.hosts[:count]

        def start(host: Host) -> None:
            if docker and docker != host.engine.docker:
                host.engine.reinstall(docker)
            labelled = [word for label in labels(host) for word in ("--label", label)]
            clock_ahead_s = clocks_ahead_s.get(host.number, 0.0)
            host.agent.start(release=release, arguments=[*labelled, *arguments], clock_ahead_s=clock_ahead_s)

        in_parallel(start, hosts)
        first, *others = hosts
        token = _send(first, "POST", "/v1/invitations", {"uses": max(1, len(others))})["token"]
        in_parallel(lambda host: _send(host, "POST", "/v1/join", {"token": token}), others)
        self.eventually(
            lambda: all(self.sees(host, hosts) for host in hosts), JOIN_TIMEOUT_S, "all nodes see each other"
        )
        return hosts

    @contextlib.contextmanager
    def own_directories(self) -> Iterator[Path]:
        """Yield a path at which each host has its own empty directory. The hosts share all other files."""
        with tempfile.TemporaryDirectory(dir="/var/tmp") as parent, contextlib.ExitStack() as mounts:
            path = Path(parent, "project")
            path.mkdir()
            for host in self.hosts:
                path.with_name(host.name).mkdir()
                mounts.enter_context(host.having(path.with_name(host.name), path))
            yield path

    def sees(self, host: Host, alive: Sequence[Host]) -> bool:
        """Whether ``host`` considers exactly the hosts in ``alive`` to be alive."""
        try:
            nodes = host.agent.ask("/v1/nodes")["nodes"]
        except AgentError:
            return False
        return sorted(node["name"] for node in nodes if node["status"] == "alive") == sorted(h.name for h in alive)

    def divide(self, *sides: Sequence[Host]) -> None:
        """Partition the network into ``sides``. All remaining hosts form one more side."""
        self.switch.separate([[host.number for host in side] for side in sides])

    def unite(self) -> None:
        """Undo ``divide``."""
        self.switch.unite([host.number for host in self.hosts if host.is_on])

    def deploy(self, host: Host, file: Mapping[str, Any], *flags: str) -> Any:
        """Run ``gary deploy`` on ``host`` and return its JSON output. Raises ``GaryCommandError``."""
        return host.agent.gary("deploy", str(self.write(file)), *flags)

    def write(self, file: Mapping[str, Any]) -> Path:
        """Write a Compose file, named after the application, to a path that every host can read."""
        path = self._directory / f"{file['name']}.yaml"
        path.write_text(json.dumps(file, indent=2))
        return path

    def placed(self, hosts: Sequence[Host] | None = None) -> list[Placed]:
        """Return Gary's running containers with their start times, sorted by host and slot."""

        def of(host: Host) -> list[Placed]:
            found = []
            for container in host.running():
                with contextlib.suppress(EngineError):  # removed between the two requests
                    found.append(Placed(host.name, container.slot, container.id, host.engine.started_at(container.id)))
            return found

        each = in_parallel(of, self.hosts if hosts is None else hosts)
        return sorted((one for host in each for one in host), key=lambda one: (one.host, one.slot))

    def running(self, hosts: Sequence[Host] | None = None) -> dict[str, list[str]]:
        """Return the running slots of each host, as reported by the engines."""
        chosen = self.hosts if hosts is None else hosts
        each = in_parallel(lambda host: host.running(), chosen)
        return {h.name: sorted(c.slot for c in containers) for h, containers in zip(chosen, each, strict=True)}

    def count(self, hosts: Sequence[Host] | None = None) -> int:
        """Return the number of Gary's containers that the engines report as running."""
        return sum(len(slots) for slots in self.running(hosts).values())

    def each_once(self, slots: Iterable[str], hosts: Sequence[Host] | None = None) -> bool:
        """Whether exactly these slots run on these hosts, each of them once."""
        running = self.running(hosts)
        return sorted(slot for each in running.values() for slot in each) == sorted(slots)

    def eventually(self, condition: Callable[[], T], timeout_s: float, why: str) -> T:
        """Poll ``condition`` until its result is true, and return that result. A timeout reports all hosts' state.

        An ``AgentError``, ``EngineError`` or ``OSError`` from the condition counts as false.
        """
        began, last_error = time.monotonic(), ""
        while True:
            try:
                if result := condition():
                    return result
            except (AgentError, EngineError, OSError) as error:
                last_error = f"{type(error).__name__}: {error}"
            if (waited_s := time.monotonic() - began) > timeout_s:
                raise AssertionError(f"timed out after {timeout_s:g} s, expected: {why}\n{last_error}\n{self.report()}")
            time.sleep(min(POLL_INTERVAL_S + waited_s / 20, POLL_INTERVAL_S_MAX))  # polling interval

    def always(self, condition: Callable[[], bool], duration_s: float, why: str) -> None:
        """Poll ``condition`` for ``duration_s``, and fail if it is ever false."""
        deadline = time.monotonic() + duration_s
        while time.monotonic() < deadline:
            if not condition():
                raise AssertionError(f"no longer true: {why}\n{self.report()}")
            time.sleep(POLL_INTERVAL_S)  # polling interval

    def eventually_each_once(
        self, slots: Sequence[str], timeout_s: float, why: str, *, on: Sequence[Host] | None = None
    ) -> None:
        """Wait until exactly these slots run, each once, on the hosts ``on`` (by default, all)."""
        self.eventually(lambda: self.each_once(slots, on), timeout_s, why)

    def stays_each_once(self, slots: Sequence[str], duration_s: float) -> None:
        """Assert that exactly these slots run, each once, for the next ``duration_s``."""
        self.always(lambda: self.each_once(slots), duration_s, f"{len(slots)} slots run, each once")

    def eventually_constant(self, value: Callable[[], object], duration_s: float, timeout_s: float, why: str) -> None:
        """Wait until ``value`` has not changed for ``duration_s``."""
        last, since = value(), time.monotonic()

        def constant() -> bool:
            nonlocal last, since
            if (now := value()) != last:
                last, since = now, time.monotonic()
            return time.monotonic() - since >= duration_s

        self.eventually(constant, timeout_s, why)

    def report(self) -> str:
        """Describe the state of all hosts, and the command that reruns this test."""
        parts = [_state(host) for host in self.hosts if host.agent.log.exists()]
        if self.replay:
            parts.append(f"rerun with: {self.replay}")
        return "\n".join(parts)

    def keep_logs(self, directory: Path) -> None:
        """Copy the logs of all agents and engines to ``directory``."""
        directory.mkdir(parents=True, exist_ok=True)
        for host in self.hosts:
            for log, name in ((host.agent.log, "gary"), (host.engine.log, "dockerd")):
                if log.exists():
                    (directory / f"{host.name}.{name}.log").write_bytes(log.read_bytes())


def _send(host: Host, method: str, target: str, body: Mapping[str, Any] | None = None) -> Any:
    """Send a request to the agent's API, which is faster than starting the CLI. Raises ``AgentError``."""
    status, answer = request(host.agent.socket, method, target, json.dumps(body).encode() if body else b"")
    if status >= 400:
        raise AgentError(f"{target} at {host}: {status} {answer.decode(errors='replace')}")
    return json.loads(answer)


def _state(host: Host) -> str:
    if not host.is_on:
        return f"--- {host.name}: off"
    try:
        containers = ", ".join(f"{c.slot or c.name} {c.state}" for c in host.engine.containers(running=False))
    except (EngineError, OSError) as error:
        containers = f"the engine is not responding: {error}"
    lines = [f"--- {host.name}: agent {'runs' if host.agent.runs else 'does not run'}", f"    containers: {containers}"]
    try:
        nodes = host.agent.ask("/v1/nodes")["nodes"]
        lines.append("    sees: " + ", ".join(f"{node['name']} {node['status']}" for node in nodes))
        names = [deployment["name"] for deployment in host.agent.ask("/v1/deployments")["deployments"]]
        lines.extend(f"    {json.dumps(host.agent.ask('/v1/deployments/' + name))}" for name in names)
    except AgentError as error:
        lines.append(f"    {error}")
    lines.append("\n".join("    | " + line for line in host.agent.log_tail(25).splitlines()))
    return "\n".join(lines)


@contextlib.contextmanager
def cluster(
    size: int, *, has_disks: bool = False, is_socket_activated: bool = False, is_small: bool = False, prefix: str = "h"
) -> Iterator[Cluster]:
    """Yield ``size`` hosts with engines, and remove them afterwards, even after an error.

    With ``has_disks``, each host has its own ``Disk``. Such a cluster cannot be ``reset``. ``Engine`` explains
    ``is_socket_activated``. With ``is_small``, each host has a disk and ``Limits``. Their names begin with ``prefix``.
    """
    with workspace() as directory:
        hosts = Cluster(directory, size, is_small=is_small, prefix=prefix)
        for host in hosts.hosts:
            host.engine.is_socket_activated = is_socket_activated
        for host in hosts.hosts if has_disks or is_small else ():
            host.disk = Disk(host.machine, host.directory)
            host.disk.format()
        try:
            hosts.power_on()
            yield hosts
        finally:
            hosts.power_off()
