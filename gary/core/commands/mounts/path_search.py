"""Queries hosts for existing data at the paths of an application's bind mounts."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import compress
from typing import Any

from gary.core.commands.command import Command, Json
from gary.core.commands.images.member_engines import rejecting_invalid_arguments
from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.documents.state import Home
from gary.core.host_policy import normalised
from gary.core.path_search import HIDDEN, HashedPath, Search, SearchShared, salted_hash, trail
from gary.errors import CommandError, ErrorCode
from gary.identity import DeploymentId, NodeId, service_of
from gary.spec import Mount, Spec, SpecError, limits
from gary.spec.host_data import FILE, relative_path_suffix
from gary.spec.readers import Record, flag, instance_of, integer, list_of, text

SEARCH_PATHS = "search_paths"
ANSWER_WAIT_S = 10.0
ASKED_AT_ONCE_MAX = 128
SALT_SIZE_BYTES = 16

_STRINGS = list_of(text(limits.WORD_MAX))
_FLAGS = list_of(flag)
_SOUGHT_KEYS = {"trail": _STRINGS, "size_bytes_max": integer(0, limits.BYTES_MAX)}
_SOUGHT = list_of(instance_of(HashedPath, Record(_SOUGHT_KEYS, required=tuple(_SOUGHT_KEYS))))


@dataclass(slots=True)
class PathSearchResult:
    """The result of searching the hosts for bind mount paths.

    Relative mounts are keyed by ``Mount.beside`` and absolute ones by their source.

    - ``imprints``: the content hash on each host that has the path.
    - ``former``: the host paths that a removed deployment with the same name used for the mount.
    - ``silent``: the error for each node that did not report.
    - ``lacking``: the hosts that certainly do not have the path.
    - ``used``: the paths in which that removed deployment had data.
    - ``shared``: the results of ``SearchShared`` on all hosts, if the search ``asks_shared``.
    """

    imprints: dict[str, dict[NodeId, str]] = field(default_factory=dict)
    former: dict[str, set[str]] = field(default_factory=dict)
    silent: dict[NodeId, str] = field(default_factory=dict)
    lacking: dict[str, set[NodeId]] = field(default_factory=dict)
    used: set[str] = field(default_factory=set)
    shared: dict[str, set[str]] = field(default_factory=dict)


class PathSearch:
    """Searches hosts for the source paths of ``mounts``, then calls ``done`` with the result."""

    def __init__(
        self,
        here: CommandedNode,
        id: DeploymentId,
        spec: Spec,
        mounts: Sequence[Mount],
        done: Callable[[PathSearchResult], None],
        *,
        asks_shared: bool = False,
    ) -> None:
        salt = here.random_hex(SALT_SIZE_BYTES)
        self._node = here
        self._done = done
        self._paths = [mount.beside or mount.source for mount in mounts]
        self._tails = {
            salted_hash(salt, service.name + relative_path_suffix(mount)): mount
            for service in spec.services
            for mount in service.mounts
            if mount.beside in self._paths
        }
        sought = [
            {"trail": list(trail(salt, normalised(searched.source))), "size_bytes_max": _read_bytes_max(searched)}
            for searched in mounts
        ]
        self._arguments = {
            "deployment": id,
            "salt": salt,
            "sought": sought,
            "tails": list(self._tails),
            "shared": asks_shared,
        }
        self._found = PathSearchResult()
        self._unasked: list[NodeId] = []
        self._waiting: set[NodeId] = set()

    def begin(self, others: Sequence[NodeId]) -> None:
        """Start the search on this node and on the nodes in ``others``. May raise ``CommandError``."""
        here = self._node
        self._unasked, self._waiting = list(others), {here.node, *others}
        _search_locally(
            here,
            self._arguments,
            lambda reply: self._on_reply(here.node, reply),
            lambda why: self._finish_node(here.node, why),
        )
        here.clock.after(ANSWER_WAIT_S, lambda now: self._finish_node(here.node, "timed out reading the disk"))
        for _ in range(ASKED_AT_ONCE_MAX):
            self._ask_next()

    def _ask_next(self) -> None:
        if not self._unasked:
            return
        here, node = self._node, self._unasked.pop()
        try:
            here.requests.ask(
                node,
                SEARCH_PATHS,
                self._arguments,
                here.clock.now,
                timeout_s=ANSWER_WAIT_S,
                heard=lambda item, last: self._on_reply(node, item),
                failed=lambda error: self._finish_node(node, error.message),
            )
        except CommandError as error:
            reason = error.message
            here.clock.after(0.0, lambda now: self._finish_node(node, reason))

    def _on_reply(self, node: NodeId, reply: Mapping[str, Any]) -> None:
        try:
            imprints, former = _STRINGS(reply.get("imprints"), "imprints"), _STRINGS(reply.get("former"), "former")
            # Gary 0.2 sends neither field.
            lacking, used = _FLAGS(reply.get("lacking", []), "lacking"), _FLAGS(reply.get("used", []), "used")
            shared = _STRINGS(reply.get("shared", []), "shared")
        except SpecError as error:
            self._finish_node(node, f"invalid reply: {error}")
            return
        for path, imprint in zip(self._paths, imprints, strict=False):
            if imprint:
                self._found.imprints.setdefault(path, {})[node] = imprint
        for path in compress(self._paths, lacking):
            self._found.lacking.setdefault(path, set()).add(node)
        for path, sign in zip(self._paths, shared, strict=False):
            self._found.shared.setdefault(path, set()).add(sign)
        self._found.used.update(compress(self._paths, used))
        for mount, source in zip(self._tails.values(), former, strict=False):
            if source.startswith("/") and source.endswith(relative_path_suffix(mount)):
                self._found.former.setdefault(mount.beside, set()).add(source)
        self._finish_node(node, "")

    def _finish_node(self, node: NodeId, failure: str) -> None:
        if node not in self._waiting:
            return
        self._waiting.remove(node)
        if failure:
            self._found.silent[node] = failure
        if self._waiting:
            self._ask_next()
        else:
            self._done(self._found)


def _read_bytes_max(mount: Mount) -> int:
    """Return the most bytes that a host should read to hash its copy of the mount.

    A single file gets the full limit, because it is also compared with its earlier versions. A directory's size is
    rounded up to a power of two, so that hosts do not learn the exact size.
    """
    if mount.imprint.startswith(FILE):
        return limits.BYTES_MAX
    return 0 if mount.payload is None else min(limits.BYTES_MAX, 1 << mount.payload.size_bytes.bit_length())


def answer_search(here: CommandedNode, command: Command) -> None:
    """Handle another node's search for bind mount paths on this host.

    Any node may search, since it could learn the same by deploying a service that mounts those paths.
    """
    responder = command.responder
    _search_locally(
        here, command.arguments, responder.end, lambda why: responder.fail(CommandError(ErrorCode.UNAVAILABLE, why))
    )


def _search_locally(
    here: CommandedNode, given: Mapping[str, Any], answered: Callable[[Json], None], failed: Callable[[str], None]
) -> None:
    with rejecting_invalid_arguments():
        id, salt = _STRINGS([given.get("deployment"), given.get("salt")], "deployment and salt")
        sought, tails = _SOUGHT(given.get("sought"), "sought"), _STRINGS(given.get("tails"), "tails")
    homes = _homes_of_removed(here, id)
    remembered = _index_by_suffix(homes, salt)
    with_data = {
        step for home in homes for source in home.sources if source.startswith("/") for step in trail(salt, source)
    }

    def seen(shared: Sequence[str], imprints: Sequence[str]) -> None:
        answered(
            {
                "imprints": ["" if imprint == HIDDEN else imprint for imprint in imprints],
                "lacking": [not imprint for imprint in imprints],
                "former": [remembered.get(tail, "") for tail in tails],
                "used": [not with_data.isdisjoint(target.trail[-1:]) for target in sought],
                "shared": list(shared),
            }
        )

    def search(shared: Sequence[str]) -> None:
        here.questions.ask(Search(salt, sought, policy), partial(seen, shared), failed)

    policy = here.advertising.room().policy
    if given.get("shared") is True:
        here.questions.ask(SearchShared(salt, sought, policy), search, failed)
    else:
        search(())


def _homes_of_removed(here: CommandedNode, id: DeploymentId) -> Sequence[Home]:
    """Return where a removed deployment had data on this host, or nothing if the deployment still exists.

    This reveals nothing new: the requester would learn the same by deploying that name again.
    """
    is_deployed = any(node in here.cluster.alive for node in here.cluster.responsible(id))
    return () if is_deployed else here.retained_data.of(id)


def _index_by_suffix(homes: Sequence[Home], salt: str) -> dict[str, str]:
    """Index the host paths of ``homes`` by the salted hash of the service name plus each suffix of the path.

    If two paths have the same suffix, the shorter path wins.
    """
    written = ((source, service_of(home.slot)) for home in homes for source in home.sources)
    return {
        salted_hash(salt, service + source[start:]): source
        for source, service in sorted(written, key=lambda entry: -len(entry[0]))
        for start in range(len(source) + 1)
        if source.startswith("/") and source[start : start + 1] in ("/", "")
    }
