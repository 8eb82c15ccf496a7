"""What an application's labels define in a shared proxy, and which changes could affect other applications' sites.

Traefik has one set of names for all containers. It merges services with the same name, and drops a router or a
middleware that is defined in two ways. It tries the routers by priority, whoever has defined them. caddy-docker-proxy
merges all labels into one Caddyfile, whose directives can read its files and reach its admin API.

So a label is safe only if it is known to be. Whether another application has a domain or a name takes the cluster to
answer, so those are returned as *claims*.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from gary.spec.domains import CADDY_SITE, caddy_hosts, domains_in, is_wildcard, router_name
from gary.spec.model import Spec
from gary.spec.routing_labels import PREFIXES, Labels
from gary.spec.traefik_rules import hosts_of

_FLAGS: Final = re.ASCII | re.IGNORECASE
_DEFINITION: Final = re.compile(r"traefik\.(http|tcp|udp)\.(router|service|middleware)s\.([\w-]+)\.(.+)", _FLAGS)
_OF_CONTAINER: Final = re.compile(r"traefik\.(enable|(docker|swarm)\.\w+)", _FLAGS)
_DIRECTIVE: Final = re.compile(rf"({CADDY_SITE.pattern})(?:\.(.+))?", _FLAGS)
_PLAIN_SITE: Final = re.compile(r"(https?://)?[a-z0-9.-]+", _FLAGS)
_TO_ITSELF: Final = re.compile(r"\{\{ *upstreams( +https?)?( +[0-9]+)? *\}\}")
_AFTER_MATCHING: Final = ("middlewares", "service", "observability")
"""The settings of a router that do not change which requests it gets."""


@dataclass(frozen=True, slots=True)
class _Definition:
    """A router, service or middleware of Traefik, a site of Caddy, or a single unknown label.

    ``settings`` has the rest of each label's key, in lower case. A site's own label has an empty one.
    """

    kind: str
    name: str
    settings: frozenset[tuple[str, str]] = frozenset()
    protocol: str = ""

    def __str__(self) -> str:
        return f"the {self.kind} {self.name}"

    @property
    def claim(self) -> str:
        return f"{self.protocol.upper()} {self.kind} {self.name.lower()}"

    @property
    def matching(self) -> _Definition:
        """The part of a router or a site that decides which requests it gets."""
        if self.kind == "router":
            kept = frozenset(each for each in self.settings if not each[0].startswith(_AFTER_MATCHING))
            return _Definition(self.kind, self.name, kept, self.protocol)
        return _Definition(self.kind, "", frozenset(each for each in self.settings if not each[0]))

    @property
    def hosts(self) -> set[str] | None:
        """The hosts to which a router or a site is limited, or None. One without a rule or an address gets any."""
        if self.kind == "router":
            found = [hosts_of(rule) for key, rule in self.settings if key == "rule"]
        else:
            found = [frozenset(caddy_hosts(addresses)) or None for key, addresses in self.settings if not key]
        return None if not found or None in found else {host for hosts in found for host in hosts or ()}


def route_faults(old: Spec, new: Spec) -> Iterator[str]:
    """Yield the reasons why the labels of ``new`` could affect other applications, except for what ``old`` has.

    The caller decides who may add a domain, and asks the cluster about the ``changed_claims``.
    """
    before, after = _definitions(old), _definitions(new)
    own = {host for each in before for host in each.hosts or ()} | (domains_of(new) - domains_of(old))
    names = {each.claim for each in before}
    usual = {router_name(domain) for domain in own}
    services = {each.name for each in after if each.kind == "service"}
    directives = {setting for each in before if each.kind == "site" for setting in each.settings}
    for each in _sorted(_rerouted(before, after)):
        yield from _matching_faults(each, own)
    for each in _sorted(after - before):
        if each.kind == "label":
            yield f"it sets the label {each.name}, which could affect the proxy's other sites"
        elif each.kind == "site":
            yield from _directive_faults(each, directives)
        elif each.settings:
            if each.claim not in names and each.name not in usual and not _is_named_after(new.name, each.name):
                yield f"{each} could clash with another application's (name it {new.name}-{each.name})"
            yield from _target_faults(each, services)


def changed_claims(old: Spec, new: Spec) -> set[str]:
    """Return the domains whose routes differ in ``new``, and the names whose definitions do."""
    before, after = _definitions(old), _definitions(new)
    domains = {host for each in _rerouted(before, after) for host in each.hosts or ()}
    return domains | {each.claim for each in after - before if each.protocol}


def claims_of(spec: Spec) -> set[str]:
    """Return the domains, and the names of the routers, services and middlewares, such as ``HTTP router shop``."""
    return domains_of(spec) | {each.claim for each in _definitions(spec) if each.protocol}


def domains_of(spec: Spec | None) -> set[str]:
    services = () if spec is None else spec.services
    return domains_in(label for service in services for label in (*service.labels, *service.service_labels))


def _rerouted(before: Collection[_Definition], after: Collection[_Definition]) -> set[_Definition]:
    """Return the routers and sites that may get other requests than before. Traefik names the default router."""
    known = {each.matching for each in before}
    return {each for each in after if each.kind in ("router", "site") and each.settings and each.matching not in known}


def _matching_faults(route: _Definition, own: Collection[str]) -> Iterator[str]:
    addresses = (address for key, value in route.settings if not key for address in value.replace(",", " ").split())
    hosts = route.hosts
    if hosts and any(map(is_wildcard, hosts)):
        yield "it adds or changes the route of a wildcard domain, which could take the names of other applications"
    elif hosts is None or not all(map(_PLAIN_SITE.fullmatch, addresses)):
        example = "Host(`NAME`) && (A || B)" if route.kind == "router" else "an address without a port or a path"
        yield f"{route} is not limited to the application's domains (write {example})"
    else:
        yield from (f"{route} adds the domain {host}" for host in sorted(hosts) if host not in own)


def _directive_faults(site: _Definition, approved: Collection[tuple[str, str]]) -> Iterator[str]:
    for key, value in sorted(site.settings):
        is_to_itself = key == "reverse_proxy" and _TO_ITSELF.fullmatch(value)
        if key and (key, value) not in approved and not is_to_itself:
            yield f"it sets the label {site.name}.{key}, which could affect the proxy's other sites"
        elif key and site.hosts is None:
            yield f"it changes {site.name}, which configures the whole proxy"


def _target_faults(definition: _Definition, services: Collection[str]) -> Iterator[str]:
    """Traefik would serve another application, or its own API, without their middlewares."""
    for key, value in sorted(definition.settings):
        if definition.kind == "service" and key != "middlewares":
            is_foreign = not key.startswith("loadbalancer.") or key.endswith(".url")
        else:
            name = value.removesuffix("@docker").removesuffix("@swarm")
            is_foreign = key.rpartition(".")[2] == "service" and name not in (*services, "noop@internal")
        if is_foreign:
            yield f"{definition} sends requests to {value}, which is not one of the application's containers"


def _is_named_after(application: str, name: str) -> bool:
    """The names that Gary gives belong to the owners of domains, also in an application that is named ``gary``."""
    is_reserved = name.lower().startswith(("gary_", "gary-unavailable_"))
    return not is_reserved and (name == application or name.startswith((f"{application}-", f"{application}_")))


def _definitions(spec: Spec) -> set[_Definition]:
    found = set[_Definition]()
    for service in spec.services:
        found.update(_defined(service.labels, f"{service.name}_{spec.name}"))
        found.update(_defined(service.service_labels, f"{spec.name}_{service.name}"))
    return found


def _defined(labels: Labels, default_name: str) -> Iterator[_Definition]:
    """Yield what one container or Swarm service defines. Without a router or a service, it gets default ones."""
    groups: dict[tuple[str, str, str], set[tuple[str, str]]] = {}
    for key, value in (label for label in labels if label[0].lower().startswith(PREFIXES)):
        if part := _DEFINITION.fullmatch(key):
            groups.setdefault((part[2].lower(), part[3], part[1].lower()), set()).add((part[4].lower(), value))
        elif part := _DIRECTIVE.fullmatch(key):
            groups.setdefault(("site", part[1], ""), set()).add(((part[2] or "").lower(), value))
        elif not _OF_CONTAINER.fullmatch(key):
            groups["label", key, ""] = {("value", value)}
    yield from (_Definition(kind, name, frozenset(own), protocol) for (kind, name, protocol), own in groups.items())
    if any(key.lower().startswith("traefik.") for key, _ in labels):
        defined, name = {(kind, protocol) for kind, _, protocol in groups}, re.sub(r"[\W_]+", "-", default_name)
        needed = {("router", "http"), ("service", "http"), *(("service", each) for _, each in defined if each)}
        yield from (_Definition(kind, name.strip("-"), protocol=protocol) for kind, protocol in needed - defined)


def _sorted(definitions: Iterable[_Definition]) -> list[_Definition]:
    return sorted(definitions, key=lambda each: (each.kind, each.name, each.protocol, sorted(each.settings)))
