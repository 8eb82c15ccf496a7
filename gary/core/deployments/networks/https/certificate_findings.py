"""Judge the certificates of a domain, and decide which nodes' findings about them count. No IO.

The issuer is not checked, because only the clients know which CAs they trust.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.cluster_view import BootEpochs
from gary.core.deployments.volumes.data_findings import DataFinding
from gary.core.io.https_requests import ServedCertificate
from gary.model.identity import NodeId, service_of
from gary.model.problem_codes import ProblemCode
from gary.runtime.base import Container
from gary.spec.domains import declared_domains, https_domains, is_wildcard, names_its_port
from gary.text.shell_commands import shell_command
from gary.text.utc_times import utc_minute

LAST_SHARE: Final = 1 / 7
LAST_S_MAX: Final = 14 * 86_400
"""Renewal has failed once both this share of the lifetime and this time exceed what is left.

Traefik renews 30 days before the end, or if it is told the lifetime, 10 of 45 or 64 days, and 2 of 6.
"""


def best_certificate(domain: str, served: Iterable[ServedCertificate]) -> ServedCertificate | None:
    """Return the certificate for ``domain`` that lasts longest. Of several proxies, only one may serve the domain."""
    names = {domain, f"*.{domain.partition('.')[2]}"}
    matching = (each for each in served if names.intersection(map(str.lower, each.names)))
    return max(matching, key=lambda each: each.not_after_s, default=None)


def fault_of(domain: str, certificate: ServedCertificate | None, now_s: float) -> tuple[ProblemCode, str] | None:
    """Return the code and the cause of the domain's problem at the Unix time ``now_s``, if it has one."""
    if certificate is None:
        return ProblemCode.CERTIFICATE_MISSING, f"the proxy has no certificate for {domain}"
    left_s, end = certificate.not_after_s - now_s, utc_minute(certificate.not_after_s)
    if left_s < 0:
        return ProblemCode.CERTIFICATE_EXPIRED, f"the certificate of {domain} expired at {end}"
    if left_s < min(LAST_S_MAX, LAST_SHARE * (certificate.not_after_s - certificate.not_before_s)):
        return ProblemCode.CERTIFICATE_EXPIRING, f"the certificate of {domain} expires at {end}"
    return None


def fix_for(proxy: str, domain: str) -> str:
    """``proxy`` is the name of the proxy's application."""
    logs, restart = shell_command("gary logs {}", proxy), shell_command("gary restart {}", proxy)
    check = (
        "a wildcard needs 'gary https --dns PROVIDER', with credentials for its zone"
        if is_wildcard(domain)
        else "unless the proxy uses --dns, check that each A and AAAA record of the name leads to it, and none to a "
        "host that is down, and that port 80 is open"
    )
    return f"{check}; '{logs}' has the cause; once that is fixed, '{restart}' retries at once"


def without_proxy(state: State, service: str, domain: str, node: NodeId) -> DataFinding | None:
    """Return the finding for a domain while no proxy is known. Labels of the user's own may be for another proxy."""
    if domain not in declared_domains(state.services[service]):
        return None
    fix = "if you have stopped the proxy, run 'gary start edge'; to deploy one, run 'gary https'"
    return DataFinding(node, "", ProblemCode.NO_PROXY, domain, f"no proxy serves {domain}", fix)


def without_port(state: State, promise: Promise, container: Container, domain: str) -> DataFinding | None:
    """Return the finding for a domain whose container the proxy ignores, because it knows no port there."""
    service = state.versions.promised(promise)
    if service is None or container.exposed or service.ingress or names_its_port(service):
        return None
    if domain not in declared_domains(service):
        return None
    cause = f"the proxy cannot serve {domain}, because the image of {service.name} exposes no port"
    fix = "add the one that serves HTTP to x-gary, as in 'port: 8080'"
    return DataFinding(promise.node, "", ProblemCode.NO_HTTP_PORT, domain, cause, fix)


def watched_domains(state: State) -> dict[str, str]:
    """Return the service of each domain that needs a certificate."""
    if state.spec is None:
        return {}
    return {domain: name for domain, name in https_domains(state.spec) if name not in state.stopped_services}


def promises_on(state: State, service: str, nodes: BootEpochs | set[NodeId]) -> list[Promise]:
    slots = (promises for slot, promises in state.active_promises.items() if service_of(slot) == service)
    return [each for promises in slots for each in promises if each.node in nodes]


def current_findings(state: State, alive: BootEpochs | set[NodeId]) -> Mapping[str, DataFinding]:
    """Return one finding for each domain with a problem. That of a dead node counts until its service has a host."""
    services = watched_domains(state)
    return {
        each.name: each
        for each in sorted(state.data_findings)
        if each.is_about_domain and each.name in services and not state.is_gone(each.node)
        if each.node in alive or not promises_on(state, services[each.name], alive)
    }
