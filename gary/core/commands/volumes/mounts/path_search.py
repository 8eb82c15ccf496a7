"""The part ``paths`` of a survey: what a host has at the paths of an application's bind mounts.

A host keeps the hashes of its files to itself, because a hash lets its reader try guesses of the contents without
limit. It only says whether a path has contents that the asking node already knows.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from itertools import compress
from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.preconditions import is_peer
from gary.core.commands.survey import Replies, answers_in
from gary.core.commands.volumes.mounts.carry_over import writable_relative_mounts
from gary.core.deployments.volumes.claims import HomeRecord
from gary.core.deployments.volumes.initial_contents import SIZE_MARGIN_BYTES
from gary.core.host.host_policy import normalised
from gary.core.volumes.path_search import HIDDEN, OTHER, HashedPath, Search, SearchShared, salted_hash, trail
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import DeploymentId, NodeId, service_of
from gary.protocol.reading import read
from gary.spec import Mount, Spec, limits
from gary.spec.host_data import FILE, TREE, relative_path_suffix
from gary.spec.path_index import PathIndex

if TYPE_CHECKING:
    from gary.protocol.replies.common import Fields

COMPARISONS_MAX = 200
COMPARISON_INTERVAL_S = 60.0
"""Another node may have ``COMPARISONS_MAX`` contents compared at once, and after that one in each interval."""
SAME = "same"
"""In a reply: the path has the contents that the request expected."""


@dataclass(frozen=True, slots=True)
class SoughtPath(HashedPath):
    """The user's content hash, if any: ``expected`` with the survey's salt, and ``upload`` with the deployment's ID."""

    expected: str = ""
    upload: str = ""


@dataclass(frozen=True, slots=True)
class PathsQuestion:
    """``tails``: see ``index_by_suffix``. ``inner``: see ``Search``. ``asks_shared``: see ``SearchShared``."""

    deployment: DeploymentId
    sought: tuple[SoughtPath, ...]
    tails: tuple[str, ...] = ()
    inner: tuple[str, ...] = ()
    asks_shared: bool = False


@dataclass(frozen=True, slots=True)
class PathsReport:
    """``former`` has an entry for each of the ``tails``, and the other lists for each sought path."""

    imprints: list[str]
    lacking: list[bool]
    former: list[str]
    used: list[bool]
    uploaded: list[bool]
    shared: list[str]


@dataclass(slots=True)
class PathSearchResult:
    """The result of searching the hosts for bind mount paths.

    Relative mounts are keyed by ``Mount.beside`` and absolute ones by their source.

    - ``imprints``: the content hash on each host that has the path. For contents that this node does not know, it
      ends in ``OTHER``.
    - ``former``: the host paths that a removed deployment with the same name used for the mount.
    - ``silent``: the error for each node that did not report.
    - ``lacking``: the hosts that certainly do not have the path.
    - ``used``: the paths in which that removed deployment had data.
    - ``unedited``: the paths for which it has uploaded what the user has now.
    - ``shared``: the results of ``SearchShared`` on all hosts, if the search ``asks_shared``.
    - ``edited``: for each deployed path that the user has edited, the version on each of its hosts (``edits.Seen``).
    """

    imprints: dict[str, dict[NodeId, str]] = field(default_factory=dict)
    former: dict[str, set[str]] = field(default_factory=dict)
    silent: dict[NodeId, str] = field(default_factory=dict)
    lacking: dict[str, set[NodeId]] = field(default_factory=dict)
    used: set[str] = field(default_factory=set)
    unedited: set[str] = field(default_factory=set)
    shared: dict[str, set[str]] = field(default_factory=dict)
    edited: Mapping[str, Mapping[NodeId, str | None]] = field(default_factory=dict)


def paths_question(
    id: DeploymentId, salt: str, spec: Spec, mounts: Sequence[Mount], *, asks_shared: bool
) -> PathsQuestion:
    """Return the question about the source paths of ``mounts``."""

    def sought(mount: Mount) -> SoughtPath:
        hashes = [salted_hash(each, mount.imprint) for each in (salt, id) if _is_hash(mount.imprint)]
        return SoughtPath(trail(salt, normalised(mount.source)), _read_bytes_max(mount), *hashes)

    written = PathIndex(normalised(mount.source) for mount in writable_relative_mounts(spec).values())
    inner = sorted(salted_hash(salt, path) for path in written if len(written.around(path)) > 1)
    tails = tuple(salted_hash(salt, tail) for tail in _tails(spec, mounts))
    return PathsQuestion(id, tuple(map(sought, mounts)), tails, tuple(inner), asks_shared)


def _tails(spec: Spec, mounts: Sequence[Mount]) -> dict[str, Mount]:
    paths = {mount.beside for mount in mounts if mount.beside}
    return {s.name + relative_path_suffix(m): m for s in spec.services for m in s.mounts if m.beside in paths}


def paths_in(replies: Replies, spec: Spec, mounts: Sequence[Mount]) -> PathSearchResult:
    """Combine the answers to the ``paths_question`` about ``mounts``."""
    reports, silent = answers_in(replies, "paths", PathsReport)
    found, tails = PathSearchResult(silent=silent), _tails(spec, mounts).values()
    paths = [mount.beside or mount.source for mount in mounts]
    for node, report in reports.items():
        for path, mount, imprint in zip(paths, mounts, report.imprints, strict=False):
            if imprint:
                found.imprints.setdefault(path, {})[node] = mount.imprint if imprint == SAME else imprint
        for path in compress(paths, report.lacking):
            found.lacking.setdefault(path, set()).add(node)
        for path, sign in zip(paths, report.shared, strict=False):
            found.shared.setdefault(path, set()).add(sign)
        found.used.update(compress(paths, report.used))
        found.unedited.update(compress(paths, report.uploaded))
        for mount, source in zip(tails, report.former, strict=False):
            if source.startswith("/") and source.endswith(relative_path_suffix(mount)):
                found.former.setdefault(mount.beside, set()).add(source)
    return found


