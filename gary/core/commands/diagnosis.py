"""The diagnosis of a host: pure functions that make findings, in plain words, of facts.

Each check looks at the facts that it needs. Where a fact is not known there is no finding, so the command line can use
the same checks on a host where no agent runs. A new check is a field in ``HostFacts``, code that fills it, and a
function in ``CHECKS``.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from ipaddress import IPv4Network, collapse_addresses

from gary.core.commands.node_names import listed
from gary.core.engines import START_ENGINE, EngineFacts
from gary.core.io_requests import DiskFacts
from gary.network.base import MTU_MIN

FREE_BYTES_LOW = 1024**3
FREE_BYTES_MIN = 64 * 1024**2
FREE_FILES_LOW = 10_000
FREE_FILES_MIN = 1_000
CLOCK_WARNING_S = 1.0
CLOCK_PROBLEM_S = 60.0
CERTIFICATE_LOW_S = 365 * 86_400.0
CERTIFICATE_MIN_S = 30 * 86_400.0
HEALTH_LOW = 2
"""A lost packet or two are nothing to speak of."""
_REINVITE = "'gary invite' on one of them, then 'gary join --token-file FILE' here: it keeps all that it has"
_UPGRADE_OLDER = "upgrade the older nodes, one at a time: 'gary upgrade' lists them"
_MAKE_ROOM = "make room on it, but do not prune volumes: those of stopped services count as unused"
_REJOIN = (
    "if addresses have changed, restart each agent that has a new one, then 'gary join HOST:PORT' on each host that "
    "is alone, with the new address of one and the same node: it takes no token"
)


class Severity(StrEnum):
    OK = "ok"
    WARNING = "warning"
    PROBLEM = "problem"


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of ``check``. ``what``: what was found. ``why``: why it matters. ``remedy``: what to do about it."""

    check: str
    verdict: Severity
    what: str
    why: str = ""
    remedy: str = ""

    def to_json(self) -> dict[str, object]:
        return {
            "check": self.check,
            "verdict": self.verdict.value,
            "what": self.what,
            "why": self.why,
            "remedy": self.remedy,
        }


# The facts


@dataclass(frozen=True, slots=True)
class SocketFacts:
    """Whether an agent answers there; ``what``: who, or what happened instead."""

    answers: bool
    what: str
    remedy: str = ""


@dataclass(frozen=True, slots=True)
class PeerFacts:
    """Another node. ``away_s``: for how long it has not been alive; None: it is. ``lost_at``: where it was last seen,
    if nothing has been heard of it since.
    """

    name: str
    version: str
    protocol: int
    away_s: float | None = None
    lost_at: str = ""


@dataclass(frozen=True, slots=True)
class HeldSlot:
    """A slot, as ``APP/SERVICE/INDEX``, that does not run because the ``hosts`` with its data are away."""

    slot: str
    hosts: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class NameFacts:
    """What a live node, this one or another, calls itself."""

    name: str
    node: str
    address: str


@dataclass(frozen=True, slots=True)
class ClockFacts:
    """By how much the clock of ``peer`` is ahead of this host's; ``error_s``: how much of that may be the way there."""

    peer: str
    ahead_s: float
    error_s: float


@dataclass(frozen=True, slots=True)
class DialFacts:
    """What became of the connections that ``peer`` made to this node's address; ``failures``: one for each port."""

    peer: str
    failures: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class TrustFacts:
    """How the node stands in its cluster. ``age_s``: of its certificate, which is good for ``lasts_s``. ``is_present``:
    it is of the cluster's present root. ``others_until_s``: for how long other roots are trusted still. ``is_refused``:
    no peer trusts it. ``contested``: pairs of names that have expelled each other. ``lacks_secret``: it ought to vouch
    for the cluster, and its disk has lost what that takes.
    """

    age_s: float
    lasts_s: float
    is_present: bool
    vouches: bool
    others_until_s: tuple[float, ...] = ()
    is_refused: bool = False
    is_expelled: bool = False
    expelled: tuple[str, ...] = ()
    contested: tuple[tuple[str, str], ...] = ()
    lacks_secret: bool = False


