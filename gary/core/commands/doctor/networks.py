"""``gary doctor`` checks of private networks: host support, the WireGuard tunnel, its MTU, and route conflicts."""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import collapse_addresses

from gary.core.commands.doctor.facts import HostFacts
from gary.core.commands.doctor.findings import Finding, Severity
from gary.core.commands.node_names import listed
from gary.network.base import MTU_MIN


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
