"""``gary doctor`` checks of private networks: host support, the WireGuard tunnel, its MTU, and route conflicts."""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import collapse_addresses

from gary.core.commands.doctor.facts import HostFacts, PathFacts
from gary.core.commands.doctor.findings import Finding, Severity
from gary.core.commands.node_names import listed
from gary.network.base import MTU_MIN, PROBE_SIZES_BYTES


def network(facts: HostFacts) -> Iterable[Finding]:
    """Check that this host supports private networks and has set them up."""
    status, why = facts.network, "containers on this host cannot reach containers on other hosts by name"
    if status is None:
        return
    for obstacle in status.obstacles:
        remedy = (
            "fix this and restart the agent, which then recreates the containers that lack their network; or set "
            "network_port = 0 to disable private networks on this host"
        )
        yield Finding("network", Severity.WARNING, obstacle, why, remedy)
    if status.failure:
        yield Finding("network", Severity.PROBLEM, status.failure, why, "the agent retries every few seconds")
    elif not status.obstacles:
        yield Finding("network", Severity.OK, "the private networks are set up correctly")


def tunnel(facts: HostFacts) -> Iterable[Finding]:
    """Check that packets of the configured MTU reach each probed peer through the WireGuard tunnel."""
    probe = facts.tunnel
    if probe is None:
        return
    blocked = [f"{path.peer} (UDP port {path.port})" for path in probe.paths if not path.size_bytes]
    low_mtu = [path for path in probe.paths if 0 < path.size_bytes < _size_to_expect(path, probe.mtu)]
    if blocked:
        why = "the agents can communicate, but container traffic to those hosts fails unless a third host relays it"
        remedy = (
            f"open that UDP port, and UDP port {probe.port} of this host, in the firewalls between the hosts; also "
            "run 'gary doctor' on those hosts"
        )
        yield Finding(
            "tunnel", Severity.PROBLEM, f"no reply through the WireGuard tunnel from {listed(blocked)}", why, remedy
        )
    if low_mtu:
        what = f"packets of {probe.mtu} bytes are lost on the way to {listed([path.peer for path in low_mtu])}"
        why = "large packets stall connections until Gary lowers the MTU"
        yield Finding("tunnel", Severity.PROBLEM, what, why, _mtu_remedy(min(path.size_bytes for path in low_mtu)))
    if probe.failure:
        why, remedy = "a blocked tunnel port would go unnoticed", "fix what the 'network' check reports, and try again"
        yield Finding("tunnel", Severity.WARNING, f"cannot test the WireGuard tunnel: {probe.failure}", why, remedy)
    elif not probe.paths:
        yield Finding(
            "tunnel", Severity.OK, "the tunnel was not tested: no other live host shares a network with this one"
        )
    elif not blocked and not low_mtu:
        for limit in sorted({path.limit_bytes for path in probe.paths}):
            peers = listed([path.peer for path in probe.paths if path.limit_bytes == limit])
            cause = "; the MTU of the route allows no larger ones" * bool(limit)
            yield Finding("tunnel", Severity.OK, f"packets of {limit or probe.mtu} bytes reach {peers}{cause}")


def _size_to_expect(path: PathFacts, mtu: int) -> int:
    """Probes have only certain sizes, so the largest that fits a route may be a little below its limit."""
    return max(size for size in PROBE_SIZES_BYTES if size <= path.limit_bytes) if path.limit_bytes else mtu


def _mtu_remedy(size_bytes: int) -> str:
    if size_bytes < MTU_MIN:
        return f"the path MTU is too low for the minimum network_mtu ({MTU_MIN}); raise it or allow IP fragments"
    return f"set network_mtu = {size_bytes} on both hosts and restart their agents"


def ranges(facts: HostFacts) -> Iterable[Finding]:
    """Check that the host's routes do not overlap the address range of private networks (``network_range``)."""
    known = facts.ranges
    if known is None:
        return
    routes = list(collapse_addresses(known.routes))
    within = [str(route) for route in routes if route.overlaps(known.space)]
    clashing = [str(route) for route in routes if any(map(route.overlaps, known.used))]
    remedy = "on all hosts, set network_range to an address range that no host uses, and restart the agents"
    if known.failure:
        what, why = (
            f"cannot read this host's routes: {known.failure}",
            "a private network may take addresses that this host needs",
        )
        yield Finding("range", Severity.WARNING, what, why, "check that 'ip route show table all' works")
    elif any(map(known.space.subnet_of, routes)):
        what = f"this host's routes cover the whole network_range {known.space}"
        yield Finding("range", Severity.PROBLEM, what, "no addresses are left for a new private network", remedy)
    elif clashing:
        what = f"this host's routes to {listed(clashing)} overlap a private network"
        yield Finding(
            "range",
            Severity.PROBLEM,
            what,
            "some of these addresses are unreachable until the private network moves to another range",
            "remove or narrow those routes; a new network_range applies only to new networks",
        )
    elif within:
        what = f"this host's routes to {listed(within)} overlap the network_range {known.space}"
        why = "if another host creates a private network there, this host cannot join it or forces it to another range"
        yield Finding("range", Severity.WARNING, what, why, remedy)
    else:
        yield Finding("range", Severity.OK, f"no route on this host conflicts with the network_range {known.space}")