@dataclass(frozen=True, slots=True)
class UpgradeFacts:
    """``has_ended``: no node goes back to an older Gary. ``older``: nodes that have one; ``is_older``: so does this."""

    has_ended: bool
    older: tuple[str, ...] = ()
    is_older: bool = False


@dataclass(frozen=True, slots=True)
class HealthFacts:
    """How well the node finds itself (``gossip.Swim.local_health``, 0 is well), and how often it stood still."""

    score: int
    stalls: int


@dataclass(frozen=True, slots=True)
class NetworkFacts:
    """``obstacles``: what the host lacks to have private networks. ``failure``: why they are not as they should be."""

    obstacles: tuple[str, ...] = ()
    failure: str = ""


@dataclass(frozen=True, slots=True)
class PathFacts:
    """The largest packet that got to a live ``peer``, whose tunnel ends at ``port``, and back; 0: none did."""

    peer: str
    port: str
    size_bytes: int


@dataclass(frozen=True, slots=True)
class TunnelFacts:
    """``port`` and ``mtu``: this host's settings. ``failure``: why no path could be tried."""

    port: int
    mtu: int
    paths: tuple[PathFacts, ...] = ()
    failure: str = ""


@dataclass(frozen=True, slots=True)
class RangeFacts:
    """``space``: the setting. ``used``: the ranges of the networks here. ``routes``: what the host has otherwise.
    ``failure``: why those cannot be seen.
    """

    space: IPv4Network
    used: tuple[IPv4Network, ...] = ()
    routes: tuple[IPv4Network, ...] = ()
    failure: str = ""


@dataclass(frozen=True, slots=True)
class HostFacts:
    """All that is known of a host. None: this fact is not known."""

    socket: SocketFacts | None = None
    settings: tuple[str, ...] | None = None
    """What is wrong with them."""
    disk: DiskFacts | None = None
    write_failure: str | None = None
    """Why the last write failed; empty: it did not."""
    engines: tuple[EngineFacts, ...] | None = None
    version: str = ""
    protocol: int = 0
    unspoken: int | None = None
    """Frames of a protocol that this node does not speak."""
    peers: tuple[PeerFacts, ...] | None = None
    clocks: tuple[ClockFacts, ...] | None = None
    """None: there is nobody to compare with."""
    clock_behind_s: float = 0.0
    """By how much the clock is before the making of the node's certificate, if that keeps the node alone."""
    names: tuple[NameFacts, ...] = ()
    health: HealthFacts | None = None
    address: str = ""
    dials: tuple[DialFacts, ...] | None = None
    trust: TrustFacts | None = None
    upgrade: UpgradeFacts | None = None
    network: NetworkFacts | None = None
    """None: the host is not to have any."""
    tunnel: TunnelFacts | None = None
    ranges: RangeFacts | None = None
    lacks: tuple[str, ...] = ()
    """The images and files that this host fails to get, each with the reason."""
    couriers: tuple[tuple[str, str], ...] = ()
    """The peers whose port for content was tried, each with why that failed, if it did."""
    held: tuple[HeldSlot, ...] = ()
    """Only of the deployments that this node is a member of."""


# The checks

Check = Callable[[HostFacts], Iterable[Finding]]


def agent(facts: HostFacts) -> Iterable[Finding]:
    seen = facts.socket
    if seen is not None and seen.answers:
        yield Finding("agent", Severity.OK, seen.what)
    elif seen is not None:
        why = "without its agent a host runs on what it runs, and nobody looks after it"
        yield Finding("agent", Severity.PROBLEM, seen.what, why, seen.remedy)


def settings(facts: HostFacts) -> Iterable[Finding]:
    if facts.settings:
        why = "an agent that is started without flags will end at once"
        yield Finding("settings", Severity.PROBLEM, "; ".join(facts.settings), why, "'gary agent --help' lists them")
    elif facts.settings is not None:
        yield Finding("settings", Severity.OK, "they can be read")


