"""Recognize a reverse proxy that finds its sites through Docker's API, and how it reaches that API.

A file does not say what a service does with the engine's socket. So this goes by the image, the name and the settings.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from gary.compose.docker_socket import reaches_engine
from gary.compose.secrets_and_configs import Declarations
from gary.spec import Service
from gary.spec.routing_labels import PREFIXES
from gary.text.text_files import TextFileError, read_text

_LABEL_PROXIES: Final = ("traefik", "caddy", "caddy-docker-proxy")
_LABEL_PROXY_SETTING: Final = re.compile(
    r"(?im)^(--|traefik_)providers[._](docker|swarm)|^docker-proxy$|^caddy_docker_"
)
_OTHER_PROXY: Final = re.compile(r"(?i)proxy|docker-gen|caddy")
_SOCKET_PROXY: Final = re.compile(r"(?i)sock|docker.?proxy|socat|cetusguard")
_ENDPOINT: Final = re.compile(r"""(?i)((?:endpoint|docker_host|sockets)[\s=:"']{1,8})(?:tcp|http)://([\w.-]+):(\d+)""")
_LOOPBACK: Final = ("localhost", "127.0.0.1")
_LABEL_USE: Final = re.compile(r"""(?i)(?:\bLabel(?:Regex)?\(|\.Labels |label[-_]prefix[=\n])[\\`"']{0,3}([\w.-]+)""")
_SHOWN_LABELS: Final = (*PREFIXES, "com.docker.compose.", "com.docker.stack.namespace")
_SWARM: Final = re.compile(r"(?im)providers[._]swarm|swarmmode(?!\W*false)|^ *swarm:")
_CONFIGURATIONS: Final = tuple(
    f"{directory}traefik.{suffix}" for directory in ("/etc/traefik/", "/") for suffix in ("toml", "yaml", "yml")
)


@dataclass(frozen=True, slots=True)
class Proxy:
    """A reverse proxy that uses an engine of the cluster.

    - ``reads_labels``: it is Traefik or caddy-docker-proxy, which need no more than the cluster socket shows.
    - ``relays``: the socket proxies of the same file through which it does so.
    - ``has_fixed_endpoint``: it has the address of a socket proxy from a file, which Gary does not rewrite.
    - ``hidden_label``: a label that its settings use, and that the cluster socket omits by default.
    """

    reads_labels: bool
    relays: tuple[Service, ...] = ()
    has_fixed_endpoint: bool = False
    hidden_label: str = ""
    uses_swarm: bool = False


def as_proxy(service: Service, services: Sequence[Service], declarations: Declarations) -> Proxy | None:
    """Return what kind of proxy ``service`` is, or None if it is none. ``services`` are all those of its file."""
    settings = _settings(service)
    is_known = not {service.name, _program(service)}.isdisjoint(_LABEL_PROXIES)
    reads_labels = is_known or bool(_LABEL_PROXY_SETTING.search(settings))
    if not reads_labels and (_is_socket_proxy(service) or not _OTHER_PROXY.search(_names(service))):
        return None
    configuration = "\n".join(_configurations(service, declarations)) if reads_labels else ""
    text = f"{settings}\n{configuration}"
    endpoints = [match for match in _ENDPOINT.finditer(text) if _leads_to_engine(match, services)]
    relays = tuple(each for each in services if any(_is_at(match, each) for match in endpoints))
    has_fixed_endpoint = any(match.start() >= len(settings) for match in endpoints)
    if not (endpoints or service.docker_socket or reaches_engine(service)):
        # It may share a volume with a socket proxy, or have its settings in a file on the host.
        may_use_one = reads_labels and (re.search(r"(?i)docker|swarm", text) or _has_unread(service, configuration))
        relays, has_fixed_endpoint = tuple(filter(_is_socket_proxy, services)), True
        if not (may_use_one and relays) or _ENDPOINT.search(text):
            return None
    hidden = (label for label in _LABEL_USE.findall(text) if not label.lower().startswith(_SHOWN_LABELS))
    return Proxy(reads_labels, relays, has_fixed_endpoint, next(hidden, ""), bool(_SWARM.search(text)))


def with_local_endpoint(service: Service, services: Sequence[Service]) -> Service:
    """Return ``service`` with its cluster socket in place of each socket proxy in its command and variables."""

    def localized(name: str, value: str) -> str:
        def local(match: re.Match[str]) -> str:
            is_relay = match.end(1) > len(name) and _leads_to_engine(match, services)
            return f"{match[1]}unix://{service.docker_socket}" if is_relay else match[0]

        return _ENDPOINT.sub(local, f"{name}={value}")[len(name) + 1 :]

    def in_words(words: tuple[str, ...] | None) -> tuple[str, ...] | None:
        return words and tuple(map(localized, ("", *words), words))

    return replace(
        service,
        command=in_words(service.command),
        entrypoint=in_words(service.entrypoint),
        environment=tuple((name, localized(name, value)) for name, value in service.environment),
    )


def _settings(service: Service) -> str:
    variables = (f"{name}={value}" for name, value in service.environment)
    return "\n".join((*(service.entrypoint or ()), *(service.command or ()), *variables))


def _program(service: Service) -> str:
    return re.split("[:@]", posixpath.basename(service.image))[0]


def _names(service: Service) -> str:
    return f"{service.name} {_program(service)}"


def _is_socket_proxy(service: Service) -> bool:
    return reaches_engine(service) and bool(_SOCKET_PROXY.search(_names(service))) and "caddy" not in _program(service)


def _is_at(endpoint: re.Match[str], service: Service) -> bool:
    """Whether ``endpoint`` is an address of ``service``."""
    host, port = endpoint[2].removeprefix("tasks."), endpoint[3]
    if host in _LOOPBACK:
        return _is_socket_proxy(service) or any(str(each.host) == port for each in service.ports)
    return host in (service.name, *(alias.name for alias in service.aliases), *dict(service.addresses).values())


def _leads_to_engine(endpoint: re.Match[str], services: Sequence[Service]) -> bool:
    """Whether ``endpoint`` is a socket proxy of the cluster, and not the engine of some other machine."""
    if found := [service for service in services if _is_at(endpoint, service)]:
        return any(map(reaches_engine, found))
    host = endpoint[2].removeprefix("tasks.")
    return endpoint[3] == "2375" if host in _LOOPBACK else "." not in host and bool(_SOCKET_PROXY.search(host))


def _has_unread(service: Service, configuration: str) -> bool:
    targets = [each.target for each in service.mounts] + [each.target for each in service.files]
    return not configuration and any("traefik" in target for target in targets)


def _configurations(service: Service, declarations: Declarations) -> Iterator[str]:
    """Yield the text of Traefik's static configuration, if the deploy uploads it."""
    for path in re.findall(r"(?i)--configfile[=\n](/.+)", _settings(service)) or _CONFIGURATIONS:
        for file in service.files:
            if file.target == path and (declared := declarations.get((file.kind, file.name))):
                yield declared.value or _text(Path(declared.path))
        for mount in service.mounts:
            if mount.beside and Path(path).is_relative_to(mount.target):
                yield _text(Path(mount.source, Path(path).relative_to(mount.target)))


def _text(path: Path) -> str:
    try:
        return read_text(path) if path.is_file() else ""
    except (TextFileError, OSError):  # The upload reports a file that it cannot read.
        return ""
