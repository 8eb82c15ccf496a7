"""Decides what ``gary setup`` does on each host, and which hosts it refuses. No IO."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from ipaddress import IPv4Network, IPv6Network
from pathlib import Path
from typing import Final

from gary import __version__
from gary.cli.setup.facts import HostFacts
from gary.config import DEFAULT_NETWORK_PORT
from gary.core.commands.node_names import listed
from gary.core.host.host_policy import Policy
from gary.model.errors import CommandError, ErrorCode
from gary.model.versions import is_too_old, version_numbers

_OLDEST_SYSTEMS: Final = {"debian": (12,), "ubuntu": (22, 4)}
_BY_HAND: Final = "see docs/operating/installing.md"


@dataclass(frozen=True, slots=True)
class Wishes:
    """The options of ``gary setup``. ``voters``: the names of the hosts that shall only vote."""

    subnet: IPv4Network | IPv6Network | None = None
    may_upgrade: bool = False
    accepts_problems: bool = False
    timeout_s: int = 120
    package: Path | None = None
    policy: Policy = field(default_factory=Policy)
    voters: frozenset[str] = frozenset()
    is_new_cluster: bool = False
    labels: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True, slots=True)
class HostPlan:
    """The changes to one host. ``joins`` is the name of the host whose cluster it joins, or empty."""

    host: HostFacts
    installs: bool
    upgrades: bool
    joins: str
    becomes_voter: bool = False

    @property
    def installs_docker(self) -> bool:
        """A node that has been running without Docker stays that way."""
        return self.installs and self.host.lacks_docker and not self.becomes_voter

    @property
    def changes_format(self) -> bool:
        """Whether the new agent cannot work beside the old ones, so that all restart together."""
        return self.upgrades and is_too_old(self.host.version)

    def steps(self) -> Iterator[str]:
        host = self.host
        if self.becomes_voter:
            yield "only vote: no replicas and no copies of data"
        if host.new_network_port:
            yield f"use UDP port {host.new_network_port}, because another program has {DEFAULT_NETWORK_PORT}"
        if self.installs_docker:
            yield "install Docker"
        if self.installs:
            yield f"install Gary {__version__}"
        elif self.upgrades:
            yield f"upgrade Gary from {host.version} to {__version__}"
        if (self.installs or self.upgrades) and host.has_old_restic and not (self.becomes_voter or host.only_votes):
            yield "no backups until you install restic 0.14 or later, because this system's is too old"
        if host.agent is None and (host.has_state or not self.installs):
            yield "start the agent with its existing state"
        if self.joins:
            is_unknown = host.agent is None and host.has_state
            yield f"join {self.joins}" + (", unless that state has a cluster or applications" if is_unknown else "")
        if host.lacks_socket_access:
            yield f"let {host.user} use the agent's socket, which gives root access"


def involved(hosts: Sequence[HostFacts]) -> list[HostFacts]:
    """Return the chosen hosts, and those of the context that are still in its cluster."""
    others = [host for host in hosts if not host.is_chosen and host.agent is not None]
    members = [host for host in others if host.agent and host.agent.is_in_use] or others[:1]
    return [host for host in hosts if host.is_chosen or host in members]


def survivors(hosts: Sequence[HostFacts], cluster: str) -> list[str]:
    """Return the hosts whose agents are in the context's cluster. ``cluster`` is its ID, if that is known."""
    return [
        host.name
        for host in hosts
        if host.agent and (host.agent.cluster == cluster if cluster else host.agent.peers or not host.is_chosen)
    ]


def founder_of(hosts: Sequence[HostFacts]) -> HostFacts:
    """Return the host whose cluster the others join. Raises ``CommandError`` if one would lose its own."""
    in_use = [(host, host.agent) for host in hosts if host.agent and (host.agent.is_in_use or not host.is_chosen)]
    if not in_use:
        return min(hosts, key=lambda host: (host.agent is None, not host.has_state))
    (founder, own), *others = in_use
    for host, agent in others:
        if agent.cluster != own.cluster:
            what = (
                "is in another cluster" if agent.peers else f"has its own applications ({', '.join(agent.deployments)})"
            )
            hint = "leave this host out, or set it up as a separate cluster with --context NAME"
            raise CommandError(ErrorCode.REFUSED, f"cannot join {host.name} to {founder.name}: it {what}", hint)
    return founder


def plan(hosts: Sequence[HostFacts], wishes: Wishes) -> dict[str, HostPlan]:
    """Return the plans of the chosen hosts by name. Raises ``CommandError``."""
    names = [host.name for host in hosts]
    if repeated := next((name for name in names if names.count(name) > 1), None):
        hint = "list each host once, and give each its own name with 'hostnamectl set-hostname NAME' there"
        raise CommandError(ErrorCode.REFUSED, f"several hosts are named {repeated}", hint)
    if wishes.voters.issuperset(names) and not any(host.agent and host.agent.peers for host in hosts):
        hint = "also list the hosts that run the applications, or name their context with --context NAME"
        raise CommandError(ErrorCode.REFUSED, "cannot set up a voter without a cluster", hint)
    founder = founder_of(hosts)
    plans = {host.name: _plan(host, founder, wishes) for host in hosts if host.is_chosen}
    _check_none_stays_behind(hosts)
    return plans