def disk(facts: HostFacts) -> Iterable[Finding]:
    seen = facts.disk
    if facts.write_failure:
        why = "what cannot be written is promised to nobody: this node takes on nothing and changes nothing"
        remedy = "make room or repair the disk; the agent goes on by itself"
        yield Finding("disk", Severity.PROBLEM, f"writing fails: {facts.write_failure}", why, remedy)
    if seen is None:
        return
    if seen.failure:
        why = "the node's identity and its documents are there"
        yield Finding("disk", Severity.PROBLEM, f"{seen.path}: {seen.failure}", why, "run this as the agent's user")
        return
    files = "" if seen.free_files is None else f" and {seen.free_files} files"
    what = f"{seen.path} has {_size(seen.free_bytes)}{files} free"
    low = _level(seen.free_bytes, FREE_BYTES_LOW, FREE_BYTES_MIN)
    few = Severity.OK if seen.free_files is None else _level(seen.free_files, FREE_FILES_LOW, FREE_FILES_MIN)
    verdict = worst([low, few])
    if verdict is Severity.OK:
        yield Finding("disk", verdict, what)
    else:
        yield Finding("disk", verdict, what, "a node with a full disk takes on nothing", _MAKE_ROOM)


def privacy(facts: HostFacts) -> Iterable[Finding]:
    seen = facts.disk
    if seen is None or seen.failure:
        return
    if not seen.exposed:
        yield Finding("privacy", Severity.OK, f"{seen.path} is for the agent's user alone")
        return
    why = "whoever can read the node's keys can be this node, and read what its containers are told"
    remedy = f"chmod go-rwx {shlex.quote(seen.path)} (without -R: containers need the modes of their mounted files)"
    if len(seen.exposed) > 1:
        remedy += "; if an untrusted user may have copied the keys, read 'Expel a node' in docs/operating/nodes.md"
    yield Finding("privacy", Severity.PROBLEM, f"others may use {listed(seen.exposed)}", why, remedy)


def engines(facts: HostFacts) -> Iterable[Finding]:
    answering = [engine for engine in facts.engines or () if engine.answers]
    for engine in facts.engines or ():
        check = f"engine {engine.name}"
        reason = f": {engine.reason}" if engine.reason else ""
        if engine.answers:
            yield Finding(check, Severity.OK, "it answers")
        elif answering and not engine.has_answered:
            why = f"this node runs only what {' or '.join(other.name for other in answering)} can run"
            remedy = f"start it, or say which runtimes there are: --runtime {answering[0].name}"
            yield Finding(check, Severity.WARNING, f"it does not answer{reason}", why, remedy)
        else:
            why = "the node's slots there are given to others after 30 s"
            yield Finding(check, Severity.PROBLEM, f"it does not answer{reason}", why, START_ENGINE)


