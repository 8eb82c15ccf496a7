"""What is known about a host, parsed from the output of ``inspect`` in ``host.sh``. No IO."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from gary import __version__
from gary.cli.application_names import is_application
from gary.config import DEFAULT_NETWORK_PORT, DEFAULT_PORT
from gary.core.host.host_policy import Policy
from gary.model.errors import CommandError, ErrorCode
from gary.model.versions import is_too_old, version_numbers
from gary.text.host_and_port import split_address
from gary.text.text_files import TextFileError
from gary.text.toml_files import parse_toml

if TYPE_CHECKING:
    from gary.protocol.replies.nodes import NodesReply, VersionReply
    from gary.protocol.replies.status import PsReply
    from gary.protocol.replies.volumes import VolumesReply

_GONE: Final = ("left", "expelled")
_DOCKER_HOST: Final = "unix:///run/docker.sock"


class Port(NamedTuple):
    protocol: str
    number: int

    def __str__(self) -> str:
        return f"{self.protocol.upper()} {self.number}"


class DeadNode(NamedTuple):
    node: str
    name: str
    ip: str


@dataclass(frozen=True, slots=True)
class Agent:
    """A running agent. ``peers`` are the IDs of the other nodes in its cluster, also of dead ones.

    ``replicated``: the applications of which the host may have the newest data, in replicated storage.
    ``dead_nodes``: those of the ``dead_peers`` that the agent can describe.
    ``applications``: the ``deployments`` without shared networks and external secrets.
    ``names``: the name of each node that the agent can describe, by its ID.
    """

    node: str
    cluster: str
    ip: str
    peers: frozenset[str] = frozenset()
    deployments: tuple[str, ...] = ()
    dead_peers: frozenset[str] = frozenset()
    replicated: frozenset[str] = frozenset()
    dead_nodes: tuple[DeadNode, ...] = ()
    applications: tuple[str, ...] = ()
    names: Mapping[str, str] = field(default_factory=dict)

    @property
    def is_in_use(self) -> bool:
        return bool(self.peers or self.deployments)


@dataclass(frozen=True, slots=True)
class HostFacts:
    """``name`` is the node's name, and ``system`` the distribution with its version, such as ``debian 12``.

    - ``is_chosen``: false for a host of the context that the command uses, but does not change.
    - ``lacks_docker``: it has no Docker, and its settings name no other engine.
    - ``version``: that of the agent, or else of the ``gary`` command. Empty if neither works.
    - ``package``: the version of the Debian package, in any state of installation.
    - ``has_new_package``: this version's package is completely installed. An older agent may still run.
    - ``other_install``: a file of an installation that is not the package.
    - ``fixed_ip``: the address in the settings, if there is one.
    - ``ips``: the host's addresses with their devices, except for loopback, link-local and temporary ones.
    - ``ports``: those that other nodes must reach, starting with the advertised one.
    - ``new_network_port``: the free one among ``ports`` that takes the place of the default UDP port, or 0.
    - ``settings``: the text of ``/etc/gary/gary.toml``. ``policy`` is what that declines and allows.
    - ``only_votes``: the settings have ``vote_only``.
    - ``restic``: the version of that program, if it is installed.
    """

    name: str
    is_chosen: bool = True
    user: str = "root"
    system: str = "debian 12"
    has_systemd: bool = True
    lacks_docker: bool = True
    docker_host: str = _DOCKER_HOST
    has_state: bool = False
    version: str = ""
    package: str = ""
    has_new_package: bool = False
    other_install: str = ""
    agent: Agent | None = None
    ssh_ip: str = ""
    fixed_ip: str = ""
    ips: Mapping[str, str] = field(default_factory=dict)
    ports: tuple[Port, ...] = ()
    taken_ports: frozenset[Port] = frozenset()
    new_network_port: int = 0
    socket_group: str = ""
    groups: frozenset[str] = frozenset()
    settings: str = ""
    policy: Policy = field(default_factory=Policy)
    only_votes: bool = False
    restic: str = ""

    @property
    def lacks_socket_access(self) -> bool:
        return self.user != "root" and self.socket_group not in self.groups

    @property
    def has_old_restic(self) -> bool:
        """Whether its restic, or else the one that Gary's package installs, is too old for backups."""
        return version_numbers(self.restic) < (0, 14) if self.restic else self.system == "ubuntu 22.04"

    @property
    def python(self) -> str:
        """The program and the Debian package of a Python that Gary supports."""
        return "python3.11" if self.system == "ubuntu 22.04" else "python3"


def split_facts(output: str) -> dict[str, str]:
    parts = output.split("\0")
    return {name: value.strip() for name, value in zip(parts[::2], parts[1::2], strict=False)}


