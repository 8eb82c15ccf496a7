"""Compose files that are long, wide or deep in one respect. Each grows in proportion to its count."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

File = dict[str, Any]
EACH = 8
"""The entries in a list of one service, where many services have one."""


def services(count: int, own: Callable[[int], File], **top: Any) -> File:
    return {"services": {f"s{n}": {"image": "img", **own(n)} for n in range(count)}, **top}


def chain(count: int, link: Callable[[str], File], first: File | None = None, **top: Any) -> File:
    return services(count, lambda n: link(f"s{n - 1}") if n else first or {}, **top)


def fan(count: int, links: Callable[[list[str]], File]) -> File:
    return services(count, lambda n: {} if n else links([f"s{other}" for other in range(1, count)]))


def single(count: int, own: Callable[[range], File], **top: Any) -> File:
    return services(1, lambda _: own(range(count * 8)), **top)


def named(prefix: str, count: int, **settings: Any) -> File:
    return {f"{prefix}{n}": settings for n in range(count)}


def own_mounts(count: int, source: str, mode: str = "rw", **top: Any) -> File:
    return services(count, lambda n: {"volumes": [f"{source}{n * EACH + k}:/m{k}:{mode}" for k in range(EACH)]}, **top)


def same_mounts(count: int, source: str, **top: Any) -> File:
    return services(count, lambda _: {"volumes": [f"{source}{k}:/m{k}" for k in range(EACH)]}, **top)


SHAPES: dict[str, Callable[[int], File]] = {
    "plain": lambda count: services(count, lambda _: {}),
    "own paths": lambda count: own_mounts(count, "/srv/d"),
    "own read-only paths": lambda count: own_mounts(count, "/srv/d", "ro"),
    "own relative paths": lambda count: own_mounts(count, "./d"),
    "own volumes": lambda count: own_mounts(count, "v", volumes=named("v", count * EACH)),
    "shared paths": lambda count: same_mounts(count, "/srv/d"),
    "shared volumes": lambda count: same_mounts(count, "v", volumes=named("v", EACH)),
    "anonymous volumes": lambda count: services(count, lambda _: {"volumes": [f"/m{k}" for k in range(EACH)]}),
    "paths in one directory": lambda count: services(
        count, lambda n: {"volumes": [f"/srv/a{f'/{n}' if n else ''}:/m"]}
    ),
    "chain of shared volumes": lambda count: services(
        count, lambda n: {"volumes": [f"v{n}:/a", f"v{n + 1}:/b"]}, volumes=named("v", count + 1)
    ),
    "paths of one service": lambda count: single(count, lambda many: {"volumes": [f"/srv/d{k}:/m{k}" for k in many]}),
    "chain of volumes_from": lambda count: chain(
        count, lambda before: {"volumes_from": [before]}, {"volumes": ["/srv/a:/a"]}
    ),
    "chain of depends_on": lambda count: chain(count, lambda before: {"depends_on": [before]}),
    "chain of jobs": lambda count: chain(
        count, lambda before: {"depends_on": {before: {"condition": "service_completed_successfully"}}}
    ),
    "chain of links": lambda count: chain(count, lambda before: {"links": [before]}),
    "chain of extends": lambda count: chain(count, lambda before: {"extends": before}),
    "fan of depends_on": lambda count: fan(count, lambda others: {"depends_on": others}),
    "fan of links": lambda count: fan(count, lambda others: {"links": others}),
    "one network namespace": lambda count: chain(count, lambda _: {"network_mode": "service:s0"}),
    "the host's network": lambda count: services(count, lambda _: {"network_mode": "host"}),
    "names for the host": lambda count: services(
        count, lambda n: {"extra_hosts": ["host:host-gateway"], "ports": [f"{2000 + n}:80"]}
    ),
    "ports": lambda count: services(
        count, lambda n: {"ports": [f"{2000 + n * EACH + k}:{k + 1}" for k in range(EACH)]}
    ),
    "ports of one service": lambda count: single(count, lambda many: {"ports": [f"{2000 + k}:{k + 1}" for k in many]}),
    "aliases": lambda count: services(
        count, lambda n: {"networks": {"default": {"aliases": [f"a{n}-{k}" for k in range(EACH)]}}}
    ),
    "aliases of one service": lambda count: single(
        count, lambda many: {"networks": {"default": {"aliases": [f"a{k}" for k in many]}}}
    ),
    "secrets": lambda count: services(
        count, lambda n: {"secrets": [f"p{n * 4 + k}" for k in range(4)]}, secrets=named("p", count * 4, file="secret")
    ),
    "secrets of one service": lambda count: single(
        count, lambda many: {"secrets": [f"p{k}" for k in many]}, secrets=named("p", count * 8, file="secret")
    ),
    "variables": lambda count: services(count, lambda n: {"environment": {f"V{k}": f"s{k}:80" for k in range(EACH)}}),
    "domains": lambda count: services(
        count, lambda n: {"x-gary": {"domain": [f"d{n}-{k}.example.com" for k in range(4)]}}
    ),
    "domains of one service": lambda count: single(
        count, lambda many: {"x-gary": {"domain": [f"d{k}.example.com" for k in many]}}
    ),
    "replicated volumes": lambda count: services(
        count, lambda n: {"volumes": [f"v{n}:/a"], "x-gary": {"replicate": True}}, volumes=named("v", count)
    ),
}


def written(file: File, directory: Path) -> Path:
    (directory / "secret").write_text("placeholder")
    (path := directory / "compose.yaml").write_text(json.dumps({"name": "shop", **file}, indent=1))
    return path