def has_begun(hosts: Sequence[HostFacts]) -> bool:
    """Whether an earlier run has given the new format's package to one of the cluster's hosts."""
    return any(host.has_new_package and (host.agent.peers if host.agent else host.has_state) for host in hosts)


def absent_nodes(hosts: Sequence[HostFacts]) -> list[str]:
    """Return the names of the nodes that the agents have in their cluster, and that are on none of ``hosts``."""
    agents = [host.agent for host in hosts if host.agent]
    names = {node: name for agent in agents for node, name in agent.names.items()}
    others = {node for agent in agents for node in agent.peers} - {agent.node for agent in agents}
    stopped = {host.name for host in hosts if host.agent is None and host.has_state}
    return sorted({names.get(node, node[:8]) for node in others} - stopped)


def _check_none_stays_behind(hosts: Sequence[HostFacts]) -> None:
    """Raise ``CommandError`` if this version would start in a cluster in which a node keeps an older format.

    Once the cluster has a new agent, each further one is an improvement.
    """
    members = [host for host in hosts if host.agent and host.agent.is_in_use]
    if not members or not all(is_too_old(host.version) for host in members):
        return
    if behind := sorted((*absent_nodes(hosts), *(host.name for host in members if not host.is_chosen))):
        message = (
            f"cannot set up Gary {__version__} without {listed(behind)}: the cluster has {members[0].version}, and a "
            "new data format needs all nodes to be upgraded together"
        )
        hint = (
            "start all hosts, and list them in 'gary setup --upgrade'; if one is lost for good, first run "
            "'gary expel NODE' on another"
        )
        raise CommandError(ErrorCode.REFUSED, message, hint)


def _plan(host: HostFacts, founder: HostFacts, wishes: Wishes) -> HostPlan:
    is_member = host is founder or (host.agent is not None and host.agent.is_in_use)
    upgrades = bool(host.version) and version_numbers(host.version) < version_numbers(__version__)
    becomes_voter = host.name in wishes.voters and not host.only_votes
    planned = HostPlan(host, not host.version, upgrades, "" if is_member else founder.name, becomes_voter)
    if refusal := next(_refusals(planned, wishes), None):
        raise CommandError(ErrorCode.REFUSED, f"cannot set up {host.name}: {refusal[0]}", refusal[1])
    return planned


def _refusals(planned: HostPlan, wishes: Wishes) -> Iterator[tuple[str, str]]:
    host = planned.host
    newest = max(host.version, host.package, key=version_numbers)
    if version_numbers(newest) > version_numbers(__version__):
        yield f"it has Gary {newest}, and this machine has {__version__}", "upgrade Gary on this machine first"
    if planned.installs or planned.upgrades:
        distribution, _, release = host.system.partition(" ")
        oldest = _OLDEST_SYSTEMS.get(distribution)
        if oldest is None or () < version_numbers(release) < oldest:
            yield f"it runs {host.system}, not Debian 12, Ubuntu 22.04 or later", f"install Gary by hand; {_BY_HAND}"
        if host.other_install:
            yield f"{host.other_install} is not from the Debian package", f"upgrade this host by hand; {_BY_HAND}"
    if not host.has_systemd:
        yield "it does not run systemd", f"install Gary by hand; {_BY_HAND}"
    may_have_work = host.agent.is_in_use if host.agent else host.has_state and not planned.installs
    if planned.becomes_voter and (may_have_work or planned.upgrades):
        hint = "first remove Gary from it with 'gary uninstall HOST', which moves its replicas and data to other hosts"
        yield "it is already a node that can run replicas, so it cannot only vote", hint
    if planned.upgrades and not wishes.may_upgrade:
        yield f"it has Gary {host.version}, and this machine has {__version__}", "to upgrade it, add --upgrade"
    if not host.has_state and (taken := [str(port) for port in host.ports if port in host.taken_ports]):
        hint = (
            "Docker Swarm uses TCP 7946; stop that program, or choose other ports with the settings bind and "
            "network_port in /etc/gary/gary.toml"
        )
        yield f"another program uses {', '.join(taken)}", hint


def leavers(hosts: Sequence[HostFacts]) -> list[str]:
    """Return the hosts that must leave their cluster before they are uninstalled, because it has other live nodes."""
    agents = {host.name: host.agent for host in hosts if host.agent is not None}
    nodes = {agent.node for agent in agents.values()}
    return [name for name, agent in agents.items() if agent.peers - agent.dead_peers - nodes]
