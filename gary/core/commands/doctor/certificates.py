"""``gary doctor`` checks of cluster trust: the node's TLS certificate, the root CA, and expelled nodes."""

from __future__ import annotations

from collections.abc import Iterable

from gary.core.access.trust.hold_texts import HOLD_EFFECT, HOLD_OVERRIDE
from gary.core.commands.doctor.facts import HostFacts
from gary.core.commands.doctor.findings import Finding, Severity, format_duration
from gary.core.commands.node_names import listed

_REINVITE = (
    "run 'gary invite' on another node, then 'gary join --token-file FILE' here; this node keeps its deployments"
)


def certificate(facts: HostFacts) -> Iterable[Finding]:
    """Check that peers accept this node's certificate, and that it is current."""
    trust = facts.trust
    if trust is None:
        return
    if trust.is_refused:
        why = "the root CA was probably rotated while this node was down, and the old one is no longer trusted"
        yield Finding("certificate", Severity.PROBLEM, "peers reject this node's certificate", why, _REINVITE)
    elif not trust.is_present:
        why = "peers will reject the certificate once the old root CA is no longer trusted"
        remedy = (
            "wait a few seconds; if this persists, check with 'gary nodes' that a node that holds the CA key is alive"
        )
        yield Finding("certificate", Severity.WARNING, "the certificate was issued by an old root CA", why, remedy)
    else:
        yield Finding("certificate", Severity.OK, "the certificate is from the current root CA")


def hold(facts: HostFacts) -> Iterable[Finding]:
    if facts.is_on_hold:
        why = f"peers reject it after a long absence, so it {HOLD_EFFECT}"
        yield Finding("hold", Severity.PROBLEM, "this node is on hold", why, f"{_REINVITE}; {HOLD_OVERRIDE}")


def roots(facts: HostFacts) -> Iterable[Finding]:
    """Check that this node has not lost the CA key, and that no node is missing a rotation of the root CA."""
    trust = facts.trust
    if trust is None:
        return
    if trust.lacks_secret:
        what = "this node should hold the cluster's CA key, but the key is missing"
        yield Finding("roots", Severity.WARNING, what, "this node cannot invite new nodes", _REINVITE)
        return
    role = "this node holds the CA key and can invite nodes" if trust.vouches else "this node does not hold the CA key"
    if not trust.others_until_s:
        yield Finding("roots", Severity.OK, f"one root CA is trusted; {role}")
        return
    what = f"an old root CA is trusted for another {format_duration(max(trust.others_until_s))}; {role}"
    away = [peer.name for peer in facts.peers or () if peer.away_s is not None]
    if away:
        why = "a node that is still down when the old root CA is no longer trusted needs a new invitation"
        yield Finding("roots", Severity.WARNING, what, why, f"bring the unreachable nodes back online: {listed(away)}")
    else:
        yield Finding("roots", Severity.OK, what)


def expulsions(facts: HostFacts) -> Iterable[Finding]:
    """Check whether this node was expelled. Other expulsions are permanent, so a warning about them would never end."""
    trust = facts.trust
    if trust is None:
        return
    if trust.is_expelled:
        why = "all other nodes reject this node; its containers keep running, but it gets no new replicas"
        remedy = "run 'gary leave' to stop its containers and reset it to a new node, which can be invited again"
        yield Finding("expulsions", Severity.PROBLEM, "this node was expelled from the cluster", why, remedy)
        return
    listing = f"permanently expelled: {listed(trust.expelled)}" if trust.expelled else "no node has been expelled"
    pairs = (f"{first} and {second} have expelled each other" for first, second in trust.contested)
    yield Finding("expulsions", Severity.OK, "; ".join((listing, *pairs)))