def clock(facts: HostFacts) -> Iterable[Finding]:
    if facts.clock_behind_s:
        what = (
            f"it is at least {_duration(facts.clock_behind_s)} behind: it shows a time before this node was certified"
        )
        why = "by this clock the cluster's certificates are not valid yet, so this node can talk to no peer"
        remedy = "set it, and the node rejoins by itself: timedatectl set-ntp true"
        yield Finding("clock", Severity.PROBLEM, what, why, remedy)
    if facts.clocks is None:
        return
    if not facts.clocks:
        yield Finding("clock", Severity.OK, "no peer has told its time, so it cannot be compared")
        return
    median = sorted(facts.clocks, key=lambda seen: seen.ahead_s)[len(facts.clocks) // 2]
    off, error_s = median.ahead_s, median.error_s
    verdict = _level(-max(0.0, abs(off) - error_s), -CLOCK_WARNING_S, -CLOCK_PROBLEM_S)
    if verdict is not Severity.OK:
        way = "behind" if off > 0 else "ahead of"
        what = f"it is {abs(off):.1f} s {way} the clocks of {_listed_peers(facts.clocks)}"
        why = "of specs deployed at the same time the later clock wins, and certificates and invitations have times"
        yield Finding("clock", verdict, what, why, "let it be set by a time server: timedatectl set-ntp true")
        return
    strays = [seen for seen in facts.clocks if abs(seen.ahead_s) - seen.error_s > CLOCK_WARNING_S]
    if strays:
        what = f"right, but those of {listed([f'{seen.peer} ({seen.ahead_s:+.1f} s)' for seen in strays])} are not"
        yield Finding(
            "clock", Severity.WARNING, what, "theirs may be the ones that win", "'gary doctor' on those hosts"
        )
        return
    yield Finding("clock", verdict, f"within {max(0.1, abs(off)):.1f} s of {_listed_peers(facts.clocks)}")


def versions(facts: HostFacts) -> Iterable[Finding]:
    if facts.unspoken:
        what = f"{facts.unspoken} frames came in a protocol that is not spoken here"
        why = "nodes of different protocols do not understand each other"
        yield Finding("versions", Severity.PROBLEM, what, why, _UPGRADE_OLDER)
    if facts.peers is None:
        return
    here = [peer for peer in facts.peers if peer.away_s is None]
    others = [peer for peer in here if peer.protocol != facts.protocol]
    if others:
        what = f"{listed([f'{peer.name} (protocol {peer.protocol})' for peer in others])}, here {facts.protocol}"
        why = "nodes of different protocols may misunderstand each other"
        yield Finding("versions", Severity.PROBLEM, what, why, _UPGRADE_OLDER)
        return
    others = [peer for peer in here if peer.version != facts.version]
    if others:
        what = f"{listed([f'{peer.name} has {peer.version}' for peer in others])}, this node {facts.version}"
        yield Finding("versions", Severity.WARNING, what, "fine during an upgrade only", "upgrade one node at a time")
    elif not facts.unspoken:
        yield Finding("versions", Severity.OK, f"{facts.version} here" + (" and everywhere" if here else ""))


def upgrade(facts: HostFacts) -> Iterable[Finding]:
    seen = facts.upgrade
    if seen is None:
        return
    if seen.is_older:
        why = "it is told nothing of deployments that use what is new"
        what = "this node has an older Gary than others"
        yield Finding("upgrade", Severity.WARNING, what, why, "upgrade it: 'gary upgrade' on another node shows which")
    elif seen.has_ended:
        yield Finding("upgrade", Severity.OK, "none is under way")
    else:
        why = "until it has, nothing is used that an older Gary does not know"
        first = f"upgrade {listed(seen.older)}, then " if seen.older else ""
        remedy = f"{first}'gary upgrade --finish'; after that no node can go back to the older version"
        yield Finding("upgrade", Severity.WARNING, "it has not ended", why, remedy)


def health(facts: HostFacts) -> Iterable[Finding]:
    seen = facts.health
    if seen is None:
        return
    often = f"the agent stood still {_times(seen.stalls)} since its start" if seen.stalls else ""
    if seen.score > HEALTH_LOW:
        what = "peers do not answer, or suspect this node, where others are fine" + (f"; {often}" if often else "")
        why = "it is slower to notice deaths, and its word alone does not count"
        remedy = "is the host short of CPU, or its network lossy? top, ping; 'gary doctor' on another node"
        yield Finding("health", Severity.WARNING, what, why, remedy)
    else:
        yield Finding("health", Severity.OK, f"peers answer in time{f'; {often}' if often else ''}")


def address(facts: HostFacts) -> Iterable[Finding]:
    if facts.dials is None:
        return
    if not facts.dials:
        yield Finding("address", Severity.OK, f"{facts.address}; there was no peer to try whether it can be reached")
        return
    failed = [seen for seen in facts.dials if seen.failures]
    if not failed:
        yield Finding("address", Severity.OK, f"{facts.address} is reached by {_listed_peers(facts.dials)}")
        return
    told = listed([f"{seen.peer} ({'; '.join(seen.failures)})" for seen in failed])
    what = f"{facts.address} cannot be reached by {told}"
    why = "peers that cannot connect hold this node dead, and replace what it runs"
    remedy = (
        "open the ports of agents in the firewalls between them; is it the address that others should use? --advertise"
    )
    verdict = Severity.PROBLEM if len(failed) == len(facts.dials) else Severity.WARNING
    yield Finding("address", verdict, what, why, remedy)


def transfers(facts: HostFacts) -> Iterable[Finding]:
    """Only a warning: the firewall may be another host's, and public images need no such port."""
    if failed := [f"{peer} ({failure})" for peer, failure in facts.couriers if failure]:
        what = f"the port for images and files cannot be reached at {listed(failed)}"
        why = "a firewall is likely in the way: this node cannot take over a service whose image only they have"
        remedy = "open that TCP port between the hosts, or name another there with the setting content_port"
        yield Finding("transfers", Severity.WARNING, what, why, remedy)
    elif facts.couriers:
        peers = listed([peer for peer, _ in facts.couriers])
        yield Finding("transfers", Severity.OK, f"no firewall drops connections for images and files to {peers}")


def members(facts: HostFacts) -> Iterable[Finding]:
    if facts.peers is None:
        return
    if not facts.peers:
        yield Finding("members", Severity.OK, "this node is a cluster of one")
        return
    away = [peer for peer in facts.peers if peer.away_s is not None]
    here = len(facts.peers) - len(away)
    if not away:
        yield Finding("members", Severity.OK, f"all {here} others are alive" if here > 1 else "the other one is alive")
        return
    what = f"away: {listed([_absence(peer) for peer in away])}"
    if here:
        remedy = "bring them back: services whose data they have stay down until then, see 'gary ps'"
        moved = f"; {_REJOIN}" if any(peer.lost_at for peer in away) else ""
        yield Finding("members", Severity.WARNING, what, f"{here} others are alive", remedy + moved)
    elif cause := _cause_of_isolation(facts):
        yield Finding("members", Severity.PROBLEM, what, "this node is alone", f"mend what '{cause}' says first")
    else:
        why = "this node is alone: it replaces what it can, and nobody takes over from it"
        remedy = (
            f"is this host's network up? 'gary doctor' on another node; {_REJOIN}. Only if you know that a host is "
            "gone for good: 'gary expel NODE', which cannot be undone"
        )
        yield Finding("members", Severity.PROBLEM, what, why, remedy)


def data(facts: HostFacts) -> Iterable[Finding]:
    for held in facts.held:
        what = f"{held.slot} does not run: its data is on {listed(held.hosts)}"
        remedy = (
            "bring that host back. Only if it is gone for good: restore a backup on another host and run "
            f"'gary release {held.slot} --to HOST'; without --to the service starts EMPTY"
        )
        yield Finding("data", Severity.WARNING, what, "Gary does not start a service without its data", remedy)


def _absence(peer: PeerFacts) -> str:
    since = f"last seen at {peer.lost_at}" if peer.lost_at else f"for {_duration(peer.away_s or 0.0)}"
    return f"{peer.name} ({since})"


def _cause_of_isolation(facts: HostFacts) -> str:
    """The check that has found what can keep a node from all its peers; empty if none has."""
    causes = {
        "disk": facts.write_failure,
        "clock": facts.clock_behind_s,
        "expulsions": facts.trust is not None and facts.trust.is_expelled,
        "certificate": facts.trust is not None and facts.trust.is_refused,
    }
    return next((check for check, found in causes.items() if found), "")


def names(facts: HostFacts) -> Iterable[Finding]:
    bearers: dict[str, list[str]] = {}
    for seen in facts.names:
        bearers.setdefault(seen.name, []).append(f"{seen.node[:8]} at {seen.address}")
    for name, nodes in sorted(bearers.items()):
        if len(nodes) > 1:
            why = "tables, events and constraints do not tell them apart, and commands need their ids"
            remedy = (
                "give each its own host name, or set 'name' in its settings, and restart its agent; "
                "constraints on node.hostname then need the new name"
            )
            yield Finding(
                "names", Severity.WARNING, f"{len(nodes)} nodes are called {name}: {listed(nodes)}", why, remedy
            )


def certificate(facts: HostFacts) -> Iterable[Finding]:
    seen = facts.trust
    if seen is None:
        return
    left_s = seen.lasts_s - seen.age_s
    if seen.is_refused:
        why = (
            "the cluster's root was probably changed while this node was away, for longer than the old one was trusted"
            "; or a clock, here or there, is days off: compare 'date' first"
        )
        yield Finding("certificate", Severity.PROBLEM, "the peers of this node refuse it", why, _REINVITE)
    elif left_s < CERTIFICATE_LOW_S:
        verdict = Severity.PROBLEM if left_s < CERTIFICATE_MIN_S else Severity.WARNING
        what = f"it ends in {_duration(left_s)}" if left_s > 0 else "it has ended"
        why = "peers refuse a certificate that has ended"
        rotate = "while all nodes are alive, 'gary rotate' on a node that vouches renews all certificates"
        yield Finding("certificate", verdict, what, why, rotate if left_s > 0 else f"check 'date'; then {_REINVITE}")
    elif not seen.is_present:
        why = "it is refused once the old root is no longer trusted"
        remedy = "nothing, if this is seconds old; else see that a node that vouches is alive: 'gary nodes'"
        yield Finding("certificate", Severity.WARNING, "it is of a root that was replaced", why, remedy)
    else:
        yield Finding("certificate", Severity.OK, f"of the cluster's present root, good for {_duration(left_s)}")


def roots(facts: HostFacts) -> Iterable[Finding]:
    seen = facts.trust
    if seen is None:
        return
    if seen.lacks_secret:
        what = "this node ought to vouch for the cluster and has lost the secret that it takes"
        yield Finding("roots", Severity.WARNING, what, "one node less can let others in", _REINVITE)
        return
    role = "this node vouches: it can let others in" if seen.vouches else "this node does not vouch"
    if not seen.others_until_s:
        yield Finding("roots", Severity.OK, f"one is trusted; {role}")
        return
    what = f"an old one is trusted for {_duration(max(seen.others_until_s))} more; {role}"
    away = [peer.name for peer in facts.peers or () if peer.away_s is not None]
    if away:
        why = "who is not back by then needs an invitation"
        yield Finding("roots", Severity.WARNING, what, why, f"bring back those who are away: {listed(away)}")
    else:
        yield Finding("roots", Severity.OK, what)


def expulsions(facts: HostFacts) -> Iterable[Finding]:
    seen = facts.trust
    if seen is None:
        return
    if seen.is_expelled:
        why = "every other node refuses it; it keeps what it has, and takes on nothing"
        remedy = "'gary leave' stops all of that and makes it a new node, which can be invited"
        yield Finding("expulsions", Severity.PROBLEM, "this node was expelled", why, remedy)
    for one, other in seen.contested:
        why = "two sides of a partition did that; both stand"
        remedy = "'gary leave' on either makes it a new node, which can be invited"
        yield Finding("expulsions", Severity.WARNING, f"{one} and {other} have expelled each other", why, remedy)
    if not seen.is_expelled and not seen.contested:
        yield Finding("expulsions", Severity.OK, f"out for ever: {listed(seen.expelled)}" if seen.expelled else "none")


def network(facts: HostFacts) -> Iterable[Finding]:
    seen, why = facts.network, "containers here do not reach those on other hosts by name"
    if seen is None:
        return
    for obstacle in seen.obstacles:
        remedy = "fix it and restart the agent; network_port = 0 turns private networks off on this host"
        yield Finding("network", Severity.WARNING, obstacle, why, remedy)
    if seen.failure:
        yield Finding("network", Severity.PROBLEM, seen.failure, why, "the agent tries again every few seconds")
    elif not seen.obstacles:
        yield Finding("network", Severity.OK, "the private networks are as they ought to be")


def tunnel(facts: HostFacts) -> Iterable[Finding]:
    seen = facts.tunnel
    if seen is None:
        return
    shut = [f"{path.peer} (UDP port {path.port})" for path in seen.paths if not path.size_bytes]
    narrow = [path for path in seen.paths if 0 < path.size_bytes < seen.mtu]
    if shut:
        why = "the agents hear each other, but containers here do not reach those there"
        remedy = f"open that port, and UDP port {seen.port} here, in the firewalls between them; 'gary doctor' there"
        yield Finding("tunnel", Severity.PROBLEM, f"nothing comes back from {listed(shut)}", why, remedy)
    if narrow:
        what = f"packets of {seen.mtu} bytes are lost on the way to {listed([path.peer for path in narrow])}"
        why = "connections open, and stall as soon as they carry much"
        yield Finding("tunnel", Severity.PROBLEM, what, why, _mtu_remedy(min(path.size_bytes for path in narrow)))
    if seen.failure:
        why, remedy = "a port that is shut would not be noticed", "mend what 'network' says, and try again"
        yield Finding("tunnel", Severity.WARNING, f"it was not tried: {seen.failure}", why, remedy)
    elif not seen.paths:
        yield Finding("tunnel", Severity.OK, "no other live host shares a network with this one, so it was not tried")
    elif not shut and not narrow:
        peers = listed([path.peer for path in seen.paths])
        yield Finding("tunnel", Severity.OK, f"packets of {seen.mtu} bytes reach {peers}")


def _mtu_remedy(size_bytes: int) -> str:
    if size_bytes < MTU_MIN:
        return f"mend the path, or let fragments pass: it does not carry the smallest network_mtu, {MTU_MIN}"
    return f"set network_mtu = {size_bytes} at both ends and restart the agents"


def ranges(facts: HostFacts) -> Iterable[Finding]:
    seen = facts.ranges
    if seen is None:
        return
    routes = list(collapse_addresses(seen.routes))
    within = [str(route) for route in routes if route.overlaps(seen.space)]
    clashing = [str(route) for route in routes if any(map(route.overlaps, seen.used))]
    remedy = "set network_range on all hosts to addresses that none of them uses, and restart the agents"
    if seen.failure:
        what, why = f"this host's routes cannot be read: {seen.failure}", "a network may take addresses that it needs"
        yield Finding("range", Severity.WARNING, what, why, "see that 'ip route show table all' works")
    elif any(map(seen.space.subnet_of, routes)):
        what = f"this host has routes to all of {seen.space}"
        yield Finding("range", Severity.PROBLEM, what, "no range is left for a new private network", remedy)
    elif clashing:
        what = f"this host has routes to {listed(clashing)}, where a private network here has addresses"
        yield Finding("range", Severity.PROBLEM, what, "one hides the other until the network has moved", remedy)
    elif within:
        what = f"this host has routes to {listed(within)}, within {seen.space}"
        why = "it takes no part in a network that another host has put there, or makes that network move"
        yield Finding("range", Severity.WARNING, what, why, remedy)
    else:
        yield Finding("range", Severity.OK, f"this host uses {seen.space} for nothing else")


def content(facts: HostFacts) -> Iterable[Finding]:
    why = "what needs it cannot start here, and this host keeps no copy for the others"
    for lack in facts.lacks:
        yield Finding("content", Severity.WARNING, lack, why, "mend what it names; the agent goes on trying")


CHECKS: tuple[Check, ...] = (
    *(agent, settings, engines, disk, privacy, clock, versions, upgrade),
    *(certificate, roots, expulsions, address, members, data, names, health, network, tunnel, ranges),
    *(transfers, content),
)


def examine(facts: HostFacts) -> list[Finding]:
    """What all checks find, in their order."""
    return [finding for check in CHECKS for finding in check(facts)]


def worst(verdicts: Iterable[Severity]) -> Severity:
    return max(verdicts, key=list(Severity).index, default=Severity.OK)


def finding_from(value: Mapping[str, object]) -> Finding:
    """The inverse of ``Finding.to_json``, for the answer of an agent of any version."""
    check, verdict, what, why, remedy = (
        str(value.get(name, "")) for name in ("check", "verdict", "what", "why", "remedy")
    )
    return Finding(check, Severity(verdict) if verdict in set(Severity) else Severity.WARNING, what, why, remedy)


def _level(amount: float, low: float, minimum: float) -> Severity:
    return Severity.PROBLEM if amount < minimum else Severity.WARNING if amount < low else Severity.OK


def _listed_peers(seen: Sequence[ClockFacts] | Sequence[DialFacts]) -> str:
    return listed([one.peer for one in seen])


def _times(count: int) -> str:
    return "once" if count == 1 else f"{count} times"


def _size(amount: int) -> str:
    return f"{amount / 1024**3:.1f} GiB" if amount >= 1024**3 else f"{amount / 1024**2:.0f} MiB"


def _duration(seconds: float) -> str:
    for unit, length in (("years", 31_557_600), ("days", 86_400), ("hours", 3_600), ("minutes", 60)):
        if seconds >= 2 * length:
            return f"{seconds / length:.0f} {unit}"
    return f"{seconds:.0f} s"
