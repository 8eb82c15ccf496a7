"""The domains that a service has through its routing labels, and the labels for ``x-gary.domain``."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from gary.spec.limits import DEFAULT_NETWORK
from gary.spec.model import Service, Spec

PROXY_NETWORK: Final = "proxy"
"""The shared network of the proxy that ``gary https`` deploys."""
IGNORE_CERTIFICATES: Final = "gary.ignore-certificates"
"""The service label that lists the domains whose certificates are not checked."""
_OWN: Final = "gary_"
"""Begins the name of each router that ``x-gary.domain`` adds."""
_UNAVAILABLE_PRIORITY, _WILDCARD_PRIORITY = -1, -200
"""Traefik tries the highest priority first, and the default is positive. So a wildcard gets only unused names."""
_DOMAIN: Final = re.compile(r"(?=.{1,253}$)(\*\.)?([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)+[a-z][a-z0-9-]{0,61}[a-z0-9]")
_RULE: Final = re.compile(r"traefik\.(?:http|tcp)\.routers\.([^.]+)\.rule", re.IGNORECASE)
_TARGET: Final = re.compile(r"traefik\.http\..+\.(?:server\.port|server\.url|service)", re.IGNORECASE)
_HOSTS: Final = re.compile(r"""Host(?:SNI)?\s*\(((?:\s*[`"][^`"]+[`"]\s*,?)+)""", re.IGNORECASE)
_QUOTED: Final = re.compile(r"""[`"]([^`"]+)[`"]""")
CADDY_SITE: Final = re.compile(r"caddy(?:_[0-9]+)?")
"""The label with the addresses of a site, for caddy-docker-proxy."""
_CADDY_ADDRESS: Final = re.compile(r"(?:https?://)?([a-z0-9*.-]+)(?::[0-9]+)?(?:/.*)?")


def checked_domain(written: str) -> str:
    """Return the canonical form of a name or a wildcard that a public CA can certify. Raises ``ValueError``."""
    name, invalid = written.lower().removesuffix("."), f"invalid domain {written[:64]!r}"
    if "*" in name and not _DOMAIN.fullmatch(name):
        raise ValueError(f"{invalid}: expected a wildcard such as *.example.com, with * as its whole first part")
    if not written.isascii():
        raise ValueError(f"{invalid}: expected its ASCII form, in which such a part begins with xn--")
    if not _DOMAIN.fullmatch(name):
        raise ValueError(f"{invalid}: expected a name such as shop.example.com, without https://, a port or a path")
    return name


def is_wildcard(domain: str) -> bool:
    return domain.startswith("*")


def domain_labels(domains: Sequence[str], port: int | None) -> dict[str, str]:
    labels = {"traefik.enable": "true", **dict(_routers(_OWN, domains))}
    if port is not None:
        labels[f"traefik.http.services.{router_name(domains[0])}.loadbalancer.server.port"] = str(port)
    return labels


def unavailable_labels(domains: Sequence[str]) -> dict[str, str]:
    """Return the labels with which an exited container makes Traefik answer 503 for ``domains``.

    Its routers have names of their own, because Traefik drops a router that is defined twice.
    """
    routers = _routers("gary-unavailable_", domains, _UNAVAILABLE_PRIORITY)
    return {"traefik.enable": "true", "traefik.docker.allownonrunning": "true", **dict(routers)}


def _routers(prefix: str, domains: Sequence[str], priority: int = 0) -> Iterator[tuple[str, str]]:
    """Each domain has its own router and certificate, so that one with a wrong DNS record affects no other.

    ``example.com`` joins ``*.example.com``, because separate challenges would overwrite each other's DNS record. A
    longer wildcard comes first, so that no shorter one takes the name that has joined it.
    """
    known = set(domains)
    for domain in (each for each in domains if f"*.{each}" not in known):
        router, parent = f"traefik.http.routers.{prefix}{_key(domain)}", domain.removeprefix("*.")
        names = dict.fromkeys(each for each in (domain, parent) if each in known)
        yield f"{router}.rule", " || ".join(f"Host(`{name}`)" for name in names)
        if own := _WILDCARD_PRIORITY + domain.count(".") if is_wildcard(domain) else priority:
            yield f"{router}.priority", str(own)


def router_name(domain: str) -> str:
    return _OWN + _key(domain)


def _key(domain: str) -> str:
    return domain.removeprefix("*").replace(".", "_")


def names_its_port(service: Service) -> bool:
    """Whether a label tells Traefik where to send requests. Otherwise it takes the container's lowest exposed port."""
    return any(_TARGET.fullmatch(key) for key, _ in (*service.labels, *service.service_labels))


def domains_in(labels: Iterable[tuple[str, str]]) -> set[str]:
    """Return the names in the rules of all routers, also of those that the user has written, and of Caddy's sites."""
    found = set[str]()
    for key, value in labels:
        if _RULE.fullmatch(key):
            found.update(name.lower() for names in _HOSTS.findall(value) for name in _QUOTED.findall(names))
        elif CADDY_SITE.fullmatch(key):
            found.update(caddy_hosts(value))
    return found


def caddy_hosts(addresses: str) -> set[str]:
    """Return the hosts in a site's addresses. A snippet and an address such as ``:80`` have none."""
    matches = map(_CADDY_ADDRESS.fullmatch, addresses.lower().replace(",", " ").split())
    return {found[1] for found in matches if found}


def declared_domains(service: Service) -> list[str]:
    """Return the names that ``x-gary.domain`` has given to ``service``."""
    rules = ((label, _RULE.fullmatch(label[0])) for label in service.labels)
    return sorted(domains_in(label for label, rule in rules if rule and rule[1].startswith(_OWN)))


def https_domains(spec: Spec) -> Iterator[tuple[str, str]]:
    """Yield each domain for which the proxy in ``PROXY_NETWORK`` should have a certificate, with its service."""
    networks = {each.name for each in spec.networks if each.external_name == PROXY_NETWORK}
    for service in (each for each in spec.services if networks.intersection(each.networks or (DEFAULT_NETWORK,))):
        names = https_names(service.labels) | https_names(service.service_labels)
        names -= _listed(dict(service.service_labels).get(IGNORE_CERTIFICATES, ""))
        yield from ((name, service.name) for name in sorted(names))


def https_names(written: Iterable[tuple[str, str]]) -> set[str]:
    """Return the domains for which the labels ``written`` make the proxy end TLS."""
    labels = {key.lower(): value.lower() for key, value in written}
    if labels.get("traefik.enable") != "true":
        return set()
    names = domains_in(label for label in labels.items() if _ends_tls(label[0].removesuffix(".rule"), labels))
    return set(filter(_DOMAIN.fullmatch, names))


def _ends_tls(router: str, labels: Mapping[str, str]) -> bool:
    """``websecure`` is the entry point on which the proxy of ``gary https`` gets a certificate for any router."""
    is_secure = "websecure" in _listed(labels.get(f"{router}.entrypoints", "websecure"))
    return f"{router}.tls.certresolver" in labels or (is_secure and router.startswith("traefik.http."))


def _listed(text: str) -> set[str]:
    return {each.strip().lower() for each in text.split(",")}
