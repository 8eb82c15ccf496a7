"""Look at the certificates that the proxy presents for the domains of this node's replicas (rule 14).

Each node that runs a service makes its own handshakes, through the proxy's shared network. A fault becomes a finding
once every look has seen it for ``GRACE_S``, and ends with the first good look. A look that fails changes no finding,
so a restart or a failover of the proxy neither begins nor ends a problem. A service's findings move with it.

If the proxy is stopped or removed, or knows no port of the service, that replaces the finding about a certificate.
A missing proxy causes no notification, because only an operator stops or removes it.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.https.certificate_findings import (
    best_certificate,
    current_findings,
    fault_of,
    fix_for,
    promises_on,
    watched_domains,
    without_port,
    without_proxy,
)
from gary.core.deployments.networks.traffic_targets import serves
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.volumes.data_findings import DataFinding
from gary.core.io.https_requests import Handshakes, ReadServedCertificates, ServedCertificate
from gary.core.io.io_requests import IoFailure
from gary.model.identity import DeploymentId
from gary.model.problem_codes import ProblemCode
from gary.runtime.base import ContainerState
from gary.spec import DEFAULT_NETWORK
from gary.spec.domains import PROXY_NETWORK
from gary.text.utc_times import utc_minute

GRACE_S: Final = 180.0
"""The time in which a proxy can get a certificate without any alarm."""
INTERVAL_S: Final = 600.0
RETRY_S: Final = 30.0
"""The time between two looks, unless the last one has found a good certificate."""
NO_PROXY_S: Final = 30.0
"""How long the shared network must be without a proxy. A starting node needs a moment to get its document."""
PROXIES_MAX: Final = 8
FINDINGS_MAX: Final = 20


@dataclass(slots=True)
class _Domain:
    """``suspected``: what all looks have found from ``since`` on. ``logged``: the last event."""

    finding: DataFinding | None
    due_at: float = -math.inf
    suspected: DataFinding | None = None
    since: float = 0.0
    logged: str = ""

    def saw(self, found: DataFinding | None, now: float) -> None:
        if found != self.suspected:
            self.suspected, self.since = found, now
        if found is None or now >= self.since + GRACE_S:
            self.finding = found
        self.due_at = now + (RETRY_S if found else INTERVAL_S)

    def saw_nothing(self, now: float) -> None:
        self.suspected, self.due_at = None, now + RETRY_S

    def end(self, code: ProblemCode) -> None:
        if self.finding and self.finding.code == code:
            self.finding = None


class CertificateWatch:
    """Watches one deployment's domains on this node."""

    def __init__(self, id: DeploymentId, here: MemberNode) -> None:
        self._id = id
        self._node = here
        self._domains: dict[str, _Domain] = {}
        self._is_looking = False
        self._without_proxy_since = math.inf
        self._unreported = 0

    def advance(self, state: State, published: Collection[DataFinding], wake_up: WakeUp) -> set[DataFinding]:
        """Begin the looks that are due, and return the findings. An earlier agent may have ``published`` some."""
        here, own = self._node, {each.name: each for each in published if each.is_about_domain}
        running = {c.labels.slot: c for c in here.engines.containers(self._id) if c.state is ContainerState.RUNNING}
        before, self._domains, routed, findings = self._domains, {}, [], []
        for name, service in watched_domains(state).items():
            if promises := promises_on(state, service, {here.node}):
                is_new = name not in before and not any(each.once_healthy for each in promises)
                inherited = self._inherit(state, name) if is_new else None
                self._domains[name] = before.get(name) or _Domain(own.get(name, inherited))
                present = [each for each in promises if each.slot in running]
                unrouted = [without_port(state, each, running[each.slot], name) for each in present]
                if unrouted and all(unrouted):
                    self._domains[name].finding = unrouted[0]
                elif any(map(serves, present)):  # A service that is not healthy has another problem.
                    self._domains[name].end(ProblemCode.NO_HTTP_PORT)
                    routed.append(name)
            elif name in own and not promises_on(state, service, here.cluster.alive):
                findings.append(own[name])
        if routed and not self._is_looking:
            self._look_if_due(state, {name: self._domains[name] for name in routed}, wake_up)
        findings += [each.finding for each in self._domains.values() if each.finding]
        unreported = max(0, len(findings) - FINDINGS_MAX)
        if unreported > self._unreported:
            here.counters["domain_problems_unreported"] += unreported - self._unreported
        self._unreported = unreported
        return set(sorted(findings)[:FINDINGS_MAX])

    def _inherit(self, state: State, name: str) -> DataFinding | None:
        here = self._node
        found = current_findings(state, {*here.cluster.alive} - {here.node}).get(name) if state.data_findings else None
        return found and replace(found, node=here.node)

    def _look_if_due(self, state: State, domains: Mapping[str, _Domain], wake_up: WakeUp) -> None:
        networks = (each.state for each in self._node.networks.shared(state).values())
        network = next((each for each in networks if each.name == PROXY_NETWORK and each.network.has_proxy), None)
        if network is None:
            self._note_no_proxy(state, domains, wake_up)
            return
        now, self._without_proxy_since = self._node.clock.now, math.inf
        for domain in domains.values():
            domain.end(ProblemCode.NO_PROXY)
        due = {name: each for name, each in domains.items() if each.due_at <= now}
        if due and (proxies := self._healthy_proxies(network)):
            self._is_looking = True
            request = ReadServedCertificates(tuple(proxies), tuple(due))
            self._node.questions.ask(request, partial(self._looked, state.name, [*proxies.values()], due))
            return
        for domain in due.values():
            domain.saw_nothing(now)
        for domain in domains.values():
            if domain.finding or domain.suspected:  # Routine evaluations suffice for the others.
                wake_up.by(domain.due_at)

    def _note_no_proxy(self, state: State, domains: Mapping[str, _Domain], wake_up: WakeUp) -> None:
        now, services = self._node.clock.now, watched_domains(state)
        self._without_proxy_since = min(self._without_proxy_since, now)
        if now < self._without_proxy_since + NO_PROXY_S:
            wake_up.by(self._without_proxy_since + NO_PROXY_S)
            return
        for name, domain in domains.items():
            domain.saw_nothing(now)
            domain.finding = without_proxy(state, services[name], name, self._node.node)

    def _healthy_proxies(self, network: State) -> dict[str, str]:
        """Return the application of each healthy proxy in the shared ``network``, by its address."""
        here, addresses = self._node, network.network.allocation.addresses(DEFAULT_NETWORK)
        found = sorted(
            (each.application, address)
            for each in network.guests
            if each.is_proxy and each.is_healthy and each.node in here.cluster.alive
            if (address := addresses.get((each.node, each.slot)))
        )
        return {address: application for application, address in found[:PROXIES_MAX]}

    def _looked(
        self, application: str, proxies: Sequence[str], domains: Mapping[str, _Domain], found: Mapping[str, Handshakes]
    ) -> None:
        self._is_looking = False
        for name, domain in domains.items():
            if (event := self._judge(name, domain, proxies, found[name])) not in ("", domain.logged):
                domain.logged = event
                self._node.events.tell("network", event, deployment=application)
        self._node.evaluate(self._id)

    def _judge(self, name: str, domain: _Domain, proxies: Sequence[str], results: Handshakes) -> str:
        """Update ``domain``, and return the text of an event. A fault has none, because its problem is logged."""
        here = self._node
        answering = [proxy for proxy, each in zip(proxies, results, strict=True) if not isinstance(each, IoFailure)]
        if not answering:
            domain.saw_nothing(here.clock.now)
            reasons = "; ".join(each.reason for each in results if isinstance(each, IoFailure))
            return f"cannot check the certificate of {name}: {reasons}"
        best = best_certificate(name, (each for each in results if isinstance(each, ServedCertificate)))
        if fault := fault_of(name, best, here.clock.wall_s()):
            (code, cause), proxy = fault, proxies[results.index(best)] if best else answering[0]
            domain.saw(DataFinding(here.node, "", code, name, cause, fix_for(proxy, name)), here.clock.now)
            return ""
        assert best is not None
        domain.saw(None, here.clock.now)
        return f"{name} has a certificate until {utc_minute(best.not_after_s)}"
