"""The domains that a service has through Traefik's labels, and the labels for ``x-gary.domain``."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Final

from gary.spec.model import Service

PROXY_NETWORK: Final = "proxy"
"""The shared network of the proxy that ``gary https`` deploys."""
_OWN: Final = "gary_"
"""Begins the name of each router that ``x-gary.domain`` adds."""
_DOMAIN: Final = re.compile(r"(?=.{1,253}$)([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)+[a-z][a-z0-9-]{0,61}[a-z0-9]")
_RULE: Final = re.compile(r"traefik\.(?:http|tcp)\.routers\.([^.]+)\.rule", re.IGNORECASE)
_HOST: Final = re.compile(r"""Host(?:SNI)?\(\s*[`"]([^`"]+)""", re.IGNORECASE)


def checked_domain(written: str) -> str:
    """Return the canonical form of a name that a public CA can certify over HTTP. Raises ``ValueError``."""
    name, invalid = written.lower().removesuffix("."), f"invalid domain {written[:64]!r}"
    if "*" in name:
        raise ValueError(f"{invalid}: a wildcard needs a DNS challenge, so list each name")
    if not written.isascii():
        raise ValueError(f"{invalid}: expected its ASCII form, in which such a part begins with xn--")
    if not _DOMAIN.fullmatch(name):
        raise ValueError(f"{invalid}: expected a name such as shop.example.com, without https://, a port or a path")
    return name


def domain_labels(domains: Sequence[str], port: int | None) -> dict[str, str]:
    """Each domain has its own router and certificate, so that one with a wrong DNS record affects no other."""
    names = {domain: _OWN + domain.replace(".", "_") for domain in domains}
    labels = {f"traefik.http.routers.{name}.rule": f"Host(`{domain}`)" for domain, name in names.items()}
    if port is not None:
        labels[f"traefik.http.services.{names[domains[0]]}.loadbalancer.server.port"] = str(port)
    return {"traefik.enable": "true", **labels}


def domains_in(labels: Iterable[tuple[str, str]]) -> set[str]:
    """Return the names in the rules of all routers, also of those that the user has written."""
    return {name.lower() for key, rule in labels if _RULE.fullmatch(key) for name in _HOST.findall(rule)}


def declared_domains(service: Service) -> list[str]:
    """Return the names that ``x-gary.domain`` has given to ``service``."""
    rules = ((label, _RULE.fullmatch(label[0])) for label in service.labels)
    return sorted(domains_in(label for label, rule in rules if rule and rule[1].startswith(_OWN)))
