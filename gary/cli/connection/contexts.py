"""The clusters that this user has named, each with its hosts, in ``contexts.json`` in the configuration directory."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import count
from pathlib import Path
from typing import Final

from gary.cli.exit_codes import BadInput
from gary.model.errors import CommandError, ErrorCode
from gary.system.default_paths import user_config_dir
from gary.text.text_files import TextFileError, is_missing, read_text

DEFAULT_NAME: Final = "default"
_NAME: Final = re.compile(r"[A-Za-z0-9][\w.-]{0,63}", re.ASCII)


@dataclass(frozen=True, slots=True)
class Contexts:
    """``hosts`` has the ``ssh://`` addresses of each context. ``current`` is one of the names, or empty.

    ``clusters`` has the ID of each context's cluster, once that is known.
    """

    hosts: Mapping[str, Sequence[str]] = field(default_factory=dict)
    current: str = ""
    clusters: Mapping[str, str] = field(default_factory=dict)

    def hosts_of(self, name: str) -> Sequence[str]:
        """Raises ``CommandError`` if there is no such context."""
        if name not in self.hosts:
            raise CommandError(ErrorCode.NOT_FOUND, f"there is no context {name!r}", "'gary context ls' lists them")
        return self.hosts[name]

    def with_hosts(self, name: str, hosts: Sequence[str]) -> Contexts:
        """Set a context's hosts. The first context becomes the current one, and one without hosts is removed."""
        if hosts:
            current = self.current if self.hosts else name
            return Contexts({**self.hosts, checked_name(name): hosts}, current, self.clusters)
        others = {other: hosts for other, hosts in self.hosts.items() if other != name}
        clusters = {other: id for other, id in self.clusters.items() if other != name}
        return Contexts(others, "" if self.current == name else self.current, clusters)

    def with_cluster(self, name: str, cluster: str) -> Contexts:
        return replace(self, clusters={**self.clusters, name: cluster})

    def name_for_old(self, name: str) -> str:
        """Return an unused name for the cluster that the context ``name`` had before."""
        names = (f"{name[:52]}-old{f'-{number}' if number > 1 else ''}" for number in count(1))
        return next(each for each in names if each not in self.hosts)

    def setting_aside(self, name: str, hosts: Sequence[str], old_name: str) -> Contexts:
        """Add the context ``old_name``, with ``hosts`` and the cluster of ``name``."""
        added = self.with_hosts(old_name, hosts)
        return added.with_cluster(old_name, self.clusters[name]) if name in self.clusters else added

    def using(self, name: str) -> Contexts:
        self.hosts_of(name)
        return replace(self, current=name)


def checked_name(name: str) -> str:
    if not _NAME.fullmatch(name):
        raise BadInput(
            f"invalid context name {name!r}: expected up to 64 letters, digits, dots, dashes and underscores"
        )
    return name


def load_contexts() -> Contexts:
    """Raises ``BadInput`` if the file exists and cannot be used."""
    if is_missing(file := _file()):
        return Contexts()
    hint = "correct the file, or move it away and run 'gary context create NAME HOST' again"
    try:
        stored = json.loads(read_text(file))
    except TextFileError as error:
        raise BadInput(f"cannot read the contexts: {file} {error}", hint=hint) from error
    except (ValueError, RecursionError) as error:
        raise BadInput(f"cannot read the contexts: {file} is not valid JSON", hint=hint) from error
    match stored:
        case {"current": str(current), "contexts": dict(hosts)} if all(map(_is_host_list, hosts.values())):
            if isinstance(clusters := stored.get("clusters", {}), dict):
                return Contexts(hosts, current, clusters)
    raise BadInput(f"cannot read the contexts: expected 'current' and the lists of hosts in {file}", hint=hint)


def save_contexts(contexts: Contexts) -> None:
    """Replace the file atomically. Raises ``BadInput``."""
    file = Path(os.path.realpath(_file()))
    temporary = file.with_name(f"{file.name}.{os.getpid()}")
    try:
        file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with temporary.open("w") as content:
            stored = {"current": contexts.current, "contexts": contexts.hosts, "clusters": contexts.clusters}
            json.dump(stored, content, indent=2)
            content.flush()
            os.fsync(content.fileno())
        temporary.replace(file)
    except OSError as error:
        raise BadInput(f"cannot save the contexts in {file}: {error.strerror}") from error


def _is_host_list(value: object) -> bool:
    return isinstance(value, list) and bool(value) and all(isinstance(host, str) for host in value)


def _file() -> Path:
    return user_config_dir(os.environ) / "contexts.json"
