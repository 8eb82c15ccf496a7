"""Asks all hosts which containers and volumes they have that may belong to an application.

The request has only salted hashes of names and paths, so a host learns none that it does not have itself (rule 2).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass, field, replace
from typing import TYPE_CHECKING, Final

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.peers import ask_each
from gary.core.host.host_policy import Access
from gary.core.io.project_requests import SurveyEngine
from gary.core.volumes.path_search import salted_hash
from gary.model.errors import CommandError
from gary.model.identity import DeploymentId, NodeId
from gary.protocol import operations as ops
from gary.protocol.reading import read
from gary.runtime.base import volume_name
from gary.runtime.other_containers import EngineSurvey, OtherContainer, OtherMount, OtherVolume
from gary.spec import MountType, Spec, SpecError
from gary.spec.host_data import host_path_of
from gary.transfer.images.image_identity import source_of

if TYPE_CHECKING:
    from gary.protocol.replies.common import Fields

ANSWER_WAIT_S: Final = 5.0
REPORTED_MAX: Final = 512
"""The most containers, and the most volumes, in a reply. Those of the project itself come first."""
_SALT_SIZE_BYTES: Final = 16


@dataclass(slots=True)
class ProjectSearch:
    """``found`` has what each host has reported. ``unasked`` says why each of the other hosts has not.

    ``declining`` are the hosts that report nothing on purpose.
    """

    found: dict[NodeId, EngineSurvey] = field(default_factory=dict)
    unasked: dict[NodeId, str] = field(default_factory=dict)
    declining: list[NodeId] = field(default_factory=list)

    def containers(self) -> Iterator[tuple[NodeId, OtherContainer]]:
        return ((node, each) for node in sorted(self.found) for each in self.found[node].containers)

    def volumes(self) -> Iterator[tuple[NodeId, OtherVolume]]:
        return ((node, each) for node in sorted(self.found) for each in self.found[node].volumes)


async def search_project(here: CommandedNode, id: DeploymentId, spec: Spec) -> ProjectSearch:
    """Search all hosts for the containers and volumes of ``spec``, except those of the deployment ``id`` itself."""
    salt, cluster = here.random_hex(_SALT_SIZE_BYTES), here.cluster
    words = sorted({salted_hash(salt, word) for word in _words(spec) if word})
    arguments = {"except": salted_hash(salt, id), "salt": salt, "project": salted_hash(salt, spec.name), "words": words}
    search = ProjectSearch(unasked=dict.fromkeys(cluster.away(), "unreachable"))
    replies = await ask_each(here, sorted({*cluster.alive, here.node}), ops.SEARCH_PROJECT, arguments, ANSWER_WAIT_S)
    for node, reply in replies.items():
        if isinstance(reply, CommandError):
            search.unasked[node] = reply.message
        elif reply.get("declines") is True:
            search.declining.append(node)
        else:
            try:
                search.found[node] = read(EngineSurvey, {**reply, "attachments": []}, bounded=True)
            except SpecError as error:
                search.unasked[node] = f"invalid reply: {error}"
    return search


def _words(spec: Spec) -> Iterator[str]:
    for service in spec.services:
        yield from (service.name, source_of(service.image))
        for mount in service.mounts:
            yield host_path_of(mount)
            if mount.type is MountType.VOLUME:
                yield from (mount.source, volume_name(spec.name, mount))


async def answer(here: CommandedNode, command: Command) -> Fields:
    """Any node may search, because any node may deploy. A host that lets none use others' volumes reports nothing."""
    if here.advertising.room().policy.forbids(Access.FOREIGN_RESOURCES):
        return {"declines": True}
    survey, words = await here.tasks.io(SurveyEngine()), set(command["words"])
    salt, project, own = (str(command[name]) for name in ("salt", "project", "except"))

    def is_known(word: str) -> bool:
        return salted_hash(salt, word) in words

    def is_other_project(found: OtherContainer | OtherVolume) -> bool:
        return salted_hash(salt, found.project) != project

    def is_own(found: OtherContainer | OtherVolume) -> bool:
        return salted_hash(salt, found.deployment) == own

    containers = [
        _as_told(each, is_known) if is_other_project(each) else each
        for each in sorted(survey.containers, key=is_other_project)
        if not is_own(each) and (not is_other_project(each) or _is_related(each, is_known))
    ]
    volumes = [
        replace(each, deployment="")
        for each in sorted(survey.volumes, key=is_other_project)
        # The name of a volume that Gary has created would reveal its application (rule 2).
        if not is_own(each) and (is_known(each.name) or (is_known(each.key) and not each.deployment))
    ]
    return asdict(EngineSurvey(tuple(containers[:REPORTED_MAX]), tuple(volumes[:REPORTED_MAX])))


def _known_mounts(container: OtherContainer, is_known: Callable[[str], bool]) -> tuple[OtherMount, ...]:
    return tuple(each for each in container.mounts if any(map(is_known, (each.volume, each.path, each.real_path))))


def _is_related(container: OtherContainer, is_known: Callable[[str], bool]) -> bool:
    """Whether the container uses the application's data, or may be its service under another project name."""
    return bool(_known_mounts(container, is_known)) or (bool(container.project) and is_known(container.service))


def _as_told(container: OtherContainer, is_known: Callable[[str], bool]) -> OtherContainer:
    """Leave out what the asking node neither knows nor needs about a container of another project."""
    return replace(
        container,
        service=container.service if is_known(container.service) else "",
        repository=container.repository if is_known(container.repository) else "",
        image_id="",
        hostname="",
        directory="",
        deployment="other" if container.deployment else "",
        mounts=_known_mounts(container, is_known),
    )
