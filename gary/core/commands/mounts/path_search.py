"""Queries hosts for existing data at the paths of an application's bind mounts."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import compress

from gary import operations as ops
from gary.core.commands.command import Command, Json
from gary.core.commands.images.member_engines import rejecting_invalid_arguments
from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.documents.state import Home
from gary.core.host_policy import normalised
from gary.core.path_search import HIDDEN, HashedPath, Search, SearchShared, salted_hash, trail
from gary.core.tasks import TimedOut
from gary.errors import CommandError
from gary.identity import DeploymentId, NodeId, service_of
from gary.spec import Mount, Spec, SpecError, limits
from gary.spec.host_data import FILE, relative_path_suffix
from gary.spec.readers import Record, flag, instance_of, integer, list_of, text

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


async def search_paths(
    here: CommandedNode,
    id: DeploymentId,
    spec: Spec,
    mounts: Sequence[Mount],
    others: Sequence[NodeId],
    *,
    asks_shared: bool,
) -> PathSearchResult:
    """Search this host and those of ``others`` for the source paths of ``mounts``."""
    salt, paths = here.random_hex(SALT_SIZE_BYTES), [mount.beside or mount.source for mount in mounts]
    tails = {
        salted_hash(salt, service.name + relative_path_suffix(mount)): mount
        for service in spec.services
        for mount in service.mounts
        if mount.beside in paths
    }
    sought = [
        {"trail": list(trail(salt, normalised(searched.source))), "size_bytes_max": _read_bytes_max(searched)}
        for searched in mounts
    ]
    arguments = {"deployment": id, "salt": salt, "sought": sought, "tails": list(tails), "shared": asks_shared}
    found, unasked = PathSearchResult(), [*others, here.node]

    async def ask_in_turn() -> None:
        while unasked:
            node = unasked.pop()
            request = here.tasks.call(node, ops.SEARCH_PATHS, arguments, ANSWER_WAIT_S)
            if node == here.node:
                request = here.tasks.timeout(request, ANSWER_WAIT_S, TimedOut("timed out reading the disk"))
            try:
                _add_reply(found, node, await request, paths, tails.values())
            except SpecError as error:
                found.silent[node] = f"invalid reply: {error}"
            except CommandError as error:
                found.silent[node] = error.message

    await here.tasks.all_of({turn: ask_in_turn() for turn in range(min(len(unasked), ASKED_AT_ONCE_MAX))})
    return found


def _add_reply(
    found: PathSearchResult, node: NodeId, reply: Json, paths: Sequence[str], mounts: Iterable[Mount]
) -> None:
    """Add the reply of one node to ``found``. Raises ``SpecError``."""
    imprints, former = _STRINGS(reply.get("imprints"), "imprints"), _STRINGS(reply.get("former"), "former")
    # Gary 0.2 sends neither field.
    lacking, used = _FLAGS(reply.get("lacking", []), "lacking"), _FLAGS(reply.get("used", []), "used")
    shared = _STRINGS(reply.get("shared", []), "shared")
    for path, imprint in zip(paths, imprints, strict=False):
        if imprint:
            found.imprints.setdefault(path, {})[node] = imprint
    for path in compress(paths, lacking):
        found.lacking.setdefault(path, set()).add(node)
    for path, sign in zip(paths, shared, strict=False):
        found.shared.setdefault(path, set()).add(sign)
    found.used.update(compress(paths, used))
    for mount, source in zip(mounts, former, strict=False):
        if source.startswith("/") and source.endswith(relative_path_suffix(mount)):
            found.former.setdefault(mount.beside, set()).add(source)


def _read_bytes_max(mount: Mount) -> int:
    """Return the most bytes that a host should read to hash its copy of the mount.

    A single file gets the full limit, because it is also compared with its earlier versions. A directory's size is
    rounded up to a power of two, so that hosts do not learn the exact size.
    """
    if mount.imprint.startswith(FILE):
        return limits.BYTES_MAX
    return 0 if mount.payload is None else min(limits.BYTES_MAX, 1 << mount.payload.size_bytes.bit_length())


async def answer_search(here: CommandedNode, command: Command) -> Json:
    """Handle a node's search for bind mount paths on this host.

    Any node may search, since it could learn the same by deploying a service that mounts those paths.
    """
    given, policy = command.arguments, here.advertising.room().policy
    with rejecting_invalid_arguments():
        id, salt = _STRINGS([given.get("deployment"), given.get("salt")], "deployment and salt")
        sought, tails = _SOUGHT(given.get("sought"), "sought"), _STRINGS(given.get("tails"), "tails")
    homes = _homes_of_removed(here, id)
    remembered = _index_by_suffix(homes, salt)
    with_data = {
        step for home in homes for source in home.sources if source.startswith("/") for step in trail(salt, source)
    }
    shared = await here.tasks.io(SearchShared(salt, sought, policy)) if command.has_flag("shared") else ()
    imprints = await here.tasks.io(Search(salt, sought, policy))
    return {
        "imprints": ["" if imprint == HIDDEN else imprint for imprint in imprints],
        "lacking": [not imprint for imprint in imprints],
        "former": [remembered.get(tail, "") for tail in tails],
        "used": [not with_data.isdisjoint(target.trail[-1:]) for target in sought],
        "shared": list(shared),
    }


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
