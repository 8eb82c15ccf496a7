"""Refuse the settings that name Docker's IP range but not Gary's, such as the usual one for a trusted proxy.

No message quotes a setting, because it may come from a secret or an env file.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from ipaddress import IPv4Network
from itertools import islice
from pathlib import Path
from typing import Final

from gary.cli.connection.client import Client
from gary.cli.exit_codes import BadInput
from gary.compose import Application
from gary.protocol import operations as ops
from gary.spec import Service
from gary.spec.files import shown_path

_DOCKERS: Final = tuple(IPv4Network(f"172.{second}.0.0/16") for second in range(17, 32))
"""Docker's default address pools, without those in 192.168.0.0/16, which far more often means a LAN."""
_RANGE: Final = re.compile(r"(?<![\d.])((?:10|172|192)(?:\.\d{1,3}){3}/(?:255(?:\.\d{1,3}){3}|\d{1,2}))(?!\d)")
_WILDCARD: Final = re.compile(r"(?<![\w.])(10|172)\.(?:(\d{1,3})\.)?[*%]")
_COMMENT: Final = re.compile(r"(?m)(?:^[ \t]*(?:;|//)|(?:^|[ \t])#).*")
_NO_SETTINGS: Final = re.compile(r"\..*|node_modules|vendor|(?:docker-)?compose.*\.ya?ml|.*\.(?:md|rst|log|html)")
"""Hidden files, libraries, Compose files and text that a person reads. A mount of just such a file is read anyway."""
_FILE_BYTES_MAX: Final = 256 << 10
_ENTRIES_MAX: Final = 1000
"""How many files and directories of one mount are read, from the top down. A larger one is code or data."""


def check_docker_ranges(application: Application, names: Sequence[str], agent: Client) -> None:
    """Check the services ``names``, or else all. Raises ``BadInput`` with all findings."""
    spec = application.spec
    subnets = [IPv4Network(network.subnet) for network in spec.networks if network.subnet]
    found = [
        (f"{service.name}: {setting}", ranges)
        for service in spec.services
        if service.name in (names or [service.name]) and service.name not in application.with_own_ranges
        if service.network_mode != "none" or service.network_of
        for setting, text in _settings(application, service)
        if "172." in text and _names_dockers(ranges := ranges_in(text), subnets)
    ]
    own = agent.call(ops.VERSION).get("network_range") if found else None
    uncovered = [where for where, ranges in found if own and not any(map(IPv4Network(own).subnet_of, ranges))]
    if uncovered:
        raise BadInput(
            f"cannot deploy {spec.name}: its containers get addresses in {own}; nothing was deployed",
            tuple(f"{where} names Docker's IP range, but not Gary's" for where in dict.fromkeys(uncovered)),
            f"add {own} there; if that range does not mean containers, give the service "
            "'x-gary: {check_ranges: false}'",
        )


def ranges_in(text: str) -> list[IPv4Network]:
    """Return the private ranges that have a prefix length, a netmask or a wildcard, as in ``172.18.*``."""
    wildcards = (f"{a}.{b or 0}.0.0/{16 if b else 8}" for a, b in _WILDCARD.findall(text))
    found = []
    for written in (*_RANGE.findall(text), *wildcards):
        with suppress(ValueError):  # It only looks like a range.
            found.append(IPv4Network(written, strict=False))
    return found


def _names_dockers(ranges: Sequence[IPv4Network], subnets: Sequence[IPv4Network]) -> bool:
    """Docker fills a pool from its start. A range that has a ``subnet`` of the file stays true under Gary."""
    dockers = [each for each in ranges if 8 <= each.prefixlen <= 24 and any(pool[2] in each for pool in _DOCKERS)]
    return bool(dockers) and not any(each.overlaps(subnet) for each in dockers for subnet in subnets)


def _settings(application: Application, service: Service) -> Iterator[tuple[str, str]]:
    """Yield the description and the text of each setting. Numbered variables are one list."""
    lists: dict[str, list[tuple[str, str]]] = {}
    for name, value in service.environment:
        lists.setdefault(re.sub(r"\d+", "", name), []).append((name, value))
    yield from ((f"the variable {each[0][0]}", " ".join(value for _, value in each)) for each in lists.values())
    yield from ((f"the label {name}", value) for name, value in (*service.labels, *service.service_labels))
    yield "its command", " ".join((*(service.entrypoint or ()), *(service.command or ())))
    for file in (each for each in service.files if not each.external):
        declared = application.declarations[file.kind, file.name]
        texts = [text for _, text in _files(Path(declared.path))] if declared.path else [declared.value or ""]
        yield from ((f"the {file.kind} {file.name}", _COMMENT.sub("", text)) for text in texts)
    for mount in (each for each in service.mounts if each.beside):
        for path, text in _files(Path(mount.source)):
            shown = shown_path(os.path.normpath(mount.beside / path.relative_to(mount.source)))
            yield f"the file {shown}", _COMMENT.sub("", text)


def _files(top: Path) -> Iterator[tuple[Path, str]]:
    """Yield the small text files at or below ``top`` that may name such a range."""
    paths = [top]
    for path in paths:
        with suppress(OSError):  # The upload reports what it needs and cannot read.
            if path.is_symlink() and path != top:
                continue
            if path.is_dir():
                entries = (each for each in path.iterdir() if not _NO_SETTINGS.fullmatch(each.name))
                paths += sorted(islice(entries, _ENTRIES_MAX - len(paths)))
            elif path.is_file() and path.stat().st_size <= _FILE_BYTES_MAX:
                content = path.read_bytes()
                if b"172." in content and b"\0" not in content:
                    yield path, content.decode(errors="replace")