def parse_facts(output: str, user: str, ssh_ip: str) -> HostFacts:
    """Raises ``CommandError`` if the host's settings or the output of one of its programs are invalid."""
    found = split_facts(output)
    try:
        return _host(found, parse_toml(found["settings"].removeprefix("\ufeff")), user, ssh_ip)
    except TextFileError as error:
        raise CommandError(ErrorCode.REFUSED, f"{found['name']}: /etc/gary/gary.toml {error}") from error
    except (ValueError, LookupError, TypeError, AttributeError) as error:
        message = f"cannot inspect {found.get('name', 'a host')}: unexpected value: {error}"
        raise CommandError(
            ErrorCode.REFUSED, message, "check /etc/gary/gary.toml, and run 'gary doctor' there"
        ) from error


def _host(found: Mapping[str, str], settings: Mapping[str, Any], user: str, ssh_ip: str) -> HostFacts:
    version: VersionReply = json.loads(found.get("version") or "{}")  # Without an agent, it has only that key.
    nodes, ps, volumes = (json.loads(found.get(name) or "{}") for name in ("nodes", "ps", "volumes"))
    ip, port = split_address(settings.get("advertise") or settings.get("bind") or f"0.0.0.0:{DEFAULT_PORT}")
    tcp = (port, port + 1, int(settings.get("content_port", port + 2)))
    taken = frozenset(map(_listening_port, found["listening"].splitlines()))
    udp = usual_udp = int(settings.get("network_port", DEFAULT_NETWORK_PORT))
    # A node's own tunnel keeps the port while its agent is stopped.
    while not (found["state"] or "network_port" in settings) and Port("udp", udp) in taken:
        udp += 1
    only_votes = str(settings.get("vote_only")).lower() in ("true", "yes", "1")
    runtimes = [] if only_votes else settings.get("runtimes") or ["docker"]
    status, _, package = found["package"].partition(" ")
    # An installation that was interrupted is repeated, but it has not replaced an agent of an older format.
    is_usable = status == "installed" or found["other_install"] or is_too_old(version.get("version", ""))
    return HostFacts(
        name=version.get("name") or settings.get("name") or found["name"],
        user=user,
        system=found["system"],
        has_systemd=bool(found["systemd"]),
        lacks_docker=not (found["docker"] or settings.get("docker_host")) and "docker" in runtimes,
        docker_host=settings.get("docker_host") or _DOCKER_HOST,
        has_state=bool(found["state"]),
        version=version.get("version", "") if is_usable else "",
        package="" if status in ("not-installed", "config-files") else package,
        has_new_package=(status, package) == ("installed", __version__),
        other_install=found["other_install"].partition("\n")[0],
        agent=_agent(version, nodes, ps, volumes) if "node" in version else None,
        ssh_ip=ssh_ip.removeprefix("::ffff:"),
        fixed_ip="" if ip in ("0.0.0.0", "::") else ip,
        ips={
            address["local"]: device["ifname"]
            for device in json.loads(found["addresses"] or "[]")
            for address in device.get("addr_info", ())
            if address.get("scope") == "global" and not address.get("temporary")
        },
        ports=tuple(port for port in (*(Port("tcp", number) for number in tcp), Port("udp", udp)) if port.number),
        taken_ports=taken,
        new_network_port=0 if udp == usual_udp else udp,
        socket_group=found["socket_group"],
        groups=frozenset(found["groups"].split()),
        settings=found["settings"].removeprefix("\ufeff"),
        only_votes=only_votes,
        restic=next(iter(found.get("restic", "").split()[1:]), ""),
        policy=Policy(
            **{key: _listed(settings.get(key, ())) for key in ("declines", "bind_dirs", "allowed_resources")}
        ),
    )


def _listed(value: Any) -> tuple[str, ...]:
    return tuple(filter(None, map(str.strip, value.split(",") if isinstance(value, str) else value)))


def _agent(version: VersionReply, nodes: NodesReply, ps: PsReply, volumes: VolumesReply) -> Agent:
    members = [row for row in nodes["nodes"] if "address" in row]
    (own,) = (row for row in members if row["self"])
    known = (row["node"] for row in members if row is not own and row["status"] not in _GONE)
    peers = frozenset((*known, *nodes.get("unseen", ())))
    deployments = tuple(row["name"] for row in ps["deployments"])
    dead = peers - {row["node"] for row in members if row["status"] in ("alive", "suspect")}
    # An image that is not mounted does not tell whether it has live data.
    replicated = frozenset(row["deployment"] for row in volumes.get("stores", ()) if row["has_live_data"] is not False)
    ip = split_address(own["address"])[0]
    rows = (row for row in members + nodes.get("unseen_nodes", []) if row["node"] in dead)
    described = tuple(DeadNode(row["node"], row["name"], split_address(row["address"])[0]) for row in rows)
    applications = tuple(row["name"] for row in ps["deployments"] if is_application(row))
    names = {row["node"]: row["name"] for row in members + nodes.get("unseen_nodes", [])}
    node, cluster = version["node"], version["cluster"]
    return Agent(node, cluster, ip, peers, deployments, dead, replicated, described, applications, names)


def _listening_port(line: str) -> Port:
    protocol, _state, _received, _sent, local, *_ = line.split()
    return Port(protocol, int(local.rpartition(":")[2]))
