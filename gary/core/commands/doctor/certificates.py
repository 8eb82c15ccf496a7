"""``gary doctor`` checks of cluster trust: the node's TLS certificate, the root CA, and expelled nodes."""

from __future__ import annotations

from collections.abc import Iterable

from gary.core.commands.doctor.facts import HostFacts
from gary.core.commands.doctor.findings import Finding, Severity, format_duration
from gary.core.commands.node_names import listed

CERTIFICATE_LOW_S = 365 * 86_400.0
CERTIFICATE_MIN_S = 30 * 86_400.0
_REINVITE = "'gary invite' on one of them, then 'gary join --token-file FILE' here: it keeps all that it has"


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
        what = f"it ends in {format_duration(left_s)}" if left_s > 0 else "it has ended"
        why = "peers refuse a certificate that has ended"
        rotate = "while all nodes are alive, 'gary rotate' on a node that vouches renews all certificates"
        yield Finding("certificate", verdict, what, why, rotate if left_s > 0 else f"check 'date'; then {_REINVITE}")
    elif not seen.is_present:
        why = "it is refused once the old root is no longer trusted"
        remedy = "nothing, if this is seconds old; else see that a node that vouches is alive: 'gary nodes'"
        yield Finding("certificate", Severity.WARNING, "it is of a root that was replaced", why, remedy)
    else:
        yield Finding("certificate", Severity.OK, f"of the cluster's present root, good for {format_duration(left_s)}")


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
    what = f"an old one is trusted for {format_duration(max(seen.others_until_s))} more; {role}"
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
