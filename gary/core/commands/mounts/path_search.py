"""Asking hosts what they have at the paths to which an application's services write."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import compress
from typing import Any

from gary.core.commands.command import Command, Json
from gary.core.commands.images.member_engines import refusing_bad_arguments
from gary.core.commands.node import CommandedNode
from gary.core.deployments.state import Home
from gary.core.host_policy import normalised
from gary.core.path_search import HIDDEN, Search, Sought, trail, veiled
from gary.errors import CommandError, ErrorCode
from gary.identity import DeploymentId, NodeId, service_of
from gary.spec import Mount, Spec, SpecError, limits
from gary.spec.data import FILE, tail_of
from gary.spec.readers import Record, flag, instance_of, integer, list_of, text

SEARCH_PATHS = "search_paths"
ANSWER_WAIT_S = 10.0
ASKED_AT_ONCE_MAX = 128
SALT_SIZE_BYTES = 16

_WORDS = list_of(text(limits.WORD_MAX))
_FLAGS = list_of(flag)
_SOUGHT_KEYS = {"trail": _WORDS, "size_bytes_max": integer(0, limits.BYTES_MAX)}
_SOUGHT = list_of(instance_of(Sought, Record(_SOUGHT_KEYS, required=tuple(_SOUGHT_KEYS))))


@dataclass(slots=True)
class Found:
    """Paths go by ``Mount.beside``, absolute ones by their source.

    ``imprints``: of those hosts that have something there. ``lacking``: the hosts that are sure to have nothing.
    ``former``: the sources that a removed deployment of the name had. ``used``: the paths in which it had data.
    ``silent``: why nodes have not said.
    """

    imprints: dict[str, dict[NodeId, str]] = field(default_factory=dict)
    former: dict[str, set[str]] = field(default_factory=dict)
    silent: dict[NodeId, str] = field(default_factory=dict)
    lacking: dict[str, set[NodeId]] = field(default_factory=dict)
    used: set[str] = field(default_factory=set)


class PathSearch:
    """One search for ``mounts`` of ``spec``. It ends in ``done``."""

    def __init__(
        self, here: CommandedNode, id: DeploymentId, spec: Spec, mounts: Sequence[Mount], done: Callable[[Found], None]
    ) -> None:
        salt = here.random_hex(SALT_SIZE_BYTES)
        self._node = here
        self._done = done
        self._paths = [mount.beside or mount.source for mount in mounts]
        self._tails = {
            veiled(salt, service.name + tail_of(mount)): mount
            for service in spec.services
            for mount in service.mounts
            if mount.beside in self._paths
        }
        sought = [
            {"trail": list(trail(salt, normalised(one.source))), "size_bytes_max": _read_bytes_max(one)}
            for one in mounts
        ]
        self._arguments = {"deployment": id, "salt": salt, "sought": sought, "tails": list(self._tails)}
        self._found = Found()
        self._unasked: list[NodeId] = []
        self._waiting: set[NodeId] = set()

    def begin(self, others: Sequence[NodeId]) -> None:
        """Ask this node and ``others``. Raises ``CommandError``."""
        here = self._node
        self._unasked, self._waiting = list(others), {here.node, *others}
        _look(
            here, self._arguments, lambda said: self._heard(here.node, said), lambda why: self._settle(here.node, why)
        )
        here.clock.after(ANSWER_WAIT_S, lambda now: self._settle(here.node, "its disk did not answer in time"))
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
                heard=lambda item, last: self._heard(node, item),
                failed=lambda error: self._settle(node, error.message),
            )
        except CommandError as error:
            reason = error.message
            here.clock.after(0.0, lambda now: self._settle(node, reason))

    def _heard(self, node: NodeId, said: Mapping[str, Any]) -> None:
        try:
            imprints, former = _WORDS(said.get("imprints"), "imprints"), _WORDS(said.get("former"), "former")
            # Gary 0.2 says neither.
            lacking, used = _FLAGS(said.get("lacking", []), "lacking"), _FLAGS(said.get("used", []), "used")
        except SpecError as error:
            self._settle(node, f"its answer cannot be read: {error}")
            return
        for path, imprint in zip(self._paths, imprints, strict=False):
            if imprint:
                self._found.imprints.setdefault(path, {})[node] = imprint
        for path in compress(self._paths, lacking):
            self._found.lacking.setdefault(path, set()).add(node)
        self._found.used.update(compress(self._paths, used))
        for mount, source in zip(self._tails.values(), former, strict=False):
            if source.startswith("/") and source.endswith(tail_of(mount)):
                self._found.former.setdefault(mount.beside, set()).add(source)
        self._settle(node, "")

    def _settle(self, node: NodeId, failure: str) -> None:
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
    """A file is compared with its former versions, too. Of a tree's size only the magnitude is told."""
    if mount.imprint.startswith(FILE):
        return limits.BYTES_MAX
    return 0 if mount.payload is None else min(limits.BYTES_MAX, 1 << mount.payload.size_bytes.bit_length())


def answer_search(here: CommandedNode, command: Command) -> None:
    """Any node may ask: it could deploy a service that mounts the same paths."""
    responder = command.responder
    _look(here, command.arguments, responder.end, lambda why: responder.fail(CommandError(ErrorCode.UNAVAILABLE, why)))


def _look(
    here: CommandedNode, given: Mapping[str, Any], answered: Callable[[Json], None], failed: Callable[[str], None]
) -> None:
    with refusing_bad_arguments():
        id, salt = _WORDS([given.get("deployment"), given.get("salt")], "deployment and salt")
        sought, tails = _SOUGHT(given.get("sought"), "sought"), _WORDS(given.get("tails"), "tails")
    homes = _homes_of_removed(here, id)
    remembered = _by_tails(homes, salt)
    with_data = {
        step for home in homes for source in home.sources if source.startswith("/") for step in trail(salt, source)
    }

    def seen(imprints: Sequence[str]) -> None:
        answered(
            {
                "imprints": ["" if one == HIDDEN else one for one in imprints],
                "lacking": [not one for one in imprints],
                "former": [remembered.get(tail, "") for tail in tails],
                "used": [not with_data.isdisjoint(one.trail[-1:]) for one in sought],
            }
        )

    here.questions.ask(Search(salt, sought, here.advertising.room().policy), seen, failed)


def _homes_of_removed(here: CommandedNode, id: DeploymentId) -> Sequence[Home]:
    """Where a removed deployment had data. Who asks could deploy the name anew, and would be told then."""
    is_deployed = any(node in here.cluster.alive for node in here.cluster.responsible(id))
    return () if is_deployed else here.retained_data.of(id)


def _by_tails(homes: Sequence[Home], salt: str) -> dict[str, str]:
    """Their sources by the hash of a service's name and the end of a path. Of two with one end the shorter counts."""
    written = ((source, service_of(home.slot)) for home in homes for source in home.sources)
    return {
        veiled(salt, service + source[start:]): source
        for source, service in sorted(written, key=lambda one: -len(one[0]))
        for start in range(len(source) + 1)
        if source.startswith("/") and source[start : start + 1] in ("/", "")
    }