def _read_bytes_max(mount: Mount) -> int:
    """Return the most bytes that a host should read to hash its copy of the mount.

    A single file gets the full limit, because it is also compared with its earlier versions. A directory's size is
    rounded up, so that hosts do not learn the exact size.
    """
    if mount.imprint.startswith(FILE):
        return limits.BYTES_MAX
    return 0 if mount.payload is None else _rounded_up(max(mount.payload.size_bytes + 1, SIZE_MARGIN_BYTES))


def _rounded_up(size_bytes: int) -> int:
    """Round up to a power of two, or to ``BYTES_MAX``. Zero stays zero."""
    return size_bytes and min(limits.BYTES_MAX, 1 << (size_bytes - 1).bit_length())


def _is_hash(imprint: str) -> bool:
    return imprint.startswith((FILE, TREE))


class Searches:
    """Answers the searches of other nodes, and limits how many guesses of contents each of them can test."""

    def __init__(self) -> None:
        self._busy_until: dict[NodeId, float] = {}
        """When each node will have its full number of comparisons again."""

    async def answer(self, here: CommandedNode, command: Command) -> Fields:
        """The host's policy hides the paths that it would not mount."""
        asked, policy = read(PathsQuestion, command["paths"], "paths", bounded=True), here.advertising.room().policy
        id, salt, asker = asked.deployment, command["salt"], command.asker or here.node
        # An exact limit would let the node measure the size of a file.
        sought = tuple(HashedPath(path.trail, _rounded_up(path.size_bytes_max)) for path in asked.sought)
        homes = _homes_of_removed(here, id)
        remembered, uploads = index_by_suffix(homes, salt), [path.upload for path in asked.sought if homes]
        with_data = {
            step for home in homes for source in home.sources if source.startswith("/") for step in trail(salt, source)
        }
        shared = await here.tasks.io(SearchShared(salt, sought, policy)) if asked.asks_shared else ()
        imprints = await here.tasks.io(Search(salt, sought, policy, frozenset(asked.inner)))
        found = list(zip(imprints, (path.expected for path in asked.sought), strict=False))
        compared = sum(_is_hash(imprint) for imprint, guess in found if guess)
        self._count_comparisons(here, asker, compared + sum(map(bool, uploads)))
        known = _deployed_versions(here, id, asker)
        if _is_removed(here, id):
            known.update(each for each in imprints if here.data_uses.was_uploaded(id, salted_hash(id, each)))
        report = PathsReport(
            imprints=[_told(imprint, salt, guess, known) for imprint, guess in found],
            lacking=[not imprint for imprint in imprints],
            former=[remembered.get(tail, "") for tail in asked.tails],
            used=[not with_data.isdisjoint(target.trail[-1:]) for target in sought],
            uploaded=[here.data_uses.was_uploaded(id, each) for each in uploads],
            shared=list(shared),
        )
        return asdict(report)

    def _count_comparisons(self, here: CommandedNode, asker: NodeId, count: int) -> None:
        """Raise ``CommandError`` if ``asker`` has none left. Matches count too, or the error would tell the result."""
        if not count or asker == here.node:
            return
        now = here.clock.now
        self._busy_until = {node: until for node, until in self._busy_until.items() if until > now}
        until = self._busy_until.get(asker, now)
        if (wait_s := until - now - (COMPARISONS_MAX - 1) * COMPARISON_INTERVAL_S) > 0:
            here.counters["requests_refused"] += 1
            message = f"{here.settings.name} has compared too many files for this node, and resumes in {wait_s:.0f} s"
            raise CommandError(ErrorCode.UNAVAILABLE, message, "try again then")
        self._busy_until[asker] = until + count * COMPARISON_INTERVAL_S


def _told(imprint: str, salt: str, expected: str, known: Collection[str]) -> str:
    """Return what a reply says about a path with the content hash ``imprint``."""
    if not _is_hash(imprint) or imprint in known:
        return "" if imprint == HIDDEN else imprint
    if salted_hash(salt, imprint) == expected:
        return SAME
    return (FILE if imprint.startswith(FILE) else TREE) + OTHER


def _deployed_versions(here: CommandedNode, id: DeploymentId, asker: NodeId) -> set[str]:
    """Return the content hashes of uploads that ``asker`` can read in the deployment's document."""
    deployment = here.deployments.get(id)
    specs = () if deployment is None or not is_peer(deployment, asker) else deployment.state.specs.values()
    mounts = (mount for spec in specs for mount in writable_relative_mounts(spec).values())
    return {version for mount in mounts for version in (*mount.replaces, mount.imprint)}


def _is_removed(here: CommandedNode, id: DeploymentId) -> bool:
    return not any(node in here.cluster.alive for node in here.cluster.responsible(id))


def _homes_of_removed(here: CommandedNode, id: DeploymentId) -> Sequence[HomeRecord]:
    """Return where a removed deployment had data on this host, or nothing if the deployment still exists.

    This reveals nothing new: the requester would learn the same by deploying that name again.
    """
    return here.retained_data.of(id) if _is_removed(here, id) else ()


def index_by_suffix(homes: Sequence[HomeRecord], salt: str) -> dict[str, str]:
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
